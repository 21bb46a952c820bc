//! [`StateMachine`]: a state that fits into memory.

use std::any::Any;
use std::fmt;
use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex, PoisonError};

use super::digest::digest_of_bytes;
use super::pending_digest::{PendingDigest, custom_digest, default_digest};
use super::typed_hooks::TypedHooks;

/// An in-memory state machine. It is identical on every node, because each applies the same
/// commands in the same order.
///
/// [`apply`](Self::apply) must therefore be deterministic: it may not depend on a clock, random
/// numbers or the iteration order of a `HashMap`. The proposer puts such values into the command.
/// After a restart, commands may be replayed on top of the last saved state.
pub trait StateMachine: Sized + Send + 'static {
    /// The result of a command.
    type Answer: Send + 'static;

    /// The version of the program's commands, which members exchange. Increase it when you add a
    /// command, or a part of one: see [Upgrades](crate::guide::upgrades).
    const VERSION: u16 = 0;

    /// Whether the node may [restore](Self::restore) a second state beside the running one, and
    /// drop it, to [check a save](crate::Settings::checks_saves). Set it unless that would affect
    /// something outside of that state, such as a global variable or a file.
    const IS_SELF_CONTAINED: bool = false;

    #[doc(hidden)]
    const TYPED: Option<TypedHooks<Self, Self::Answer>> = None;

    /// Returns the first [version](Self::VERSION) that applies this command as this one does. The
    /// command is rejected while a member may run an earlier one. By default that holds for all
    /// commands, so an upgraded node accepts none until the upgrade is complete.
    fn required_version(_command: &[u8]) -> u16 {
        Self::VERSION
    }

    /// Applies a committed command. The result is returned to the proposer.
    fn apply(&mut self, command: &[u8]) -> Self::Answer;

    /// Applies several commands, and returns their results in the same order. Implement it to share
    /// work between them.
    fn apply_batch(&mut self, commands: &[&[u8]]) -> Vec<Self::Answer> {
        commands.iter().map(|command| self.apply(command)).collect()
    }

    /// Writes a snapshot of the whole state. The node calls it when the log since the last snapshot
    /// has grown as large as the state, to allow compaction, and when it stops. Commands wait until
    /// it returns, unless the state has a [`snapshot_view`](Self::snapshot_view).
    ///
    /// # Errors
    ///
    /// If writing to `file` fails.
    fn save(&self, file: &mut impl Write) -> io::Result<()>;

    /// Reads a snapshot that [`save`](Self::save) wrote, on this node or another.
    ///
    /// # Errors
    ///
    /// If reading from `file` fails or its contents are invalid. Reading also fails if the node
    /// [stops](crate::Node::stop).
    fn restore(file: &mut impl Read) -> io::Result<Self>;

    /// Returns the view from which a snapshot is written, in the format of [`save`](Self::save). A
    /// large state that is cheap to clone returns `View::of(self.clone())`, so that commands
    /// continue during a save.
    fn snapshot_view(&self) -> View<'_> {
        View::blocking(|mut file| self.save(&mut file))
    }

    /// Returns a hash that is equal for equal states, by default of the bytes that
    /// [`save`](Self::save) writes. If those depend on the order of a `HashMap`, return
    /// [`digest_of`](crate::digest_of) the state instead.
    ///
    /// # Errors
    ///
    /// If the state cannot be serialised.
    fn content_digest(&self) -> io::Result<u64> {
        default_digest::<Self>(|mut file| self.save(&mut file))
    }

    /// See [`StateStore::pending_digest`](crate::StateStore::pending_digest). If the view is
    /// [a copy of the state](View::of), the default hashes that copy in the background, also with
    /// your own [`content_digest`](Self::content_digest).
    ///
    /// # Errors
    ///
    /// If the state cannot be serialised.
    fn pending_digest(&self) -> io::Result<PendingDigest> {
        let mut view = self.snapshot_view();
        if let Some(Ok(copy)) = view.copy.take().map(Arc::downcast::<Mutex<Self>>) {
            return Ok(PendingDigest::new(move || {
                copy.lock().unwrap_or_else(PoisonError::into_inner).content_digest()
            }));
        }

        // The view may hold a lock that the program's digest needs.
        drop(view);
        match custom_digest::<Self>(|| self.content_digest())? {
            Some(digest) => Ok(PendingDigest::ready(digest)),
            None => self.snapshot_view().into_digest(),
        }
    }

    /// Returns the digest that a save must preserve. It never leaves the node, so it can be
    /// stricter than the digest that members compare, which must agree between releases.
    #[doc(hidden)]
    fn digest_to_preserve(&self) -> io::Result<PendingDigest> {
        self.pending_digest()
    }
}

/// A state at one moment, from which a snapshot is written.
///
/// A view that owns its data is written on another thread while commands continue. It should be
/// cheap to take: a clone of a persistent collection, pages behind `Arc`s, or a read transaction.
pub struct View<'a> {
    pub(crate) writer: Writer<'a>,
    /// The state that [`View::of`] was given, in a `Mutex`, so that it can be hashed instead.
    copy: Option<Arc<dyn Any + Send + Sync>>,
}

type WriteBorrowed<'a> = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + 'a>;
pub(crate) type WriteDetached = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

pub(crate) enum Writer<'a> {
    Blocking(WriteBorrowed<'a>),
    Background(WriteDetached),
}

impl<'a> View<'a> {
    /// Creates a view that borrows the state. Commands wait until it is written.
    pub fn blocking(write: impl FnOnce(&mut dyn Write) -> io::Result<()> + 'a) -> Self {
        Self { writer: Writer::Blocking(Box::new(write)), copy: None }
    }

    /// Creates a view that is written in the background. Later commands must not change what it
    /// writes.
    pub fn background(
        write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
    ) -> Self {
        Self { writer: Writer::Background(Box::new(write)), copy: None }
    }

    /// Creates a view that [saves](StateMachine::save) a copy of the state in the background.
    pub fn of(copy: impl StateMachine) -> Self {
        let copy = Arc::new(Mutex::new(copy));
        let shared = Arc::clone(&copy);
        let view = Self::background(move |mut file| {
            shared.lock().unwrap_or_else(PoisonError::into_inner).save(&mut file)
        });
        Self { copy: Some(copy), ..view }
    }

    /// Returns the digest of the snapshot's bytes. A blocking view is hashed immediately.
    pub(crate) fn into_digest(self) -> io::Result<PendingDigest> {
        match self.writer {
            Writer::Blocking(write) => digest_of_bytes(write).map(PendingDigest::ready),
            Writer::Background(write) => Ok(PendingDigest::of_bytes(write)),
        }
    }

    /// Writes the snapshot on this thread.
    ///
    /// # Errors
    ///
    /// If writing to `file` fails.
    pub fn write(self, file: &mut dyn Write) -> io::Result<()> {
        match self.writer {
            Writer::Blocking(write) => write(file),
            Writer::Background(write) => write(file),
        }
    }
}

impl fmt::Debug for View<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("View").finish_non_exhaustive()
    }
}

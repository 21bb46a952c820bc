//! [`StateStore`]: a state that holds handles, sees log indexes, or lives on disk.

use std::io::{self, Read};

use raft_core::Index;

use super::machine::{StateMachine, View};
use super::pending_digest::{PendingDigest, custom_digest, default_digest};
use super::typed_hooks::TypedHooks;

/// The general form of a replicated state, which a [`Node`](crate::Node) runs. Every
/// [`StateMachine`] is one. Implement it directly for a state that
///
/// - holds handles, such as a channel to the rest of the program: it is loaded in place, and never
///   replaced;
/// - needs the log index of each command, for example as a fencing token;
/// - or keeps its data in a database of its own: see [`IS_DURABLE`](Self::IS_DURABLE).
///
/// One thread calls all methods. Commands must be deterministic, as for a [`StateMachine`].
pub trait StateStore: Send + 'static {
    /// The result of a command.
    type Output: Send + 'static;

    /// Whether the state survives a restart by itself. The node then keeps no copy of it, and
    /// replays only the commands after the [stored checkpoint](Self::stored_checkpoint).
    ///
    /// Such a state stores each checkpoint that it is passed in the same transaction as the changes
    /// that come with it. A crash may undo whole transactions, back to the last
    /// [`sync`](Self::sync).
    const IS_DURABLE: bool = false;

    /// Whether the reader of [`load`](Self::load) fails when the node [stops](crate::Node::stop),
    /// so that the stop does not wait for the whole snapshot.
    ///
    /// Set it for a durable state if `load` returns every error of its reader. A database that
    /// ignored the error would commit half a snapshot.
    const STOP_INTERRUPTS_LOAD: bool = !Self::IS_DURABLE;

    /// See [`StateMachine::VERSION`].
    const VERSION: u16 = 0;

    #[doc(hidden)]
    const TYPED: Option<TypedHooks<Self, Self::Output>> = None;

    #[doc(hidden)]
    const READ_BACK: Option<ReadBackHooks<Self>> = None;

    /// See [`StateMachine::required_version`].
    fn required_version(_command: &[u8]) -> u16 {
        Self::VERSION
    }

    /// Applies committed commands, and returns one result for each. A batch may be empty.
    ///
    /// # Errors
    ///
    /// If the state has failed, which is a fatal [`Problem`](crate::Problem). Reject an invalid
    /// command with its result instead.
    fn apply_committed(&mut self, batch: &Batch<'_>) -> io::Result<Vec<Self::Output>>;

    /// Returns a view of the current state, from which a snapshot or a backup is written.
    ///
    /// # Errors
    ///
    /// If the state has failed.
    fn view(&self) -> io::Result<View<'_>>;

    /// Replaces the contents of the state with a snapshot that a [view](Self::view) wrote, on this
    /// node or another.
    ///
    /// # Errors
    ///
    /// If the snapshot cannot be read or is invalid. The state must then be unchanged. Reading
    /// may also fail [because the node stops](Self::STOP_INTERRUPTS_LOAD).
    fn load(&mut self, snapshot: &mut dyn Read, checkpoint: &[u8]) -> io::Result<()>;

    /// Returns a hash that is equal for equal states, by default of the bytes that a
    /// [view](Self::view) writes.
    ///
    /// # Errors
    ///
    /// If the state has failed.
    fn content_digest(&self) -> io::Result<u64> {
        default_digest::<Self>(|file| self.view()?.write(file))
    }

    /// Returns the [`content_digest`](Self::content_digest) for another thread to compute, so that
    /// commands continue during [`compare_states`](crate::Node::compare_states).
    ///
    /// The default digest of a background view needs nothing more. Your own `content_digest`
    /// borrows the state, so commands wait for it. If it is slow, implement this method too, as
    /// [the guide](crate::guide::database#digests) shows.
    ///
    /// # Errors
    ///
    /// If the state has failed.
    fn pending_digest(&self) -> io::Result<PendingDigest> {
        match custom_digest::<Self>(|| self.content_digest())? {
            Some(digest) => Ok(PendingDigest::ready(digest)),
            None => self.view()?.into_digest(),
        }
    }

    /// For a [durable](Self::IS_DURABLE) state: makes all transactions durable, so that the log can
    /// be compacted.
    ///
    /// # Errors
    ///
    /// If the state has failed.
    fn sync(&mut self) -> io::Result<()> {
        Err(unimplemented("sync"))
    }

    /// For a [durable](Self::IS_DURABLE) state: returns the checkpoint of its last transaction, or
    /// `None` if it is new.
    ///
    /// # Errors
    ///
    /// If the state has failed.
    fn stored_checkpoint(&self) -> io::Result<Option<Vec<u8>>> {
        Err(unimplemented("stored_checkpoint"))
    }
}

/// How a node checks the saves of a [`StateMachine`].
#[derive(Debug)]
pub struct ReadBackHooks<S: ?Sized> {
    /// Creates a second state from a snapshot.
    pub(crate) restore: fn(&mut dyn Read) -> io::Result<Box<S>>,
    /// Returns the digest that both states must have.
    pub(crate) digest: fn(&S) -> io::Result<PendingDigest>,
}

/// Returns the error for a method that a durable state lacks. A default that succeeded would lose
/// data silently.
fn unimplemented(method: &str) -> io::Error {
    let why = format!("a state with `IS_DURABLE` must implement `StateStore::{method}`");
    io::Error::new(io::ErrorKind::Unsupported, why)
}

/// Committed commands, in the order of the log.
#[derive(Clone, Copy, Debug)]
pub struct Batch<'a> {
    pub(crate) indexes: &'a [Index],
    pub(crate) commands: &'a [&'a [u8]],
    pub(crate) checkpoint: &'a [u8],
}

impl<'a> Batch<'a> {
    /// Returns the commands with their log indexes. These are the same on every node, and increase,
    /// with gaps for the node's own entries.
    pub fn commands(&self) -> impl ExactSizeIterator<Item = (Index, &'a [u8])> + use<'a> {
        self.indexes.iter().copied().zip(self.commands.iter().copied())
    }

    /// Returns the opaque checkpoint that a [durable](StateStore::IS_DURABLE) state stores with
    /// this batch: its position in the log, and the members there. It is empty for other states.
    pub fn checkpoint(&self) -> &'a [u8] {
        self.checkpoint
    }
}

impl<S: StateMachine> StateStore for S {
    type Output = S::Answer;
    const VERSION: u16 = <S as StateMachine>::VERSION;
    const TYPED: Option<TypedHooks<Self, Self::Output>> = <S as StateMachine>::TYPED;
    const READ_BACK: Option<ReadBackHooks<Self>> = if S::IS_SELF_CONTAINED {
        Some(ReadBackHooks {
            restore: |mut snapshot| S::restore(&mut snapshot).map(Box::new),
            digest: S::digest_to_preserve,
        })
    } else {
        None
    };

    fn required_version(command: &[u8]) -> u16 {
        <S as StateMachine>::required_version(command)
    }

    fn content_digest(&self) -> io::Result<u64> {
        StateMachine::content_digest(self)
    }

    fn pending_digest(&self) -> io::Result<PendingDigest> {
        StateMachine::pending_digest(self)
    }

    fn apply_committed(&mut self, batch: &Batch<'_>) -> io::Result<Vec<S::Answer>> {
        Ok(self.apply_batch(batch.commands))
    }

    fn view(&self) -> io::Result<View<'_>> {
        Ok(self.snapshot_view())
    }

    fn load(&mut self, mut snapshot: &mut dyn Read, _checkpoint: &[u8]) -> io::Result<()> {
        *self = S::restore(&mut snapshot)?;
        Ok(())
    }
}

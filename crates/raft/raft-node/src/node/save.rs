//! [`Save`]: writes a state file or a backup, and reads it back before it replaces the old one.
//!
//! A file that cannot be restored is discarded. One that is restored with another digest is kept
//! and reported, because the digest may cover something that the program does not save on purpose.
//!
//! Only a self-contained `StateMachine` is read back. Restoring any other state could overwrite
//! the running one.
//!
//! The check covers every backup of such a state, and the first save after each start. Most faults
//! are in the program's types, which change only with a restart, and the check doubles the state's
//! memory.

use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};

use raft_core::Index;

use super::replicated::Replicated;
use super::saved_state::{Checkpoint, Draft, StateFile};
use crate::state::machine::{WriteDetached, Writer};
use crate::state::pending_digest::{PendingDigest, custom_digest};
use crate::state::store::{ReadBackHooks, StateStore};
use crate::state::task::Cancellation;

/// A save that no longer needs the state, so that any thread can finish it.
pub(super) struct Save<S> {
    file: StateFile,
    checkpoint: Checkpoint,
    contents: Contents,
    check: Option<Check<S>>,
}

enum Contents {
    Written(Draft),
    Unwritten(WriteDetached),
}

/// The outcome of a save in which the disk has not failed.
pub(super) struct Saved {
    pub(super) index: Index,
    pub(super) size_bytes: u64,
    pub(super) read_back: ReadBack,
}

/// How the state that was restored from a new file compares with the state that was saved.
pub(super) enum ReadBack {
    Skipped,
    Equal,
    Different,
    /// The old file has stayed in place.
    Failed(io::Error),
}

impl<S: StateStore> Save<S> {
    /// Takes a view of the state, and writes it if it is a blocking one.
    pub(super) fn begin(
        Replicated { state, checkpoint, .. }: &Replicated<S>,
        file: StateFile,
        reads_back: bool,
    ) -> io::Result<Self> {
        let contents = match state.view()?.writer {
            Writer::Blocking(write) => Contents::Written(file.draft(checkpoint, |it| write(it))?),
            Writer::Background(write) => Contents::Unwritten(write),
        };

        let hooks = S::READ_BACK.filter(|_| reads_back);
        let check = hooks.map(|hooks| Check { expected: (hooks.digest)(state), hooks });
        Ok(Self { file, checkpoint: checkpoint.clone(), contents, check })
    }

    /// Returns true if [`finish`](Self::finish) has more to do than to commit the file.
    pub(super) fn is_slow(&self) -> bool {
        self.check.is_some() || matches!(self.contents, Contents::Unwritten(_))
    }

    pub(super) fn finish(self, cancellation: &Cancellation) -> io::Result<Saved> {
        let draft = match self.contents {
            Contents::Written(draft) => draft,
            Contents::Unwritten(write) => {
                self.file.draft(&self.checkpoint, |file| write(&mut cancellation.guard(file)))?
            }
        };
        let size_bytes = draft.size_bytes;

        let read_back = match self.check {
            Some(check) => catch_unwind(AssertUnwindSafe(|| check.run(&draft, cancellation)))
                .unwrap_or_else(|_| Err(io::Error::other("the state machine panicked")))
                .unwrap_or_else(ReadBack::Failed),
            None => ReadBack::Skipped,
        };
        if !matches!(read_back, ReadBack::Failed(_)) {
            draft.commit()?;
        }
        Ok(Saved { index: self.checkpoint.index(), size_bytes, read_back })
    }
}

struct Check<S> {
    hooks: ReadBackHooks<S>,
    /// The digest of the state that was saved.
    expected: io::Result<PendingDigest>,
}

impl<S: StateStore> Check<S> {
    fn run(self, draft: &Draft, cancellation: &Cancellation) -> io::Result<ReadBack> {
        // The expected digest is computed first, because that frees a copy of the state.
        let expected = self.expected.and_then(|it| it.compute(cancellation));

        let mut reader = draft.open()?;
        let restored = (self.hooks.restore)(&mut reader)?;
        reader.finish()?;

        // A program that cannot hash its state can still restore it.
        let found = (self.hooks.digest)(&restored).and_then(|it| it.compute(cancellation));
        let is_equal = found.ok() == expected.ok()
            || is_only_reordered(&*restored, draft).is_ok_and(|is_reordered| is_reordered);
        Ok(if is_equal { ReadBack::Equal } else { ReadBack::Different })
    }
}

/// Returns true if the state has the default digest, and saves the bytes of `draft` in some order.
/// That digest changes whenever a `HashMap` is restored, which is no reason for a report.
fn is_only_reordered<S: StateStore>(restored: &S, draft: &Draft) -> io::Result<bool> {
    if custom_digest::<S>(|| restored.content_digest())?.is_some() {
        return Ok(false);
    }

    let mut saved = ByteCounts([0; 256]);
    io::copy(&mut draft.open()?, &mut saved)?;

    let mut saved_again = ByteCounts([0; 256]);
    restored.view()?.write(&mut saved_again)?;
    Ok(saved == saved_again)
}

/// How often each value of a byte was written.
#[derive(PartialEq)]
struct ByteCounts([u64; 256]);

impl Write for ByteCounts {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for byte in bytes {
            self.0[usize::from(*byte)] += 1;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

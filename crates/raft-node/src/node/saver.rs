//! [`Saver`]: writes a view of the state on a thread of its own.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use raft_core::Index;

use crate::saved_state::{Checkpoint, StateFile};
use crate::state_machine::WriteDetached;

/// A save in progress. Dropping it cancels it, and waits until it no longer touches the file.
#[derive(Debug)]
pub(super) struct Saver {
    /// The last index in the view.
    pub(super) index: Index,
    is_cancelled: Arc<AtomicBool>,
    thread: Option<JoinHandle<io::Result<u64>>>,
}

impl Saver {
    pub(super) fn start(
        file: StateFile,
        checkpoint: Checkpoint,
        write: WriteDetached,
    ) -> io::Result<Self> {
        let (index, is_cancelled) = (checkpoint.index(), Arc::new(AtomicBool::new(false)));
        let flag = Arc::clone(&is_cancelled);
        let save = move || file.save(&checkpoint, |file| write(&mut Cancellable(file, &flag)));
        let thread = thread::Builder::new().name("save".into()).spawn(save)?;
        Ok(Self { index, is_cancelled, thread: Some(thread) })
    }

    pub(super) fn is_finished(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Waits for the save, and returns the size of the state.
    pub(super) fn finish(mut self) -> io::Result<u64> {
        let result = self.thread.take().and_then(|thread| thread.join().ok());
        result.unwrap_or_else(|| Err(io::Error::other("the view panicked")))
    }
}

impl Drop for Saver {
    fn drop(&mut self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
        // Whether it has finished or not, the file holds a valid state.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

struct Cancellable<'a>(&'a mut dyn Write, &'a AtomicBool);

impl Write for Cancellable<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.1.load(Ordering::Relaxed) {
            return Err(io::Error::other("the save was cancelled"));
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

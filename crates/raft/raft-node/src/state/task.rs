//! [`Task`]: saves or hashes a view of the state on a thread of its own.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

/// Work in progress. Dropping it cancels it, and waits until it has released its view and files.
#[derive(Debug)]
pub(crate) struct Task<T> {
    cancellation: Cancellation,
    thread: Option<JoinHandle<T>>,
}

impl<T: Send + 'static> Task<T> {
    pub(crate) fn start(
        name: &str,
        work: impl FnOnce(&Cancellation) -> T + Send + 'static,
    ) -> io::Result<Self> {
        let cancellation = Cancellation::default();
        let shared = cancellation.clone();
        let thread = thread::Builder::new().name(name.into()).spawn(move || work(&shared))?;
        Ok(Self { cancellation, thread: Some(thread) })
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Cancels the work without waiting for it.
    pub(crate) fn cancel(&self) {
        self.cancellation.0.store(true, Ordering::Relaxed);
    }

    /// Waits for the result.
    pub(crate) fn finish(mut self) -> io::Result<T> {
        let result = self.thread.take().and_then(|thread| thread.join().ok());
        result.ok_or_else(|| io::Error::other("the view panicked"))
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.cancellation.0.store(true, Ordering::Relaxed);
        // A panic has been reported by the thread itself.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Tells work that its task was cancelled or dropped. The default is never cancelled.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    pub(crate) fn is_cancelled(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns a writer that fails after the cancellation, which is the only way to stop a view.
    pub(crate) fn guard<'a>(&'a self, file: &'a mut dyn Write) -> impl Write + 'a {
        Cancellable { file, is_cancelled: &self.0 }
    }
}

struct Cancellable<'a> {
    file: &'a mut dyn Write,
    is_cancelled: &'a AtomicBool,
}

impl Write for Cancellable<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_cancelled.load(Ordering::Relaxed) {
            return Err(io::Error::other("the node no longer needs this view"));
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

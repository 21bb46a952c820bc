//! [`ReservedThread`]: an apply thread that exists before its node does.

use std::io;
use std::thread::JoinHandle;

use crossbeam_channel::{Sender, bounded, unbounded};

type Job = Box<dyn FnOnce() + Send>;

/// A thread that loads a state, and then [becomes](super::Backend::take_thread) its apply thread.
///
/// Allocators such as glibc's keep memory for each thread. If another thread had loaded a large
/// state, the memory of what is deleted from it would not be reused for what is added.
#[derive(Debug)]
#[non_exhaustive]
pub struct ReservedThread {
    jobs: Sender<Job>,
    thread: JoinHandle<()>,
}

impl ReservedThread {
    /// Starts the thread. It ends if this is dropped.
    ///
    /// # Errors
    ///
    /// If the system refuses a thread.
    pub fn start() -> io::Result<Self> {
        let (jobs, queue) = unbounded::<Job>();
        let run = move || queue.into_iter().for_each(|job| job());
        let thread = std::thread::Builder::new().name("apply".into()).spawn(run)?;
        Ok(Self { jobs, thread })
    }

    /// Runs a function on the thread, and waits for its result.
    ///
    /// # Panics
    ///
    /// If this or an earlier function has panicked.
    pub fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, result) = bounded(1);
        let _ = self.jobs.send(Box::new(move || _ = done.send(job())));
        result.recv().expect("a function on the reserved thread has panicked")
    }

    /// Gives the thread its last function.
    pub(crate) fn finish_with(self, job: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
        // An error means that the thread has panicked, which its handle reports.
        let _ = self.jobs.send(Box::new(job));
        self.thread
    }
}

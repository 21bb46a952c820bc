//! [`ReaderThreads`]: run the reads that wait for the disk.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};

use handoff::{Sender, unbounded};
use kv_node::clock::SharedClock;
use kv_node::reads::{ReadJob, Readers};
use kv_node::reply::Replies;
use log::error;

use crate::output::halt::Halt;

/// The number of threads. One is enough while the system's page cache has the values; with more,
/// the disk can handle several reads concurrently.
const READERS: usize = 4;

#[derive(Debug)]
pub(super) struct ReaderThreads(Vec<Reader>);

#[derive(Debug)]
struct Reader {
    /// Each job with its work.
    queue: Sender<(ReadJob, usize)>,
    /// The work of all jobs in the queue.
    pending_work: Arc<AtomicUsize>,
    thread: JoinHandle<()>,
}

impl ReaderThreads {
    pub(super) fn start(clock: &SharedClock, replies: &Replies, halt: &Halt) -> io::Result<Self> {
        let readers = (0..READERS)
            .map(|_| Reader::start(Arc::clone(clock), Arc::clone(replies), halt.clone()))
            .collect::<io::Result<_>>()?;
        Ok(Self(readers))
    }
}

impl Reader {
    fn start(clock: SharedClock, replies: Replies, halt: Halt) -> io::Result<Self> {
        let (queue, jobs) = unbounded::<(ReadJob, usize)>();
        let pending_work = Arc::<AtomicUsize>::default();

        let counter = Arc::clone(&pending_work);
        let run = move || {
            while let Ok((job, work)) = jobs.recv() {
                job.run(&*clock, &*replies, &|error| halt.store_failed(error));
                counter.fetch_sub(work, Ordering::Relaxed);
            }
        };
        let thread = thread::Builder::new().name("read".into()).spawn(run)?;

        Ok(Self { queue, pending_work, thread })
    }
}

impl Readers for ReaderThreads {
    fn submit(&self, job: ReadJob) {
        let least_busy =
            self.0.iter().min_by_key(|reader| reader.pending_work.load(Ordering::Relaxed));
        let Some(reader) = least_busy else { return };

        let work = job.work();
        reader.pending_work.fetch_add(work, Ordering::Relaxed);
        // The thread ends only after this sender is gone.
        let _ = reader.queue.send((job, work));
    }

    fn finish(&mut self) {
        for Reader { queue, thread, .. } in self.0.drain(..) {
            drop(queue);
            if thread.join().is_err() {
                error!("a reader thread panicked");
            }
        }
    }
}

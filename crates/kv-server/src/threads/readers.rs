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
    left: Arc<AtomicUsize>,
    thread: JoinHandle<()>,
}

impl ReaderThreads {
    pub(super) fn start(clock: &SharedClock, replies: &Replies, halt: &Halt) -> io::Result<Self> {
        let start = |_| {
            let (clock, replies, halt) = (Arc::clone(clock), Arc::clone(replies), halt.clone());
            let (queue, jobs) = unbounded::<(ReadJob, usize)>();
            let left = Arc::<AtomicUsize>::default();
            let of_thread = Arc::clone(&left);
            let run = move || {
                while let Ok((job, work)) = jobs.recv() {
                    job.run(&*clock, &*replies, &|error| halt.store_failed(error));
                    of_thread.fetch_sub(work, Ordering::Relaxed);
                }
            };
            let thread = thread::Builder::new().name("read".into()).spawn(run)?;
            Ok(Reader { queue, left, thread })
        };
        (0..READERS).map(start).collect::<io::Result<_>>().map(Self)
    }
}

impl Readers for ReaderThreads {
    fn submit(&self, job: ReadJob) {
        let left = |reader: &&Reader| reader.left.load(Ordering::Relaxed);
        let Some(reader) = self.0.iter().min_by_key(left) else { return };
        let work = job.work();
        reader.left.fetch_add(work, Ordering::Relaxed);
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

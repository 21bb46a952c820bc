//! [`Readers`]: the threads that read values for clients, beside the one that applies.
//!
//! The apply thread fixes the result of each read at its turn, because the keys are in memory. If
//! values are on disk, or must be sorted, these threads complete the answer. So neither writes nor
//! reads with all values in memory wait for the disk.
//!
//! Invariants:
//! 1. The apply thread never waits for these threads: their queues are unbounded.
//! 2. Every read is answered exactly once, also when the server stops.
//! 3. An answer counts as [in transit](Replies::transit_bytes) as soon as its result is fixed, with
//!    the size of its missing values. This limits the queues.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};

use handoff::{Receiver, Sender, unbounded};
use kv_proto::RpcError;
use log::error;

use crate::clients::{Replies, Reply, ReservedBytes};
use crate::replica::{Deadline, read_error};
use crate::state::long_reads::Running;
use crate::state::state_machine::PendingRead;
use raft_node::Clock;

/// The number of threads. One is enough while the system's page cache has the values; with more,
/// the disk can handle several reads at once.
const READERS: usize = 4;

/// The most reads in one batch for a thread.
pub(crate) const READS_TOGETHER: usize = 32;

/// The work that a slice of a long read counts as.
const SLICE_WORK: usize = 1024;

/// A handle to the threads.
#[derive(Debug)]
pub(crate) struct Readers {
    readers: Vec<Reader>,
    replies: Replies,
}

#[derive(Debug)]
struct Reader {
    queue: Sender<Job>,
    /// The work in its queue: the number of values to read, plus one for each answer.
    left: Arc<AtomicUsize>,
    thread: JoinHandle<()>,
}

/// A read with a fixed result, and the time until which its client waits.
#[derive(Debug)]
pub(crate) struct QueuedRead {
    pub(crate) read: PendingRead,
    pub(crate) deadline: Deadline,
}

/// What a thread does next.
#[derive(Debug)]
enum Job {
    Complete(Batch),
    /// Load a slice of a long read, and send the read back.
    Load(Box<Running>, crossbeam_channel::Sender<Running>),
}

/// Reads for one thread.
#[derive(Debug)]
struct Batch {
    reads: Vec<QueuedRead>,
    work: usize,
    /// Holds memory for the answers until they are sent.
    _reserved: ReservedBytes,
}

impl Readers {
    /// Starts the threads. Answers go to `replies`; `clock` is the clock of the replica, which
    /// measures the timeouts of requests.
    pub(crate) fn start(replies: Replies, clock: Clock) -> io::Result<Self> {
        let start = || Reader::start(replies.clone(), clock);
        let readers = (0..READERS).map(|_| start()).collect::<io::Result<_>>()?;
        Ok(Self { readers, replies })
    }

    /// Passes reads to the thread with the least work, which completes and answers them.
    pub(crate) fn submit(&self, reads: Vec<QueuedRead>) {
        let work = reads.iter().map(|read| read.read.missing() + 1).sum();
        let bytes = reads.iter().map(|read| read.read.size_bytes()).sum();
        self.send(
            Job::Complete(Batch { reads, work, _reserved: self.replies.reserve(bytes) }),
            work,
        );
    }

    /// Lets a thread load what a long read needs, and send it `back`.
    pub(super) fn load(&self, running: Running, back: crossbeam_channel::Sender<Running>) {
        self.send(Job::Load(Box::new(running), back), SLICE_WORK);
    }

    fn send(&self, job: Job, work: usize) {
        let left = |reader: &&Reader| reader.left.load(Ordering::Relaxed);
        let Some(reader) = self.readers.iter().min_by_key(left) else { return };
        reader.left.fetch_add(work, Ordering::Relaxed);
        // The thread ends only after this sender is gone.
        let _ = reader.queue.send(job);
    }

    /// Waits until the threads have handled everything in their queues and have ended.
    pub(crate) fn stop(self) {
        let queues_and_threads =
            self.readers.into_iter().map(|reader| (reader.queue, reader.thread));
        let (queues, threads): (Vec<_>, Vec<_>) = queues_and_threads.unzip();
        drop(queues);
        for thread in threads {
            if thread.join().is_err() {
                error!("a reader thread panicked");
            }
        }
    }
}

impl Reader {
    fn start(replies: Replies, clock: Clock) -> io::Result<Self> {
        let (queue, work) = unbounded();
        let left = Arc::<AtomicUsize>::default();
        let of_thread = Arc::clone(&left);
        let run = move || serve(&work, &of_thread, &replies, clock);
        let thread = thread::Builder::new().name("read".into()).spawn(run)?;
        Ok(Self { queue, left, thread })
    }
}

fn serve(work: &Receiver<Job>, left: &AtomicUsize, replies: &Replies, clock: Clock) {
    while let Ok(job) = work.recv() {
        let batch = match job {
            Job::Complete(batch) => batch,
            Job::Load(mut running, back) => {
                if let Err(error) = running.1.scan.load() {
                    replies.halt.store_failed(&error);
                    running.1.error = Some(RpcError::ShuttingDown);
                }
                left.fetch_sub(SLICE_WORK, Ordering::Relaxed);
                // The apply thread keeps the receiver until this thread has ended.
                let _ = back.send(*running);
                continue;
            }
        };
        let answer = |read: QueuedRead| {
            let may = read.deadline.check(clock.now()).map_err(|why| read_error(&why));
            let request_id = read.read.request_id;
            read.read.answer(may).unwrap_or_else(|error| {
                replies.halt.store_failed(&error);
                Reply { request_id, result: Err(RpcError::ShuttingDown) }
            })
        };
        replies.send(batch.reads.into_iter().map(answer).collect());
        left.fetch_sub(batch.work, Ordering::Relaxed);
    }
}

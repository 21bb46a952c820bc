//! [`HistoryReaders`]: the threads that read the state file for the hub.

use std::io;
use std::num::NonZero;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, Sender, unbounded};
use kv_store::{Feed, FeedError, FeedPosition, StoreError};

use super::handle::{Message, Signal};
use super::route::Route;
use super::scan::{Batch, MAX_BATCH_BYTES, ScanId};

/// There is a thread for each core, within these limits. With two, one slow read stops no other.
const MIN_THREADS: usize = 2;
const MAX_THREADS: usize = 16;

/// Waking another thread pays only if it gets this many previous pairs to read.
const PAIRS_PER_THREAD: usize = 4;

/// Work for one thread.
#[derive(Debug)]
pub(super) enum Job {
    /// Read the next changes.
    Read(ScanId, Feed, FeedPosition, Arc<Route>),
    /// Help to load the previous pairs of a batch.
    Complete(Arc<Completion>),
}

/// A batch whose previous pairs several threads load. The last one returns it.
#[derive(Debug)]
pub(super) struct Completion {
    scan: ScanId,
    feed: Feed,
    batch: Batch,
    signal: Arc<Signal>,
    /// The threads take the changes in order, so the loaded pairs have no gaps.
    next: AtomicUsize,
    loaded_bytes: AtomicUsize,
    failure: OnceLock<StoreError>,
}

/// A handle to the threads. They end after the last [`Job`] when this is dropped.
#[derive(Debug)]
pub(super) struct HistoryReaders {
    jobs: Option<Sender<Job>>,
    threads: Vec<JoinHandle<()>>,
}

impl HistoryReaders {
    /// Starts the threads. Their results go to `messages`.
    pub(super) fn start(messages: &Sender<Message>) -> io::Result<Self> {
        let (mut readers, work) = Self::without_threads();
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        for _ in 0..cores.clamp(MIN_THREADS, MAX_THREADS) {
            let (work, messages) = (work.clone(), messages.clone());
            // An error means that the watches have ended.
            let run = move || work.iter().filter_map(Job::run).for_each(|it| _ = messages.send(it));
            readers.threads.push(thread::Builder::new().name("history".into()).spawn(run)?);
        }
        Ok(readers)
    }

    /// Returns readers whose jobs the caller has to run.
    pub(super) fn without_threads() -> (Self, Receiver<Job>) {
        let (jobs, work) = unbounded();
        (Self { jobs: Some(jobs), threads: Vec::new() }, work)
    }

    /// Submits work. A scan waits for the result before it submits more.
    pub(super) fn submit(&self, job: Job) {
        // The threads end only after this sender is gone.
        if let Some(jobs) = &self.jobs {
            let _ = jobs.send(job);
        }
    }

    /// Has the previous pairs of a batch loaded, as far as they fit into it.
    pub(super) fn complete(&self, scan: ScanId, feed: Feed, batch: Batch, signal: Arc<Signal>) {
        let missing = batch.needing_previous().filter(|it| it.with_previous().is_none()).count();
        let helpers = (missing / PAIRS_PER_THREAD).clamp(1, self.threads.len().max(MIN_THREADS));
        let (next, loaded_bytes, failure) = Default::default();
        let completion = Completion { scan, feed, batch, signal, next, loaded_bytes, failure };
        // No reference may stay here, or no thread would find itself to be the last.
        std::iter::repeat_n(Arc::new(completion), helpers)
            .for_each(|completion| self.submit(Job::Complete(completion)));
    }
}

impl Drop for HistoryReaders {
    fn drop(&mut self) {
        self.jobs = None;
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                log::error!("a history reader thread panicked");
            }
        }
    }
}

impl Job {
    /// Does the work. Returns its result for the hub, unless another thread will.
    pub(super) fn run(self) -> Option<Message> {
        match self {
            Self::Read(scan, feed, from, route) => {
                Some(Message::Read(scan, route.read(&feed, from)))
            }
            Self::Complete(completion) => {
                if let Err(error) = completion.load() {
                    completion.failure.get_or_init(|| error);
                }
                let Completion { scan, batch, failure, .. } = Arc::into_inner(completion)?;
                Some(match failure.into_inner() {
                    None => Message::Completed(scan, batch),
                    Some(error) => Message::Read(scan, Err(FeedError::Failed(error))),
                })
            }
        }
    }
}

impl Completion {
    fn load(&self) -> Result<(), StoreError> {
        let mut pairs = self.feed.previous_pairs(true);
        while self.loaded_bytes.load(Ordering::Relaxed) < MAX_BATCH_BYTES
            && let Some(found) =
                self.batch.nth_needing_previous(self.next.fetch_add(1, Ordering::Relaxed))
        {
            let bytes = found.read_previous(&mut pairs, &self.signal)?;
            self.loaded_bytes.fetch_add(bytes.unwrap_or(0), Ordering::Relaxed);
        }
        Ok(())
    }
}

//! [`HistoryReader`]: reads the state file for the hub, on other threads.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use crossbeam_channel::{Receiver, Select, Sender, unbounded};
use kv_store::{Feed, FeedError, FeedPosition, Lookup, StoreError};

use super::handle::{Message, Signal};
use super::route::Route;
use super::scan::{Batch, MAX_BATCH_BYTES, ScanId};

/// Waking another thread pays only if it gets this many previous pairs to read.
const PAIRS_PER_THREAD: usize = 4;

#[derive(Debug)]
pub(super) enum Job {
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

#[derive(Debug)]
pub(super) struct HistoryJobs {
    jobs: Sender<Job>,
    readers: usize,
}

/// Takes jobs from the queue, and returns their results to the hub. Clones share the queue.
#[derive(Clone, Debug)]
pub struct HistoryReader {
    jobs: Receiver<Job>,
    messages: handoff::Sender<Message>,
}

impl HistoryJobs {
    pub(super) fn new(readers: usize, messages: handoff::Sender<Message>) -> (Self, HistoryReader) {
        let (sender, jobs) = unbounded();
        (Self { jobs: sender, readers: readers.max(1) }, HistoryReader { jobs, messages })
    }

    /// Submits work. A scan waits for the result before it submits more.
    pub(super) fn submit(&self, job: Job) {
        // The readers end only after this sender is gone.
        let _ = self.jobs.send(job);
    }

    /// Asks the readers to load the previous pairs of a batch, as far as they fit into it.
    pub(super) fn complete(&self, scan: ScanId, feed: Feed, batch: Batch, signal: Arc<Signal>) {
        let missing = batch.needing_previous().filter(|it| it.with_previous().is_none()).count();
        let helpers = (missing / PAIRS_PER_THREAD).clamp(1, self.readers);
        let completion = Completion {
            scan,
            feed,
            batch,
            signal,
            next: AtomicUsize::new(0),
            loaded_bytes: AtomicUsize::new(0),
            failure: OnceLock::new(),
        };

        // The thread with the last reference returns the batch, so no reference may stay here.
        for completion in std::iter::repeat_n(Arc::new(completion), helpers) {
            self.submit(Job::Complete(completion));
        }
    }
}

impl HistoryReader {
    /// Runs jobs until the hub is gone.
    pub fn serve(&self) {
        // Unlike `recv`, a selection sleeps without yielding first. On a busy machine, each yield
        // would put this thread behind all others.
        let mut selection = Select::new();
        selection.recv(&self.jobs);

        while let Ok(job) = selection.select().recv(&self.jobs) {
            self.run(job);
        }
    }

    pub fn has_work(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// Runs the next job, if there is one.
    pub fn step(&self) {
        if let Ok(job) = self.jobs.try_recv() {
            self.run(job);
        }
    }

    fn run(&self, job: Job) {
        if let Some(result) = job.run() {
            // An error means that the watches have ended.
            let _ = self.messages.send_and_run(result);
        }
    }
}

impl Job {
    /// Does the work. Returns its result for the hub, unless another thread will.
    fn run(self) -> Option<Message> {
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
        let mut pairs = self.feed.previous_pairs(Lookup::MemoryAndFile);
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

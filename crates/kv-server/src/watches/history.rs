//! [`HistoryReader`]: the thread that reads the state file for the hub.

use std::io;
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, Sender, unbounded};
use kv_store::{Feed, FeedError, FeedPosition};

use super::handle::Message;
use super::hub::STEP_BYTES;
use super::scan::{Batch, ScanId};

/// Work for the thread.
#[derive(Debug)]
pub(super) enum Job {
    /// Read the next changes.
    Read(ScanId, Feed, FeedPosition),
    /// Add the missing previous pairs.
    Complete(ScanId, Feed, Batch),
}

/// A handle to the thread. It ends after the last [`Job`] when this is dropped.
#[derive(Debug)]
pub(super) struct HistoryReader {
    jobs: Option<Sender<Job>>,
    thread: Option<JoinHandle<()>>,
}

impl HistoryReader {
    /// Starts the thread. Its results go to `messages`.
    pub(super) fn start(messages: Sender<Message>) -> io::Result<Self> {
        let (jobs, work) = unbounded();
        let run = move || read_all(&work, &messages);
        let thread = thread::Builder::new().name("history".into()).spawn(run)?;
        Ok(Self { jobs: Some(jobs), thread: Some(thread) })
    }

    /// Returns a reader whose jobs the caller has to run.
    pub(super) fn without_thread() -> (Self, Receiver<Job>) {
        let (jobs, work) = unbounded();
        (Self { jobs: Some(jobs), thread: None }, work)
    }

    /// Submits work. There is at most one job of each scan.
    pub(super) fn submit(&self, job: Job) {
        // The thread ends only after this sender is gone.
        if let Some(jobs) = &self.jobs {
            let _ = jobs.send(job);
        }
    }
}

impl Drop for HistoryReader {
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            log::error!("the history reader thread panicked");
        }
    }
}

fn read_all(work: &Receiver<Job>, messages: &Sender<Message>) {
    while let Ok(job) = work.recv() {
        // An error means that the watches have ended.
        let _ = messages.send(job.run());
    }
}

impl Job {
    /// Does the work, and returns its result for the hub.
    pub(super) fn run(self) -> Message {
        match self {
            Self::Read(scan, feed, from) => Message::Read(scan, feed.read(from, STEP_BYTES)),
            Self::Complete(scan, feed, mut batch) => {
                match batch.add_previous(&mut feed.previous_pairs(true)) {
                    Ok(_) => Message::Completed(scan, batch),
                    Err(error) => Message::Read(scan, Err(FeedError::Failed(error))),
                }
            }
        }
    }
}

//! [`SteppedWatches`]: the hub and the history reader without their threads, for a simulator.

use std::fmt;
use std::sync::Arc;

use crossbeam_channel::{Receiver, unbounded};
use kv_proto::Header;
use kv_store::Feed;

use super::handle::{Message, Watches};
use super::history::{HistoryReader, Job};
use super::hub::Hub;

/// The watches of a node. They advance only in [`step`](Self::step).
pub struct SteppedWatches {
    hub: Hub,
    watches: Watches,
    inbox: Receiver<Message>,
    jobs: Receiver<Job>,
    has_more: bool,
}

impl SteppedWatches {
    /// Creates the watches of a store. Every client gets the least window, so a few events fill it.
    pub fn new(feed: Feed, identity: Header) -> Self {
        let (messages, inbox) = unbounded();
        let (history, jobs) = HistoryReader::without_thread();
        let watches = Watches { messages: messages.clone(), signal: Arc::default() };
        let hub = Hub::new(feed, identity, Arc::clone(&watches.signal), history, messages);
        hub.exhaust_shared_memory();
        Self { hub, watches, inbox, jobs, has_more: false }
    }

    /// Returns the handle for clients.
    pub fn watches(&self) -> &Watches {
        &self.watches
    }

    /// As [`WatchThread::applied`](super::WatchThread::applied).
    pub fn applied(&self, term: u64) {
        if self.watches.signal.applied(term) {
            self.send(Message::Applied);
        }
    }

    /// As [`WatchThread::replaced`](super::WatchThread::replaced).
    pub fn replaced(&self, feed: Feed) {
        self.send(Message::Replaced(feed));
    }

    /// Returns whether one of the two threads would be awake.
    pub fn has_work(&self) -> bool {
        self.has_more || !self.inbox.is_empty() || !self.jobs.is_empty()
    }

    /// Runs one iteration of the hub. With `reads_history`, the history reader does one job first.
    pub fn step(&mut self, reads_history: bool) {
        if reads_history && let Ok(job) = self.jobs.try_recv() {
            self.send(job.run());
        }
        self.inbox.try_iter().for_each(|message| self.hub.handle(message));
        self.has_more = self.hub.advance();
    }

    fn send(&self, message: Message) {
        // This cannot fail: the receiver is a field of `self`.
        let _ = self.watches.messages.send(message);
    }
}

impl fmt::Debug for SteppedWatches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SteppedWatches").finish_non_exhaustive()
    }
}

//! [`SteppedWatches`]: the hub and the history readers without their threads, for a simulator.

use std::fmt;
use std::sync::Arc;

use crossbeam_channel::{Receiver, unbounded};
use kv_proto::Header;
use kv_store::{Feed, Store};

use super::handle::{Message, Watches};
use super::history::{HistoryReaders, Job};
use super::hub::Hub;
use super::route::Search;

/// The watches of a node. They advance only in [`step`](Self::step).
pub struct SteppedWatches {
    hub: Hub,
    watches: Watches,
    inbox: Receiver<Message>,
    jobs: Receiver<Job>,
    searches: Receiver<Search>,
    searched_slices: u64,
    has_more: bool,
}

impl SteppedWatches {
    /// Creates the watches of a store. Every client gets the least window, so a few events fill it.
    pub fn new(feed: Feed, identity: Header) -> Self {
        let (messages, inbox) = unbounded();
        let (history, jobs) = HistoryReaders::without_threads();
        let (sender, searches) = unbounded();
        let to_store = Box::new(move |search| _ = sender.send(search));
        let watches = Watches { messages: messages.clone(), signal: Arc::default() };
        let hub =
            Hub::new(feed, identity, Arc::clone(&watches.signal), history, to_store, messages);
        hub.exhaust_shared_memory();
        Self { hub, watches, inbox, jobs, searches, searched_slices: 0, has_more: false }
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

    /// Returns how many slices of searches the apply thread would have run.
    pub fn searched_slices(&self) -> u64 {
        self.searched_slices
    }

    /// Returns whether one of the threads would be awake.
    pub fn has_work(&self) -> bool {
        self.has_more
            || !self.inbox.is_empty()
            || !self.jobs.is_empty()
            || !self.searches.is_empty()
    }

    /// Runs one iteration of the hub. With `reads_history`, each other thread does a job first.
    pub fn step(&mut self, store: &Store, reads_history: bool) {
        if reads_history {
            self.jobs.try_recv().ok().and_then(Job::run).into_iter().for_each(|it| self.send(it));
            if let Ok(search) = self.searches.try_recv() {
                search.run(store);
                self.searched_slices += 1;
            }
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

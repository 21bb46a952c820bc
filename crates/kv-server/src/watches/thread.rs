//! [`WatchThread`]: runs the hub.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, unbounded};
use kv_proto::{ClusterSettings, Header, RpcError};
use kv_store::Store;
use log::error;

use super::gate::Gate;
use super::handle::{Message, Signal, Watches, refuse};
use super::history::HistoryReaders;
use super::hub::Hub;
use super::route::Searcher;
use crate::output::halt::Halt;

/// The most messages that are handled before the next changes are reported.
const MESSAGES_TOGETHER: usize = 1024;

/// How often a watch without events reports its progress, if its client has asked for that.
/// Kubernetes has its etcd do it as often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The thread that reports changes. It belongs to the apply thread, and ends when this is dropped.
#[derive(Debug)]
pub struct WatchThread {
    watches: Watches,
    thread: Option<JoinHandle<()>>,
}

impl WatchThread {
    /// Starts the thread for a store. `identity` is the header of every answer, without its
    /// revision and term. Unless the store `is_complete`, watches wait for [`open`](Self::open).
    ///
    /// # Errors
    ///
    /// If the operating system refuses a thread.
    pub fn start(
        store: &Store,
        identity: Header,
        is_complete: bool,
        searcher: Searcher,
        halt: Halt,
    ) -> io::Result<Self> {
        // Only tests have a store without a file.
        let Some(feed) = store.feed() else {
            return Ok(Self { watches: Watches::none(), thread: None });
        };
        let (messages, inbox) = unbounded();
        let signal = Arc::new(Signal::default());
        signal.applied(store.position().term);
        let history = HistoryReaders::start(&messages)?;
        let watches = Watches { messages: messages.clone(), signal: Arc::clone(&signal) };
        let mut hub = Hub::new(feed, identity, signal, history, searcher, messages);
        hub.halt = halt;
        let run = move || run(hub, Gate::new(is_complete), &inbox);
        let thread = thread::Builder::new().name("watch".into()).spawn(run)?;
        Ok(Self { watches, thread: Some(thread) })
    }

    /// Returns a handle for other threads.
    pub fn watches(&self) -> Watches {
        self.watches.clone()
    }

    /// Must be called when the store has become complete.
    pub fn open(&self) {
        self.send(Message::Open);
    }

    /// Must be called after entries were applied, the last of them in this term.
    pub fn applied(&self, term: u64) {
        if self.watches.signal.applied(term) {
            self.send(Message::Applied);
        }
    }

    /// Must be called after the store was replaced by that of a snapshot.
    pub fn replaced(&self, store: &Store) {
        if let Some(feed) = store.feed() {
            self.send(Message::Replaced(feed));
        }
    }

    /// Follows the limits in these settings from now on. Existing watches stay.
    pub(crate) fn follow(&self, settings: ClusterSettings) {
        self.send(Message::Settings(settings));
    }

    fn send(&self, message: Message) {
        // An error means that all watches have ended.
        let _ = self.watches.messages.send(message);
    }
}

impl Drop for WatchThread {
    fn drop(&mut self) {
        self.watches.end_all();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            error!("the watch thread panicked");
        }
    }
}

fn run(mut hub: Hub, mut gate: Gate, inbox: &Receiver<Message>) {
    let mut progress_at = Instant::now() + PROGRESS_INTERVAL;
    let mut has_more = false;
    loop {
        let first = if has_more {
            // A wait without time would still give the processor away.
            inbox.try_recv().ok()
        } else {
            match inbox.recv_deadline(gate.deadline().map_or(progress_at, |at| at.min(progress_at)))
            {
                Ok(message) => Some(message),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            }
        };
        for message in first.into_iter().chain(inbox.try_iter().take(MESSAGES_TOGETHER)) {
            if let Message::Stop = message {
                hub.end_all(&RpcError::ShuttingDown);
                gate.fail_all(&RpcError::ShuttingDown);
                return inbox.try_iter().for_each(|it| refuse(it, &RpcError::ShuttingDown));
            }
            gate.pass(message, &mut hub);
        }
        gate.expire();
        if Instant::now() >= progress_at {
            hub.report_quiet();
            progress_at = Instant::now() + PROGRESS_INTERVAL;
        }
        has_more = hub.advance();
    }
}

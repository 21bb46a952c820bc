//! [`WatchRunner`]: the hub with its inbox. A thread or a simulation calls it again and again.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Receiver;
use handoff::Parker;
use kv_proto::{ClusterSettings, Header, RpcError};
use kv_store::{Store, StoreError};
use raft_core::Time;

use super::gate::Gate;
use super::handle::{ClientId, Message, Signal, Watches, reject};
use super::history::{HistoryJobs, HistoryReader};
use super::hub::Hub;
use super::route::Searcher;
use crate::activity::Activity;
use crate::memory::{POLL_INTERVAL, ResponseMemory};

/// The maximum number of messages that are handled before the next changes are reported.
const MESSAGES_TOGETHER: usize = 1024;

/// The maximum number of messages in a short step.
const FEW_MESSAGES: usize = 4;

/// How often a watch without events reports its progress, if its client has asked for that.
/// Kubernetes has its etcd do it as often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// etcd's minimum. Each report visits all watches.
const MIN_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

pub struct WatchOptions {
    /// The header of every response, without its revision and term.
    pub identity: Header,
    /// Unless the state is complete, watches wait for `Watches::open`.
    pub is_complete: bool,
    pub settings: ClusterSettings,
    pub searcher: Searcher,
    /// The number of [`HistoryReader`]s that run concurrently.
    pub history_readers: usize,
    pub activity: Activity,
    pub memory: ResponseMemory,
}

/// The watches of a node. They advance only in [`step`](Self::step).
pub struct WatchRunner {
    hub: Hub,
    gate: Gate,
    watches: Watches,
    inbox: Receiver<Message>,
    /// When the idle watches of native clients next report their progress.
    progress_at: Time,
    /// When those on the streams of etcd's API do.
    stream_progress_at: Time,
    stream_progress_interval: Duration,
    has_more: bool,
}

impl WatchRunner {
    /// Returns `None` for a store without a file. The reader is to be cloned for each thread.
    /// Messages wake `parker`.
    pub fn new(
        store: &Store,
        options: WatchOptions,
        parker: &Parker,
        now: Time,
    ) -> Option<(Self, HistoryReader)> {
        let WatchOptions {
            identity,
            is_complete,
            settings,
            searcher,
            history_readers,
            activity,
            memory,
        } = options;

        let (messages, inbox) = parker.unbounded();
        let signal = Arc::new(Signal::default());
        signal.applied(store.position().term);
        let (history, reader) = HistoryJobs::new(history_readers, messages.clone());
        let watches = Watches { messages, signal };

        let runner = Self {
            hub: Hub::new(
                (store.feed()?, store.pins().clone()),
                identity,
                settings,
                watches.clone(),
                history,
                searcher,
                (activity, memory),
            ),
            gate: Gate::new(is_complete),
            watches,
            inbox,
            progress_at: now + PROGRESS_INTERVAL,
            stream_progress_at: now + PROGRESS_INTERVAL,
            stream_progress_interval: PROGRESS_INTERVAL,
            has_more: false,
        };
        Some((runner, reader))
    }

    /// Changes how often idle watches of etcd's API report their progress.
    pub fn set_stream_progress_interval(&mut self, interval: Duration, now: Time) {
        self.stream_progress_interval = interval.max(MIN_PROGRESS_INTERVAL);
        self.stream_progress_at = now + self.stream_progress_interval;
    }

    pub fn watches(&self) -> &Watches {
        &self.watches
    }

    /// Gives every client the minimum window, as if others had taken all shared memory.
    pub fn exhaust_shared_memory(&self) {
        self.hub.exhaust_shared_memory();
    }

    /// Checks the invariants of the hub, and returns the first violated one. Only for tests and
    /// simulations: it visits every watch and every cached event.
    pub fn check_invariants(&self) -> Result<(), &'static str> {
        self.hub.check_invariants()
    }

    /// Returns how long the next step can wait, unless a message arrives.
    pub fn due_in(&self, now: Time) -> Duration {
        if self.has_more || !self.inbox.is_empty() {
            return Duration::ZERO;
        }

        let progress_at = self.progress_at.min(self.stream_progress_at);
        let due_in = self.gate.deadline().map_or(progress_at, |at| at.min(progress_at)).since(now);
        if self.hub.waits_for_memory() { due_in.min(POLL_INTERVAL) } else { due_in }
    }

    /// Returns whether the next step has so little to do that the apply thread can afford it.
    pub fn is_step_short(&self) -> bool {
        self.inbox.len() <= FEW_MESSAGES && self.hub.has_few_events()
    }

    /// Handles the messages, and reports the next changes. Returns false once the watches have
    /// [ended](Watches::end_all). After an error the node must stop; until then, it rejects calls.
    pub fn step(&mut self, now: Time) -> Result<bool, StoreError> {
        let Self { hub, gate, inbox, .. } = self;
        for message in inbox.try_iter().take(MESSAGES_TOGETHER) {
            if let Message::Stop = message {
                hub.end_all(&RpcError::ShuttingDown);
                gate.fail_all(&RpcError::ShuttingDown);
                inbox.try_iter().for_each(|it| reject(it, &RpcError::ShuttingDown));
                return Ok(false);
            }
            gate.pass(now, message, hub);
        }
        gate.expire(now);

        if now >= self.stream_progress_at {
            hub.report_quiet(|client| matches!(client, ClientId::Stream(_)));
            self.stream_progress_at = now + self.stream_progress_interval;
        }
        if now >= self.progress_at {
            hub.report_quiet(|client| matches!(client, ClientId::Connection(_)));
            hub.review_history();
            self.progress_at = now + PROGRESS_INTERVAL;
        }

        self.has_more = hub.advance();
        match hub.failure.take() {
            Some(error) => Err(error),
            None => Ok(true),
        }
    }
}

impl fmt::Debug for WatchRunner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchRunner").finish_non_exhaustive()
    }
}

impl fmt::Debug for WatchOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchOptions").finish_non_exhaustive()
    }
}

//! The event loop: takes events, lets the replica handle them, and executes its effects. An
//! iteration never waits for a disk or a socket.
//!
//! Three queues lead into the loop. Events from this process's own threads have an unbounded queue,
//! because they answer requests of the loop: those threads never wait for the loop, so neither side
//! can wait for the other. Events from clients and peers have bounded queues: when the loop falls
//! behind, their threads wait, and TCP makes the senders wait.
//!
//! By default, every iteration runs on the loop's own thread, because a program's code may depend
//! on its thread. After [`Inbox::run_on_senders`], the loop is a [`Task`]: while its own thread
//! sleeps, the thread that has read a message or synced the log runs the iteration for it.
//!
//! A paced loop makes the cluster slow enough to watch: messages of peers wait for the next
//! iteration.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use handoff::{Parker, Sender, Task};
use log::{Level, debug, info, log, warn};
use pacing::LogThrottle;
use raft_core::{Body, ClusterConfig, Event as TraceEvent, NodeId, Time, Write};

use super::clock::Clock;
use super::log_messages;
use super::observer::Observer;
use super::runtime::Runtime;
use crate::panics;
use crate::problem::{Problem, ProblemHandler};
use crate::replica::{Application, ApplyWork, Effect, Event, Pace, Replica};

/// The capacity of the queues from clients and peers. A batch of requests counts as one event.
const MAX_WAITING: usize = 1024;

/// The maximum number of events of each queue that one iteration handles.
const EVENTS_PER_ITERATION: usize = 256;

/// The shortest time between two warnings about messages of a faulty peer.
const WARNING_PAUSE: Duration = Duration::from_secs(1);

/// How often the loop runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoopTiming {
    /// The maximum time to wait for an event.
    pub idle_wait: Duration,
    /// Handle peer messages only at that interval, to slow the protocol down for demos.
    pub is_paced: bool,
}

impl Default for LoopTiming {
    fn default() -> Self {
        Self { idle_wait: Duration::from_millis(10), is_paced: false }
    }
}

/// The event senders, one for each kind of caller.
#[derive(Debug)]
pub struct EventSenders<A: Application> {
    /// For the threads of this process; never blocks.
    pub inside: Sender<Event<A>>,
    /// For client requests; blocks while the loop is behind (backpressure).
    pub clients: Sender<Event<A>>,
    /// For peer messages; blocks while the loop is behind (backpressure).
    pub peers: Sender<Event<A>>,
}

/// What the network has noticed about a peer. [`Event`] is exhaustive and has no variants for this.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PeerHint {
    /// See [`Replica::suspect`].
    Dead(NodeId),
    /// See [`Replica::note_arriving`].
    Arriving(NodeId),
}

/// The receiving ends of the queues, owned by the event loop.
#[derive(Debug)]
pub struct Inbox<A: Application> {
    parker: Parker,
    inside: Receiver<Event<A>>,
    clients: Receiver<Event<A>>,
    peers: Receiver<Event<A>>,
    hints: (Sender<PeerHint>, Receiver<PeerHint>),
    idle_wait: Duration,
    /// In a paced loop: the time between two iterations that handle messages of peers.
    pace: Option<Duration>,
    /// In a paced loop: when messages of peers are handled next.
    next_peers: Instant,
    observer: Option<Box<dyn Observer<A>>>,
    /// See [`Inbox::run_on_senders`].
    runs_on_senders: bool,
}

/// Creates the queues of the loop.
pub fn queues<A: Application>(timing: LoopTiming) -> (EventSenders<A>, Inbox<A>) {
    queues_with(timing, Some(MAX_WAITING))
}

/// Like [`queues`], but clients never wait. The caller must limit the number of their requests.
pub fn unbounded_queues<A: Application>() -> (EventSenders<A>, Inbox<A>) {
    queues_with(LoopTiming::default(), None)
}

fn queues_with<A: Application>(
    timing: LoopTiming,
    client_capacity: Option<usize>,
) -> (EventSenders<A>, Inbox<A>) {
    let parker = Parker::new();
    let (inside_in, inside) = parker.unbounded();
    let (clients_in, clients) = match client_capacity {
        Some(capacity) => parker.bounded(capacity),
        None => parker.unbounded(),
    };
    let (peers_in, peers) = parker.bounded(MAX_WAITING);

    let inbox = Inbox {
        hints: parker.unbounded(),
        parker,
        inside,
        clients,
        peers,
        idle_wait: timing.idle_wait,
        pace: timing.is_paced.then_some(timing.idle_wait),
        next_peers: Instant::now(),
        observer: None,
        runs_on_senders: false,
    };
    (EventSenders { inside: inside_in, clients: clients_in, peers: peers_in }, inbox)
}

impl<A: Application> Inbox<A> {
    /// Shows `observer` every iteration of the loop that will take events from this inbox.
    pub fn observe(&mut self, observer: impl Observer<A> + 'static) {
        self.observer = Some(Box::new(observer));
    }

    /// Lets the thread that delivers an event run the iteration of an [`Engine`](super::Engine)'s
    /// idle loop, instead of waking the loop's thread. That saves about ten wake-ups for each write
    /// in a cluster of three. [`EventLoop::run`] ignores this option.
    ///
    /// The [`Application`], the [`Observer`], [`Parts::fail`](super::Parts::fail) and the problem
    /// handler are then also called on the log thread, the network's threads, and any thread that
    /// calls [`Sender::send_and_run`]. They must not depend on thread-local state, such as an
    /// entered async runtime. Iterations still never overlap.
    pub fn run_on_senders(&mut self) {
        self.runs_on_senders = true;
    }

    pub(crate) fn hints(&self) -> Sender<PeerHint> {
        self.hints.0.clone()
    }

    /// Moves waiting events to `events`.
    fn take(&mut self, events: &mut Vec<Event<A>>) {
        events.extend(self.inside.try_iter().take(EVENTS_PER_ITERATION));
        events.extend(self.clients.try_iter().take(EVENTS_PER_ITERATION));

        if self.pace.is_none() || Instant::now() >= self.next_peers {
            let others = events.len();
            events.extend(self.peers.try_iter().take(EVENTS_PER_ITERATION));
            if let Some(pace) = self.pace
                && events.len() > others
            {
                self.next_peers = Instant::now() + pace;
            }
        }

        // An observer may drop messages.
        if let Some(observer) = &mut self.observer {
            events.retain(|event| !matches!(event, Event::Message(it) if !observer.receive(it)));
        }
    }

    /// Returns when the next iteration is due if no event arrives: at `deadline` at the latest.
    fn due_at(&self, deadline: Instant) -> Instant {
        let now = Instant::now();
        if !(self.inside.is_empty() && self.clients.is_empty() && self.hints.1.is_empty()) {
            return now;
        }

        let until = deadline.min(now + self.idle_wait);
        if self.peers.is_empty() { until } else { until.min(self.next_peers) }
    }

    /// Passes client requests that arrive after the loop has exited to `refuse`. Returns once every
    /// [`EventSenders::clients`] has been dropped.
    pub fn refuse_all(self, refuse: impl Fn(Vec<crate::replica::Request<A>>)) {
        for event in self.clients {
            if let Event::Requests(requests) = event {
                refuse(requests);
            }
        }
    }
}

/// The event loop of a node.
#[derive(Debug)]
pub struct EventLoop<A: Application, R> {
    own: NodeId,
    replica: Replica<A>,
    inbox: Inbox<A>,
    clock: Clock,
    runtime: R,
    problems: ProblemHandler,
    warnings: LogThrottle,
    /// During the recovery from a rollback: the awaited members, as last logged.
    awaited: Option<BTreeSet<NodeId>>,
    /// The configuration that the runtime knows.
    members: Option<Arc<ClusterConfig>>,
    /// Both are empty between two iterations.
    events: Vec<Event<A>>,
    effects: Vec<Effect<A>>,
}

impl<A: Application, R: Runtime<A>> EventLoop<A, R> {
    /// Creates the event loop for `replica`.
    pub fn new(
        replica: Replica<A>,
        inbox: Inbox<A>,
        clock: Clock,
        runtime: R,
        problems: ProblemHandler,
    ) -> Self {
        Self {
            own: replica.raft().status().id,
            replica,
            inbox,
            clock,
            runtime,
            problems,
            warnings: LogThrottle::new(WARNING_PAUSE),
            awaited: None,
            members: None,
            events: Vec::new(),
            effects: Vec::new(),
        }
    }

    /// Runs until the replica stops, or a fatal problem halts it. Returns the inbox, where client
    /// requests may still arrive ([`Inbox::refuse_all`]), and the runtime, whose pending work the
    /// caller must finish.
    ///
    /// A panic unwinds into the caller. Only an [`Engine`](super::Engine), which owns the loop's
    /// thread, reports it as [`Problem::Panicked`].
    pub fn run(self) -> (Inbox<A>, R) {
        self.repeat(Self::iterate)
    }

    fn repeat(mut self, iterate: impl Fn(&mut Self) -> Option<Instant>) -> (Inbox<A>, R) {
        while let Some(due_at) = iterate(&mut self) {
            self.inbox.parker.wait_until(due_at);
        }
        (self.inbox, self.runtime)
    }

    /// Like [`run`](Self::run), but reports a panic, and follows [`Inbox::run_on_senders`]. That
    /// needs a bound which `run` does not have.
    pub(crate) fn run_in_engine(mut self) -> (Inbox<A>, R)
    where
        R: 'static,
    {
        if !self.inbox.runs_on_senders {
            // Without a task, `Sender::send_and_run` only wakes this thread.
            return self.repeat(Self::iterate_or_halt);
        }

        let parker = std::mem::take(&mut self.inbox.parker);
        let Self { inbox, runtime, .. } = parker.run(self);
        (Inbox { parker, ..inbox }, runtime)
    }

    /// Like [`iterate`](Self::iterate), but a panic halts the node. The loop then ends as after any
    /// fatal problem, so that the engine can stop the other threads.
    fn iterate_or_halt(&mut self) -> Option<Instant> {
        match panics::catch("the event loop", || self.iterate()) {
            Ok(due_at) => due_at,
            Err(what) => {
                self.problems.halt(&Problem::Panicked(what));
                // The replica may be half changed. After a second panic, its waiters are dropped.
                let _ = panics::catch("the event loop", || self.abandon(self.clock.now()));
                None
            }
        }
    }

    /// Fails all requests, and executes no other effect.
    fn abandon(&mut self, now: Time) {
        let effects = std::mem::take(&mut self.effects);
        self.runtime.fail(self.replica.abandon(now, effects));
    }

    /// Runs one iteration. Returns when the next one is due, or `None` if it was the last.
    fn iterate(&mut self) -> Option<Instant> {
        self.inbox.take(&mut self.events);
        let now = self.clock.now();
        self.feed_replica(now);

        if self.has_halted() {
            self.abandon(now);
            return None;
        }

        if let Some(observer) = &mut self.inbox.observer {
            observer.end_iteration(now, self.replica.raft(), &self.effects);
        }
        let latest = self.replica.raft().cluster();
        if self.members.as_deref() != Some(latest) {
            self.runtime.follow_members(self.members.insert(Arc::new(latest.clone())));
        }
        self.log_rollback();

        if self.execute_effects().is_break() {
            return None;
        }
        if self.replica.snapshot_receivers().next().is_some() {
            self.pace_snapshots(now);
        }

        Some(self.inbox.due_at(self.clock.instant(self.replica.deadline())))
    }

    /// Passes the input of one iteration to the replica, which appends to `self.effects`.
    fn feed_replica(&mut self, now: Time) {
        for event in self.events.drain(..) {
            self.replica.handle(now, event, &mut self.effects);
        }

        // Hints follow the messages: a dead leader's last messages would cancel the suspicion.
        for hint in self.inbox.hints.1.try_iter() {
            match hint {
                PeerHint::Dead(peer) => self.replica.suspect(now, peer),
                PeerHint::Arriving(peer) => {
                    self.replica.note_arriving(now, peer, &mut self.effects);
                }
            }
        }

        if let Some(applied_bytes) = self.runtime.applied_bytes() {
            self.replica.note_applied(now, applied_bytes, &mut self.effects);
        }
        if now >= self.replica.deadline() {
            self.replica.handle(now, Event::Wake, &mut self.effects);
        }
        self.replica.end_iteration(now, &mut self.effects);
    }

    /// Returns true if a fatal problem forbids the effects of this iteration.
    fn has_halted(&self) -> bool {
        if let Some(leader) = self.replica.contradicted_by() {
            // Committed data is lost on some node, and every further response could be wrong.
            self.problems.halt_as_superseded(&Problem::Contradiction { leader }, "");
        }
        self.problems.fatal().is_some()
    }

    /// Logs that the data directory was rolled back, and each change in what the node waits for.
    fn log_rollback(&mut self) {
        let raft = self.replica.raft();
        let awaited = raft.is_rolled_back().then(|| raft.awaited_members());
        if let Some(members) = awaited.as_ref().filter(|_| awaited != self.awaited) {
            if self.awaited.is_none() {
                warn!("{} {}", self.own, log_messages::ROLLED_BACK);
            }
            warn!("{} {}", self.own, log_messages::awaited(members));
        }
        self.awaited = awaited;
    }

    /// Reports the progress of the snapshots to the replica, and adapts their rates.
    #[cold]
    fn pace_snapshots(&mut self, now: Time) {
        let Some(sender) = self.runtime.snapshot_sender() else { return };
        for to in self.replica.snapshot_receivers().collect::<Vec<_>>() {
            let Some(sent) = sender.progress(to) else { continue };
            match self.replica.pace_snapshot(now, to, sent.bytes) {
                Some(Pace::Continue { exempt_bytes, bytes_per_second }) => {
                    sender.exempt_from_rate(to, exempt_bytes);
                    sender.propose_rate(to, bytes_per_second);
                }
                Some(Pace::Abandon(log_bytes)) => {
                    warn!(
                        "{} aborts the snapshot for {to}: the log grew by {log_bytes} bytes while \
                         {} were sent; check the network and the disks, reduce the write load, or \
                         retain more of the log",
                        self.own, sent.bytes
                    );
                    sender.cancel(to);
                }
                None => {}
            }
        }
    }

    /// Executes the effects of an iteration. Breaks if the replica has stopped.
    fn execute_effects(&mut self) -> ControlFlow<()> {
        let mut apply_work = Vec::new();
        let mut failures = Vec::new();
        let mut flow = ControlFlow::Continue(());

        for effect in self.effects.drain(..) {
            show_progress(self.own, &effect);
            match effect {
                Effect::Send(message) => {
                    // The notice of a commit must not delay the response to its write.
                    if matches!(message.body, Body::Heartbeat { .. }) {
                        apply_work.drain(..).for_each(|work| self.runtime.apply(work));
                    }
                    self.runtime.send(message);
                }
                Effect::Persist(write) => self.runtime.persist(write),
                Effect::ReadLog(read) => self.runtime.read_log(read),
                Effect::Compact(upto) => self.runtime.compact(upto),
                Effect::FreeLogRoom => self.runtime.free_log_room(),
                Effect::Apply(work) => apply_work.push(work),
                Effect::DiscardSnapshot => self.runtime.discard_snapshot(),
                Effect::FollowCluster(cluster) => {
                    info!("{}", log_messages::cluster(&cluster));
                    self.runtime.follow_cluster(cluster);
                }
                Effect::FollowPeers(peers) => self.runtime.follow_peers(peers),
                Effect::Fail(waiter, error) => failures.push((waiter, error)),
                Effect::RoleChanged(change) => {
                    // One line for each leader change: an election has many steps, and may fail.
                    let level = if change.leader.is_some() { Level::Info } else { Level::Debug };
                    log!(level, "{} {}", self.own, log_messages::role(&change, self.own));
                }
                Effect::Trace(event) => trace(self.own, &event, &mut self.warnings),
                Effect::Disk(notice) => warn!("{} {notice}", self.own),
                Effect::SlowWrite(write) => warn!("{} {write}", self.own),
                Effect::Stop => flow = ControlFlow::Break(()),
            }
        }

        // Messages and log writes go first, because a commit waits for them. The order within the
        // apply queue stays the same.
        for work in apply_work {
            self.runtime.apply(work);
        }
        if !failures.is_empty() {
            self.runtime.fail(failures);
        }
        flow
    }
}

impl<A: Application, R: Runtime<A> + 'static> Task for EventLoop<A, R> {
    fn step(&mut self) -> Option<Instant> {
        self.iterate_or_halt()
    }
}

/// Logs each step of an entry: its write to the log, and its application to the state.
fn show_progress<A: Application>(own: NodeId, effect: &Effect<A>) {
    match effect {
        Effect::Persist(Write { entries, .. }) => {
            if let Some(last) = entries.last_position() {
                let count = log_messages::entries(entries.len(), "");
                debug!("{own} writes {count} to its log, up to {last}");
            }
        }
        Effect::Apply(ApplyWork::Entries { entries, .. }) => {
            if let Some(last) = entries.last_position() {
                let count = log_messages::entries(entries.len(), "committed ");
                debug!("{own} applies {count}, up to {last}");
            }
        }
        _ => {}
    }
}

/// Logs an event of the core. Warnings about messages of a faulty peer are throttled.
fn trace(own: NodeId, event: &TraceEvent, warnings: &mut LogThrottle) {
    let level = match event {
        TraceEvent::QuorumLost { .. } | TraceEvent::Recovered { .. } => Level::Warn,
        TraceEvent::MessageDropped { .. } if warnings.is_due((), Instant::now()) => Level::Warn,
        _ => Level::Debug,
    };
    log!(level, "{own} {}", log_messages::event(event));
}

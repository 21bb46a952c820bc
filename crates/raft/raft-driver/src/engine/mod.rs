//! [`Engine`]: starts the threads of a node, connects them, and shuts them down gracefully.
//!
//! The engine does the I/O for a [`Replica`], which makes the decisions. The library's `Node` and
//! `kv-server` both run on it, each with its own [`Backend`].
//!
//! | thread | modules | job |
//! | --- | --- | --- |
//! | event loop | [`event_loop`], [`runtime`] | feeds the replica, and distributes its effects |
//! | log | [`timed_log`], [`log_reader`] | writes, syncs and reads log entries |
//! | apply | [`apply`], [`backend`] | applies committed entries to the state |
//! | network | [`peers`], [`snapshots`] | exchanges messages and snapshots with the peers |
//!
//! The engine does not decide which cluster a node belongs to: `lifecycle` has done so before.

mod apply;
pub(crate) mod backend;
pub(crate) mod clock;
pub(crate) mod event_loop;
pub(crate) mod histogram;
mod log_messages;
pub(crate) mod log_reader;
pub(crate) mod observer;
pub(crate) mod peers;
pub(crate) mod reports;
pub(crate) mod reserved_thread;
pub(crate) mod runtime;
pub(crate) mod snapshots;
pub(crate) mod sync_times;
mod timed_log;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use handoff::Sender;
use log::error;
use raft_core::{ClusterConfig, Index, Message, NodeId, ReadLog, Write};
use raft_net_tcp::{Discovery, Network, Progress, Requests, SnapshotSender, StatsReader};
use raft_storage::thread::{LogEvent, LogRequest, LogThread};
use raft_storage::{FileDisk, Log};

use self::apply::{Applier, ApplyQueue, LastStore, Surroundings};
use self::backend::Backend;
use self::clock::Clock;
use self::event_loop::{EventLoop, EventSenders, Inbox, PeerHint};
use self::histogram::Histogram;
use self::log_reader::WaitingReads;
use self::peers::PeerSettings;
use self::runtime::Runtime;
use self::snapshots::{Guarded, SnapshotReceiver};
use self::sync_times::SyncTimes;
use self::timed_log::TimedLog;
use crate::lifecycle::rejoin::FIRST_BOOTS;
use crate::panics::PanicGuard;
use crate::problem::{Problem, ProblemHandler};
use crate::replica::{Application, ApplyWork, ClusterVersion, Event, Replica, Request};

/// Sends the error responses of failed requests.
type Fail<A> = Box<dyn Fn(Vec<(<A as Application>::Waiter, <A as Application>::Error)>) + Send>;

/// What the event loop leaves for the shutdown.
type LoopRemains<B> = (Inbox<<B as Backend>::Application>, Threads<B>);

/// The components from which an [`Engine`] is started.
pub struct Parts<B: Backend> {
    /// The replica, restored from the log and the state file.
    pub replica: Replica<B::Application>,
    /// The clock of the replica.
    pub clock: Clock,
    /// The log.
    pub log: Log<FileDisk>,
    /// The connections to the other nodes.
    pub peers: PeerSettings,
    /// The cluster version stored in the state.
    pub cluster: ClusterVersion,
    /// Receives snapshots from other nodes.
    pub snapshot_files: B::SnapshotFiles,
    /// Sends error responses for failed requests.
    pub fail: Fail<B::Application>,
    /// Reports problems to the operator.
    pub problems: ProblemHandler,
}

impl<B: Backend> fmt::Debug for Parts<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Parts").field("replica", &self.replica).finish_non_exhaustive()
    }
}

/// The running threads of a node.
#[derive(Debug)]
pub struct Engine<B: Backend> {
    the_loop: JoinHandle<Option<LoopRemains<B>>>,
    inside: Sender<Event<B::Application>>,
    raft_address: SocketAddr,
    meters: Meters,
    requests: Requests,
    problems: ProblemHandler,
}

/// Metrics collected by a node's threads. Reading them never blocks those threads.
#[derive(Clone, Debug)]
pub struct Meters {
    /// The counters of the connections to the other nodes.
    pub network: StatsReader,
    /// How long it takes to write and sync a batch of the log.
    pub log_syncs: Arc<Histogram>,
}

/// The threads and queues that execute the effects of the event loop.
struct Threads<B: Backend> {
    log: LogThread<TimedLog>,
    applier: Applier<B>,
    network: Network,
    progress: Progress,
    receiver: Arc<SnapshotReceiver<B>>,
    /// Whether the data directory holds anything that the cluster has committed.
    has_history: Arc<AtomicBool>,
    /// The other nodes to which this one connects.
    peers: Arc<Mutex<BTreeSet<NodeId>>>,
    fail: Fail<B::Application>,
}

impl<B: Backend> Runtime<B::Application> for Threads<B> {
    fn send(&self, message: Message) {
        self.network.send(message);
    }

    fn persist(&self, write: Write) {
        if let Some(last) = write.entries.last_position() {
            self.progress.note_last(last);
        }
        self.progress.note_recovering(write.hard_state.recovering);
        request(self.log.requests(), LogRequest::Write(write));
    }

    fn read_log(&self, read: ReadLog) {
        request(self.log.requests(), LogRequest::Read(read));
    }

    fn compact(&self, upto: Index) {
        request(self.log.requests(), LogRequest::Compact(upto));
    }

    fn free_log_room(&self) {
        request(self.log.requests(), LogRequest::FreeRoom);
    }

    fn snapshot_sender(&self) -> Option<SnapshotSender> {
        Some(self.network.snapshots())
    }

    fn applied_bytes(&self) -> Option<u64> {
        Some(self.applier.applied_bytes())
    }

    fn discard_snapshot(&self) {
        self.receiver.discard_arrived();
    }

    fn follow_cluster(&self, cluster: ClusterVersion) {
        if let Some(id) = cluster.timeline {
            self.network.set_timeline(id);
        }
        self.network.require_feature_level(cluster.feature_level);
    }

    fn follow_peers(&self, peers: BTreeMap<NodeId, String>) {
        let mut known = peers::lock(&self.peers);
        for gone in known.iter().filter(|id| !peers.contains_key(id)) {
            // The peer's data directory stays on record, because the loop must not wait for the
            // disk. That does no harm: node ids are never reused.
            self.network.remove_peer(*gone);
        }

        for (id, address) in &peers {
            if let Err(error) = self.network.set_peer(*id, address.clone()) {
                error!("cannot connect to {id} at {address}: {error}");
            }
        }
        *known = peers.into_keys().collect();
    }

    fn follow_members(&self, members: &Arc<ClusterConfig>) {
        self.progress.note_members(Arc::clone(members));
    }

    fn apply(&self, work: ApplyWork<B::Application>) {
        if let ApplyWork::Entries { .. } = work {
            self.has_history.store(true, Ordering::Relaxed);
        }
        self.applier.submit(work);
    }

    fn fail(
        &self,
        failures: Vec<(
            <B::Application as Application>::Waiter,
            <B::Application as Application>::Error,
        )>,
    ) {
        (self.fail)(failures);
    }
}

/// Queues work for the log thread. An error means that the log has failed; its thread then halts
/// the node.
fn request(log: &Sender<LogRequest>, work: LogRequest) {
    let _ = log.send(work);
}

impl<B: Backend> Engine<B> {
    /// Starts all threads of a node. `backend` creates the state machine; it is passed the snapshot
    /// sender, which tracks transfer progress, and the log's sync times.
    ///
    /// # Errors
    ///
    /// If the peers file in the data directory is corrupt, or a thread cannot be spawned.
    pub fn start(
        parts: Parts<B>,
        senders: EventSenders<B::Application>,
        inbox: Inbox<B::Application>,
        backend: impl FnOnce(SnapshotSender, Arc<SyncTimes>) -> io::Result<B>,
    ) -> Result<Self, raft_net_tcp::StartError> {
        Self::start_discovering(parts, Discovery::default(), senders, inbox, backend)
    }

    /// Like [`start`](Self::start), but also takes the addresses of this node and its peers from
    /// the settings and the state. [`Discovery::last`] is taken from the replica.
    ///
    /// # Errors
    ///
    /// See [`start`](Self::start).
    pub fn start_discovering(
        parts: Parts<B>,
        mut discovery: Discovery,
        senders: EventSenders<B::Application>,
        inbox: Inbox<B::Application>,
        backend: impl FnOnce(SnapshotSender, Arc<SyncTimes>) -> io::Result<B>,
    ) -> Result<Self, raft_net_tcp::StartError> {
        let Parts { mut replica, clock, log, peers, cluster, snapshot_files, fail, problems } =
            parts;
        replica.note_records(log.record_sizes());
        let dir = peers.network.directory.as_ref().map(|directory| directory.path.clone());
        let problems = problems.for_new_node(dir);
        // Threads that submit requests have their own senders. The inbox closes with the last one.
        let EventSenders { inside, clients: _, peers: from_peers } = senders;

        // Start the log thread.
        let log_syncs = Arc::new(Histogram::default());
        let sync_times = Arc::new(SyncTimes::default());
        let reads = WaitingReads::new();
        let stored = Arc::new(AtomicU64::new(0));
        let log = TimedLog {
            log,
            syncs: Arc::clone(&log_syncs),
            latest: Arc::clone(&sync_times),
            reads: reads.clone(),
            stored: Arc::clone(&stored),
        };
        let apply_queue = ApplyQueue::new();
        let log = start_log(log, inside.clone(), apply_queue.last_store(), problems.clone())
            .map_err(thread_error)?;

        // Start the network. A recovering node counts as one with history: it does not vote before
        // it has all entries, so a peer's rejection need not stop it as it stops an empty node.
        let status = replica.raft().status();
        let has_history = status.last.index > Index::ZERO || status.recovering;
        let has_history = Arc::new(AtomicBool::new(has_history));
        let known = peers.network.peers.iter().map(|(id, _)| *id).collect();
        let known = Arc::new(Mutex::new(known));
        discovery.last = status.last;
        discovery.is_recovering = status.recovering;
        discovery.members = Some(Arc::clone(&status.cluster));
        discovery.has_rejoined = status.boots >= FIRST_BOOTS;
        let network = peers::start(
            peers,
            discovery,
            cluster,
            (inside.clone(), from_peers),
            Arc::clone(&has_history),
            Arc::clone(&known),
            &problems,
        )?;
        forward_hints(&network, &inbox);

        // Accept snapshots from the leader.
        let to_loop = inside.clone();
        // An error means that the loop has stopped; then the event is not needed.
        let notify = move |event| _ = to_loop.send(event);
        let snapshot_files = Guarded::new(snapshot_files, &problems);
        let receiver = Arc::new(SnapshotReceiver::new(snapshot_files, notify));
        let receiving = Arc::clone(&receiver);
        network.receive_snapshots(move |offer| receiving.open(offer));

        // Start the apply thread.
        let log_requests = log.requests().clone();
        let surroundings = Surroundings {
            events: inside.clone(),
            read_log: Box::new(move |read| request(&log_requests, LogRequest::Read(read))),
            snapshots: network.snapshots(),
            receiver: Arc::clone(&receiver),
            progress: network.progress(),
            stored,
            problems: problems.clone(),
        };
        let mut backend = backend(network.snapshots(), sync_times).map_err(thread_error)?;
        backend.attach_log(reads.reader(log.requests().clone()));
        let applier = Applier::start(backend, apply_queue, surroundings).map_err(thread_error)?;

        // Start the event loop last, because it takes ownership of the other threads.
        let raft_address = network.local_address();
        let meters = Meters { network: network.stats_reader(), log_syncs };
        let progress = network.progress();
        let requests = network.requests();
        let threads =
            Threads { log, applier, network, progress, receiver, has_history, peers: known, fail };
        let event_loop = EventLoop::new(replica, inbox, clock, threads, problems.clone());
        let handler = problems.clone();
        // The loop handles a panic in an iteration, but not one in the drop of the application.
        let run = move || handler.halt_on_panic("the event loop", || event_loop.run_in_engine());
        let the_loop =
            std::thread::Builder::new().name("loop".into()).spawn(run).map_err(thread_error)?;

        Ok(Self { the_loop, inside, raft_address, meters, requests, problems })
    }

    /// Returns the address on which the node listens for peers.
    pub fn raft_address(&self) -> SocketAddr {
        self.raft_address
    }

    /// Returns the node's metrics.
    pub fn meters(&self) -> &Meters {
        &self.meters
    }

    /// Returns the Raft port connections that carry the application's own node-to-node protocol.
    pub fn requests(&self) -> Requests {
        self.requests.clone()
    }

    /// Returns the handler of this node's problems.
    #[doc(hidden)]
    pub fn problems(&self) -> &ProblemHandler {
        &self.problems
    }

    /// Returns the queue for events from this process's own threads.
    pub fn events(&self) -> &Sender<Event<B::Application>> {
        &self.inside
    }

    /// Waits until [`Event::Stop`] has shut the node down, or a fatal problem has
    /// [halted](ProblemHandler::without_exit) it. The event loop exits first, so that no new work
    /// begins; then the log and state threads finish the accepted work. Late requests go to
    /// `refuse`. `close` must drop every request sender, or this blocks forever.
    pub fn wait(self, close: impl FnOnce(), refuse: impl Fn(Vec<Request<B::Application>>)) {
        let Self { the_loop, inside, problems, .. } = self;
        let ended = the_loop.join();
        drop(inside);
        close();

        // Otherwise the loop's thread has reported a panic, and has dropped the other threads.
        let Ok(Some((inbox, threads))) = ended else { return };
        inbox.refuse_all(refuse);

        let Threads { log, applier, network, .. } = threads;
        network.shutdown();
        applier.stop();
        if log.finish().is_none() {
            error!("the log thread panicked");
        }
        problems.close();
    }
}

fn thread_error(source: io::Error) -> raft_net_tcp::StartError {
    raft_net_tcp::StartError::Thread { source }
}

/// Passes on to the event loop what the network notices about the peers.
fn forward_hints<A: Application>(network: &Network, inbox: &Inbox<A>) {
    let hints = inbox.hints();
    network.on_dead_peer(move |peer| _ = hints.send(PeerHint::Dead(peer)));

    let hints = inbox.hints();
    network.on_arriving(move |peer| _ = hints.send(PeerHint::Arriving(peer)));
}

/// Starts the log thread, which reports to the event loop, and halts the node if the disk fails.
fn start_log<A: Application>(
    log: TimedLog,
    inside: Sender<Event<A>>,
    last_store: LastStore<A>,
    problems: ProblemHandler,
) -> io::Result<LogThread<TimedLog>> {
    // The log thread owns this closure, and so drops the guard when it ends.
    let guard = PanicGuard { name: "the log thread", problems };
    let on_event = move |event| {
        let PanicGuard { problems, .. } = &guard;

        // An error means that the loop has stopped; then the event is not needed.
        let _ = match event {
            LogEvent::Persisted(id) => inside.send_and_run(Event::Persisted(id)),
            LogEvent::Read(read) => inside.send(Event::LogRead(read)),
            LogEvent::Room(room) => inside.send(Event::LogRoom(room)),
            // The content of the log is unknown from here on.
            LogEvent::Failed(failure) => {
                let missing = failure.missing_file().map(str::to_owned);
                let problem = missing.map_or(Problem::LogFailed(failure), Problem::FileMissing);

                // A deleted file says nothing against the disk. After any other failure, such as
                // that of a sync, no further write can be trusted.
                if matches!(problem, Problem::FileMissing(_)) {
                    last_store.run(&problem);
                }
                return problems.halt(&problem);
            }
        };
    };

    // The queue is unbounded, because the loop must not wait for the disk. Its input is bounded
    // elsewhere: uncommitted entries of a leader, entries in messages to a follower.
    LogThread::spawn(log, None, on_event)
}

impl<B: Backend> fmt::Debug for Threads<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Threads").field("network", &self.network).finish_non_exhaustive()
    }
}

//! The threads on which an [`Engine`] calls the program's part of the event loop.

use std::collections::{BTreeSet, HashSet};
use std::net::TcpListener;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};

use raft_core::{
    ClusterConfig, Command, Config, Entries, Index, Message, NodeId, Payload, Position, Raft,
    RoleKind, SendSnapshot, Snapshot, Time,
};
use raft_net_tcp::SnapshotSource;
use raft_node::low_level::{
    Application, Backend, Clock, ClusterVersion, Engine, Inbox, LoopTiming, Observer, Parts,
    PeerSettings, SnapshotError, SnapshotFiles, boot, open_log, queues,
};
use raft_node::replica::{Call, Effect, Event, LogRetention, PendingQuery, Replica, Request};
use raft_node::{Problem, ProblemHandler, RequestError};
use raft_storage::{FileDisk, Options};
use tempfile::TempDir;

use crate::problems::without_exit;
use crate::{ELECTION_TIMEOUT, LOG_FILE_BYTES, TIMEOUT, wait_until};

const CLUSTER_ID: u64 = 7;

type Reply = Sender<Result<(), RequestError>>;

#[test]
fn an_application_and_an_observer_are_called_only_on_the_loops_thread() {
    let pair = Pair::start(|_| {}, &ProblemHandler::default());
    let calls = pair.calls.clone();
    for _ in 0..50 {
        pair.write();
    }
    drop(pair);

    for node in &calls {
        assert_eq!(node.threads().len(), 1, "{:?}", node.threads());
    }

    // Only the leader is asked for commands, so this combines both nodes.
    let methods: BTreeSet<_> = calls.iter().flat_map(Calls::methods).collect();
    assert_eq!(methods, ["drop", "due_command", "end_iteration", "heard_from", "receive"].into());
}

#[test]
fn a_program_can_let_the_senders_run_the_loop() {
    let pair = Pair::start(Inbox::run_on_senders, &ProblemHandler::default());

    // A sender runs an iteration only if it finds the loop asleep.
    wait_until("both loops have run on several threads", || {
        pair.write();
        pair.calls.iter().all(|node| node.threads().len() > 1)
    });
}

#[test]
fn a_panic_in_the_loop_halts_the_node_and_fails_its_requests() {
    for runs_on_senders in [false, true] {
        let (handler, problems) = without_exit();
        let is_armed = Arc::new(AtomicBool::new(false));
        let configure = |inbox: &mut Inbox<Recorder>| {
            inbox.observe(PanicsAtCommand(Arc::clone(&is_armed)));
            if runs_on_senders {
                inbox.run_on_senders();
            }
        };
        let pair = Pair::start(configure, &handler);
        pair.write();

        // `try_write` panics if a request is dropped without a response.
        is_armed.store(true, Ordering::SeqCst);
        wait_until("the leader has panicked", || {
            let is_accepted = pair.try_write();
            let has_panicked = !is_armed.load(Ordering::SeqCst);
            assert!(!(is_accepted && has_panicked));
            has_panicked
        });
        drop(pair);

        let problem = problems.try_iter().find(Problem::is_fatal).expect("it is reported");
        assert!(problem.to_string().contains("event loop panicked: a mistake"), "{problem}");
    }
}

/// Panics once after it is armed, in an iteration that adds a command to the log.
#[derive(Debug)]
struct PanicsAtCommand(Arc<AtomicBool>);

impl Observer<Recorder> for PanicsAtCommand {
    fn receive(&mut self, _: &Message) -> bool {
        true
    }

    fn end_iteration(&mut self, _: Time, raft: &Raft, effects: &[Effect<Recorder>]) {
        let has_command = |effect: &Effect<Recorder>| {
            let Effect::Persist(write) = effect else { return false };
            write.entries.iter().any(|entry| matches!(entry.payload, Payload::Command(_)))
        };
        if raft.status().role == RoleKind::Leader && effects.iter().any(has_command) {
            assert!(!self.0.swap(false, Ordering::SeqCst), "a mistake in an observer");
        }
    }
}

/// The methods that one node has called, with their threads.
#[derive(Clone, Debug, Default)]
struct Calls(Arc<Mutex<HashSet<(&'static str, ThreadId)>>>);

impl Calls {
    fn record(&self, method: &'static str) {
        self.0.lock().unwrap().insert((method, thread::current().id()));
    }

    fn methods(&self) -> Vec<&'static str> {
        self.0.lock().unwrap().iter().map(|(method, _)| *method).collect()
    }

    fn threads(&self) -> HashSet<ThreadId> {
        self.0.lock().unwrap().iter().map(|(_, thread)| *thread).collect()
    }
}

impl Observer<Recorder> for Calls {
    fn receive(&mut self, _: &Message) -> bool {
        self.record("receive");
        true
    }

    fn end_iteration(&mut self, _: Time, _: &Raft, _: &[Effect<Recorder>]) {
        self.record("end_iteration");
    }
}

#[derive(Debug)]
struct Recorder(Calls);

impl Application for Recorder {
    type Waiter = Reply;
    type Query = ();
    type Error = RequestError;
    type Notice = ();

    fn explain(&self, why: RequestError) -> RequestError {
        why
    }

    fn heard_from(&mut self, _: NodeId) {
        self.0.record("heard_from");
    }

    fn due_command(&mut self, _: Time, _: &ClusterConfig) -> Option<Command> {
        self.0.record("due_command");
        None
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.0.record("drop");
    }
}

/// A cluster of two engines, so that each write passes the log and the network of both.
struct Pair {
    engines: Vec<Engine<Acknowledger>>,
    calls: [Calls; 2],
    _dir: TempDir,
}

impl Pair {
    fn start(configure: impl Fn(&mut Inbox<Recorder>), problems: &ProblemHandler) -> Self {
        let dir = TempDir::new().unwrap();
        let calls = [Calls::default(), Calls::default()];
        let ids = [1, 2].map(NodeId::new);
        let listeners = ids.map(|_| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = listeners.each_ref().map(|it| it.local_addr().unwrap());

        let mut engines = Vec::new();
        for (own, listener) in listeners.into_iter().enumerate() {
            let peers = [(ids[1 - own], addresses[1 - own].to_string())].into();
            let network = raft_net_tcp::Config::new(ids[own], CLUSTER_ID, addresses[own], peers);
            let peers =
                PeerSettings { listener, network, feature_level: 0, longest_round_trip: TIMEOUT };

            let (senders, mut inbox) = queues(LoopTiming::default());
            inbox.observe(calls[own].clone());
            configure(&mut inbox);

            let mut parts = parts(ids[own], dir.path(), peers, Recorder(calls[own].clone()));
            parts.problems = problems.clone();
            let backend = |_, _| Ok(Acknowledger(Index::ZERO));
            engines.push(Engine::start(parts, senders, inbox, backend).unwrap());
        }
        Self { engines, calls, _dir: dir }
    }

    /// Writes at whichever node leads.
    fn write(&self) {
        wait_until("a node leads", || self.try_write());
    }

    /// Returns true if one of the nodes has committed a write.
    fn try_write(&self) -> bool {
        let accepts = |engine: &Engine<Acknowledger>| {
            let (waiter, reply) = channel();
            let call = Call::Write(vec![1].into());
            let request = Request { waiter, timeout: TIMEOUT, call };
            engine.events().send(Event::Requests(vec![request])).unwrap();
            reply.recv().unwrap().is_ok()
        };
        self.engines.iter().any(accepts)
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        for engine in self.engines.drain(..) {
            // An error means that the loop has stopped already.
            _ = engine.events().send(Event::Stop);
            engine.wait(|| {}, drop);
        }
    }
}

fn parts(id: NodeId, dir: &Path, peers: PeerSettings, recorder: Recorder) -> Parts<Acknowledger> {
    let disk = FileDisk::create(dir.join(id.to_string())).unwrap();
    let mut options = Options::new(id, CLUSTER_ID, "test");
    options.segment_bytes = LOG_FILE_BYTES;
    options.reserve_bytes = LOG_FILE_BYTES;
    let opened = open_log(&disk, &options, true).unwrap();

    let mut config = Config::new(id);
    let heartbeat_interval = config.heartbeat_interval;
    (config.election_timeout_min, config.election_timeout_max) = ELECTION_TIMEOUT;
    let members = ClusterConfig::of_voters([1, 2].map(NodeId::new));
    let boot = boot(&opened.recovered, members, Position::ORIGIN);
    let raft = Raft::restore(config, boot, Time::ZERO).unwrap();
    let replica = Replica::new(raft, recorder, ELECTION_TIMEOUT.1, LogRetention::default());

    let fail = |failures: Vec<(Reply, RequestError)>| {
        for (reply, why) in failures {
            _ = reply.send(Err(why));
        }
    };
    Parts {
        replica: replica.electing_at_start(heartbeat_interval),
        clock: Clock::start(),
        log: opened.log,
        peers,
        cluster: ClusterVersion::default(),
        snapshot_files: NoSnapshots,
        fail: Box::new(fail),
        problems: ProblemHandler::default(),
    }
}

/// A backend without a state. It stores nothing, so the log is never compacted.
struct Acknowledger(Index);

impl Backend for Acknowledger {
    type Application = Recorder;
    type SnapshotFiles = NoSnapshots;
    type Pieces = NoSnapshots;

    fn apply(&mut self, entries: &Entries, waiters: Vec<(Index, Reply)>) -> Result<(), Problem> {
        self.0 = entries.last_position().map_or(self.0, |last| last.index);
        for (_, reply) in waiters {
            _ = reply.send(Ok(()));
        }
        Ok(())
    }

    fn query(&mut self, _: PendingQuery<Recorder>) -> Result<(), Problem> {
        unreachable!("these tests only write")
    }

    fn applied(&self) -> Index {
        self.0
    }

    fn stored(&self) -> Index {
        Index::ZERO
    }

    fn snapshot(&mut self, _: &SendSnapshot) -> Result<(Snapshot, NoSnapshots), String> {
        unreachable!("the log is complete")
    }

    fn install(&mut self, (): ()) -> Result<(), Problem> {
        unreachable!("the log is complete")
    }
}

struct NoSnapshots;

impl SnapshotSource for NoSnapshots {
    fn piece(&mut self, _: u64) -> Result<Option<Vec<u8>>, String> {
        Ok(None)
    }
}

impl SnapshotFiles for NoSnapshots {
    type Partial = ();
    type Complete = ();

    fn begin(&self) -> Result<(), SnapshotError> {
        Ok(())
    }

    fn take(&self, (): &mut (), _: &[u8]) -> Result<u64, SnapshotError> {
        Ok(0)
    }

    fn finish(&self, (): (), _: &Snapshot) -> Result<(), SnapshotError> {
        Ok(())
    }

    fn remove_partial(&self) -> Result<(), String> {
        Ok(())
    }
}

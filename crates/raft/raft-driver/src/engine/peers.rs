//! Starts the network, and halts the node if its peers show that it must not take part.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use handoff::Sender;
use pacing::LogThrottle;
use raft_core::NodeId;
use raft_lifecycle::{Rejections, Verdict};
use raft_net_tcp::{Discovery, Finding, Introduction, NetEvent, Network, RefusalCode, StartError};

use crate::lifecycle::markers::Markers;
use crate::problem::{Problem, ProblemHandler};
use crate::replica::{Application, ClusterVersion, Event};

/// The minimum time between two warnings that a peer rejects this node although it continues.
const REFUSAL_PAUSE: Duration = Duration::from_mins(10);

/// How long the members have to learn of a new one before it counts as removed.
const GRACE: Duration = Duration::from_secs(5);

/// Settings for the connections to peers.
#[derive(Debug)]
pub struct PeerSettings {
    /// The listener for connections from peers.
    pub listener: TcpListener,
    /// The network configuration.
    pub network: raft_net_tcp::Config,
    /// The highest feature level that this program supports, or 0 for none.
    pub feature_level: u32,
    /// The maximum round-trip time that the timeouts allow for.
    pub longest_round_trip: Duration,
}

/// Locks the set of peers. Poisoning is ignored: the set is valid between any two statements.
pub(crate) fn lock(peers: &Mutex<BTreeSet<NodeId>>) -> MutexGuard<'_, BTreeSet<NodeId>> {
    peers.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts the network. Messages go to the second queue, everything else to the first one.
/// `has_history` says whether this node knows anything that is committed.
pub(crate) fn start<A: Application>(
    settings: PeerSettings,
    discovery: Discovery,
    cluster: ClusterVersion,
    (inside, peers): (Sender<Event<A>>, Sender<Event<A>>),
    has_history: Arc<AtomicBool>,
    peers_now: Arc<Mutex<BTreeSet<NodeId>>>,
    problems: &ProblemHandler,
) -> Result<Network, StartError> {
    let PeerSettings { listener, network: config, feature_level, longest_round_trip } = settings;
    let monitor = AdmissionMonitor {
        has_history,
        peers: peers_now,
        responses: Arc::new(Mutex::new(PeerResponses {
            rejections: Rejections::default(),
            warnings: LogThrottle::new(REFUSAL_PAUSE),
        })),
        problems: problems.clone(),
    };

    let to_loop = inside.clone();
    let finding_monitor = monitor.clone();
    let on_finding = move |finding| finding_monitor.on_finding(finding);
    let on_event = move |event| {
        // An error means that the loop has stopped; then the event is not needed.
        let _ = match event {
            NetEvent::Message(message) => peers.send_and_run(Event::Message(message)),
            NetEvent::Unreachable(peer) => inside.send(Event::Unreachable(peer)),
            NetEvent::Connected { peer, client_address } => {
                monitor.on_accepted(peer);
                inside.send(Event::Connected { peer, client_address })
            }
            NetEvent::SnapshotSent { to, arrived } => {
                inside.send(Event::SnapshotSent { to, arrived })
            }
            NetEvent::PeerRefused { peer, refusal } => {
                monitor.on_rejected(peer, refusal.code);
                Ok(())
            }
        };
    };

    let mut introduction = Introduction::new(feature_level);
    introduction.timeline = cluster.timeline.or(discovery.marks.timeline);
    let network = Network::start_discovering(
        listener,
        config,
        introduction,
        discovery,
        on_event,
        on_finding,
    )?;

    network.require_feature_level(cluster.feature_level);
    network.on_introduction(move |peer, introduction| {
        let feature_level = introduction.feature_level;
        let _ = to_loop.send(Event::Introduced { peer, feature_level });
    });
    let handler = problems.clone();
    network.on_panic(move |panic| {
        let what = format!("the network's thread {} panicked", panic.thread);
        let kind = if panic.is_fatal { Problem::Panicked } else { Problem::TaskPanicked };
        handler.report(&kind(what));
    });

    let problems = problems.clone();
    network.on_distant_peer(longest_round_trip, move |peer, round_trip| {
        problems.report(&Problem::DistantPeer { peer, round_trip, longest: longest_round_trip });
    });
    Ok(network)
}

/// Halts the node if the other nodes reject its data directory.
#[derive(Clone)]
struct AdmissionMonitor {
    has_history: Arc<AtomicBool>,
    /// The other nodes to which this one connects.
    peers: Arc<Mutex<BTreeSet<NodeId>>>,
    responses: Arc<Mutex<PeerResponses>>,
    problems: ProblemHandler,
}

/// How the peers have responded to this node's handshakes.
struct PeerResponses {
    rejections: Rejections,
    warnings: LogThrottle,
}

fn lock_responses(responses: &Mutex<PeerResponses>) -> MutexGuard<'_, PeerResponses> {
    responses.lock().unwrap_or_else(PoisonError::into_inner)
}

impl AdmissionMonitor {
    fn on_finding(&self, finding: Finding) {
        match finding {
            Finding::EarlierFounding { peer, address } => self.give_way(peer, &address),
            Finding::Removed { peer } => self.problems.halt(&Problem::Removed { peer }),
            Finding::Recovered { peer, address, point, .. } => {
                let problem = Problem::SupersededByRecovery { peer };
                self.problems
                    .halt_marking(&problem, |dir| Markers::new(dir).supersede_by(&address, point));
            }
            _ => {}
        }
    }

    /// Halts the node, because `peer` shows that the data directory replaces a lost one.
    fn give_way(&self, peer: NodeId, address: &str) {
        let problem = if self.has_history.load(Ordering::Relaxed) {
            Problem::EarlierFounding { peer }
        } else {
            Problem::RefusedByMajority { peer }
        };
        self.problems.halt_as_superseded(&problem, address);
    }

    fn on_accepted(&self, peer: NodeId) {
        lock_responses(&self.responses).rejections.accepted(peer);
    }

    /// Halts the node if this node is still no member for most others after [`GRACE`]: a new
    /// member is not known everywhere immediately.
    ///
    /// [`Finding::Removed`] is faster, but does not come while this node has any connection, as to
    /// another removed node, or while its log is ahead of what the members have applied.
    fn stop_later(&self, peer: NodeId, members: usize) {
        let responses = Arc::clone(&self.responses);
        let problems = self.problems.clone();
        let check = move || {
            thread::sleep(GRACE);
            if lock_responses(&responses).rejections.is_removed(members) {
                problems.halt(&Problem::Removed { peer });
            }
        };

        if let Err(error) = thread::Builder::new().name("removed".into()).spawn(check) {
            log::warn!("this node may no longer be a member, but cannot verify that: {error}");
        }
    }

    fn on_rejected(&self, peer: NodeId, code: RefusalCode) {
        let has_history = self.has_history.load(Ordering::Relaxed);
        if code == RefusalCode::Cluster && !has_history {
            self.problems.report(&Problem::OtherCluster { peer });
        }

        // The members are the peers and this node.
        let members = lock(&self.peers).len() + 1;
        let now = Instant::now();
        if code == RefusalCode::Sender && has_history {
            let mut responses = lock_responses(&self.responses);
            if responses.rejections.unknown(peer, members) {
                self.stop_later(peer, members);
            }
        }

        if code != RefusalCode::Directory {
            return;
        }
        if !has_history {
            // The directory is new, and replaces a lost one. Nothing is voted or acknowledged yet.
            return self.give_way(peer, "");
        }
        // Only members count: a removed node has not heard of a directory that rejoined later.
        if !lock(&self.peers).contains(&peer) {
            return;
        }

        let mut responses = lock_responses(&self.responses);
        let PeerResponses { rejections, warnings } = &mut *responses;
        match rejections.replaced(peer, members) {
            // This node may have acknowledged entries or votes that are not in this directory.
            Verdict::Stop => self.problems.halt(&Problem::RefusedByMajority { peer }),
            Verdict::Continue if warnings.is_due((), now) => {
                self.problems.report(&Problem::RefusedByOne { peer });
            }
            Verdict::Continue | Verdict::Wait => {}
        }
    }
}

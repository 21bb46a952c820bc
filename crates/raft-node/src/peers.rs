//! The connections to the other nodes, and what follows from what they say of this one.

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

use crate::markers::Markers;
use crate::problem::{Problem, ProblemHandler};
use crate::replica::{Application, ClusterVersion, Event};

/// The shortest time between two warnings that a peer refuses this node although it continues.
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

/// Locks the set of peers, which is whole between any two statements.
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
        state: Arc::new(Mutex::new((Rejections::default(), LogThrottle::new(REFUSAL_PAUSE)))),
        problems: problems.clone(),
    };
    let (to_loop, of_findings) = (inside.clone(), monitor.clone());
    let on_finding = move |finding| of_findings.found(finding);
    let on_event = move |event| {
        // An error means that the loop has stopped; then the event is not needed.
        let _ = match event {
            NetEvent::Message(message) => peers.send(Event::Message(message)),
            NetEvent::Unreachable(peer) => inside.send(Event::Unreachable(peer)),
            NetEvent::Connected { peer, client_address } => {
                monitor.accepted(peer);
                inside.send(Event::Connected { peer, client_address })
            }
            NetEvent::SnapshotSent { to, arrived } => {
                inside.send(Event::SnapshotSent { to, arrived })
            }
            NetEvent::PeerRefused { peer, refusal } => {
                monitor.refused(peer, refusal.code);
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
    let problems = problems.clone();
    network.on_distant_peer(longest_round_trip, move |peer, round_trip| {
        problems.report(&Problem::DistantPeer { peer, round_trip, longest: longest_round_trip });
    });
    Ok(network)
}

/// Halts the node if the other nodes refuse its data directory.
#[derive(Clone)]
struct AdmissionMonitor {
    has_history: Arc<AtomicBool>,
    /// The other nodes to which this one connects.
    peers: Arc<Mutex<BTreeSet<NodeId>>>,
    state: Arc<Mutex<(Rejections, LogThrottle)>>,
    problems: ProblemHandler,
}

impl AdmissionMonitor {
    fn found(&self, finding: Finding) {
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

    fn accepted(&self, peer: NodeId) {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).0.accepted(peer);
    }

    /// Halts the node if this node is still no member for most others after [`GRACE`]: a new
    /// member is not known everywhere at once.
    fn stop_later(&self, peer: NodeId, members: usize) {
        let (state, problems) = (Arc::clone(&self.state), self.problems.clone());
        let check = move || {
            thread::sleep(GRACE);
            if state.lock().unwrap_or_else(PoisonError::into_inner).0.is_removed(members) {
                problems.halt(&Problem::Removed { peer });
            }
        };
        if let Err(error) = thread::Builder::new().name("removed".into()).spawn(check) {
            log::warn!("this node may no longer be a member, but cannot verify that: {error}");
        }
    }

    fn refused(&self, peer: NodeId, code: RefusalCode) {
        let has_history = self.has_history.load(Ordering::Relaxed);
        if code == RefusalCode::Cluster && !has_history {
            self.problems.report(&Problem::OtherCluster { peer });
        }
        // The peers, and this node.
        let (members, now) = (lock(&self.peers).len() + 1, Instant::now());
        if code == RefusalCode::Sender && has_history {
            let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
            if state.0.unknown(peer, members) {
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
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let (rejections, warnings) = &mut *state;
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

//! Starts the network, and halts the node if its peers show that it must not take part.

use std::collections::{BTreeMap, BTreeSet};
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

/// Programs filter their logs by this name, so it is independent of the module's path.
const LOG_TARGET: &str = "raft_node::peers";

/// The minimum time between two warnings that a peer rejects this node although it continues.
const REFUSAL_PAUSE: Duration = Duration::from_mins(10);

/// How long the members have to learn of a new one before it counts as removed.
const GRACE: Duration = Duration::from_secs(5);

/// How long a peer must have known this node before its rejection needs no [`GRACE`]. Until a peer
/// has saved its state, which takes up to a minute, a restart can make it forget a new member.
const WELL_KNOWN_AFTER: Duration = Duration::from_mins(2);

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
            acquaintances: Acquaintances::default(),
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
    acquaintances: Acquaintances,
    warnings: LogThrottle,
}

/// The peers that have accepted this node, and those of them that have since removed it.
#[derive(Default)]
struct Acquaintances {
    first_accepted: BTreeMap<NodeId, Instant>,
    removals: Rejections,
}

impl Acquaintances {
    fn accepted(&mut self, peer: NodeId, now: Instant) {
        self.first_accepted.entry(peer).or_insert(now);
        self.removals.accepted(peer);
    }

    /// Notes that this node is no member for a peer. Returns true if that holds for most of the
    /// other `members`, although those have known this node for long.
    fn unknown(&mut self, peer: NodeId, members: usize, now: Instant) -> bool {
        let since = self.first_accepted.get(&peer);
        let is_well_known = since.is_some_and(|since| now >= *since + WELL_KNOWN_AFTER);
        is_well_known && self.removals.unknown(peer, members)
    }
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
        let mut responses = lock_responses(&self.responses);
        responses.rejections.accepted(peer);
        responses.acquaintances.accepted(peer, Instant::now());
    }

    /// Halts the node if this node is still no member for most others after [`GRACE`]: a new
    /// member is not known everywhere immediately.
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
            log::warn!(
                target: LOG_TARGET,
                "this node may no longer be a member, but cannot verify that: {error}"
            );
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
            // While a removed node runs, its clients wait for it instead of using another one.
            if responses.acquaintances.unknown(peer, members, now) {
                return self.problems.halt(&Problem::Removed { peer });
            }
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
        let PeerResponses { rejections, warnings, .. } = &mut *responses;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_that_has_known_the_node_for_long_proves_its_removal() {
        let [early, also_early, late, stranger] = [1, 2, 3, 4].map(NodeId::new);
        let start = Instant::now();
        let now = start + WELL_KNOWN_AFTER;

        let mut peers = Acquaintances::default();
        for (peer, at) in [(early, start), (also_early, start), (late, now), (early, now)] {
            peers.accepted(peer, at);
        }

        let verdicts = [late, stranger, early, also_early].map(|peer| peers.unknown(peer, 4, now));
        assert_eq!(verdicts, [false, false, false, true]);
    }
}

//! [`Arrival`]: a node with an empty data directory finds out whether it is new, or has lost its
//! data.
//!
//! The directory cannot tell, but the other members can. They record the directory of each node
//! that they meet, and they keep calling a member that is gone. Nothing here writes to a disk or
//! changes another node, so a volume that was only unmounted can still come back.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::TcpListener;
use std::thread;
use std::time::{Duration, Instant};

use log::warn;
use pacing::LogThrottle;
use raft_core::NodeId;
use raft_net_tcp::{Refusal, RefusalCode, RequestsError, Roster, Security, Timing};

use crate::rejoin::RejoinError;

/// The longest pause between two attempts to connect to a peer that is down.
const MAX_REDIAL: Duration = Duration::from_millis(500);

/// For how many of those pauses a node that is alone listens before it founds a cluster.
const REDIALS_BEFORE_FOUNDING: u32 = 3;

/// The pause between two rounds of inquiries.
const ROUND_PAUSE: Duration = Duration::from_millis(100);

/// The minimum time for an inquiry that must succeed in the end. A name server may be slow.
const MIN_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node waits for the other members before it says so, and between two such lines.
const QUIET_TIME: Duration = Duration::from_secs(2);
const REMINDER_PAUSE: Duration = Duration::from_secs(30);

/// Returns the network timing for this heartbeat interval. A peer that is down is redialled often
/// enough for an [`Arrival`] to notice it.
pub fn network_timing(heartbeat_interval: Duration) -> Timing {
    let timing = Timing::for_heartbeat(heartbeat_interval);
    let backoff_max = timing.silence_timeout.min(MAX_REDIAL);
    Timing { backoff_min: timing.backoff_min.min(backoff_max), backoff_max, ..timing }
}

/// A node that starts with an empty data directory.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Arrival {
    /// The id of the node.
    pub id: NodeId,
    /// The cluster id, as far as the node knows it.
    pub cluster_id: u64,
    /// The node's own address, if `cluster_id` is only a guess. The node then also accepts a
    /// cluster that has a member with its id at this address, and adopts that cluster's id.
    pub adopts_at: Option<String>,
    /// The other members, as far as the node knows them.
    pub peers: BTreeMap<NodeId, String>,
    /// Addresses of members whose ids are unknown.
    pub contacts: BTreeSet<String>,
    /// The node that reported `peers`, if any.
    pub source: Option<Roster>,
    /// How the connections to the other nodes are protected.
    pub security: Security,
    /// The first failure of TLS, which was logged.
    tls_failure: Option<String>,
    /// A peer that has responded last time for another cluster, and the id of that.
    foreign: Option<(NodeId, u64)>,
    timing: Timing,
}

impl Arrival {
    /// Creates an `Arrival` from the node's settings.
    pub fn new(
        id: NodeId,
        cluster_id: u64,
        peers: BTreeMap<NodeId, String>,
        heartbeat_interval: Duration,
    ) -> Self {
        let (adopts_at, contacts, source, security, tls_failure, foreign) = Default::default();
        let timing = network_timing(heartbeat_interval);
        Self {
            id,
            cluster_id,
            adopts_at,
            peers,
            contacts,
            source,
            security,
            tls_failure,
            foreign,
            timing,
        }
    }

    /// Returns true if this node was a member of a running cluster and must therefore
    /// [rejoin](crate::Rejoin). Blocks briefly, but does not wait for nodes that are down.
    ///
    /// # Errors
    ///
    /// If the settings list only this node and it cannot `listen` on its own address.
    pub fn was_member(
        &mut self,
        listen: impl FnOnce() -> io::Result<TcpListener>,
    ) -> io::Result<bool> {
        let is_alone = self.peers.is_empty();
        // Nodes that start together listen, but do not respond yet. A response that comes too late
        // only costs a restart: that member then refuses the new directory.
        let timeout = 2 * self.timing.backoff_max;
        if is_alone && self.contacts.is_empty() {
            // The founder of a cluster that has grown is still alone in its settings.
            let listening = REDIALS_BEFORE_FOUNDING * self.timing.backoff_max;
            match raft_net_tcp::await_caller(&listen()?, self.id, &self.security, listening)? {
                None => return Ok(false),
                // An earlier release does not say more. With a known cluster id, it may as well be
                // a new node that waits to be added.
                Some(address) if address.is_empty() => return Ok(self.adopts_at.is_some()),
                Some(address) => self.contacts.insert(address),
            };
        }
        if is_alone && self.adopts_at.is_some() {
            // They have reached this node under its id, which is as good as knowing its address.
            let responses =
                inquire(self.contacts.clone(), &self.security, self.timing.handshake_timeout);
            let roster = responses.into_iter().find_map(|(_, response)| response.ok());
            self.cluster_id = roster.map_or(self.cluster_id, |roster| roster.cluster_id);
        }
        let (rosters, _) =
            self.round(if is_alone { self.timing.handshake_timeout } else { timeout });
        // Founders list each other before they have met. One that is alone is listed by no other.
        let mut listings = rosters.values().filter_map(|roster| roster.peer(self.id));
        Ok(listings.any(|own| own.was_met || is_alone))
    }

    /// Waits until every other member responds and none is connected to another process with this
    /// id. Without a `timeout`, it waits indefinitely and logs why. Afterwards
    /// [`peers`](Self::peers) holds the current members, unless all run an older release.
    ///
    /// # Errors
    ///
    /// If the timeout expires or the node is not a member.
    pub fn await_members(&mut self, timeout: Option<Duration>) -> Result<(), RejoinError> {
        let (begun, mut reminders) = (Instant::now(), LogThrottle::new(REMINDER_PAUSE));
        loop {
            let (rosters, earlier_releases) =
                self.round(self.timing.handshake_timeout.max(MIN_TIMEOUT));
            let is_silent =
                |id: &NodeId| !rosters.contains_key(id) && !earlier_releases.contains(id);
            let silent: Vec<NodeId> = self.peers.keys().copied().filter(is_silent).collect();
            let is_in_use = |it: &&Roster| it.peer(self.id).is_some_and(|own| own.is_connected);
            let waited = timeout.unwrap_or_else(|| Duration::from_secs(begun.elapsed().as_secs()));
            let obstacle = match (&self.source, rosters.values().find(is_in_use)) {
                (_, Some(roster)) => RejoinError::InUse { peer: roster.node_id },
                // A node that is behind may not have heard of this one yet.
                (Some(source), None)
                    if source.peer(self.id).is_none() && source.reaches_majority() =>
                {
                    RejoinError::NoMember { peer: source.node_id }
                }
                _ if self.peers.is_empty() && self.contacts.is_empty() => {
                    return Err(RejoinError::Alone);
                }
                _ if self.peers.is_empty() => RejoinError::Alone,
                _ if silent.is_empty() => return Ok(()),
                _ => match self.foreign {
                    Some((peer, theirs)) if self.source.is_none() => {
                        self.other_cluster(peer, theirs)
                    }
                    _ => RejoinError::Unanswered { silent, timeout: waited },
                },
            };
            let is_late = begun.elapsed() >= QUIET_TIME;
            let is_misnamed = matches!(obstacle, RejoinError::Refused { .. });
            if timeout.is_some_and(|timeout| is_misnamed || begun.elapsed() >= timeout)
                || is_late && matches!(obstacle, RejoinError::NoMember { .. })
            {
                return Err(obstacle);
            }
            if is_late && reminders.is_due((), Instant::now()) {
                warn!(
                    "{} has lost its data directory and is waiting to rejoin: {obstacle}",
                    self.id
                );
            }
            thread::sleep(ROUND_PAUSE);
        }
    }

    /// Asks every known node once, and follows the most recent roster. Returns the rosters of this
    /// cluster, and the peers that run an earlier release.
    fn round(&mut self, timeout: Duration) -> (BTreeMap<NodeId, Roster>, BTreeSet<NodeId>) {
        let named = self.source.iter().flat_map(|source| &source.peers);
        let named = named.filter(|peer| peer.id != self.id).flat_map(|peer| &peer.addresses);
        let addresses = self.peers.values().chain(&self.contacts).chain(named).cloned().collect();
        let (mut rosters, mut earlier_releases) = (BTreeMap::new(), BTreeSet::new());
        self.foreign = None;
        for (address, response) in inquire(addresses, &self.security, timeout) {
            match response {
                Ok(roster) if self.recognises(&roster) => {
                    self.cluster_id = roster.cluster_id;
                    // Its address may be needed again when `peers` has been replaced.
                    self.contacts.insert(address);
                    rosters.insert(roster.node_id, roster);
                }
                Err(RequestsError::Unsupported) => {
                    let there = self.peers.iter().filter(|(_, at)| **at == address);
                    earlier_releases.extend(there.map(|(id, _)| *id));
                }
                Ok(roster) if self.source.is_none() && self.peers.contains_key(&roster.node_id) => {
                    self.foreign = Some((roster.node_id, roster.cluster_id));
                }
                // Otherwise the operator would only learn that the node does not respond.
                Err(RequestsError::Tls(why)) if self.tls_failure.is_none() => {
                    warn!("cannot connect to {address}: {why}");
                    self.tls_failure = Some(why);
                }
                Ok(_) | Err(_) => {}
            }
        }
        let known = self.source.as_ref().map(|source| source.applied);
        let latest = rosters.values().max_by_key(|roster| roster.applied);
        if let Some(latest) = latest.filter(|latest| Some(latest.applied) >= known) {
            self.follow(latest.clone());
        }
        // Another founding of the cluster cannot speak for a member of this one.
        let timeline = self.source.as_ref().and_then(|source| source.timeline);
        rosters
            .retain(|_, it| timeline.is_none() || it.timeline.is_none() || it.timeline == timeline);
        for (id, address) in &mut self.peers {
            if let Some(roster) = rosters.get(id) {
                address.clone_from(&roster.address);
            }
        }
        (rosters, earlier_releases)
    }

    fn other_cluster(&self, peer: NodeId, theirs: u64) -> RejoinError {
        let Self { id, cluster_id, .. } = self;
        let sentence =
            format!("{id} belongs to cluster {cluster_id:#x}, but {peer} to cluster {theirs:#x}");
        RejoinError::Refused { peer, refusal: Refusal { code: RefusalCode::Cluster, sentence } }
    }

    /// Returns whether this roster is of the node's cluster.
    fn recognises(&self, roster: &Roster) -> bool {
        let expects_node_here = || {
            let (own, address) = (roster.peer(self.id)?, self.adopts_at.as_ref()?);
            Some(self.source.is_none() && own.was_met && own.addresses.contains(address))
        };
        roster.node_id != self.id
            && (roster.cluster_id == self.cluster_id || expects_node_here() == Some(true))
    }

    /// Takes the members from `roster`. The settings name those of long ago: one that has joined
    /// since may have the highest term, and one that was removed never responds.
    fn follow(&mut self, roster: Roster) {
        let others = roster.peers.iter().filter(|peer| peer.id != self.id);
        let others = others.map(|peer| {
            // The roster is more recent only about a member that it is connected to.
            let own_address = self.peers.get(&peer.id).filter(|_| !peer.is_connected);
            (peer.id, own_address.or(peer.addresses.first()).cloned().unwrap_or_default())
        });
        self.peers = others.chain([(roster.node_id, roster.address.clone())]).collect();
        self.source = Some(roster);
    }
}

/// Asks these addresses concurrently, so that hosts which are down cost one timeout together.
fn inquire(
    addresses: BTreeSet<String>,
    security: &Security,
    timeout: Duration,
) -> Vec<(String, Result<Roster, RequestsError>)> {
    thread::scope(|scope| {
        let ask = |address: String| {
            let inquire = move || {
                let response = raft_net_tcp::inquire(&address, security, timeout);
                (address, response)
            };
            thread::Builder::new().spawn_scoped(scope, inquire).ok()
        };
        let asking: Vec<_> = addresses.into_iter().filter_map(ask).collect();
        asking.into_iter().filter_map(|thread| thread.join().ok()).collect()
    })
}

//! Finds the members of a cluster whose addresses or membership have changed without this node.
//!
//! A node learns of members and addresses from its log, but needs connections to get that log. Four
//! rules break the circle. They only decide about connections: votes and majorities follow the log.
//!
//! 1. A caller announces its own address, and a disconnected peer is tried at
//!    [every address](crate::Routes) that any source has named.
//! 2. While a peer is disconnected, the node asks the others for their [`Roster`]s.
//! 3. A node that is not among the peers becomes a *guest* if it [knows more](is_ahead) of the same
//!    history (Raft thesis, §4.1). A guest may send Raft messages and snapshots, and nothing else.
//!    It is dropped when this node has caught up and the owner still has not made it a peer.
//! 4. A caller that knew this node with another data directory belongs to an
//!    [earlier founding](Finding::EarlierFounding) of the cluster.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use pacing::Backoff;
use raft_core::{NodeId, Position};

use crate::event::{Refusal, RefusalCode};
use crate::handshake::{Details, Hello};
use crate::link::{Link, Shared, SocketShutdown, lock};
use crate::roster::{self, Roster};
use crate::security::Security;

/// The shortest and the longest time between two rounds of inquiries.
const ROUND_PAUSES: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(2));

/// How long the owner has to make a guest a peer after this node has caught up, and how long a
/// guest may be unreachable.
const GUEST_GRACE: Duration = Duration::from_secs(2);

/// How long a node must be missing from the rosters before it counts as removed.
const REMOVAL_GRACE: Duration = Duration::from_secs(5);

/// What a network needs to find its peers: see [`Network::start_discovering`].
///
/// [`Network::start_discovering`]: crate::Network::start_discovering
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Discovery {
    /// The address at which peers reach this node (`host:port`). If the host is unspecified, as in
    /// `0.0.0.0:8080`, they use the IP address from which it connects. If empty, the listener's
    /// address is used.
    pub address: String,
    /// Addresses to try for these peers, in addition to the configured ones.
    pub hints: Vec<(NodeId, String)>,
    /// Addresses of members whose ids are unknown.
    pub contacts: Vec<String>,
    /// The last log entry at startup.
    pub last: Position,
    /// The last applied entry at startup.
    pub applied: Position,
    /// Whether the cluster was restored from a backup. It is then meant to replace any earlier
    /// cluster, so it never [yields](Finding::EarlierFounding) to one.
    pub is_restored: bool,
    /// Whether no other node was ever added to this node's cluster. A connection from an older
    /// release then proves that an earlier cluster exists, although that release cannot say so.
    pub was_always_alone: bool,
    /// Whether the data directory was created by a rejoin, so that all members at that time know
    /// it.
    pub has_rejoined: bool,
    /// How all connections of the network are protected.
    pub security: Security,
}

/// Something that a node has learned about itself from its peers, after which it should stop.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Finding {
    /// A cluster with the same id had this node as a member before its data directory was created.
    /// So the node has lost its data, and may have bootstrapped a second cluster.
    EarlierFounding {
        /// A member of the earlier cluster.
        peer: NodeId,
        /// That member's address; empty if its release does not send one.
        address: String,
    },
    /// This node was removed from the cluster.
    Removed {
        /// The member that reported this.
        peer: NodeId,
    },
}

/// Returns whether a node that is not among this node's peers may nevertheless be a member.
///
/// The log of a member holds the entry that added it. If this node has `applied` everything in that
/// log and still does not know the other node, the other node was removed or has not been added
/// yet.
pub fn is_ahead(last_of_other: Position, applied: Position) -> bool {
    last_of_other > applied
}

/// Reports a node's log progress to a network with discovery.
#[derive(Clone)]
pub struct Progress(pub(crate) Arc<Shared>);

impl Progress {
    /// Records the last log entry.
    pub fn note_last(&self, last: Position) {
        if let Some(discoverer) = &self.0.discoverer {
            lock(&discoverer.state).last = last;
        }
    }

    /// Records the last applied entry. The set of peers must be updated to match promptly.
    pub fn note_applied(&self, applied: Position) {
        if let Some(discoverer) = &self.0.discoverer {
            let mut state = lock(&discoverer.state);
            // A snapshot takes the state beyond the log.
            (state.applied, state.last) = (applied, state.last.max(applied));
        }
    }
}

impl fmt::Debug for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Progress").finish_non_exhaustive()
    }
}

/// The state of discovery in a running network.
pub(crate) struct Discoverer {
    /// `last` and `applied` are kept up to date.
    pub(crate) state: Mutex<Discovery>,
    on_finding: Box<dyn Fn(Finding) + Send + Sync>,
    socket_shutdown: SocketShutdown,
    stopped: Condvar,
}

/// A node that is connected without being a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Guest {
    /// How far its log went when it was admitted.
    last: Position,
    /// When it was last connected, and ahead of this node.
    needed_at: Instant,
}

impl Discoverer {
    pub(crate) fn new(state: Discovery, on_finding: Box<dyn Fn(Finding) + Send + Sync>) -> Self {
        let (socket_shutdown, stopped) = Default::default();
        Self { state: Mutex::new(state), on_finding, socket_shutdown, stopped }
    }

    /// Ends the thread. The network must be marked as stopped before.
    pub(crate) fn stop(&self) {
        self.socket_shutdown.trigger();
        let _state = lock(&self.state);
        self.stopped.notify_all();
    }

    /// Returns the addresses that were given for `peer` at the start.
    pub(crate) fn hints(&self, peer: NodeId) -> Vec<String> {
        let state = lock(&self.state);
        state.hints.iter().filter(|(id, _)| *id == peer).map(|(_, at)| at.clone()).collect()
    }

    /// Returns what this node tells `peer` in a handshake.
    pub(crate) fn details(&self, shared: &Shared, peer: NodeId) -> Details {
        let (address, last) = {
            let state = lock(&self.state);
            (state.address.clone(), state.last)
        };
        Details {
            address,
            last: last.into(),
            met_directory: shared.known_peers.directory_of(peer),
            reaches_majority: shared.links.reach_majority(),
        }
    }

    /// Applies the rules to a caller of the same cluster, before the usual checks.
    pub(crate) fn meet(
        &self,
        shared: &Arc<Shared>,
        hello: &Hello,
        remote: IpAddr,
    ) -> Result<(), Refusal> {
        let peer = NodeId::new(hello.from);
        let address = hello.details.as_ref().map(|it| reachable(&it.address, remote));
        // A node that rejoins knows that it had another directory.
        let Discovery { is_restored, was_always_alone, has_rejoined, .. } = *lock(&self.state);
        // So does one that has rejoined. Until its log brings the timeline, it would take a removed
        // node, which still knows the lost directory, for a member of another founding.
        let is_returning = shared.me.claim.rejoins
            || has_rejoined && shared.known_peers.profile().timeline.is_none();
        let gives_way = !is_restored && !is_returning;
        if gives_way && shared.known_peers.is_of_earlier_founding(hello, was_always_alone) {
            let address = address.unwrap_or_default();
            (self.on_finding)(Finding::EarlierFounding { peer, address });
            let sentence = format!(
                "{} has lost its data directory and is stopping: see its log for how to recover",
                shared.me.node_id
            );
            return Err(Refusal { code: RefusalCode::Cluster, sentence });
        }
        if let (Some(details), Some(address)) = (&hello.details, address) {
            let timeline = hello.profile.and_then(|profile| profile.timeline);
            self.consider_guest(shared, peer, &address, details.last.into(), timeline);
        }
        Ok(())
    }

    /// Makes `peer` a guest if it is no peer, and may be a member.
    fn consider_guest(
        &self,
        shared: &Arc<Shared>,
        peer: NodeId,
        address: &str,
        last: Position,
        timeline: Option<u64>,
    ) {
        let applied = lock(&self.state).applied;
        if is_of_timeline(shared, timeline) && is_ahead(last, applied) {
            shared.add_guest(peer, address, Guest { last, needed_at: Instant::now() });
        }
    }

    /// Makes inquiries while a peer is disconnected, until the network stops.
    pub(crate) fn run(&self, shared: &Arc<Shared>) {
        let mut backoff = Backoff::new(ROUND_PAUSES.0, ROUND_PAUSES.1);
        let mut missing_since = None;
        while self.pause(shared, backoff.next_wait()) {
            self.drop_guests(shared);
            let links = shared.links.all();
            if links.iter().all(|link| link.is_connected()) {
                backoff.reset();
                missing_since = None;
                continue;
            }
            let rosters = self.inquire(shared, &links);
            for roster in &rosters {
                if self.learn(shared, roster) {
                    backoff.reset();
                }
            }
            // A member that is new is not known everywhere immediately, but somewhere.
            let is_alone = !shared.links.all().iter().any(|link| link.is_connected());
            match rosters.iter().find(|roster| is_alone && self.excludes(shared, roster)) {
                Some(roster) => {
                    if missing_since.get_or_insert_with(Instant::now).elapsed() >= REMOVAL_GRACE {
                        (self.on_finding)(Finding::Removed { peer: roster.node_id });
                    }
                }
                None => missing_since = None,
            }
        }
    }

    /// Returns false if the network stops.
    fn pause(&self, shared: &Shared, pause: Duration) -> bool {
        let state = lock(&self.state);
        drop(self.stopped.wait_timeout_while(state, pause, |_| !shared.is_stopped()));
        !shared.is_stopped()
    }

    /// Returns the rosters of all nodes of this cluster that are known to respond.
    fn inquire(&self, shared: &Shared, links: &[Arc<Link>]) -> Vec<Roster> {
        let mut addresses: BTreeSet<String> =
            links.iter().filter(|link| link.takes_inquiries()).map(|link| link.address()).collect();
        {
            let state = lock(&self.state);
            addresses.extend(state.contacts.iter().cloned());
            // The flags may name members that this node has not heard of.
            let unknown =
                state.hints.iter().filter(|(id, _)| !links.iter().any(|it| it.peer == *id));
            addresses.extend(unknown.map(|(_, address)| address.clone()));
        }
        let timeout = shared.timing.handshake_timeout;
        let ask = |address: &String| {
            roster::ask(address, &shared.security, timeout, &self.socket_shutdown).ok()
        };
        let rosters = addresses.iter().filter_map(ask).filter(|roster| {
            roster.cluster_id == shared.me.cluster_id && roster.node_id != shared.me.node_id
        });
        let rosters = rosters.collect();
        self.socket_shutdown.clear();
        rosters
    }

    /// Takes addresses from a roster. Returns whether one was new.
    fn learn(&self, shared: &Arc<Shared>, roster: &Roster) -> bool {
        if roster.peer(shared.me.node_id).is_some() {
            let Roster { node_id, address, applied, timeline, .. } = roster;
            self.consider_guest(shared, *node_id, address, *applied, *timeline);
        }
        let connected = roster.peers.iter().filter(|peer| peer.is_connected);
        let named = connected.filter_map(|peer| Some((peer.id, peer.addresses.first()?)));
        let mut is_new = false;
        for (id, address) in named.chain([(roster.node_id, &roster.address)]) {
            if let Some(link) = shared.links.get(id).filter(|link| !link.is_connected()) {
                is_new |= link.suggest(address);
            }
        }
        is_new
    }

    /// Returns whether a node that knows all that this one knows does not count it as a member.
    fn excludes(&self, shared: &Shared, roster: &Roster) -> bool {
        let last = lock(&self.state).last;
        last != Position::ORIGIN
            && !is_ahead(last, roster.applied)
            && is_of_timeline(shared, roster.timeline)
            && roster.peer(shared.me.node_id).is_none()
    }

    fn drop_guests(&self, shared: &Shared) {
        let applied = lock(&self.state).applied;
        for link in shared.links.all() {
            let is_expired = lock(&link.guest).as_mut().is_some_and(|guest| {
                if link.is_connected() && is_ahead(guest.last, applied) {
                    guest.needed_at = Instant::now();
                }
                guest.needed_at.elapsed() >= GUEST_GRACE
            });
            if is_expired {
                shared.remove_link(link.peer, Link::is_guest);
            }
        }
    }
}

/// Returns whether a node of this timeline may follow the same history as this one. A node learns
/// the timeline from its log, so this one may not have it yet.
fn is_of_timeline(shared: &Shared, timeline: Option<u64>) -> bool {
    let own = shared.known_peers.profile().timeline;
    own.is_none() || own == timeline
}

/// Returns `address`, with `ip` in place of an unspecified host. `0.0.0.0` is where a node listens,
/// never where it is reached.
pub(crate) fn reachable(address: &str, ip: IpAddr) -> String {
    match address.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_unspecified() => {
            SocketAddr::new(ip.to_canonical(), address.port()).to_string()
        }
        _ => address.to_owned(),
    }
}

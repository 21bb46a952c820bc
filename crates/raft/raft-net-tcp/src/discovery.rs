//! Finds the members of a cluster whose addresses or membership have changed without this node.
//!
//! A node learns of members and addresses from its log, but needs connections to get that log. Four
//! rules break the circle. They only decide about connections: votes and majorities follow the log.
//!
//! 1. A caller announces its own address, and a disconnected peer is tried at
//!    [every address](crate::Routes) that any source has named.
//! 2. While a peer is disconnected, the node asks the others for their [`Roster`]s: the members
//!    and addresses that they know.
//! 3. A node that is not among the peers becomes a *guest* if it [knows more](is_ahead) of the same
//!    history (Raft thesis, §4.1). A guest may send Raft messages and snapshots, and nothing else.
//!    It is dropped when this node has caught up and the application has not made it a peer.
//! 4. A *founder* (an initial member) also asks the callers that it rejects. They may belong to an
//!    [earlier founding](Finding::EarlierFounding) of its cluster.
//!
//! The same inquiries show whether a missing voter was [recovered](Finding::Recovered).
//!
//! Trying every address is safe because the handshake verifies who responds; only a copy of the
//! peer would pass too. Rule 3 needs no list of removed ids. A member's log contains the entry that
//! added that member, so an unknown caller whose log is not ahead must have been removed.
//!
//! A node that has moved must know the address of one running member.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use pacing::Backoff;
use raft_core::{ClusterConfig, NodeId, Position};
use raft_lifecycle::{
    Addresses, Caller, Founder, Intent, Marks, Objection, Party, Recoveries, RecoveryPoint,
    Response, Roster, RosterPeer, Survey, admit, find_successor, is_ahead, is_guest, review,
    shows_removal,
};

use crate::address_file::AddressFile;
use crate::config::Config;
use crate::handshake::{Details, Hello, Identity, Protocol, Purpose, inquiry_for, reachable};
use crate::inquiry;
use crate::link::Link;
use crate::network_state::NetworkState;
use crate::removal::{Conclusion, RemovalEvidence, Sighting};
use crate::security::Security;
use crate::strangers::MAX_STRANGERS;
use crate::sync::{SocketShutdown, lock};

/// The minimum pause between two rounds of inquiries.
const MIN_ROUND_PAUSE: Duration = Duration::from_millis(200);

/// The maximum pause between two rounds of inquiries.
const MAX_ROUND_PAUSE: Duration = Duration::from_secs(2);

/// How long the application has to make a guest a peer after this node has caught up, and how long
/// a guest may be unreachable.
const GUEST_GRACE: Duration = Duration::from_secs(2);

/// What a network needs to find its peers: see [`Network::start_discovering`].
///
/// [`Network::start_discovering`]: crate::Network::start_discovering
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct Discovery {
    /// The address at which peers reach this node (`host:port`). If the host is unspecified, as in
    /// `0.0.0.0:8080`, they use the IP address from which it connects. If empty, the listener's
    /// address is used.
    pub address: String,
    /// The addresses of peers in the flags or settings. They are tried in addition to the
    /// configured ones. One that has changed since the last start is tried *instead*, until the
    /// peer is connected at its configured address.
    pub hints: Vec<(NodeId, String)>,
    /// The hints with which the data directory was created, if they are known.
    pub first_hints: Vec<(NodeId, String)>,
    /// The addresses that the state records for the members, including this node. If it has moved,
    /// and all hints and contacts are new too, no other member is called at its recorded address.
    pub records: BTreeMap<NodeId, String>,
    /// Addresses of members whose ids are unknown.
    pub contacts: Vec<String>,
    /// Like `contacts`, except that a restored cluster does not invite empty nodes there.
    #[doc(hidden)]
    pub initial_peers: Vec<String>,
    /// The last log entry at startup.
    pub last: Position,
    /// The last applied entry at startup.
    pub applied: Position,
    /// Whether the cluster was restored from a backup. It is then meant to replace any earlier
    /// cluster, so it never [yields](Finding::EarlierFounding) to one.
    pub is_restored: bool,
    /// Whether the data directory was created by a rejoin, so that all members at that time know
    /// it.
    pub has_rejoined: bool,
    /// Whether the node is [recovering](raft_core::HardState::recovering) at startup.
    pub is_recovering: bool,
    /// Whether the node was added to its cluster after the founding.
    pub has_joined: bool,
    /// The names that the members have announced, at startup.
    pub names: BTreeMap<NodeId, String>,
    /// The configuration of the cluster at startup.
    pub members: Option<Arc<ClusterConfig>>,
    /// How all connections of the network are protected.
    pub security: Security,
    /// Whether to report [`Finding::Removed`] as soon as most peers have confirmed the removal. By
    /// default, the finding takes five seconds, in which a program can stop the node by itself.
    pub reports_removal_early: bool,
    /// What the flags say about this node, if that is more than its configuration.
    #[doc(hidden)]
    pub intent: Option<Intent>,
    /// What the node has stored about its cluster.
    #[doc(hidden)]
    pub marks: Marks,
    /// The recoveries that have made this data directory.
    #[doc(hidden)]
    pub recovered_from: Recoveries,
    /// The recoveries of other members that the operator has told this node to ignore.
    #[doc(hidden)]
    pub dismissed_recoveries: Recoveries,
}

/// Something that a node has learned about itself from its peers, after which it should stop.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Finding {
    /// A cluster had this node as a member before its data directory was created. So the node has
    /// lost its data, and may have bootstrapped a second cluster. Once the node has entries, only a
    /// member that is connected to a majority of that cluster is believed.
    EarlierFounding {
        /// A member of the earlier cluster.
        peer: NodeId,
        /// That member's address.
        address: String,
    },
    /// This node was removed from the cluster.
    Removed {
        /// The member that reported this.
        peer: NodeId,
    },
    /// A voter of this node's cluster was recovered as a new cluster, which replaces this one.
    #[non_exhaustive]
    Recovered {
        /// The voter.
        peer: NodeId,
        /// Its recorded address, at which it has responded.
        address: String,
        /// The data from which it was recovered.
        #[doc(hidden)]
        point: RecoveryPoint,
    },
}

/// Reports a node's log progress to a network with discovery.
#[derive(Clone)]
pub struct Progress(pub(crate) Arc<NetworkState>);

impl Progress {
    /// Records the last log entry.
    pub fn note_last(&self, last: Position) {
        if let Some(discoverer) = &self.0.discoverer {
            lock(&discoverer.state).last = last;
        }
    }

    /// Records whether the node is [recovering](raft_core::HardState::recovering).
    pub fn note_recovering(&self, is_recovering: bool) {
        if let Some(discoverer) = &self.0.discoverer {
            lock(&discoverer.state).is_recovering = is_recovering;
        }
    }

    /// Records the last applied entry. The set of peers must be updated to match promptly.
    pub fn note_applied(&self, applied: Position) {
        if let Some(discoverer) = &self.0.discoverer {
            let mut state = lock(&discoverer.state);
            // A snapshot takes the state beyond the log.
            state.last = state.last.max(applied);
            state.applied = applied;
        }
    }

    /// Records the latest configuration of the cluster.
    pub fn note_members(&self, members: Arc<ClusterConfig>) {
        if let Some(discoverer) = &self.0.discoverer {
            discoverer.was_member.fetch_or(members.is_member(self.0.me.node_id), Ordering::Relaxed);
            lock(&discoverer.state).members = Some(members);
        }
    }

    /// Records the names that the members have announced.
    pub fn note_names(&self, names: BTreeMap<NodeId, String>) {
        if let Some(discoverer) = &self.0.discoverer {
            lock(&discoverer.state).names = names;
        }
    }

    /// Records whether it is certain that no client has written to the state.
    pub fn note_unwritten(&self, is_unwritten: bool) {
        if let Some(discoverer) = &self.0.discoverer {
            discoverer.is_unwritten.store(is_unwritten, Ordering::Relaxed);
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
    /// The values from startup, which [`Progress`] keeps up to date.
    state: Mutex<Discovery>,
    /// `None` unless this node has started as a founder, on an empty data directory.
    founder: Option<Intent>,
    /// See [`Progress::note_unwritten`].
    is_unwritten: AtomicBool,
    /// Whether a configuration has listed this node since its start.
    was_member: AtomicBool,
    /// See [`Self::note_denial`].
    has_new_denial: AtomicBool,
    /// The callers that were not admitted since the last round, by their addresses.
    callers: Mutex<BTreeMap<String, Caller>>,
    addresses: AddressFile,
    last_at_start: Position,
    on_finding: Box<dyn Fn(Finding) + Send + Sync>,
    socket_shutdown: SocketShutdown,
    wake_up: Condvar,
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
    pub(crate) fn new(
        state: Discovery,
        config: &Config,
        on_finding: Box<dyn Fn(Finding) + Send + Sync>,
    ) -> Self {
        let intent = state.intent.clone().unwrap_or_else(|| {
            let listed = config.peers.iter().cloned().collect();
            let mut intent = Intent::new(config.node_id, config.cluster_id, listed);
            intent.address = Some(state.address.clone()).filter(|it| !is_wildcard(it));
            intent
        });

        let rejoins = config.directory.as_ref().is_some_and(|directory| directory.rejoins);
        // Without a configuration, an empty founder looks like a node that waits to be added.
        let is_voter = state.members.as_ref().map(|members| members.is_voter(config.node_id));
        let is_founder = is_voter.unwrap_or(state.last != Position::ORIGIN)
            && !(state.is_restored || state.has_joined || state.has_rejoined || rejoins);

        let directory = config.directory.as_ref().map(|directory| &*directory.path);
        // A new directory has no last start, so its flags have not changed.
        let is_new = state.last == Position::ORIGIN;
        let original = if is_new { &state.hints } else { &state.first_hints };
        // The log may have members that the state does not have yet.
        let members = state.members.iter().flat_map(|members| members.members());
        let without_addresses = members.map(|id| (id, String::new()));
        let records = without_addresses.chain(state.records.clone()).collect();
        let contacts = [&state.contacts[..], &state.initial_peers].concat();
        let addresses = Addresses {
            own: (config.node_id, &*state.address),
            flags: &state.hints,
            contacts: &contacts,
            original,
            records: &records,
        };

        let is_member = state.members.as_ref().is_some_and(|it| it.is_member(config.node_id));
        Self {
            founder: is_founder.then_some(intent),
            is_unwritten: AtomicBool::new(false),
            was_member: AtomicBool::new(is_member),
            has_new_denial: AtomicBool::new(false),
            callers: Mutex::default(),
            addresses: AddressFile::open(directory, &addresses),
            last_at_start: state.last,
            state: Mutex::new(state),
            on_finding,
            socket_shutdown: SocketShutdown::default(),
            wake_up: Condvar::new(),
        }
    }

    /// Returns true if `member` has announced this name.
    pub(crate) fn is_name_of(&self, member: NodeId, name: &str) -> bool {
        lock(&self.state).names.get(&member).is_some_and(|announced| announced == name)
    }

    /// Returns true if `peer` was a member when this node's directory was created, and this node's
    /// own certificate is not valid for its address.
    pub(crate) fn lacks_host_towards(&self, peer: NodeId) -> bool {
        let state = lock(&self.state);
        state.first_hints.iter().any(|(id, _)| *id == peer)
            && !is_wildcard(&state.address)
            && !state.security.connects_as(&state.address)
    }

    /// Returns the hash of the cluster's token, if it has one.
    pub(crate) fn token(&self) -> Option<u64> {
        lock(&self.state).marks.lineage.token
    }

    /// Returns what an initial member without entries adds to its side of a handshake.
    pub(crate) fn new_founder(&self) -> Option<Party> {
        let state = lock(&self.state);
        if state.last != Position::ORIGIN {
            return None;
        }

        let early_entrant = state.intent.as_ref().filter(|_| state.marks.has_entered_early());
        let intent = self.founder.as_ref().or(early_entrant)?;
        let name = intent.name.as_ref().map(checksum);
        Some(Party { is_latecomer: state.marks.timeline.is_some(), name, ..Party::default() })
    }

    /// Returns where to call a peer that the application has set to the address `recorded`.
    pub(crate) fn address_of(&self, peer: NodeId, recorded: &str) -> String {
        let applied = lock(&self.state).applied;
        self.addresses.address(peer, recorded, applied.index)
    }

    /// Ends the thread. The network must be marked as stopped before.
    pub(crate) fn stop(&self) {
        self.socket_shutdown.trigger();
        let _state = lock(&self.state);
        self.wake_up.notify_all();
    }

    /// Shortens the pause before the next round, because a peer has begun to deny that this node
    /// is a member.
    pub(crate) fn note_denial(&self) {
        self.has_new_denial.store(true, Ordering::Relaxed);
        let _state = lock(&self.state);
        self.wake_up.notify_all();
    }

    /// Returns the addresses that were given for `peer` at the start.
    pub(crate) fn hints(&self, peer: NodeId) -> Vec<String> {
        let state = lock(&self.state);
        state.hints.iter().filter(|(id, _)| *id == peer).map(|(_, at)| at.clone()).collect()
    }

    /// Returns what this node tells `peer` in a handshake.
    pub(crate) fn details(&self, shared: &NetworkState, peer: NodeId) -> Details {
        let state = lock(&self.state);
        let address = state.address.clone();
        let last = state.last;
        let name_on_record = state.names.get(&peer).map(checksum);
        drop(state);

        Details {
            address,
            last: last.into(),
            met_directory: shared.known_peers.directory_of(peer),
            reaches_majority: shared.links.reach_majority(),
            token: self.token(),
            name_on_record,
            silence_timeout_millis: shared.timing.silence_timeout.as_millis().try_into().ok(),
        }
    }

    /// Returns what this node responds to an inquiry.
    pub(crate) fn response(&self, shared: &NetworkState) -> Response {
        // A rejoining node without entries must not count as a running member. Another emptied
        // member would rely on it to register a new directory, and that member's original
        // directory could then never come back.
        if shared.me.claim.rejoins && lock(&self.state).last == Position::ORIGIN {
            return Response::Former;
        }
        Response::Running(self.roster(shared))
    }

    /// Returns this node's view of its cluster. Guests are left out.
    fn roster(&self, shared: &NetworkState) -> Roster {
        let Discovery {
            applied, last, names, members, marks, is_recovering, recovered_from, ..
        } = lock(&self.state).clone();

        // A node that has just joined has no configuration yet.
        let members = members.filter(|members| !members.voters.is_empty());
        let is_voter = |id| members.as_ref().map(|members| members.is_voter(id));

        let mut roster = Roster::new(shared.me.node_id, "", shared.me.cluster_id);
        roster.timeline = shared.known_peers.profile().timeline;
        roster.applied = applied;
        roster.last = Some(last);
        roster.directory = shared.me.claim.directory;
        roster.is_voter = is_voter(shared.me.node_id);
        roster.is_recovering = is_recovering;
        roster.lineage = marks.lineage;
        roster.recovered_from = recovered_from;

        for link in shared.links.all().iter().filter(|link| !link.is_guest()) {
            let mut peer = RosterPeer::new(link.peer, link.addresses());
            peer.is_connected = link.is_connected();
            roster.peers.push(peer);
        }

        // A member gets a link only when its address is applied, which a start may have to repeat.
        // An emptied node must not overlook it meanwhile.
        for id in members.iter().flat_map(|members| members.members()) {
            if id != roster.node_id && roster.peer(id).is_none() {
                roster.peers.push(RosterPeer::new(id, Vec::new()));
            }
        }

        for peer in &mut roster.peers {
            peer.directory = shared.known_peers.directory_of(peer.id);
            peer.was_met = peer.directory.is_some();
            peer.is_voter = is_voter(peer.id);
            peer.name = names.get(&peer.id).cloned();
        }
        roster
    }

    /// Makes a caller with this cluster's id a guest, if it is no peer and may be a member.
    pub(crate) fn consider_caller(
        &self,
        shared: &Arc<NetworkState>,
        hello: &Hello,
        remote: IpAddr,
    ) {
        if let Some(Details { address, last, .. }) = &hello.details {
            let peer = NodeId::new(hello.from);
            let party = hello.credentials().party();
            self.consider_guest(shared, peer, &reachable(address, remote), (*last).into(), &party);
        }
    }

    fn consider_guest(
        &self,
        shared: &Arc<NetworkState>,
        peer: NodeId,
        address: &str,
        last: Position,
        party: &Party,
    ) {
        let applied = lock(&self.state).applied;
        if is_guest(&shared.known_peers.party(peer), applied, party, last) {
            shared.add_guest(peer, address, Guest { last, needed_at: Instant::now() });
        }
    }

    /// Remembers a caller that was not admitted, so that a founder asks it in the next round.
    pub(crate) fn note_caller(&self, caller: Caller) {
        let mut callers = lock(&self.callers);
        if self.founder.is_some() && !caller.address.is_empty() && callers.len() < MAX_STRANGERS {
            callers.insert(caller.address.clone(), caller);
        }
    }

    /// Runs rounds of inquiries until the network stops.
    pub(crate) fn run(&self, shared: &Arc<NetworkState>) {
        // An empty founder listens only for a few redials before it founds another cluster.
        let is_inviting = is_successor(&lock(&self.state));
        let max_pause = if is_inviting { shared.timing.backoff_max } else { MAX_ROUND_PAUSE };
        let mut backoff = Backoff::new(MIN_ROUND_PAUSE.min(max_pause), max_pause);
        let mut removal = RemovalEvidence::default();

        while self.pause(shared, backoff.next_wait()) {
            self.drop_guests(shared);
            let links = shared.links.all();
            self.follow_records(shared, &links);

            let callers = std::mem::take(&mut *lock(&self.callers));
            let addresses = self.addresses_to_ask(&links);
            if addresses.is_empty() && callers.is_empty() {
                backoff.reset();
                removal = RemovalEvidence::default();
                continue;
            }

            let responses = self.inquire(shared, addresses.iter().chain(callers.keys()).collect());
            self.look_for_successor(shared, &responses);
            self.look_for_earlier_founding(shared, callers.into_values(), &responses);

            let rosters = rosters_of_own_cluster(&shared.me, &addresses, &responses);
            for roster in &rosters {
                if self.learn(shared, roster) {
                    backoff.reset();
                }
            }

            if self.look_for_removal(shared, &rosters, &mut removal) == Conclusion::Confirm {
                backoff.reset();
            }
        }
    }

    /// Reports [`Finding::Removed`] once the rosters prove that this node was removed.
    fn look_for_removal(
        &self,
        shared: &NetworkState,
        rosters: &[&Roster],
        evidence: &mut RemovalEvidence,
    ) -> Conclusion {
        // A new member is missing from some rosters too, but at least one peer accepts it.
        let links = shared.links.all();
        let is_alone = !links.iter().any(|link| link.is_connected());
        let timeline = shared.known_peers.profile().timeline;
        let Discovery { last, reports_removal_early, .. } = *lock(&self.state);

        // A node may have responded at several addresses.
        let witnesses: BTreeSet<NodeId> = rosters
            .iter()
            .filter(|roster| is_alone && shows_removal(roster, shared.me.node_id, timeline, last))
            .map(|roster| roster.node_id)
            .collect();
        let Some(&peer) = witnesses.first() else {
            return evidence.add(Sighting::Present, Instant::now());
        };

        let was_member = self.was_member.load(Ordering::Relaxed);
        let sighting = if reports_removal_early {
            Sighting::of_removal(witnesses.len(), links.len(), was_member)
        } else {
            Sighting::Missing
        };

        let conclusion = evidence.add(sighting, Instant::now());
        if conclusion == Conclusion::Removed {
            (self.on_finding)(Finding::Removed { peer });
        }
        conclusion
    }

    /// Stops a changed flag from overriding a peer's recorded address, once the peer is found
    /// at that address.
    fn follow_records(&self, shared: &NetworkState, links: &[Arc<Link>]) {
        for link in links.iter().filter(|link| !link.is_guest()) {
            // A flag may be another name for the address that the peer announces.
            let recorded = lock(&link.recorded).clone();
            let is_found = link.is_connected() && link.addresses().contains(&recorded);
            let applied = lock(&self.state).applied;
            if is_found && applied.index >= self.last_at_start.index {
                self.addresses.confirm(link.peer, applied.index);
            }
            shared.route(link);
        }
    }

    /// Reports [`Finding::Recovered`] if a recovery has replaced this node's cluster.
    fn look_for_successor(&self, shared: &NetworkState, responses: &[(String, Response)]) {
        let rosters = responses.iter().filter_map(|(_, response)| match response {
            Response::Running(roster) => Some(roster),
            _ => None,
        });
        let rosters: Vec<_> = rosters.collect();

        let links = shared.links.all();
        let recorded = links.iter().map(|it| (it.peer, lock(&it.recorded).clone())).collect();
        let dismissed = lock(&self.state).dismissed_recoveries.clone();
        let own = self.roster(shared);

        if let Some((roster, point)) = find_successor(&own, &recorded, &dismissed, &rosters) {
            let address = roster.address.clone();
            (self.on_finding)(Finding::Recovered { peer: roster.node_id, address, point });
        }
    }

    /// Reports [`Finding::EarlierFounding`] if this founder belongs to another cluster than the one
    /// that it runs.
    fn look_for_earlier_founding(
        &self,
        shared: &NetworkState,
        callers: impl Iterator<Item = Caller>,
        responses: &[(String, Response)],
    ) {
        let (Some(intent), Some(directory)) = (&self.founder, shared.me.claim.directory) else {
            return;
        };

        let mut survey = Survey::default();
        for caller in callers {
            survey.note_caller(caller);
        }
        survey.record(responses.iter().cloned());

        let Discovery { marks, last, .. } = lock(&self.state).clone();
        let founder = Founder {
            intent,
            marks: &marks,
            directory,
            timeline: shared.known_peers.profile().timeline,
            has_entries: last != Position::ORIGIN,
            may_have_client_data: !self.is_unwritten.load(Ordering::Relaxed),
        };

        if let Some(Roster { node_id, address, .. }) = review(founder, &survey) {
            (self.on_finding)(Finding::EarlierFounding {
                peer: *node_id,
                address: address.clone(),
            });
        }
    }

    /// Waits for the next round. Returns false if the network stops.
    fn pause(&self, shared: &NetworkState, pause: Duration) -> bool {
        let wait = |time: Duration, ends_early: &dyn Fn() -> bool| {
            let goes_on = |_: &mut Discovery| !shared.is_stopped() && !ends_early();
            drop(self.wake_up.wait_timeout_while(lock(&self.state), time, goes_on));
        };

        // Two rounds that confirm each other must be some time apart.
        let minimum = pause.min(MIN_ROUND_PAUSE);
        wait(minimum, &|| false);
        wait(pause.saturating_sub(minimum), &|| self.has_new_denial.swap(false, Ordering::Relaxed));
        !shared.is_stopped()
    }

    /// Returns the nodes that are likely to respond, if a peer is missing.
    fn addresses_to_ask(&self, links: &[Arc<Link>]) -> BTreeSet<String> {
        let state = lock(&self.state).clone();

        // The flags may name members that this node has not heard of.
        let unknown = state.hints.iter().filter(|(id, _)| links.iter().all(|it| it.peer != *id));
        let mut addresses: BTreeSet<_> = unknown.map(|(_, address)| address.clone()).collect();
        addresses.extend(state.contacts.iter().cloned());
        addresses.retain(|address| links.iter().all(|link| link.address() != *address));

        if !links.iter().all(|link| link.is_connected()) {
            let peers = links.iter().filter(|link| link.takes_inquiries());
            for link in peers {
                addresses.insert(link.address());

                // After a rejection at the recorded address, the link has moved on to the next one.
                let recorded = lock(&link.recorded).clone();
                if !link.is_connected() && link.addresses().contains(&recorded) {
                    addresses.insert(recorded);
                }
            }

            let is_unknown = |address: &String| links.iter().all(|it| it.address() != *address);
            addresses.extend(state.initial_peers.into_iter().filter(is_unknown));
        } else if !is_successor(&state) {
            addresses.clear();
        }
        addresses
    }

    /// Asks these addresses, one after the other. A failed inquiry counts as silence.
    fn inquire(
        &self,
        shared: &NetworkState,
        addresses: BTreeSet<&String>,
    ) -> Vec<(String, Response)> {
        let state = lock(&self.state).clone();
        let security = &shared.security;
        let timeout = shared.timing.connect_timeout;
        let shutdown = &self.socket_shutdown;
        let links = shared.links.all();

        let ask = |address: &String| {
            let nobody = NodeId::new(0);
            let expected = links.iter().find(|link| *lock(&link.recorded) == *address);
            let to = expected.map_or(nobody, |link| link.peer);

            // The emptied members of its predecessor may not know where a restored cluster is.
            let hello = if is_successor(&state) && !state.initial_peers.contains(address) {
                let protocol = Protocol::newest(Purpose::Inquiry);
                shared.me.hello(protocol, to, shared.known_peers.profile(), shared.details(nobody))
            } else {
                inquiry_for(to)
            };

            // An inquiry checks no identity, so only an open connection can vouch for an address.
            let mut connected = links.iter().filter(|link| link.is_connected());
            let response = match connected.find_map(|link| link.resolver.last_good(address)) {
                Some(at) => inquiry::exchange_at(address, at, security, &hello, timeout, shutdown)
                    .and_then(|(_, body)| inquiry::read_response(address, &body)),
                None => inquiry::ask(address, security, &hello, timeout, shutdown),
            };
            (address.clone(), response.unwrap_or(Response::Silence))
        };

        let responses = addresses.into_iter().map(ask).collect();
        self.socket_shutdown.clear();
        responses
    }

    /// Takes addresses from a roster. Returns whether one was new.
    fn learn(&self, shared: &Arc<NetworkState>, roster: &Roster) -> bool {
        let own = roster.peer(shared.me.node_id);
        let party = Party {
            timeline: roster.timeline,
            is_latecomer: false,
            is_empty: roster.applied == Position::ORIGIN,
            token: roster.lineage.token,
            name: None,
            name_on_record: own.and_then(|own| own.name.as_ref()).map(checksum),
            directory: roster.directory,
            rejoins: false,
            on_record: own.and_then(|own| own.directory),
        };

        let objection = admit(&shared.known_peers.party(roster.node_id), &party, true);
        // The members of another cluster are not where this node should look for its own.
        if matches!(objection, Err(Objection::Timeline | Objection::Token)) {
            return false;
        }

        if own.is_some() {
            self.consider_guest(shared, roster.node_id, &roster.address, roster.applied, &party);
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

    /// Removes the guests that have not been needed for [`GUEST_GRACE`].
    fn drop_guests(&self, shared: &NetworkState) {
        let applied = lock(&self.state).applied;
        for link in shared.links.all() {
            // On a slow link, the first connection alone takes longer than the grace period.
            let mut grace = GUEST_GRACE;
            if link.counters.connects.get() == 0 {
                grace += shared.timing.connect_timeout + shared.timing.handshake_timeout;
            }

            let is_expired = lock(&link.guest).as_mut().is_some_and(|guest| {
                if link.is_connected() && is_ahead(guest.last, applied) {
                    guest.needed_at = Instant::now();
                }
                guest.needed_at.elapsed() >= grace
            });
            if is_expired {
                shared.remove_link(link.peer, Link::is_guest);
            }
        }
    }
}

/// Returns the rosters with which other nodes of this cluster have responded at `addresses`.
fn rosters_of_own_cluster<'a>(
    me: &Identity,
    addresses: &BTreeSet<String>,
    responses: &'a [(String, Response)],
) -> Vec<&'a Roster> {
    responses
        .iter()
        .filter_map(|(address, response)| match response {
            Response::Running(roster) if addresses.contains(address) => Some(roster),
            _ => None,
        })
        .filter(|roster| roster.cluster_id == me.cluster_id && roster.node_id != me.node_id)
        .collect()
}

/// Returns true if the node has started a cluster in place of an earlier one.
fn is_successor(state: &Discovery) -> bool {
    state.is_restored && !state.has_joined && !state.marks.lineage.predecessors.is_empty()
}

fn checksum(name: impl AsRef<str>) -> u32 {
    wire::checksum(name.as_ref().as_bytes())
}

fn is_wildcard(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified())
}

//! [`Roster`]: the member list that a running node sends to any node that asks.

use std::fmt;

use raft_core::{NodeId, Position};
use serde::{Deserialize, Serialize};

use crate::recovery::Recoveries;

/// The id of a data directory: a random number that is created with the directory and never reused.
/// The id of the log in it is a good choice, because the node's votes and acknowledged entries are
/// lost together with the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DirectoryId(u64);

impl DirectoryId {
    /// Creates the id with this number.
    pub const fn new(id: u64) -> Self {
        Self(id)
    }

    /// Returns the number.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for DirectoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Where a cluster comes from. A node that joins or rejoins copies it from a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Lineage {
    /// A hash of the token with which the cluster was founded, if it had one.
    pub token: Option<u64>,
    /// The ids of the clusters that it replaces, because it was restored or recovered.
    pub predecessors: Vec<u64>,
}

impl Lineage {
    /// Keeps a roster small, however often a cluster is recovered.
    const MAX_PREDECESSORS: usize = 16;

    /// Records that the cluster replaces the one with this id.
    pub fn succeed(&mut self, cluster_id: u64) {
        if self.predecessors.contains(&cluster_id) {
            return;
        }

        // The first predecessor stays: it is the id that the founders' flags yield.
        if self.predecessors.len() >= Self::MAX_PREDECESSORS {
            self.predecessors.remove(1);
        }
        self.predecessors.push(cluster_id);
    }
}

/// A node's view of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Roster {
    /// The node.
    pub node_id: NodeId,
    /// The address at which it was queried.
    pub address: String,
    /// Its cluster.
    pub cluster_id: u64,
    /// Its timeline, if it knows one.
    pub timeline: Option<u64>,
    /// Its last applied entry. Of two rosters, the one with the later entry is more recent.
    pub applied: Position,
    /// The last entry of its log, if it says so.
    pub last: Option<Position>,
    /// The other members, and the nodes that are about to join.
    pub peers: Vec<RosterPeer>,
    /// Its data directory, if it says so.
    pub directory: Option<DirectoryId>,
    /// Whether it votes, if it says so.
    pub is_voter: Option<bool>,
    /// Whether it has lost entries, and does not vote until it has them again.
    pub is_recovering: bool,
    /// Where its cluster comes from.
    pub lineage: Lineage,
    /// The recoveries that have made its data directory, if the inquiry has asked for them.
    #[doc(hidden)]
    pub recovered_from: Recoveries,
}

/// A peer in a [`Roster`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RosterPeer {
    /// Its id.
    pub id: NodeId,
    /// Its candidate addresses. If it is connected, the first is the one in use. There is none if
    /// it was not copied with its cluster, or while the entry with its address is not applied.
    pub addresses: Vec<String>,
    /// Whether its data directory is on record, so that it may have voted or acknowledged entries.
    pub was_met: bool,
    /// Whether the node is connected to it.
    pub is_connected: bool,
    /// The directory on record, if the node says so.
    pub directory: Option<DirectoryId>,
    /// Whether it votes, if the node says so.
    pub is_voter: Option<bool>,
    /// The name that it has announced, if any.
    pub name: Option<String>,
}

/// Whether a roster's own node counts towards a majority.
#[derive(Clone, Copy)]
pub(crate) enum OwnVote {
    Included,
    Excluded,
}

impl Roster {
    /// Creates the roster of a node without peers and without entries.
    pub fn new(node_id: NodeId, address: impl Into<String>, cluster_id: u64) -> Self {
        Self {
            node_id,
            address: address.into(),
            cluster_id,
            timeline: None,
            applied: Position::ORIGIN,
            last: None,
            peers: Vec::new(),
            directory: None,
            is_voter: None,
            is_recovering: false,
            lineage: Lineage::default(),
            recovered_from: Recoveries::default(),
        }
    }

    /// Returns the peer with this id.
    pub fn peer(&self, id: NodeId) -> Option<&RosterPeer> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    /// Returns whether the node and the peers that it is connected to are a majority of the voters.
    pub fn reaches_majority(&self) -> bool {
        self.is_majority(OwnVote::Included, |peer| peer.is_connected)
    }

    /// Returns whether the selected peers, with or without the node, are a majority of the voters.
    pub(crate) fn is_majority(
        &self,
        own_vote: OwnVote,
        is_selected: impl Fn(&RosterPeer) -> bool,
    ) -> bool {
        let voting_peers = self.peers.iter().filter(|peer| peer.is_voter != Some(false));
        let own_weight = usize::from(self.is_voter != Some(false));
        let total = voting_peers.clone().count() + own_weight;

        let selected = voting_peers.filter(|peer| is_selected(peer)).count();
        let votes = match own_vote {
            OwnVote::Included => selected + own_weight,
            OwnVote::Excluded => selected,
        };
        2 * votes > total
    }

    /// For a node without history: returns false if it has entered or rejoined a cluster, which
    /// takes no permission. Only a founder knows from its flags that it votes.
    pub(crate) fn has_started_as_founder(&self) -> bool {
        self.is_voter == Some(true) && !self.is_recovering
    }

    /// Returns false for a founder that still waits for its first leader.
    pub(crate) fn has_history(&self) -> bool {
        self.applied != Position::ORIGIN || self.timeline.is_some()
    }
}

impl RosterPeer {
    /// Creates a peer that was never met.
    pub fn new(id: NodeId, addresses: Vec<String>) -> Self {
        Self {
            id,
            addresses,
            was_met: false,
            is_connected: false,
            directory: None,
            is_voter: None,
            name: None,
        }
    }

    pub(crate) fn is_at(&self, address: &str) -> bool {
        // The further addresses of a connected member are those that it has left.
        let current = if self.is_connected { 1 } else { usize::MAX };
        self.addresses.iter().take(current).any(|it| it == address)
    }
}

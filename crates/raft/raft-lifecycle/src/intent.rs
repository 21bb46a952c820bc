//! [`Intent`]: what the flags or settings of a node say about its place.

use std::collections::BTreeMap;

use raft_core::NodeId;

use crate::marks::Marks;
use crate::recovery::PreviousStart;

/// The place that a node takes if nothing contradicts it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "each stands for an independent flag")]
pub struct Intent {
    /// The id of the node.
    pub id: NodeId,
    /// The id is derived from a host name or a position in a list, so the node's cluster may know
    /// it under another one.
    pub is_id_derived: bool,
    /// The id of the cluster.
    pub cluster_id: u64,
    /// The cluster id is derived from the list of founders, so the cluster may have another one.
    pub is_cluster_id_derived: bool,
    /// Where the others reach the node. `None` for a wildcard address.
    pub address: Option<String>,
    /// The name that the node announces.
    pub name: Option<String>,
    /// A hash of the token that tells this cluster from others with the same founders.
    pub token: Option<u64>,
    /// A hash of the founders' ids, unless the cluster's id or the token depends on them. Unlike
    /// those, it counts only for a founding, so the list may change afterwards.
    pub founders: Option<u64>,
    /// The other nodes in the list of founders or members.
    pub listed: BTreeMap<NodeId, String>,
    /// A founding needs the operator's [permission](crate::Marks::may_bootstrap), because no
    /// evidence tells a new installation from one that has lost all its volumes.
    pub needs_permission: bool,
    /// A record outside the data directory shows that the node has been a member before. It keeps
    /// all founders from founding, until this node has a permission of its own.
    pub has_record: bool,
    /// The node has no log yet, but the state from a backup. The operator has thereby founded its
    /// cluster, so it waits neither for a permission nor for the other founders.
    pub is_restored: bool,
    /// The node is known to have lost its data directory.
    pub rejoins: bool,
    /// The node may replace a lost data directory without the operator's confirmation.
    pub may_rejoin: bool,
    /// The node is added to a cluster that exists, and learns the members from the leader.
    pub is_added: bool,
    /// The node can ask a cluster to add it.
    pub can_join: bool,
    /// The node is to join through its contacts, whatever they know of it.
    pub joins: bool,
    /// The node is to become the only member of a new cluster with the data that it has.
    pub recovers: bool,
    /// Whether `recovers` was set at the previous start too.
    pub previous_start: PreviousStart,
}

impl Intent {
    /// Returns what another empty node must share with this one, besides the cluster's id, for the
    /// two to found a cluster together.
    pub(crate) fn founding_token(&self) -> Option<u64> {
        self.token.or(self.founders)
    }

    /// Creates the intent of a founder with explicit ids.
    pub fn new(id: NodeId, cluster_id: u64, listed: BTreeMap<NodeId, String>) -> Self {
        Self {
            id,
            is_id_derived: false,
            cluster_id,
            is_cluster_id_derived: false,
            address: None,
            name: None,
            token: None,
            founders: None,
            listed,
            needs_permission: true,
            has_record: false,
            is_restored: false,
            rejoins: false,
            may_rejoin: false,
            is_added: false,
            can_join: false,
            joins: false,
            recovers: false,
            previous_start: PreviousStart::default(),
        }
    }

    /// Returns true if the node's record stands against a founding.
    pub(crate) fn is_held_by_record(&self, marks: &Marks) -> bool {
        self.has_record && !marks.may_bootstrap
    }

    pub(crate) fn lists(&self, address: &str) -> bool {
        self.listed.values().any(|listed| listed == address)
    }
}

/// Returns true if both values are known, and are not the same.
pub(crate) fn differ<T: PartialEq>(one: Option<T>, other: Option<T>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}

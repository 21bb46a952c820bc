//! [`Intent`]: what the flags or settings of a node say about its place.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use raft_core::NodeId;

use crate::recovery::PreviousStart;

/// When a node with an empty data directory may found a cluster, if no other node knows of one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Bootstrap {
    /// With a majority of the founders. If that many lose their data while the rest are down, they
    /// found a second cluster.
    #[default]
    Majority,
    /// Only when every founder has responded that it is new.
    All,
    /// Never: the node only becomes a member of a cluster that exists.
    Never,
}

impl fmt::Display for Bootstrap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Majority => "majority",
            Self::All => "all",
            Self::Never => "never",
        })
    }
}

impl FromStr for Bootstrap {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        [Self::Majority, Self::All, Self::Never]
            .into_iter()
            .find(|it| text.trim().eq_ignore_ascii_case(&it.to_string()))
            .ok_or_else(|| "expected majority, all or never".to_owned())
    }
}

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
    /// The other nodes in the list of founders or members.
    pub listed: BTreeMap<NodeId, String>,
    /// When the node may found the cluster.
    pub bootstrap: Bootstrap,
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
            listed,
            bootstrap: Bootstrap::default(),
            rejoins: false,
            may_rejoin: true,
            is_added: false,
            can_join: false,
            joins: false,
            recovers: false,
            previous_start: PreviousStart::default(),
        }
    }

    pub(crate) fn lists(&self, address: &str) -> bool {
        self.listed.values().any(|listed| listed == address)
    }
}

/// Returns true if both values are known, and are not the same.
pub(crate) fn differ<T: PartialEq>(one: Option<T>, other: Option<T>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}

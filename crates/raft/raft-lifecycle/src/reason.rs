//! [`Reason`]: why a node does not start yet.

use std::collections::BTreeMap;
use std::fmt;

use raft_core::NodeId;

/// Why a node waits, or cannot start. It displays as a sentence without a remedy, because that
/// depends on the program's flags.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// The node has not asked everyone yet, or still listens for callers.
    Asking,
    /// A founding needs all founders, and these have not responded that they are new.
    FoundersSilent(BTreeMap<NodeId, String>),
    /// All founders are new, and none has a permission to found the cluster.
    NoPermission,
    /// Another founder has the permission, and this node's turn to follow it has not come yet.
    Founding {
        /// The address of the founder that has to act first.
        address: String,
    },
    /// The node has a [record](crate::Intent::has_record), and no cluster has a place for it.
    HasRecord,
    /// The operator has confirmed a rejoin, and no cluster has a place for the node.
    NoClusterToRejoin,
    /// The node has lost its data directory, and these members have not responded.
    MembersSilent(BTreeMap<NodeId, String>),
    /// The node has lost its data directory, and the other members cannot elect a leader without
    /// it.
    NoLeaderWithout,
    /// No responding member has met it, but these may have.
    SeatUnconfirmed(BTreeMap<NodeId, String>),
    /// The node's cluster was restored on a minority of its members. The others may have been
    /// restored too, and have accepted writes before they lost their data.
    RestoredMinority {
        /// The address of a restored member.
        address: String,
    },
    /// A member is connected to another process with its id.
    InUse {
        /// The member.
        peer: NodeId,
    },
    /// Its cluster does not list it.
    NoMember {
        /// The member that says so.
        peer: NodeId,
    },
    /// The node is to rejoin, but knows no other member.
    Alone,
    /// The node has stored that it was a member, and that cluster does not respond.
    WasMember {
        /// The address of the node that has said so. Empty if that is unknown.
        source: String,
    },
    /// A listed node belongs to an unrelated cluster.
    OtherCluster {
        /// The node.
        peer: NodeId,
        /// Its address.
        address: String,
        /// The id of its cluster.
        cluster_id: u64,
        /// The cluster id that the flags yield.
        expected: u64,
    },
    /// A cluster expects a member here, whose record cannot be compared with the flags.
    Claimed {
        /// The address of one of its nodes. Empty if that is unknown.
        address: String,
    },
    /// The nodes at these addresses belong to different clusters, and both expect this node.
    TwoClusters([String; 2]),
    /// The nodes at these addresses are the same member, with different data directories.
    TwoDirectories([String; 2]),
    /// A listed node knows of an existing cluster, but has none of its data.
    PeerWasMember {
        /// Its address.
        address: String,
    },
    /// A node has data, but cannot be asked about it now.
    Unavailable {
        /// Its address.
        address: String,
    },
    /// A listed node requires TLS, and this one has none.
    Secured {
        /// Its address.
        address: String,
    },
    /// The node has client data, in another history than that of the cluster that claims it.
    Suspended,
    /// The node has lost its data directory, and may rejoin only with the operator's confirmation.
    RejoinUnconfirmed,
    /// A voter of its cluster was recovered as a new cluster.
    SupersededByRecovery,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Asking => write!(f, "it is asking the other nodes whether a cluster exists"),
            Self::FoundersSilent(silent) => write!(
                f,
                "a new cluster forms when all initial members have started, but {} did not \
                 respond as a new member",
                list(silent)
            ),
            Self::NoPermission => {
                write!(f, "no running cluster lists it, and a new cluster needs a permission")
            }
            Self::Founding { address } => {
                write!(f, "a new cluster is forming, and the node at {address} goes first")
            }
            Self::HasRecord => {
                write!(f, "it has been a member before, and no running cluster lists it")
            }
            Self::NoClusterToRejoin => {
                write!(f, "it was told to rejoin, and no running cluster lists it")
            }
            Self::MembersSilent(silent) => write!(
                f,
                "rejoining requires a response from every other member, but {} did not respond",
                list(silent)
            ),
            Self::NoLeaderWithout => write!(
                f,
                "rejoining requires a leader, and the other members could not elect one without \
                 this node"
            ),
            Self::SeatUnconfirmed(silent) => write!(
                f,
                "its cluster exists, and only {} can tell whether this node has run before",
                list(silent)
            ),
            Self::RestoredMinority { address } => write!(
                f,
                "the node at {address} has a restored backup, but no majority of the members has"
            ),
            Self::InUse { peer } => {
                write!(f, "{peer} shows that another process runs with this node id")
            }
            Self::NoMember { peer } => write!(f, "{peer} does not list this node as a member"),
            Self::Alone => write!(f, "there is no other member to get the data from"),
            Self::WasMember { source } => write!(
                f,
                "{} has shown that this node was a member of an existing cluster, and no node of \
                 that cluster responds",
                node_at(source)
            ),
            Self::OtherCluster { peer, address, cluster_id, expected }
                if cluster_id != expected =>
            {
                write!(
                    f,
                    "this node belongs to cluster {expected:#x}, but {peer} at {address} to \
                     cluster {cluster_id:#x}"
                )
            }
            Self::OtherCluster { peer, address, .. } => write!(
                f,
                "{peer} at {address} belongs to a cluster with the same addresses, but with \
                 another token or other names"
            ),
            Self::Claimed { address } => write!(
                f,
                "{} expects a member of its cluster here, and this node cannot tell whether it is \
                 that member",
                node_at(address)
            ),
            Self::TwoClusters([one, other]) => write!(
                f,
                "the nodes at {one} and {other} belong to different clusters, and both expect \
                 this node as a member"
            ),
            Self::TwoDirectories([one, other]) => write!(
                f,
                "the nodes at {one} and {other} are the same member, with two data directories"
            ),
            Self::PeerWasMember { address } => {
                write!(f, "the node at {address} knows that a cluster exists, but lacks its data")
            }
            Self::Unavailable { address } => {
                write!(f, "the node at {address} is not running yet, and may have data")
            }
            Self::Secured { address } => write!(
                f,
                "the TLS settings of the node at {address} do not match, so this node cannot ask \
                 it whether a cluster exists"
            ),
            Self::RejoinUnconfirmed => write!(
                f,
                "it was a member of an existing cluster, and a rejoin needs a confirmation"
            ),
            Self::SupersededByRecovery => write!(f, "a recovery has replaced its cluster"),
            Self::Suspended => write!(
                f,
                "its history differs from that of the cluster that claims it, and it cannot tell \
                 which one is the original"
            ),
        }
    }
}

fn list(nodes: &BTreeMap<NodeId, String>) -> String {
    let nodes = nodes.iter().map(|(id, address)| format!("{id} at {address}"));
    nodes.collect::<Vec<_>>().join(", ")
}

fn node_at(address: &str) -> String {
    if address.is_empty() { "another node".to_owned() } else { format!("the node at {address}") }
}

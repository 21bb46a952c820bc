//! Replies to successful requests.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::admin::AdminReply;
use crate::ids::{LeaseId, Revision};
use crate::lease::LeaseReply;
use crate::log_feed::LogReply;
use crate::transaction::TransactionReply;
use crate::watch::WatchReply;
use crate::write_id::WriteOutcome;

/// A key or a value, shared so that the store can return it without copying.
pub type Bytes = Arc<[u8]>;

/// The result of a successful [`Rpc`](crate::Rpc).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RpcReply {
    /// The result of a put.
    Put(PutReply),
    /// The result of a delete.
    Delete(DeleteReply),
    /// The result of a range or a query.
    Range(RangeReply),
    /// The result of a transaction.
    Transaction(TransactionReply),
    /// The result of a compaction.
    Compact(CompactReply),
    /// A change of the members or the settings, or an import, was applied.
    Applied,
    /// The result of a lease command or query.
    Lease(LeaseReply),
    /// One of the responses to a watch.
    Watch(WatchReply),
    /// The outcome of a write with an ID, if neither its usual result nor an error describes it.
    Outcome(WriteOutcome),
    /// The store's logical time in milliseconds, or `None` until the cluster supports write IDs.
    Time(Option<u64>),
    /// The status of a node.
    Status(StatusReply),
    /// A chunk of a backup.
    Backup(BackupPiece),
    /// The state digests of a node.
    Digests(DigestsReply),
    /// The result of an administrative request.
    Admin(Box<AdminReply>),
    /// Entries of the log.
    Log(Box<LogReply>),
}

/// The source of a response and the store's revision. Part of every successful response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The ID of the cluster.
    pub cluster_id: u64,
    /// The ID of the responding node.
    pub node_id: u64,
    /// The current revision of the store on that node, also for reads at an older revision. For a
    /// write: the revision that it created, or the current one if it changed nothing.
    pub revision: Revision,
    /// The term of the node.
    pub term: u64,
}

/// A key with its value and metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value. Empty if the request asked for keys only.
    pub value: Bytes,
    /// The revision that created the key. A key that was deleted and put again has a new one.
    pub create_revision: Revision,
    /// The revision that last changed the key.
    pub mod_revision: Revision,
    /// Number of puts since the key was created, starting at 1.
    pub version: u64,
    /// The lease of the key, if any.
    pub lease: Option<LeaseId>,
}

/// The result of a put.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PutReply {
    /// The previous pair, if it was requested and existed.
    pub prev: Option<KeyValue>,
}

/// The result of a delete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteReply {
    /// Number of deleted keys.
    pub deleted: u64,
    /// The deleted key-value pairs in key order, if requested.
    pub prev: Vec<KeyValue>,
}

/// The result of a range read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeReply {
    /// The key-value pairs, in the requested order.
    pub kvs: Vec<KeyValue>,
    /// Number of pairs in the whole range, regardless of limits.
    pub count: u64,
    /// Whether a count or size limit truncated the result.
    pub more: bool,
    /// The first omitted key, if `more` is set and the order is ascending by key. To continue, read
    /// from it to the same end, at the header's revision or the one first requested.
    pub next_key: Option<Bytes>,
}

/// The result of a compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactReply {
    /// The oldest revision that is readable from now on.
    pub compacted: Revision,
    /// Number of older superseded versions still to be discarded. Each command discards a few;
    /// [`Compact::Keep`](crate::Compact::Keep) of `u64::MAX` discards many and does nothing else.
    pub overdue: u64,
}

/// A chunk of a backup file. `docs/internals/formats/backups.md` describes the file's layout and
/// checksums.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupPiece {
    /// The bytes of the chunk.
    pub bytes: Bytes,
    /// Whether this is the last chunk.
    pub is_last: bool,
    /// Progress of the backup after this chunk, out of `total`.
    pub done: u64,
    /// Estimated total, never below `done`. Only for progress displays.
    pub total: u64,
}

/// Digests of a node's state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestsReply {
    /// Digest at the last applied index.
    pub applied: StateDigest,
    /// Digests at earlier indexes, ascending. All nodes use the same checkpoint interval.
    pub checkpoints: Vec<StateDigest>,
    /// The divergence from other nodes, if this node has detected one.
    pub difference: Option<Difference>,
}

/// Digest of a state. All nodes have the same digest at the same index, unless a state is corrupt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateDigest {
    /// The index of the last entry applied.
    pub index: u64,
    /// Digest of the state after that entry.
    pub digest: u64,
}

/// A divergence between a node's state and that of other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// Index at which the states were compared.
    pub index: u64,
    /// The nodes with a different digest at that index, ordered by ID.
    pub others: Vec<u64>,
    /// Whether a majority of the cluster agrees on another digest. The node then stops serving
    /// requests. Without such a majority, it is unknown which state is correct.
    pub is_outvoted: bool,
}

/// A node's view of itself and of its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusReply {
    /// The responding node.
    pub node: NodeStatus,
    /// All configured members, including the node itself, ordered by ID.
    pub members: Vec<Member>,
}

/// Status of a node, reported by itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its ID and addresses.
    pub member: Member,
    /// Its role in Raft.
    pub role: Role,
    /// Its term.
    pub term: u64,
    /// The leader of that term, if the node knows it.
    pub leader: Option<u64>,
    /// The last index that the node knows to be committed.
    pub commit_index: u64,
    /// The last applied index.
    pub applied_index: u64,
    /// The last index of the log.
    pub last_index: u64,
    /// Digest of the state at `applied_index`. Equal on all nodes at the same index.
    pub state_digest: u64,
    /// The software version.
    pub version: String,
    /// The disk state. Sent only if unhealthy, in a separate reply kind.
    #[serde(skip)]
    pub disk: DiskState,
    /// Outgoing snapshots, by node ID. Sent only if any, in a separate reply kind.
    #[serde(skip)]
    pub sending: Vec<Sending>,
}

/// Progress of a snapshot transfer to a node that needs entries which are no longer in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sending {
    /// The receiving node.
    pub to: u64,
    /// Number of chunks sent so far, including retransmissions.
    pub pieces: u64,
    /// Number of bytes sent so far, including retransmissions.
    pub bytes: u64,
    /// Progress within the state, out of `total`.
    pub done: u64,
    /// Estimated total, never below `done`. Only for progress displays.
    pub total: u64,
}

/// State of a node's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskState {
    /// No problem is known.
    #[default]
    Fine,
    /// A write took longer than an election. The node steps down if another node can lead.
    Slow,
    /// The disk is full. The node rejects writes and steps down if another node can lead. It still
    /// votes and serves reads.
    Full,
}

impl DiskState {
    /// Returns the name in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Fine => "fine",
            Self::Slow => "slow",
            Self::Full => "full",
        }
    }
}

/// Addresses of a cluster member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Member {
    /// The ID of the node.
    pub id: u64,
    /// The Raft address, as `HOST:PORT`.
    pub raft_address: String,
    /// The client address, as `HOST:PORT`. `None` until the responding node learns it.
    pub client_address: Option<String>,
}

/// Role of a node in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Requests votes in an election.
    Candidate,
    /// Accepts writes and replicates the log.
    Leader,
}

impl Role {
    /// Returns the name in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        }
    }
}

//! Successful answers of a server.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::admin::AdminReply;
pub use crate::compat::messages::reply::*;
use crate::ids::{LeaseId, Revision};
use crate::lease::LeaseReply;
use crate::transaction::TransactionReply;
use crate::watch::WatchReply;
use crate::write_id::WriteOutcome;

/// A key or a value. It is shared, so that a store answers without copying it.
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
    /// A change of the members or the settings, or an import, was applied. Servers before protocol
    /// version 6 send [`Compact`](Self::Compact) instead.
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
    /// A piece of a backup.
    Backup(BackupPiece),
    /// The state digests of a node.
    Digests(DigestsReply),
    /// The result of an administrative request.
    Admin(Box<AdminReply>),
}

/// Origin of an answer and revision of the store. Part of every successful answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The id of the cluster.
    pub cluster_id: u64,
    /// The id of the node that answered.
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

/// Answer to a put.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PutReply {
    /// The previous pair, if it was requested and existed.
    pub prev: Option<KeyValue>,
}

/// Answer to a delete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteReply {
    /// Number of deleted keys.
    pub deleted: u64,
    /// The deleted pairs in the order of their keys, if they were requested.
    pub prev: Vec<KeyValue>,
}

/// Answer to a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeReply {
    /// The pairs, in the requested order.
    pub kvs: Vec<KeyValue>,
    /// Number of pairs in the whole range, regardless of limits.
    pub count: u64,
    /// Whether a limit on pairs or bytes truncated the answer.
    pub more: bool,
    /// The first key that was left out. To continue, request a range from it with the same end, at
    /// the revision of the header or at the revision first requested. Only present if `more` is set
    /// and the pairs are in ascending order of their keys.
    pub next_key: Option<Bytes>,
}

/// Answer to a compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactReply {
    /// The oldest revision that is readable from now on.
    pub compacted: Revision,
    /// Number of superseded versions before that revision which are not yet discarded. Each command
    /// discards a few. [`Compact::Keep`](crate::Compact::Keep) of `u64::MAX` discards many and
    /// changes nothing else.
    pub overdue: u64,
}

/// Piece of a backup. All pieces concatenated are the file. `docs/format.md` describes its layout
/// and its checksums.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupPiece {
    /// The bytes of the piece.
    pub bytes: Bytes,
    /// Whether this is the last piece.
    pub is_last: bool,
    /// Progress of the backup after this piece, out of `total`.
    pub done: u64,
    /// Estimated total, never below `done`. Only for progress displays.
    pub total: u64,
}

/// Digests of a node's state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestsReply {
    /// Digest at the last applied index.
    pub applied: StateDigest,
    /// Digests at earlier indexes, in ascending order. The indexes are multiples of a number that
    /// all nodes share.
    pub checkpoints: Vec<StateDigest>,
    /// The difference to other nodes, if this node has detected one.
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

/// Difference between a node's state and that of other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// Index at which the states were compared.
    pub index: u64,
    /// The nodes with another digest at that index, in the order of their ids.
    pub others: Vec<u64>,
    /// Whether a majority of the cluster agrees on another digest. The node then stops serving
    /// requests. Without such a majority, it is unknown which state is correct.
    pub is_outvoted: bool,
}

/// A node's view of itself and of its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusReply {
    /// The node that answered.
    pub node: NodeStatus,
    /// All configured members including the node itself, in the order of their ids.
    pub members: Vec<Member>,
}

/// Status of a node, reported by itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its id and addresses.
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
    /// State of the disk. Sent only if it is not fine, in a separate kind of answer, since protocol
    /// version 2.
    #[serde(skip)]
    pub disk: DiskState,
    /// The snapshots that this node is sending to others, in the order of their ids. Sent only if
    /// there are any, in a separate kind of answer, since protocol version 3.
    #[serde(skip)]
    pub sending: Vec<Sending>,
}

impl NodeStatus {
    /// Removes what a client of this protocol version cannot decode.
    pub(crate) fn restrict_to(&mut self, version: u16) {
        if version < 2 {
            self.disk = DiskState::Fine;
        }
        if version < 3 {
            self.sending.clear();
        }
    }
}

/// Progress of a snapshot that a node sends to another one, because its log no longer holds the
/// entries that the other one lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sending {
    /// The receiving node.
    pub to: u64,
    /// Number of pieces sent so far, including repeated ones.
    pub pieces: u64,
    /// Number of bytes sent so far, including repeated ones.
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
    /// A write has taken longer than an election. The node gives up leadership if another node can
    /// lead.
    Slow,
    /// The disk is full. The node accepts no writes and gives up leadership if another node can
    /// lead. It still votes and answers reads.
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
    /// The id of the node.
    pub id: u64,
    /// Address for other nodes, as `HOST:PORT`.
    pub raft_address: String,
    /// Address for clients, as `HOST:PORT`. `None` while the answering node does not know it.
    pub client_address: Option<String>,
}

/// Role of a node in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks for votes.
    Candidate,
    /// Leads.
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

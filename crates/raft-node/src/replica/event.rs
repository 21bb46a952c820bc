//! The input and output of a replica: events and effects.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::{
    Command, Counters, Entries, Event as TraceEvent, Index, LogRead, Message, NodeId, PersistId,
    Position, ReadLog, RoleChange, SendSnapshot, Snapshot, Status, Time, Write,
};
use raft_storage::Room;

use super::disk_health::{DiskNotice, DiskState};
use super::member_change::MemberChange;
use super::{Application, ClusterVersion, RequestError, SlowWrite};

/// Something that happened to the node.
#[derive(Debug)]
pub enum Event<A: Application> {
    /// Time has passed. Due no later than [`Replica::deadline`](super::Replica::deadline).
    Wake,
    /// A message from another node.
    Message(Message),
    /// A connection to another node was established.
    Connected {
        /// The other node.
        peer: NodeId,
        /// The address at which it serves clients, if it sent one.
        client_address: Option<String>,
    },
    /// Another node sent its feature level.
    Introduced {
        /// The other node.
        peer: NodeId,
        /// The level; 0 for releases without feature levels.
        feature_level: u32,
    },
    /// An applied entry has changed the feature level or the timeline of the cluster.
    ClusterChanged(ClusterVersion),
    /// An applied entry has changed the other nodes or their addresses.
    PeersChanged(BTreeMap<NodeId, String>),
    /// The connection to another node broke.
    Unreachable(NodeId),
    /// Every write to the log up to this one is durable.
    Persisted(PersistId),
    /// Entries were read back from the log.
    LogRead(LogRead),
    /// The state up to this index is durable.
    Stored(Index),
    /// The free space for the log has changed.
    LogRoom(Room),
    /// The disk has no space for the state (`true`), or has space again.
    StateRoom(bool),
    /// News for the application.
    Notice(A::Notice),
    /// The transfer of a snapshot to another node has ended.
    SnapshotSent {
        /// The other node.
        to: NodeId,
        /// The last position in the snapshot; `None` if it did not arrive, or the outcome is
        /// unknown.
        arrived: Option<Position>,
    },
    /// The disk had no space for a snapshot from the leader.
    SnapshotHasNoRoom,
    /// A snapshot has arrived completely. This is the message that announced it.
    SnapshotArrived(Message),
    /// A snapshot up to this index has replaced the state; `None` if the state is unchanged.
    SnapshotInstalled(Option<Index>),
    /// Requests of clients.
    Requests(Vec<Request<A>>),
    /// The node must finish the requests under way, and then stop.
    Stop,
}

/// A request of a client.
#[derive(Debug)]
pub struct Request<A: Application> {
    /// The client that waits for the answer.
    pub waiter: A::Waiter,
    /// How long the client waits for the answer.
    pub timeout: Duration,
    /// The operation.
    pub call: Call<A::Query>,
}

/// The operation of a request.
#[derive(Clone, Debug)]
pub enum Call<Q> {
    /// Apply this command on every node.
    Write(Command),
    /// Apply this command on every node, and answer with its way through the cluster.
    Trace(Command, Q),
    /// Answer from a state that has every write which was answered before this request.
    Read(Q),
    /// Answer from the state of this node, whatever it has.
    Local(Q),
    /// Change the members. The backend answers when it applies the new configuration.
    ChangeMembers(MemberChange),
    /// Transfer leadership to this voter, or to the one that has most of the log. Then answer from
    /// the state of this node.
    TransferLeadership(Option<NodeId>, Q),
}

/// An action for the node.
#[derive(Debug)]
pub enum Effect<A: Application> {
    /// Send this message.
    Send(Message),
    /// Write this to the log.
    Persist(Write),
    /// Read these entries from the log.
    ReadLog(ReadLog),
    /// Remove the entries up to this index from the log.
    Compact(Index),
    /// Delete the files that the log keeps for reuse, to free disk space.
    FreeLogRoom,
    /// Add this to the queue of the apply thread.
    Apply(ApplyWork<A>),
    /// Answer a request with an error.
    Fail(A::Waiter, A::Error),
    /// Discard the snapshot that has arrived.
    DiscardSnapshot,
    /// Use this feature level and timeline for connections to other nodes.
    FollowCluster(ClusterVersion),
    /// Connect to these nodes, at these addresses, and to no others.
    FollowPeers(BTreeMap<NodeId, String>),
    /// Log a change of role.
    RoleChanged(RoleChange),
    /// Log an event of the core.
    Trace(TraceEvent),
    /// Log a change of the disk.
    Disk(DiskNotice),
    /// Tell the operator of a write that took long.
    SlowWrite(SlowWrite),
    /// Stop: every request has its answer.
    Stop,
}

/// Work for the apply thread, which carries it out in order.
#[derive(Debug)]
pub enum ApplyWork<A: Application> {
    /// Apply these entries, and answer the requests that wait for them.
    Entries {
        /// The entries.
        entries: Entries,
        /// The clients that wait for an entry, in the order of the indexes.
        waiters: Vec<(Index, A::Waiter)>,
    },
    /// Answer from the current state.
    Query(PendingQuery<A>),
    /// Send a snapshot of the state to another node.
    SendSnapshot(SendSnapshot),
    /// Cancel all snapshots under way to other nodes.
    CancelSnapshots,
    /// Replace the state with the snapshot that has arrived.
    InstallSnapshot(Snapshot),
    /// Request more entries from the log. This goes through the queue of the apply thread so that a
    /// long log is not read faster than it is applied.
    ReadLog(ReadLog),
}

/// A query that may now be answered from the state.
#[derive(Debug)]
pub struct PendingQuery<A: Application> {
    /// The client that waits for the answer.
    pub waiter: A::Waiter,
    /// The query.
    pub query: A::Query,
    /// The term of this node.
    pub term: u64,
    /// The query fails if its turn comes later than this.
    pub deadline: Deadline,
}

/// What the event loop knows of its node.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The state of the consensus core.
    pub raft: Status,
    /// What the core has done since the start.
    pub counters: Counters,
    /// The state of the disk.
    pub disk: DiskState,
}

/// The time until which a client waits for an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadline {
    /// When the request arrived.
    pub asked_at: Time,
    /// When it stops waiting.
    pub expires_at: Time,
}

impl Deadline {
    /// Returns the deadline of a request that arrives now and waits this long.
    pub fn new(now: Time, timeout: Duration) -> Self {
        Self { asked_at: now, expires_at: now + timeout }
    }

    /// Checks that a query may still be answered.
    ///
    /// # Errors
    ///
    /// If it has timed out.
    pub fn check(&self, now: Time) -> Result<(), RequestError> {
        if now < self.expires_at { Ok(()) } else { Err(self.timed_out(now)) }
    }

    /// Returns the error of a query that has timed out.
    pub fn timed_out(&self, now: Time) -> RequestError {
        RequestError::TimedOut { waited: now.since(self.asked_at), may_be_applied: false }
    }
}

//! The input and output of a replica: events and effects.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_core::{
    Command, Counters, Entries, Event as TraceEvent, Index, LogRead, Message, NodeId, PersistId,
    Position, ReadLog, RoleChange, SendSnapshot, Snapshot, Status, Time, Write,
};
use raft_storage::Room;

use super::disk_health::{DiskNotice, DiskState};
use super::member_change::MemberChange;
use super::{Application, ClusterVersion, RemovalCheck, RequestError, SlowWrite};

/// An input to the replica.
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
        /// The level; 0 for a program without feature levels.
        feature_level: u32,
    },
    /// An applied entry changed the cluster's feature level or timeline.
    ClusterChanged(ClusterVersion),
    /// An applied entry changed the peers or their addresses.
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
    /// A notification for the application.
    Notice(A::Notice),
    /// A snapshot transfer to another node has finished or failed.
    SnapshotSent {
        /// The other node.
        to: NodeId,
        /// The last position in the snapshot; `None` if it did not arrive, or the outcome is
        /// unknown.
        arrived: Option<Position>,
    },
    /// The disk had no space for a snapshot from the leader.
    SnapshotHasNoRoom,
    /// A snapshot was fully received. This is the message that announced it.
    SnapshotArrived(Message),
    /// A snapshot up to this index has replaced the state; `None` if the state is unchanged.
    SnapshotInstalled(Option<Index>),
    /// Client requests.
    Requests(Vec<Request<A>>),
    /// The node must finish in-flight requests and shut down.
    Stop,
}

/// A client request.
#[derive(Debug)]
pub struct Request<A: Application> {
    /// The client waiting for the response.
    pub waiter: A::Waiter,
    /// How long the client waits for the response.
    pub timeout: Duration,
    /// The operation.
    pub call: Call<A::Query>,
}

/// The operation of a request.
#[derive(Clone, Debug)]
pub enum Call<Q> {
    /// Apply this command on every node.
    Write(Command),
    /// Apply this command on every node, and respond with a trace of its stages.
    Trace(Command, Q),
    /// A linearizable read: it sees every write that completed before this request.
    Read(Q),
    /// Read this node's local state, which may be stale.
    Local(Q),
    /// Change the membership. The backend responds when it applies the new configuration.
    ChangeMembers(MemberChange),
    /// Transfer leadership to this voter, or by default to the most up-to-date one. Then respond
    /// from this node's local state.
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
    /// Respond to a request with an error.
    Fail(A::Waiter, A::Error),
    /// Discard the received snapshot.
    DiscardSnapshot,
    /// Use this feature level and timeline for connections to other nodes.
    FollowCluster(ClusterVersion),
    /// Connect to these nodes, at these addresses, and to no others.
    FollowPeers(BTreeMap<NodeId, String>),
    /// Log a role change.
    RoleChanged(RoleChange),
    /// Log an event from the core.
    Trace(TraceEvent),
    /// Log a change in disk health.
    Disk(DiskNotice),
    /// Report a slow write to the operator.
    SlowWrite(SlowWrite),
    /// Stop: every request has received a response.
    Stop,
}

/// Work for the apply thread, which executes it in order.
#[derive(Debug)]
pub enum ApplyWork<A: Application> {
    /// Apply these entries, and respond to the requests waiting for them.
    Entries {
        /// The entries.
        entries: Entries,
        /// The clients waiting for an entry, sorted by index.
        waiters: Vec<(Index, A::Waiter)>,
    },
    /// Serve a query from the current state.
    Query(PendingQuery<A>),
    /// Send a snapshot of the state to another node.
    SendSnapshot(SendSnapshot),
    /// Cancel all outgoing snapshot transfers.
    CancelSnapshots,
    /// Replace the state with the received snapshot.
    InstallSnapshot(Snapshot),
    /// Request more entries from the log. This goes through the queue of the apply thread so that a
    /// long log is not read faster than it is applied.
    ReadLog(ReadLog),
}

/// A query that is ready to be served from the state.
#[derive(Debug)]
pub struct PendingQuery<A: Application> {
    /// The client waiting for the response.
    pub waiter: A::Waiter,
    /// The query.
    pub query: A::Query,
    /// The term of this node.
    pub term: u64,
    /// The query fails if it has not started by this deadline.
    pub deadline: Deadline,
}

/// The node's status, as seen by the event loop.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The state of the consensus core.
    pub raft: Status,
    /// The core's counters since startup.
    pub counters: Counters,
    /// The number of terms in which the node has known a leader since startup.
    pub leaders_seen: u64,
    /// How long ago the node lost its leader. `None` while it knows one, and before its first.
    pub leaderless_for: Option<Duration>,
    /// The state of the disk.
    pub disk: DiskState,
    /// The members that must respond before this node counts towards a quorum again, because its
    /// data directory was rolled back. Otherwise empty.
    pub awaited_members: BTreeSet<NodeId>,
    pub(super) removals: RemovalCheck,
    /// The members that are known to have a full disk, including this one.
    pub(super) full: BTreeSet<NodeId>,
}

impl NodeStatus {
    /// Checks on the leader that the other voters can commit without this member.
    ///
    /// # Errors
    ///
    /// [`RequestError::NoMajority`] if too few of them are running. Otherwise the error names one
    /// that is needed: [`RequestError::PeerHasNoSpace`], or
    /// [`NotCaughtUp`](raft_core::Rejection::NotCaughtUp) if it lags. It is 0 entries `behind` if
    /// the leader does not know yet.
    pub fn check_removal(&self, removed: NodeId) -> Result<(), RequestError> {
        self.removals.check(removed, &self.raft, &self.full)
    }
}

/// The time until which a client waits for a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadline {
    /// When the request arrived.
    pub asked_at: Time,
    /// When the client stops waiting.
    pub expires_at: Time,
}

impl Deadline {
    /// Returns the deadline of a request that arrives now and waits this long.
    pub fn new(now: Time, timeout: Duration) -> Self {
        Self { asked_at: now, expires_at: now + timeout }
    }

    /// Checks that a query has not timed out.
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

//! The requests of clients, as the event loop and the apply thread see them.

use crossbeam_channel::Sender;
use kv_gateway::{Answer, Report};
use kv_proto::admin::Health;
use kv_proto::{
    AdminCall, BackupRequest, Consistency, Difference, LeaseQuery, Revision, StatusReply,
};
use raft_core::Index;
use raft_node::replica::Stage;

use super::Call;

/// Identifies one request of one connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RequestId {
    /// The number of the connection. It is never reused.
    pub connection: u64,
    /// The client's number for the request.
    pub request: u64,
    /// The most memory that the answer can take, in bytes. It is reserved until the answer is sent.
    pub most_reply_bytes: usize,
    /// When it arrived, in nanoseconds since the start of the thread that serves clients.
    pub arrived_nanos: u64,
}

impl RequestId {
    /// Takes the place of a connection in the requests of `kv-gateway`, which has connections of
    /// its own.
    pub(crate) const GATEWAY: u64 = u64::MAX;

    /// Takes the place of a connection in a request that stands for renewals of several clients.
    pub(crate) const RENEWALS: u64 = u64::MAX - 1;
}

/// A request that reads the store.
#[derive(Clone, Debug)]
pub enum Query {
    /// Read keys.
    Range(kv_proto::Query),
    /// Answer a transaction that changes nothing. These are its bytes.
    Transaction(kv_proto::Bytes),
    /// Answer a question about leases. The event loop adds the time of the leader.
    Lease(LeaseQuery, u64),
    /// Return the time of the store's clock.
    Time,
    /// Return the status of this node. The event loop adds what it knows.
    Status(Option<Box<StatusReply>>),
    /// Return a piece of a backup. The first piece fixes the state that the backup shows.
    Backup(BackupRequest),
    /// Send the revision of a linearizable read to this channel.
    Revision(Sender<Revision>),
    /// Return earlier digests of this node's state. The event loop adds the known difference from
    /// the state of other nodes.
    Digests(Option<Difference>),
    /// Complete these numbers of the node. The event loop and the apply thread add what they know.
    Report(Box<Report>, Answer<Report>),
    /// Return the health of this node. The event loop and the apply thread add what they know.
    Health(Box<Health>),
    /// Answer a request of an operator.
    Admin(AdminCall),
    /// Answer with the index and the stages of a write, which the event loop adds.
    Trace(Index, Vec<Stage>),
    /// Answer as soon as this node could answer a read. The state is not needed.
    ConfirmRead(Answer<()>),
    /// Note that this node has caught up with its cluster. No client waits for this.
    CaughtUp,
}

impl Query {
    /// Returns true if the query begins to read keys.
    pub(super) fn reads_keys(&self) -> bool {
        matches!(self, Self::Range(_) | Self::Backup(BackupRequest { piece: 0, .. }))
    }

    /// Returns the operation that answers this query with the consistency that it asks for.
    pub fn into_call(self) -> Call {
        let is_local = match &self {
            Self::Range(query) => query.range.options.consistency == Consistency::Stale,
            Self::Backup(backup) => backup.piece > 0 || backup.consistency == Consistency::Stale,
            Self::Time
            | Self::Status(_)
            | Self::Digests(_)
            | Self::Report(..)
            | Self::Health(_) => true,
            Self::Admin(call) => matches!(call, AdminCall::Membership | AdminCall::SyncTime { .. }),
            Self::Lease(..)
            | Self::Transaction(_)
            | Self::Revision(_)
            | Self::Trace(..)
            | Self::ConfirmRead(_)
            | Self::CaughtUp => false,
        };
        if is_local { Call::Local(self) } else { Call::Read(self) }
    }
}

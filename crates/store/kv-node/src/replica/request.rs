//! The requests of clients, as the event loop and the apply thread see them.

use std::fmt;
use std::sync::Arc;

use kv_proto::admin::{Health, ReportTopic};
use kv_proto::audit::{AuditFilter, AuditQuery};
use kv_proto::auth::AuthCall;
use kv_proto::log_feed::LogCall;
use kv_proto::{
    AdminCall, BackupRequest, Consistency, Difference, LeaseId, LeaseQuery, MemberRecords,
    Principal, Source, StatusReply,
};
use kv_report::{BackupHealth, OperationCounts};
use kv_store::Store;
use raft_core::Index;
use raft_driver::Histogram;
use raft_driver::replica::{NodeStatus, WriteStage};

use super::Call;

/// Identifies a request and its sender. It travels with the request, and routes the response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RequestId {
    /// The number of the connection. It is never reused.
    pub connection: u64,
    pub request: u64,
    /// The maximum memory of the response, in bytes. It stays reserved until the response is sent.
    pub max_reply_bytes: usize,
    /// The maximum size of existing values that its puts without a value can store again.
    pub max_copied_bytes: u32,
    /// When the request arrived, in nanoseconds since the start of the thread that serves clients.
    pub arrived_nanos: u64,
    /// Whose rights it runs with.
    pub principal: Principal,
    pub source: Source,
    /// Another node has forwarded it.
    pub is_forwarded: bool,
}

impl RequestId {
    /// Takes the place of a connection in the requests of `kv-gateway`, which has connections of
    /// its own.
    pub const GATEWAY: u64 = u64::MAX;

    /// Takes the place of a connection in a request that stands for renewals of several clients.
    pub const RENEWALS: u64 = u64::MAX - 1;
}

/// Work for the apply thread that needs no log entry.
#[derive(Clone, Debug)]
pub enum Query {
    Range(kv_proto::Query),
    /// Execute a read-only transaction. These are its bytes.
    Transaction(kv_proto::Bytes),
    /// Read leases. The event loop adds the time of the leader.
    Lease(LeaseQuery, u64),
    /// Renew leases that are frozen, which changes nothing.
    Renewal(Vec<LeaseId>),
    /// Return the time of the store's clock.
    Time,
    /// Return the status of this node. The event loop adds what it knows.
    Status(Option<Box<StatusReply>>),
    /// Return a piece of a backup. The first piece fixes the state that the backup shows.
    Backup(BackupRequest),
    /// Return applied entries of the log.
    Log(Box<LogCall>),
    /// Return earlier digests of this node's state. The event loop adds the known difference from
    /// the state of other nodes.
    Digests(Option<Difference>),
    /// Show the node's state to a function. The event loop adds its part.
    Inspect(Inspector, Option<Box<ReplicaState>>),
    /// Return the health of this node. The event loop and the apply thread add what they know.
    Health(Box<Health>),
    Admin(AdminCall),
    /// Return the index and the stages of a write, which the event loop adds.
    Trace(Index, Vec<WriteStage>),
    /// Note that this node has caught up with its cluster. No client waits for this.
    CaughtUp,
    /// The node has waited for a leader for as long as it may, and has not caught up.
    Leaderless,
    /// Log in, or read users, roles or the audit log.
    Auth(Box<AuthCall>),
    /// Decide again on a request that admission has denied: this node may have lacked a change.
    Denied(Denied),
    /// Check this log command against the quotas by prefix, before it is proposed.
    Screen(raft_core::Command),
    /// Propose this log command, which has passed that check. Only the event loop sees this.
    Screened(raft_core::Command),
    /// Send the client to the node that has just taken over. The event loop names it in the error.
    Redirect(kv_proto::RpcError),
}

/// The right that a request lacked at admission.
#[derive(Clone, Debug)]
pub enum Denied {
    /// The right to this log command.
    Command(raft_core::Command),
    /// The right to read the keys that this key and range end select.
    Read(Vec<u8>, Vec<u8>),
    AnyUser,
    Root,
}

impl Query {
    /// Returns true if a node may respond while its state is incomplete. That state may lack keys,
    /// and be from a time without authentication, so it must decide no permission that matters.
    pub(super) fn is_about_the_node(&self) -> bool {
        matches!(
            self,
            Self::Time
                | Self::Status(_)
                | Self::Health(_)
                | Self::Digests(_)
                | Self::Inspect(..)
                | Self::Redirect(_)
                | Self::Admin(
                    AdminCall::Membership
                        | AdminCall::SyncTime { .. }
                        | AdminCall::Report(ReportTopic::Metrics | ReportTopic::Node)
                )
        )
    }

    pub(super) fn is_login(&self) -> bool {
        matches!(self, Self::Auth(call) if matches!(**call, AuthCall::Login(_)))
    }

    /// Returns the operation that executes this query with the consistency that it asks for.
    pub fn into_call(self) -> Call {
        let is_local = match &self {
            Self::Range(query) => query.range.options.consistency == Consistency::Stale,
            Self::Backup(backup) => backup.piece > 0 || backup.consistency == Consistency::Stale,
            Self::Log(call) => call.consistency == Consistency::Stale,
            Self::Time
            | Self::Status(_)
            | Self::Digests(_)
            | Self::Inspect(..)
            | Self::Redirect(_)
            | Self::Screened(_)
            | Self::Health(_) => true,
            Self::Admin(call) => matches!(
                call,
                AdminCall::Membership
                    | AdminCall::SyncTime { .. }
                    | AdminCall::RevisionAgo { .. }
                    | AdminCall::RevisionAge { .. }
                    | AdminCall::StandbyNode(_)
                    | AdminCall::Report(_)
            ),
            Self::Auth(call) => matches!(
                **call,
                AuthCall::Audit(AuditQuery {
                    filter: AuditFilter::Records { .. } | AuditFilter::Revisions(_),
                    ..
                })
            ),
            Self::Lease(..)
            | Self::Renewal(_)
            | Self::Transaction(_)
            | Self::Trace(..)
            | Self::CaughtUp
            | Self::Leaderless
            | Self::Screen(_)
            | Self::Denied(_) => false,
        };
        if is_local { Call::Local(self) } else { Call::Read(self) }
    }
}

/// A function that the apply thread calls with the node's state. It must not block.
#[derive(Clone)]
pub struct Inspector(pub(crate) Arc<dyn Fn(Inspection<'_>) + Send + Sync>);

/// The state of a node between two entries.
#[derive(Clone, Copy, Debug)]
pub struct Inspection<'a> {
    pub replica: &'a ReplicaState,
    pub store: &'a Store,
    /// Whether the state is complete enough for stale reads.
    pub is_complete: bool,
    /// The durations of the commits of the state file.
    pub commits: &'a Histogram,
    pub operations: OperationCounts,
    /// How far back the history reaches, at least.
    pub history: std::time::Duration,
    /// The memory limit of this node, if it must announce that to the cluster.
    pub unannounced_memory_bytes: Option<u64>,
    /// `None` if the cluster has no continuous backup.
    pub backup: Option<BackupHealth>,
}

impl Inspection<'_> {
    /// Returns false if the state must not pass for the cluster's data: it is still being received,
    /// or a majority has another one.
    pub fn may_serve_stale(&self) -> bool {
        self.is_complete && !self.replica.is_corrupt
    }
}

/// The event loop's part of an inspection.
#[derive(Clone, Debug)]
pub struct ReplicaState {
    pub status: NodeStatus,
    pub members: Arc<MemberRecords>,
    /// A majority has another state than this node.
    pub is_corrupt: bool,
}

impl fmt::Debug for Inspector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Inspector")
    }
}

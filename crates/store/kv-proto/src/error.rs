//! [`RpcError`]: why a request failed, and whether a write may have been applied.

use std::fmt;

use serde::{Deserialize, Serialize};
use wire::codec::CodecError;

use crate::admin::Alarm;
use crate::auth::AuthError;
use crate::ids::{LeaseId, Revision};
use crate::quota::FullPrefix;

/// The reason why a request failed.
///
/// The order of the variants and fields is the wire format: add new ones at the end. The store
/// replicates the error of a rejected write, so such an error must not contain prose.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum RpcError {
    /// The server violated one of its own invariants. A write may have been applied.
    Internal { reason: String },
    /// This node is not the leader. Names the leader, and its client address if that is known.
    NotLeader { leader: u64, client_address: Option<String> },
    /// This node knows no leader: an election is in progress, or the node is partitioned.
    NoLeader,
    /// Too many requests are pending on the server.
    Busy,
    /// A key, a value or a message exceeds its size limit.
    TooLarge { part: Part, size_bytes: u64, limit_bytes: u64 },
    /// The key is empty.
    EmptyKey,
    /// The requested revision does not exist yet.
    FutureRevision { asked: Revision, current: Revision },
    /// The requested revision was compacted. `compacted` is the oldest one that can be read.
    Compacted { asked: Revision, compacted: Revision },
    /// A put tried to keep the value or the lease of a key that does not exist.
    KeyNotFound,
    /// The lease does not exist, or has expired.
    LeaseNotFound { lease: LeaseId },
    /// The request is invalid. `reason` is for people; programs must not parse it.
    InvalidArgument { reason: String },
    /// The bytes are not a message of this protocol.
    Malformed { reason: String },
    /// Client and server have no protocol version in common. Contains the server's versions.
    UnsupportedVersion { server_min: u16, server_max: u16 },
    /// The connection has too many requests in flight. Reserved: servers apply backpressure.
    TooManyInFlight { limit: u32 },
    /// The server is shutting down and accepts no new requests.
    ShuttingDown,
    /// The leader changed, and an entry of the new leader replaced this write in the log.
    Overwritten,
    /// The leader changed while the write was being replicated. It may have been applied.
    LeadershipLost,
    /// The request timed out. `outcome` tells whether it may still take effect.
    Timeout { waited_millis: u64, outcome: Outcome },
    /// The state of `node` differs from the majority's at log index `index`, so it does not serve.
    Diverged { node: u64, index: u64 },
    /// The disk of `node` is full.
    NoSpace { node: u64 },
    /// The request exceeds a limit. `actual` is `None` if counting stopped at the maximum.
    LimitExceeded { limit: LimitKind, actual: Option<u64>, maximum: u64 },
    /// An import is in progress, during which other writes and watches are rejected.
    Importing,
    /// The feature needs a higher feature level: a member is down, or runs an older release.
    LevelMissing(Feature),
    /// The caller is not permitted to perform this operation.
    NotPermitted,
    /// One branch of a transaction changes a key twice. `key` is escaped, and truncated if long.
    DuplicateKey { key: String },
    /// A range has a limit of 0.
    ZeroLimit,
    /// A lease grant requests the ID 0, which means "no lease".
    ZeroLeaseId,
    /// A lease grant entered the log without the ID that the leader must choose.
    MissingLeaseId,
    /// The caller is not a valid user, or a change of users or roles is invalid.
    Auth(AuthError),
    /// An alarm is raised, so writes that add data are rejected.
    Alarm(Alarm),
    /// The cluster is a standby, which only its mirror may write to.
    Standby,
    /// A command of a standby names an outdated position, or the cluster is open.
    StandbyMoved,
    /// The write would add data to a prefix that has reached its quota.
    QuotaExceeded(Box<FullPrefix>),
}

/// The effect of a failed write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The write had no effect and never will. It is safe to retry.
    NotApplied,
    /// The write may have taken effect, or may still do so.
    Unknown,
}

/// The part of a request or a response that a size limit applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Part {
    /// The key.
    Key,
    /// The end of a key range.
    RangeEnd,
    /// The value.
    Value,
    /// The whole request.
    Request,
    /// The deleted key-value pairs that a delete returns.
    PreviousPairs,
}

/// A limit that a request can exceed. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the error message of each limit describes it")]
pub enum LimitKind {
    LeaseTtl,
    Leases,
    Renewals,
    DeletedPairs,
    SortedBytes,
    TxnSteps,
    TxnDepth,
    TxnComparisons,
    TxnOperations,
    TxnVisitedKeys,
    TxnLoadedBytes,
    TxnReplyBytes,
    Watches,
    Streams,
    RequestMemory,
    ResponseMemory,
}

/// A feature that needs a feature level. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the names describe them")]
pub enum Feature {
    Other,
    MemberChanges,
    Transactions,
    Leases,
    Watches,
    WriteIds,
    Settings,
    Imports,
    Users,
}

impl RpcError {
    /// Creates an [`InvalidArgument`](Self::InvalidArgument) error.
    pub fn invalid(reason: impl Into<String>) -> Self {
        Self::InvalidArgument { reason: reason.into() }
    }

    /// Creates a [`Malformed`](Self::Malformed) error.
    pub fn malformed(reason: impl Into<String>) -> Self {
        Self::Malformed { reason: reason.into() }
    }

    /// Returns the effect of a write that failed with this error.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Internal { .. } | Self::LeadershipLost => Outcome::Unknown,
            Self::Timeout { outcome, .. } => *outcome,
            _ => Outcome::NotApplied,
        }
    }

    /// Returns whether the caller must log in, or log in again.
    pub fn needs_login(&self) -> bool {
        matches!(self, Self::Auth(AuthError::NoCredentials | AuthError::InvalidToken))
    }

    /// Returns whether the caller lacks a login or a permission.
    pub fn is_denial(&self) -> bool {
        self.needs_login() || *self == Self::NotPermitted
    }

    /// Returns whether the same request may succeed later, or on another node.
    pub fn is_temporary(&self) -> bool {
        matches!(
            self,
            Self::NotLeader { .. }
                | Self::NoLeader
                | Self::Busy
                | Self::TooManyInFlight { .. }
                | Self::ShuttingDown
                | Self::Overwritten
                | Self::LeadershipLost
                | Self::Timeout { .. }
                | Self::Diverged { .. }
                | Self::NoSpace { .. }
        )
    }
}

impl LimitKind {
    /// Returns the error for a request that would reach `actual`.
    pub fn exceeded(self, actual: u64, maximum: u64) -> RpcError {
        RpcError::LimitExceeded { limit: self, actual: Some(actual), maximum }
    }

    /// Returns the error for a request that was stopped when it reached `maximum`.
    pub fn reached(self, maximum: u64) -> RpcError {
        RpcError::LimitExceeded { limit: self, actual: None, maximum }
    }

    /// Returns the quantity, the client's remedy, and the setting that raises the limit, if any.
    fn describe(self) -> (&'static str, &'static str, &'static str) {
        const SPLIT: &str = "split the request";
        const NARROW: &str = "use smaller ranges";
        match self {
            Self::LeaseTtl => ("the lease TTL in seconds", "use a shorter TTL", ""),
            Self::Leases => ("the number of leases", "let keys share a lease", "max-leases"),
            Self::Renewals => ("the number of leases to renew", SPLIT, ""),
            Self::DeletedPairs => ("the number of deleted keys to return", NARROW, ""),
            Self::SortedBytes => ("the number of bytes to sort", NARROW, ""),
            Self::TxnSteps => ("the total number of transaction steps", SPLIT, ""),
            Self::TxnDepth => ("the nesting depth of the transaction", SPLIT, ""),
            Self::TxnComparisons => ("the number of comparisons", SPLIT, "max-txn-ops"),
            Self::TxnOperations => ("the number of operations", SPLIT, "max-txn-ops"),
            Self::TxnVisitedKeys => ("the number of keys to scan", NARROW, ""),
            Self::TxnLoadedBytes => ("the number of bytes to load", SPLIT, ""),
            Self::TxnReplyBytes => ("the size of the response", NARROW, ""),
            Self::Watches => ("the number of watches", "use another node", "max-watches"),
            Self::Streams => {
                ("the number of watches or streams", "open another connection", "max-streams")
            }
            Self::RequestMemory => {
                ("the memory for partial requests", "send less data", "max-request-memory")
            }
            Self::ResponseMemory => {
                ("the memory for unread responses", "read them sooner", "max-answer-memory")
            }
        }
    }
}

impl From<AuthError> for RpcError {
    fn from(error: AuthError) -> Self {
        Self::Auth(error)
    }
}

impl From<CodecError> for RpcError {
    fn from(error: CodecError) -> Self {
        Self::malformed(error.to_string())
    }
}

impl std::error::Error for RpcError {}

impl fmt::Display for RpcError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Internal { reason } => write!(f, "{INTERNAL} ({reason})"),
            Self::NotLeader { leader, client_address } => {
                write!(f, "not the leader: send writes to node {leader}")?;
                client_address.iter().try_for_each(|address| write!(f, " at {address}"))
            }
            Self::NoLeader => f.write_str(NO_LEADER),
            Self::Busy => f.write_str("the server is overloaded: retry shortly"),
            Self::TooLarge { part, size_bytes, limit_bytes } => write!(
                f,
                "{part} of {size_bytes} bytes is above the limit of {limit_bytes}: {}",
                part.remedy()
            ),
            Self::EmptyKey => f.write_str("the key is empty: a key needs at least one byte"),
            Self::FutureRevision { asked, current } => {
                write!(f, "revision {asked} does not exist yet: the current one is {current}")
            }
            Self::Compacted { asked, compacted } => {
                write!(f, "revision {asked} was compacted: read at {compacted} or later")
            }
            Self::KeyNotFound => f.write_str(KEY_NOT_FOUND),
            Self::LeaseNotFound { lease } => {
                write!(f, "lease {lease} does not exist or has expired: grant a new one")
            }
            Self::InvalidArgument { reason } => f.write_str(reason),
            Self::Malformed { reason } => write!(f, "{MALFORMED} ({reason})"),
            Self::UnsupportedVersion { server_min, server_max } => write!(
                f,
                "the server supports protocol versions {server_min} to {server_max}, but the \
                 client supports none of them: upgrade the older of the two"
            ),
            Self::TooManyInFlight { limit } => {
                write!(f, "more than {limit} requests in flight: read some responses first")
            }
            Self::ShuttingDown => f.write_str("the server is shutting down: use another node"),
            Self::Overwritten => f.write_str("the leader changed and the write was dropped: retry"),
            Self::LeadershipLost => write!(f, "the leader changed during the write, so {UNKNOWN}"),
            Self::Timeout { waited_millis: millis, outcome: Outcome::NotApplied } => {
                write!(f, "timed out after {millis} ms: retry, or increase the timeout")
            }
            Self::Timeout { waited_millis: millis, outcome: Outcome::Unknown } => {
                write!(f, "timed out after {millis} ms, so {UNKNOWN}")
            }
            Self::Diverged { node, index } => write!(
                f,
                "node {node} is not serving: its state differs from the majority's at index \
                 {index}; use another node, and restart this one on an empty data directory"
            ),
            Self::NoSpace { node } => write!(
                f,
                "the disk of node {node} is full: delete keys and run 'kv-cli compact --keep 0', \
                 or free some space; reads still work, and writes resume automatically"
            ),
            Self::LimitExceeded { limit, actual, maximum } => {
                let (quantity, remedy, setting) = limit.describe();
                let actual = actual.map_or_default(|actual| format!(" ({actual})"));
                write!(f, "{quantity}{actual} exceeds the limit of {maximum}: {remedy}")?;
                match setting {
                    "" => Ok(()),
                    _ => write!(f, ", or raise the limit with 'kv-cli config set {setting}'"),
                }
            }
            Self::Importing => f.write_str(IMPORTING),
            Self::LevelMissing(feature) => write!(f, "{feature} {LEVEL_MISSING}"),
            Self::NotPermitted => f.write_str("permission denied"),
            Self::DuplicateKey { key } => {
                write!(
                    f,
                    "duplicate key \"{key}\": a transaction branch may change a key only once"
                )
            }
            Self::ZeroLimit => f.write_str("a limit of 0 returns nothing: omit it, or count only"),
            Self::ZeroLeaseId => f.write_str("0 is not a valid lease ID: omit it, or use another"),
            Self::MissingLeaseId => f.write_str("the leader proposed a lease without an ID"),
            Self::Auth(error) => error.fmt(f),
            Self::Alarm(Alarm::NoSpace) => f.write_str(OVER_QUOTA),
            Self::Alarm(Alarm::Corrupt) => f.write_str(CORRUPT),
            Self::Standby => f.write_str(STANDBY),
            Self::StandbyMoved => f.write_str(STANDBY_MOVED),
            Self::QuotaExceeded(full) => full.fmt(f),
        }
    }
}

const INTERNAL: &str =
    "internal server error: check the server's log, and whether the request took effect";
const NO_LEADER: &str = "no leader: retry shortly, and check that a majority of the nodes is up";
const KEY_NOT_FOUND: &str =
    "the key does not exist, so it has no value or lease to keep: put it with a value first";
const MALFORMED: &str = "malformed message: check that client and server are both Quorate";
const UNKNOWN: &str = "the write may or may not have been applied: read before you retry";
const IMPORTING: &str = "import in progress: writes and watches are rejected until it completes";
const OVER_QUOTA: &str = "the NOSPACE alarm rejects writes that add data: delete keys and compact, \
                          or raise the quota or the nodes' memory; if the alarm stays, run \
                          'etcdctl alarm disarm'";
const CORRUPT: &str = "a client has raised the CORRUPT alarm: run 'kv-cli doctor'";
const STANDBY: &str = "this cluster is a read-only standby: write to its source, or open the \
                       standby with 'kv-cli migrate switch'";
const STANDBY_MOVED: &str =
    "another command has changed or opened the standby: see 'kv-cli migrate status'";
const LEVEL_MISSING: &str = "are not available yet: a member is down or runs an older release";

impl Part {
    fn remedy(self) -> &'static str {
        match self {
            Self::Key | Self::RangeEnd => "use a shorter one",
            Self::Value => "split it across several keys, or raise max-request-bytes",
            Self::Request => "split it into smaller requests, or raise max-request-bytes",
            Self::PreviousPairs => "delete a smaller range, or do not request the previous values",
        }
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Key => "a key",
            Self::RangeEnd => "a range end",
            Self::Value => "a value",
            Self::Request => "a request",
            Self::PreviousPairs => "a response with the previous values",
        })
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Other => "requests of this kind",
            Self::MemberChanges => "membership changes",
            Self::Transactions => "transactions",
            Self::Leases => "leases",
            Self::Watches => "watches",
            Self::WriteIds => "write IDs",
            Self::Settings => "cluster settings",
            Self::Imports => "imports",
            Self::Users => "users and roles",
        })
    }
}

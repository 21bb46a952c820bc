//! [`Status`]: why a request has failed, in the words of etcd. Clients recognize an error by its
//! exact text.

use std::borrow::Cow;

use kv_proto::admin::Alarm;
use kv_proto::auth::AuthError;
use kv_proto::{LimitKind, Outcome, RpcError};
use log::warn;

use crate::upload::UploadError;

/// The codes of gRPC that this API uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    Cancelled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) code: Code,
    pub(crate) message: Cow<'static, str>,
    /// Names the limit and its setting, if `message` must be etcd's text, which names neither.
    pub(crate) hint: Option<Box<str>>,
}

pub(crate) type Result<T> = std::result::Result<T, Status>;

impl Status {
    pub(crate) const fn new(code: Code, message: &'static str) -> Self {
        Self { code, message: Cow::Borrowed(message), hint: None }
    }

    pub(crate) const fn invalid(message: &'static str) -> Self {
        Self::new(Code::InvalidArgument, message)
    }

    pub(crate) fn with_text(code: Code, message: String) -> Self {
        Self { code, message: Cow::Owned(message), hint: None }
    }

    pub(crate) fn with_hint(self, hint: &impl ToString) -> Self {
        Self { hint: Some(hint.to_string().into()), ..self }
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.message == TOO_MANY_REQUESTS.message
    }
}

pub(crate) const EMPTY_KEY: Status = Status::invalid("etcdserver: key is not provided");
pub(crate) const KEY_NOT_FOUND: Status = Status::invalid("etcdserver: key not found");
pub(crate) const VALUE_GIVEN: Status = Status::invalid("etcdserver: value is provided");
pub(crate) const LEASE_GIVEN: Status = Status::invalid("etcdserver: lease is provided");
pub(crate) const TOO_MANY_OPERATIONS: Status =
    Status::invalid("etcdserver: too many operations in txn request");
pub(crate) const DUPLICATE_KEY: Status =
    Status::invalid("etcdserver: duplicate key given in txn request");
pub(crate) const INVALID_SORT: Status = Status::invalid("etcdserver: invalid sort option");
pub(crate) const TOO_LARGE: Status = Status::invalid("etcdserver: request is too large");
pub(crate) const COMPACTED: Status =
    Status::new(Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted");
pub(crate) const FUTURE_REVISION: Status =
    Status::new(Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision");
pub(crate) const LEASE_NOT_FOUND: Status =
    Status::new(Code::NotFound, "etcdserver: requested lease not found");
pub(crate) const LEASE_EXISTS: Status =
    Status::new(Code::FailedPrecondition, "etcdserver: lease already exists");
pub(crate) const TTL_TOO_LARGE: Status =
    Status::new(Code::OutOfRange, "etcdserver: too large lease TTL");
pub(crate) const MEMBER_NOT_FOUND: Status =
    Status::new(Code::NotFound, "etcdserver: member not found");
pub(crate) const URL_EXISTS: Status =
    Status::new(Code::FailedPrecondition, "etcdserver: Peer URLs already exists");
pub(crate) const BAD_URLS: Status = Status::invalid("etcdserver: given member URLs are invalid");
pub(crate) const NOT_A_LEARNER: Status =
    Status::new(Code::FailedPrecondition, "etcdserver: can only promote a learner member");
pub(crate) const LEARNER_NOT_READY: Status = Status::new(
    Code::FailedPrecondition,
    "etcdserver: can only promote a learner member which is in sync with leader",
);
pub(crate) const UNHEALTHY: Status =
    Status::new(Code::Unavailable, "etcdserver: unhealthy cluster");
pub(crate) const TOO_FEW_STARTED: Status = Status::new(
    Code::FailedPrecondition,
    "etcdserver: re-configuration failed due to not enough started members",
);
pub(crate) const NOT_LEADER: Status =
    Status::new(Code::FailedPrecondition, "etcdserver: not leader");
pub(crate) const BAD_TRANSFEREE: Status =
    Status::new(Code::FailedPrecondition, "etcdserver: bad leader transferee");
const PERMISSION_DENIED: Status =
    Status::new(Code::PermissionDenied, "etcdserver: permission denied");
pub(crate) const NO_SPACE: Status =
    Status::new(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
pub(crate) const TOO_MANY_REQUESTS: Status =
    Status::new(Code::ResourceExhausted, "etcdserver: too many requests");
pub(crate) const NO_LEADER: Status = Status::new(Code::Unavailable, "etcdserver: no leader");
pub(crate) const LEADER_CHANGED: Status =
    Status::new(Code::Unavailable, "etcdserver: leader changed");
pub(crate) const STOPPED: Status = Status::new(Code::Unavailable, "etcdserver: server stopped");
pub(crate) const AT_CONNECTION_LIMIT: Status =
    Status::new(Code::Unavailable, "the node is at its connection limit");
pub(crate) const CORRUPT: Status = Status::new(Code::Unavailable, "etcdserver: corrupt cluster");
pub(crate) const TIMED_OUT: Status =
    Status::new(Code::Unavailable, "etcdserver: request timed out");
pub(crate) const DEADLINE_EXCEEDED: Status =
    Status::new(Code::DeadlineExceeded, "context deadline exceeded");
pub(crate) const RESPONSE_TOO_LONG: Status = Status::new(
    Code::ResourceExhausted,
    "etcdserver: the response exceeds the 2 GiB of a gRPC message: set a limit, or use RangeStream",
);
/// The write may have been applied. Clients know this text, and read before they retry.
pub(crate) const LEADER_LOST: Status = Status::new(
    Code::Unavailable,
    "etcdserver: request timed out, possibly due to previous leader failure",
);

impl Status {
    /// Returns whether the caller lacks a login or a permission.
    pub(crate) fn is_denial(&self) -> bool {
        matches!(self.code, Code::PermissionDenied | Code::Unauthenticated)
            || *self == AuthError::NoCredentials.into()
    }

    /// Returns the text for the reason of a cancelled watch. etcd's Go client recognises the
    /// denials there in the form in which its gRPC library prints them.
    pub(crate) fn cancel_reason(&self) -> String {
        if self.is_denial() {
            format!("rpc error: code = {:?} desc = {}", self.code, self.message)
        } else {
            self.message.clone().into_owned()
        }
    }
}

impl From<AuthError> for Status {
    fn from(error: AuthError) -> Self {
        use AuthError as E;
        use Code::{FailedPrecondition, InvalidArgument};

        let (code, text) = match error {
            E::NoCredentials | E::EmptyUserName => (InvalidArgument, "user name is empty"),
            E::InvalidToken => (Code::Unauthenticated, "invalid auth token"),
            E::LoginFailed => {
                (InvalidArgument, "authentication failed, invalid user ID or password")
            }
            E::NotEnabled => (FailedPrecondition, "authentication is not enabled"),
            E::NoRootUser => (FailedPrecondition, "root user does not exist"),
            E::RootWithoutRole => (FailedPrecondition, "root user does not have root role"),
            E::RootRequired | E::EmptyRange => (InvalidArgument, "invalid auth management"),
            E::UserExists => (FailedPrecondition, "user name already exists"),
            E::UserNotFound => (FailedPrecondition, "user name not found"),
            E::RoleExists => (FailedPrecondition, "role name already exists"),
            E::RoleNotFound => (FailedPrecondition, "role name not found"),
            E::RoleNotGranted => (FailedPrecondition, "role is not granted to the user"),
            E::PermissionNotGranted => {
                (FailedPrecondition, "permission is not granted to the role")
            }
            E::EmptyRoleName => (InvalidArgument, "role name is empty"),
            E::NameTooLong
            | E::PasswordTooLong
            | E::InvalidHash
            | E::TooMany
            | E::NoAuthority
            | E::InvalidJoinToken
            | E::Unconfirmed
            | E::PrivilegeNotGranted
            | E::TooManyRevoked => {
                return Self::with_text(InvalidArgument, format!("etcdserver: {error}"));
            }
        };
        Self::with_text(code, format!("etcdserver: {text}"))
    }
}

impl From<UploadError> for Status {
    fn from(error: UploadError) -> Self {
        match error {
            UploadError::TooLarge(_) => Self::with_text(Code::ResourceExhausted, error.to_string()),
            UploadError::Busy => TOO_MANY_REQUESTS.with_hint(&error),
            UploadError::Broken(_) => Self::with_text(Code::InvalidArgument, error.to_string()),
        }
    }
}

impl From<RpcError> for Status {
    fn from(error: RpcError) -> Self {
        match error {
            RpcError::EmptyKey => EMPTY_KEY,
            RpcError::TooLarge { .. } => TOO_LARGE.with_hint(&error),
            RpcError::FutureRevision { .. } => FUTURE_REVISION,
            RpcError::Compacted { .. } => COMPACTED,
            RpcError::KeyNotFound => KEY_NOT_FOUND,
            RpcError::LeaseNotFound { .. } => LEASE_NOT_FOUND,
            RpcError::NotLeader { .. } | RpcError::NoLeader => NO_LEADER,
            RpcError::Busy | RpcError::TooManyInFlight { .. } => TOO_MANY_REQUESTS,
            RpcError::NoSpace { .. } | RpcError::Alarm(Alarm::NoSpace) => NO_SPACE,
            RpcError::ShuttingDown => STOPPED,
            RpcError::Overwritten => LEADER_CHANGED,
            RpcError::LeadershipLost => LEADER_LOST,
            RpcError::Timeout { outcome: Outcome::NotApplied | Outcome::Unknown, .. } => TIMED_OUT,
            // The code is `Unavailable`, so that the client turns to another node.
            RpcError::Diverged { .. } => CORRUPT,
            RpcError::Alarm(_) => Self { code: Code::DataLoss, ..CORRUPT },
            RpcError::DuplicateKey { .. } => DUPLICATE_KEY,
            RpcError::LimitExceeded { limit: LimitKind::LeaseTtl, .. } => TTL_TOO_LARGE,
            RpcError::LimitExceeded {
                limit: LimitKind::TxnComparisons | LimitKind::TxnOperations,
                ..
            } => TOO_MANY_OPERATIONS.with_hint(&error),
            RpcError::NotPermitted => PERMISSION_DENIED,
            RpcError::Auth(error) => error.into(),
            // With this code, a client keeps its lease, and retries.
            RpcError::Standby => Self::with_text(Code::Unavailable, format!("etcdserver: {error}")),
            // A full prefix is no fault of the node. npm's `etcd3` would retry `ResourceExhausted`,
            // and then avoid the node. etcd's alerts count that code, and `FailedPrecondition` too.
            RpcError::QuotaExceeded(_)
            | RpcError::InvalidArgument { .. }
            | RpcError::LimitExceeded { .. }
            | RpcError::Importing
            | RpcError::StandbyMoved
            | RpcError::LevelMissing(_)
            | RpcError::ZeroLimit
            | RpcError::ZeroLeaseId => {
                Self::with_text(Code::InvalidArgument, format!("etcdserver: {error}"))
            }
            // The rest are faults of the server or the protocol.
            _ => {
                warn!("a request to the etcd API failed: {error}");
                Self::with_text(Code::Unknown, format!("etcdserver: {error}"))
            }
        }
    }
}

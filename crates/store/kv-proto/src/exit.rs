//! Exit codes of the command-line tools.

use crate::auth::AuthError;
use crate::error::{Outcome, RpcError};

/// The exit code of a command-line tool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum ExitCode {
    /// Success.
    Done = 0,
    /// The requested item does not exist.
    NotFound = 1,
    /// The request is invalid, so a retry would fail too.
    Usage = 2,
    /// A comparison failed.
    ComparisonFailed = 3,
    /// Nothing was changed; the same request may succeed later.
    Unavailable = 4,
    /// A write may or may not have been applied.
    Unknown = 5,
    /// Permission was denied.
    NotPermitted = 6,
}

impl ExitCode {
    /// Returns the numeric exit code.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// Returns the exit code for a write that failed with `error`. Reads have no unknown outcome:
    /// for them, [`Unknown`](Self::Unknown) means [`Unavailable`](Self::Unavailable).
    pub fn of(error: &RpcError) -> Self {
        match error {
            error if error.outcome() == Outcome::Unknown => Self::Unknown,
            error if error.is_temporary() => Self::Unavailable,
            RpcError::LevelMissing(_)
            | RpcError::Alarm(_)
            | RpcError::Standby
            | RpcError::QuotaExceeded(_) => Self::Unavailable,
            RpcError::KeyNotFound
            | RpcError::LeaseNotFound { .. }
            | RpcError::Auth(AuthError::UserNotFound | AuthError::RoleNotFound) => Self::NotFound,
            RpcError::Auth(AuthError::LoginFailed) => Self::NotPermitted,
            error if error.is_denial() => Self::NotPermitted,
            _ => Self::Usage,
        }
    }
}

//! Why an attempt failed, and which failure of a call is the one to report.

use kv_proto::RpcError;
use kv_proto::retry::Attempt;

use crate::error::{ConnectionError, Reason};
use crate::pin::{Mismatch, OpenError};

/// A node may be silent for this fraction of the remaining time, so that one that hangs leaves time
/// for the others.
pub(crate) const ATTEMPT_PARTS: u32 = 3;

/// A failed attempt and its endpoint.
#[derive(Debug)]
pub(crate) struct FailedAttempt {
    pub(crate) address: String,
    pub(crate) failure: Failure,
}

impl FailedAttempt {
    /// Returns this attempt, or an earlier one that tells the user more.
    pub(crate) fn or(self, earlier: Option<Self>) -> Self {
        earlier.filter(|earlier| earlier.failure.rank() > self.failure.rank()).unwrap_or(self)
    }
}

/// Reason why an attempt failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The deadline passed before the request was sent.
    TimedOut,
    /// The server certainly did not receive the request.
    NotSent(ConnectionError),
    /// The request was not sent, because the node may not be one of this client's cluster.
    Mismatch(Mismatch),
    /// The server has named a leader that this client could not reach.
    DeadEnd(String),
    /// The server responded with an error.
    Rejected(RpcError),
    /// The request was sent, but no valid response arrived.
    NoResponse(String),
}

/// Converts an error that occurred before the request was sent completely.
impl From<ConnectionError> for Failure {
    fn from(error: ConnectionError) -> Self {
        match error {
            ConnectionError::Refused(error) => Self::Rejected(error),
            ConnectionError::TimedOut => Self::TimedOut,
            other => Self::NotSent(other),
        }
    }
}

impl From<OpenError> for Failure {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Connection(error) => error.into(),
            OpenError::Mismatch(mismatch) => Self::Mismatch(mismatch),
        }
    }
}

impl Failure {
    /// Returns what the retry policy needs to know.
    pub(crate) fn as_attempt(&self) -> Attempt<'_> {
        match self {
            Self::Rejected(error) => Attempt::Response(Err(error)),
            Self::NoResponse(_) => Attempt::NoResponse,
            Self::TimedOut | Self::NotSent(_) | Self::Mismatch(_) | Self::DeadEnd(_) => {
                Attempt::NotSent
            }
        }
    }

    /// Ranks failures by how much they explain.
    fn rank(&self) -> u8 {
        match self {
            // The end of the call cuts the last attempt short, which says nothing about the server.
            Self::TimedOut => 0,
            Self::NotSent(error) if !matches!(error, ConnectionError::Waiting(_)) => 1,
            // Any node that may be of this client's cluster outranks those of another one.
            Self::Mismatch(mismatch) if mismatch.is_foreign() => 2,
            Self::NotSent(_) | Self::Mismatch(_) => 3,
            // A redirect only says that a leader exists, not why that leader did not respond.
            Self::Rejected(RpcError::NotLeader { .. }) => 4,
            Self::DeadEnd(_) => 5,
            Self::NoResponse(_) => 6,
            Self::Rejected(_) => 7,
        }
    }

    /// Returns the reason if the attempt has not reached a node of the cluster.
    pub(crate) fn why_not_reached(&self) -> Option<String> {
        match self {
            Self::TimedOut => Some(ConnectionError::TimedOut.to_string()),
            Self::NotSent(error) => Some(error.to_string()),
            Self::Mismatch(mismatch) => Some(mismatch.to_string()),
            Self::DeadEnd(_) | Self::Rejected(_) | Self::NoResponse(_) => None,
        }
    }

    /// Returns the leader's address, if the server named it.
    pub(crate) fn redirect(&self) -> Option<&str> {
        match self {
            Self::Rejected(RpcError::NotLeader { client_address, .. }) => client_address.as_deref(),
            _ => None,
        }
    }

    /// Returns the reason for the user.
    pub(crate) fn reason(&self) -> Reason {
        match self {
            Self::TimedOut => Reason::from(ConnectionError::TimedOut).with_hint(),
            Self::NotSent(error) => Reason::from(error.clone()).with_hint(),
            Self::Mismatch(mismatch) => ConnectionError::from(*mismatch).into(),
            Self::DeadEnd(message) | Self::NoResponse(message) => message.clone().into(),
            Self::Rejected(error) => ConnectionError::Refused(error.clone()).into(),
        }
    }
}

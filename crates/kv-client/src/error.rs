//! Client errors, and whether a failed write may have been applied.

use std::io;
use std::time::Duration;

use kv_proto::{ExitCode, Outcome, RpcError};

/// The reason why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A server returned an error, and a retry would fail again or could apply the write twice.
    // The server's error is not the `source`: a report of the whole chain would show it twice.
    #[error("{0}")]
    Server(kv_proto::Error),
    /// No server could serve the call within the timeout. Nothing was changed.
    #[error("no node could serve the request within {waited:?} (tried {address}): {reason}")]
    Unavailable {
        /// The total duration of all attempts.
        waited: Duration,
        /// Address of the most informative attempt.
        address: String,
        /// Why that attempt failed.
        reason: String,
    },
    /// A write was sent, but it is unknown whether it was applied.
    #[error(
        "no response from {address} ({reason}): the write may or may not have been applied, so \
         read before retrying it"
    )]
    NoAnswer {
        /// Address of the server.
        address: String,
        /// Why no response was received.
        reason: String,
    },
    /// An address is invalid.
    #[error("{:?} is not a valid server address: {reason}", addresses::hide_password(.address))]
    BadEndpoint {
        /// The address, as it was given.
        address: String,
        /// The problem with the address.
        reason: &'static str,
    },
    /// No address was given.
    #[error("no server address was given: specify at least one")]
    NoEndpoints,
}

impl Error {
    /// Returns the effect of a write that failed with this error. A read never has an effect.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Server(error) => error.outcome(),
            Self::NoAnswer { .. } => Outcome::Unknown,
            Self::Unavailable { .. } | Self::BadEndpoint { .. } | Self::NoEndpoints => {
                Outcome::NotApplied
            }
        }
    }

    /// Returns the typed error, if a server or the client's own validation rejected the request.
    pub fn rpc_error(&self) -> Option<RpcError> {
        if let Self::Server(error) = self { Some(error.clone().into()) } else { None }
    }

    /// Returns whether the cluster was unreachable or unable to serve, so that the same request may
    /// succeed later. Check [`outcome`](Self::outcome) before retrying a write.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Server(error) => error.is_temporary(),
            Self::Unavailable { .. } | Self::NoAnswer { .. } => true,
            Self::BadEndpoint { .. } | Self::NoEndpoints => false,
        }
    }

    /// Returns what the node waits for, if the call has failed because it has not started yet.
    pub fn waiting_reason(&self) -> Option<&str> {
        if let Self::Unavailable { reason, .. } = self { waiting_reason(reason) } else { None }
    }

    /// Returns the exit code for a process that fails with this error.
    pub fn exit_code(&self) -> ExitCode {
        match self {
            Self::Server(error) => ExitCode::of(error),
            Self::NoAnswer { .. } => ExitCode::Unknown,
            Self::Unavailable { reason, .. } if is_rejected_certificate(reason) => {
                ExitCode::NotPermitted
            }
            Self::Unavailable { .. } => ExitCode::Unavailable,
            Self::BadEndpoint { .. } | Self::NoEndpoints => ExitCode::Usage,
        }
    }
}

impl From<RpcError> for Error {
    fn from(error: RpcError) -> Self {
        Self::Server(error.into())
    }
}

/// The beginning of the message for every failure of TLS.
const TLS: &str = "TLS: ";

/// Returns true if the server has rejected this client's certificate, or its lack of one.
fn is_rejected_certificate(reason: &str) -> bool {
    // The released error types cannot get a variant for this, so match the messages of `wire-tls`.
    let starts = ["the other side rejected the certificate", "the server requires a client cert"];
    reason.strip_prefix(TLS).is_some_and(|why| starts.iter().any(|start| why.starts_with(start)))
}

/// The beginning of the message for a node that has not started. The error types are exhaustive, so
/// it cannot have a variant.
const WAITING: &str = "the node is waiting: ";

/// Returns the error for a node that has not started, for this reason.
pub(crate) fn waiting(reason: &str) -> ConnectionError {
    ConnectionError::Unreachable(format!("{WAITING}{}", reason.replace(char::is_control, " ")))
}

/// The reverse of [`waiting`], for the message of any error.
pub(crate) fn waiting_reason(message: &str) -> Option<&str> {
    message.strip_prefix(WAITING)
}

/// Adds what to check to the reason why an address is unreachable.
pub(crate) fn with_hint(reason: &str) -> String {
    // A TLS failure and a waiting node show that a server is running, and have their own remedy.
    if reason.starts_with(TLS) || reason.starts_with(WAITING) {
        return reason.into();
    }
    format!("{reason}; is a server running, and is this its client address?")
}

/// The reason why a connection could not be opened, or was closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectionError {
    /// Nothing is listening on the address, there is no route to it, or the node has not started.
    #[error("{0}")]
    Unreachable(String),
    /// The server rejected the connection or the request, or the request is too large to send.
    #[error("{0}")]
    Refused(kv_proto::Error),
    /// An established connection was lost.
    #[error("{0}")]
    Lost(String),
    /// The peer does not speak this protocol, or violated it.
    #[error("not a Quorate server ({0}): is this the client address?")]
    Foreign(String),
    /// The deadline passed.
    #[error("timed out waiting for a response")]
    TimedOut,
}

impl ConnectionError {
    /// Converts the error of a call to one node, which is not retried.
    pub(crate) fn at(self, address: &str, waited: Duration) -> Error {
        match self {
            Self::Refused(error) => Error::Server(error),
            _ => Error::Unavailable { waited, address: address.into(), reason: self.to_string() },
        }
    }
}

impl From<RpcError> for ConnectionError {
    fn from(error: RpcError) -> Self {
        Self::Refused(error.into())
    }
}

impl From<io::Error> for ConnectionError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => Self::TimedOut,
            // A message of the TLS layer contains names, which must keep their case.
            io::ErrorKind::InvalidData => Self::Lost(format!("{TLS}{error}")),
            _ => Self::Lost(plain(&error)),
        }
    }
}

/// Formats the error in lower case, and without the operating system's error number.
pub(crate) fn plain(error: &io::Error) -> String {
    let text = error.to_string();
    let words = text.split(" (os error").next().unwrap_or(&text);
    words.to_lowercase()
}

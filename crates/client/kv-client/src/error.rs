//! Client errors, and whether a failed write may have been applied.

use std::ops::Deref;
use std::time::Duration;
use std::{fmt, io};

use kv_proto::{ExitCode, Outcome, RpcError};

/// The reason why a call failed.
///
/// Each variant calls for another reaction, so the enum is exhaustive. [`RpcError`] and [`Reason`]
/// have the details.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A server returned an error, and a retry would fail again or could apply the write twice.
    // The server's error is not the `source`: a report of the whole chain would show it twice.
    #[error("{0}")]
    Server(RpcError),
    /// No server could serve the call within the timeout. Nothing was changed.
    #[error("no node could serve the request within {waited:?} (tried {address}): {reason}")]
    Unavailable {
        /// The total duration of all attempts.
        waited: Duration,
        /// Address of the most informative attempt.
        address: String,
        /// Why that attempt failed.
        reason: Reason,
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
        if let Self::Server(error) = self { Some(error.clone()) } else { None }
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
        if let Self::Unavailable { reason, .. } = self { reason.waits_for() } else { None }
    }

    /// Returns the exit code for a process that fails with this error.
    pub fn exit_code(&self) -> ExitCode {
        match self {
            Self::Server(error) => ExitCode::of(error),
            Self::NoAnswer { .. } => ExitCode::Unknown,
            Self::Unavailable { reason, .. }
                if let Some(ConnectionError::CertificateRejected(_)) = reason.cause() =>
            {
                ExitCode::NotPermitted
            }
            Self::Unavailable { .. } => ExitCode::Unavailable,
            Self::BadEndpoint { .. } | Self::NoEndpoints => ExitCode::Usage,
        }
    }
}

impl From<RpcError> for Error {
    fn from(error: RpcError) -> Self {
        Self::Server(error)
    }
}

/// Why a node has not served a call. It displays as its message, and dereferences to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reason {
    message: String,
    /// Boxed, to keep the results of all calls small.
    cause: Option<Box<ConnectionError>>,
}

impl Reason {
    /// Returns the error of the connection to the node, if that is the reason.
    pub fn cause(&self) -> Option<&ConnectionError> {
        self.cause.as_deref()
    }

    /// Returns what the node waits for, if it has not started yet.
    pub(crate) fn waits_for(&self) -> Option<&str> {
        if let ConnectionError::Waiting(reason) = self.cause()? { Some(reason) } else { None }
    }

    /// Adds what to check if an address is unreachable.
    pub(crate) fn with_hint(mut self) -> Self {
        use ConnectionError::{CertificateRejected, Tls, Waiting};

        // These errors show that a server is running, and have their own remedy.
        if !matches!(self.cause(), Some(Waiting(_) | CertificateRejected(_) | Tls(_))) {
            self.message.push_str("; is a server running, and is this its client address?");
        }
        self
    }
}

impl From<ConnectionError> for Reason {
    fn from(error: ConnectionError) -> Self {
        Self { message: error.to_string(), cause: Some(Box::new(error)) }
    }
}

impl From<String> for Reason {
    fn from(message: String) -> Self {
        Self { message, cause: None }
    }
}

impl Deref for Reason {
    type Target = str;

    fn deref(&self) -> &str {
        &self.message
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message.fmt(f)
    }
}

/// The reason why a connection could not be opened, or was closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectionError {
    /// Nothing is listening on the address, or there is no route to it.
    #[error("{0}")]
    Unreachable(String),
    /// The node has not started yet. Contains what it waits for.
    #[error("the node is waiting: {0}")]
    Waiting(String),
    /// The server has rejected this client's certificate, or its lack of one.
    #[error("TLS: {0}")]
    CertificateRejected(String),
    /// TLS has failed for another reason.
    #[error("TLS: {0}")]
    Tls(String),
    /// The node belongs to another cluster or timeline than the client.
    #[error("{0}")]
    OtherCluster(String),
    /// The server rejected the connection or the request, or the request is too large to send.
    #[error("{0}")]
    Refused(RpcError),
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
            _ => Error::Unavailable { waited, address: address.into(), reason: self.into() },
        }
    }
}

impl From<RpcError> for ConnectionError {
    fn from(error: RpcError) -> Self {
        Self::Refused(error)
    }
}

impl From<io::Error> for ConnectionError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => Self::TimedOut,
            #[cfg(feature = "tls")]
            _ if let Some(tls) = error.get_ref().and_then(|it| it.downcast_ref())
                && wire_tls::Error::is_certificate_rejected(tls) =>
            {
                Self::CertificateRejected(error.to_string())
            }
            // A message of the TLS layer contains names, which must keep their case.
            io::ErrorKind::InvalidData => Self::Tls(error.to_string()),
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

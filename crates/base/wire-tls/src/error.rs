//! [`Error`]: why files cannot be used, or a handshake has failed.

use std::io;

/// Why files cannot be used, or a handshake has failed. The message has the cause and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    message: String,
    is_certificate_rejected: bool,
}

impl Error {
    pub(crate) fn new(message: String) -> Self {
        Self { message, is_certificate_rejected: false }
    }

    pub(crate) fn certificate_rejected(message: String) -> Self {
        Self { message, is_certificate_rejected: true }
    }

    /// Returns true if the other side has rejected this side's certificate, or its lack of one.
    pub fn is_certificate_rejected(&self) -> bool {
        self.is_certificate_rejected
    }
}

/// The kind is `InvalidData`, which a plain socket never reports.
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

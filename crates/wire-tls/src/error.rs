//! [`Error`]: why files cannot be used, or a handshake has failed.

use std::io;

/// Why files cannot be used, or a handshake has failed. The message has the cause and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub(crate) String);

/// The kind is `InvalidData`, which a plain socket never reports.
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

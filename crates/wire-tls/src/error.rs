//! [`Error`]: why files cannot be used, or a handshake has failed.

use std::{fmt, io};

/// Why files cannot be used, or a handshake has failed: a sentence with cause and remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error(pub(crate) String);

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

/// The kind is `InvalidData`, which a plain socket never reports.
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

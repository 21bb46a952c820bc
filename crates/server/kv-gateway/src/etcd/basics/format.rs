//! [`Format`]: the encoding in which a client expects its responses.

use super::paths::{KEEP_ALIVE, is_endless};
use super::schema::Method;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Format {
    Grpc,
    /// JSON for the responses of this method. A stream has one object per line.
    Json(&'static Method),
}

impl Format {
    /// Returns whether a call would outlast the request to leave the reserve of connections. Its
    /// client would keep its locks and its place, but get no connection for any other call.
    pub(crate) fn keeps_connection(self, path: &str) -> bool {
        // With JSON, the renewals end with the body, which is read first.
        is_endless(path) || path == KEEP_ALIVE && matches!(self, Self::Grpc)
    }
}

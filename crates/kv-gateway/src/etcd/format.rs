//! [`Format`]: the encoding in which a client expects its responses.

use super::schema::Method;

#[derive(Clone, Copy, Debug)]
pub(super) enum Format {
    Grpc,
    /// JSON for the responses of this method. A stream has one object per line.
    Json(&'static Method),
}

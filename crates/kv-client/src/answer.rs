//! [`Answer`]: the result of a successful call.

use kv_proto::Header;

/// The result of a successful call, with the header of the response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer<T> {
    /// The node that responded, and the revision of its store.
    pub header: Header,
    /// The result of the call.
    pub reply: T,
}

/// The reason of a failure if the response does not match the request.
pub(crate) const WRONG_REPLY: &str = "a response of an unexpected kind";

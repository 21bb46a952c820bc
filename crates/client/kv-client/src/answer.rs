//! [`Answer`]: the result of a successful call.

use kv_proto::{Header, TransactionReply};

/// The result of a successful call, with the header of the response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer<T> {
    /// The node that responded, and the revision of its store.
    pub header: Header,
    /// The result of the call.
    pub reply: T,
}

/// The [`Answer`] to a transaction. A failed comparison is not an error, so the compiler warns if
/// you ignore this value:
///
/// ```compile_fail
/// #![deny(unused_must_use)]
/// fn report(kv: &kv_client::Kv, lock: &kv_client::recipes::Held) -> Result<(), kv_client::Error> {
///     kv.txn().compare(lock.compare()).put("report", "42").commit()?;
///     Ok(())
/// }
/// ```
///
/// If the transaction has no comparison, or either branch will do, discard it explicitly:
///
/// ```
/// #![deny(unused_must_use)]
/// fn report(kv: &kv_client::Kv) -> Result<(), kv_client::Error> {
///     _ = kv.txn().put("report", "42").put("summary", "4").commit()?;
///     Ok(())
/// }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a comparison may have failed: check `reply.succeeded`"]
pub struct TransactionAnswer {
    /// The node that responded, and the revision of its store.
    pub header: Header,
    /// Whether the comparisons held, and the results of the operations.
    pub reply: TransactionReply,
}

impl From<TransactionAnswer> for Answer<TransactionReply> {
    fn from(TransactionAnswer { header, reply }: TransactionAnswer) -> Self {
        Self { header, reply }
    }
}

/// The reason of a failure if the response does not match the request.
pub(crate) const WRONG_REPLY: &str = "a response of an unexpected kind";

//! A write that got no response in time, and its outcome.

use kv_proto::{RpcError, RpcReply, WriteId};

use crate::answer::Answer;

/// A write whose outcome is unknown. Pass it to [`Kv::resolve`](crate::Kv::resolve) or
/// [`Client::resolve`](crate::Client::resolve) to find out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unanswered {
    pub(crate) id: WriteId,
    pub(crate) cluster_id: u64,
    pub(crate) timeline: Option<u64>,
}

/// The final outcome of an [`Unanswered`] write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Resolution {
    /// The write was executed, with this result. If the result was too large to keep, the reply is
    /// [`WithoutPairs`](kv_proto::WriteOutcome::WithoutPairs).
    Applied(Answer<RpcReply>),
    /// The write was rejected with this error, and changed nothing.
    Failed(RpcError),
    /// The write was not applied, and never will be. It is safe to retry.
    NotApplied,
    /// The cluster no longer knows. It keeps an outcome for ten minutes, within a memory limit.
    Forgotten,
}

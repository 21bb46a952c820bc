//! Finds out the outcome of a write that got no response in time.

use kv_proto::{Rpc, RpcError, RpcReply, WriteId, WriteOutcome};

use crate::answer::Answer;
use crate::client::{Client, Ending};
use crate::deadline::Deadline;
use crate::error::Error;

/// A write whose outcome is unknown. Pass it to [`Kv::resolve`](crate::Kv::resolve) or
/// [`Client::resolve`] to find out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unanswered {
    id: WriteId,
    cluster_id: u64,
    timeline: Option<u64>,
}

/// The final outcome of an [`Unanswered`] write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Resolution {
    /// The write was executed, with this result. If the result was too large to keep, the reply is
    /// [`WriteOutcome::WithoutPairs`].
    Applied(Answer<RpcReply>),
    /// The write was rejected with this error, and changed nothing.
    Failed(RpcError),
    /// The write was not applied, and never will be. It is safe to retry.
    NotApplied,
    /// The cluster no longer knows. It keeps an outcome for ten minutes, within a memory limit.
    Forgotten,
}

impl Client {
    /// Returns the latest write, if its outcome is unknown. Call this before the next write, which
    /// would let the cluster forget that outcome.
    pub fn take_unanswered(&mut self) -> Option<Unanswered> {
        let pin = &self.connector.pin;
        let (cluster_id, timeline, id) = (pin.cluster_id()?, pin.timeline(), self.in_doubt.take()?);
        self.write_ids.abandon(id);
        Some(Unanswered { id, cluster_id, timeline })
    }

    /// Returns the outcome of a write. If it has not been applied yet, it never will be.
    ///
    /// # Errors
    ///
    /// Fails if the cluster does not respond, or is not the one that the write was sent to. The
    /// error says nothing about the write, so call this again.
    pub fn resolve(&mut self, write: &Unanswered) -> Result<Resolution, Error> {
        let Unanswered { id, cluster_id, timeline } = *write;
        // Another cluster has never seen the write, and would report it as not applied.
        let pin = &self.connector.pin;
        if pin.admit(cluster_id, timeline.or(pin.timeline())).is_err() {
            let timeline = timeline.map(|id| format!(", timeline {id:x}")).unwrap_or_default();
            let reason =
                format!("the write was sent to cluster {cluster_id:x}{timeline}: resolve it there");
            return Err(RpcError::invalid(reason).into());
        }
        Ok(match self.execute(&Rpc::Outcome(id), &Deadline::after(self.options().timeout))? {
            Ending::Done(answer) => match answer.reply {
                RpcReply::Outcome(WriteOutcome::NotApplied) => Resolution::NotApplied,
                RpcReply::Outcome(WriteOutcome::Forgotten) => Resolution::Forgotten,
                _ => Resolution::Applied(answer),
            },
            Ending::Rejected(error) => Resolution::Failed(error),
            Ending::IdExpired => Resolution::NotApplied,
        })
    }
}

//! Writes that are applied at most once, and the outcome of those that got no answer in time.

use kv_proto::{AnyCall, AnyReply, Call, Identity, WriteOutcome};

use crate::client::{Answer, Client, Effect, WRONG_ANSWER};
use crate::deadline::Deadline;
use crate::error::Error;

/// A write that has failed with an unknown outcome. [`Client::outcome`] and
/// [`Kv::outcome`](crate::Kv::outcome) find out what became of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unanswered {
    identity: Identity,
    cluster_id: u64,
    timeline: Option<u64>,
}

/// The final outcome of an [`Unanswered`] write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Settled {
    /// The write was carried out, with this answer. If its pairs were too large to keep, the reply
    /// is [`WriteOutcome::WithoutPairs`].
    Applied(Answer<AnyReply>),
    /// The write has failed with this error, and changed nothing.
    Failed(kv_proto::Error),
    /// The write was not applied, and never will be. It is safe to send it again.
    NotApplied,
    /// The cluster no longer knows. It keeps an outcome for ten minutes, if it has room.
    Forgotten,
}

impl Client {
    /// Returns the latest write with an identity, if its outcome is unknown. Call this before the
    /// next write, which would let the cluster forget that outcome.
    pub fn take_unanswered(&mut self) -> Option<Unanswered> {
        let (cluster_id, timeline) = (self.pin.cluster_id()?, self.pin.timeline());
        Some(Unanswered { identity: self.identities.take_in_doubt()?, cluster_id, timeline })
    }

    /// Asks what became of a write. If it has not been applied yet, it never will be.
    ///
    /// # Errors
    ///
    /// If the cluster does not answer, or is not the one to which the write was sent. The error
    /// says nothing about the write: ask again.
    pub fn outcome(&mut self, write: &Unanswered) -> Result<Settled, Error> {
        // Another cluster has never seen the write, and would answer "not applied".
        if self.pin.admit(write.cluster_id, write.timeline.or(self.pin.timeline())).is_err() {
            let timeline =
                write.timeline.map(|id| format!(", timeline {id:x}")).unwrap_or_default();
            let reason = format!(
                "the write was sent to cluster {:x}{timeline}: ask there",
                write.cluster_id
            );
            return Err(Error::Server(kv_proto::Error::InvalidOptions { reason }));
        }
        self.settle(write.identity, &Deadline::after(self.options().timeout))
    }

    fn settle(&mut self, identity: Identity, deadline: &Deadline) -> Result<Settled, Error> {
        match self.repeat(&AnyCall::Outcome(identity), Effect::None, Some, deadline) {
            Ok(answer) => Ok(answer.into()),
            Err(Error::Server(error)) if !is_too_old(&error) => Ok(Settled::Failed(error)),
            Err(error) => Err(error),
        }
    }

    /// Repeats a write until it has an answer, or the time is over. If the cluster does not support
    /// identities yet, it is repeated only while it was certainly not applied.
    pub(crate) fn write_once<T>(
        &mut self,
        bytes: &[u8],
        expected: fn(AnyReply) -> Option<T>,
    ) -> Result<Answer<T>, Error> {
        let deadline = Deadline::after(self.options().timeout);
        let Answer { header, reply } = loop {
            self.identities.in_doubt = None;
            let Some(identity) = self.next_identity(&deadline)? else {
                let call = AnyCall::Call(Call::Write(bytes));
                return self.repeat(&call, Effect::EachTime, expected, &deadline);
            };
            let settled = self.send_copies(identity, bytes, &deadline)?;
            let earlier_copy = self.identities.in_doubt.take();
            match settled {
                Settled::Applied(Answer { header, reply: AnyReply::Outcome(_) }) => {
                    self.identities.in_doubt = Some(identity);
                    return Err(self.no_answer(format!(
                        "it was applied at revision {}, and what it returned was too large to keep",
                        header.revision
                    )));
                }
                Settled::Applied(answer) => break answer,
                Settled::Failed(error) => return Err(Error::Server(error)),
                Settled::Forgotten if earlier_copy.is_some() => {
                    return Err(self.no_answer("its outcome is no longer known".into()));
                }
                // The write came too late. Without an earlier copy, "forgotten" means the same: the
                // time was that of a node that is far behind.
                Settled::NotApplied | Settled::Forgotten => self.identities.forget_time(),
            }
        };
        let reply = expected(reply).ok_or_else(|| self.no_answer(WRONG_ANSWER.into()))?;
        Ok(Answer { header, reply })
    }

    /// Sends a write under one identity until its outcome is final.
    fn send_copies(
        &mut self,
        identity: Identity,
        bytes: &[u8],
        deadline: &Deadline,
    ) -> Result<Settled, Error> {
        let result = self.repeat(&AnyCall::Write(identity, bytes), Effect::None, Some, deadline);
        match result {
            Ok(answer) => Ok(answer.into()),
            Err(error) if self.identities.in_doubt.is_none() => Err(error),
            Err(Error::Unavailable { address, reason, .. }) => {
                Err(Error::NoAnswer { address, reason })
            }
            // A node may refuse this copy although an earlier one was applied: a limit may have
            // been lowered in between. Only the log knows.
            Err(refusal) => {
                self.settle(identity, deadline).map_err(|_| self.no_answer(refusal.to_string()))
            }
        }
    }

    /// Returns the identity of the next write, if the cluster supports identities.
    fn next_identity(&mut self, deadline: &Deadline) -> Result<Option<Identity>, Error> {
        if self.identities.need_time() {
            let answer = self.repeat(&AnyCall::Time, Effect::None, Some, deadline);
            let time = match answer.map(|answer| answer.reply) {
                Ok(AnyReply::Time(millis)) => millis,
                Ok(_) => None,
                Err(Error::Server(error)) if is_too_old(&error) => None,
                Err(error) => return Err(error),
            };
            self.identities.learn_time(time);
        }
        Ok(self.identities.next())
    }

    fn no_answer(&self, reason: String) -> Error {
        Error::NoAnswer { address: self.endpoints().current().into(), reason }
    }
}

impl From<Answer<AnyReply>> for Settled {
    fn from(answer: Answer<AnyReply>) -> Self {
        match answer.reply {
            AnyReply::Outcome(WriteOutcome::NotApplied) => Self::NotApplied,
            AnyReply::Outcome(WriteOutcome::Forgotten) => Self::Forgotten,
            _ => Self::Applied(answer),
        }
    }
}

/// Returns whether the error comes from a node that does not know identities.
fn is_too_old(error: &kv_proto::Error) -> bool {
    error.is_level_missing() || matches!(error, kv_proto::Error::UnsupportedVersion { .. })
}

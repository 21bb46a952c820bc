//! Writes with an identity, of which any number of copies may come: one of them is applied, and the
//! others get its outcome.
//!
//! A write is applied only if its outcome can be kept, and before its `until`. So once an outcome
//! is forgotten, no copy can be new any more. "Not applied" is final: a client that
//! receives this answer may send the same write under another identity.
//!
//! An outcome enters the digest as it is encoded. So every error with a sentence that an admitted
//! write can get must be a `kv_proto::rejection::Rejection`, whose wording is frozen.

use kv_proto::identity::MAX_VALID_MILLIS;
use kv_proto::{
    AnyReply, AnyResponse, Error, HEADER_BYTES, Header, Identity, OperationReply, PutReply, Reply,
    Response, TransactionReply, Write, WriteOutcome,
};

use crate::error::Failure;
use crate::store::{Applied, Store};
use crate::tables::outcomes::{Known, NoRoom, Outcome};
use crate::tables::timed::TableChange;

/// The longest answer that is kept. Of a longer one the store keeps only what it says of the write,
/// without pairs.
const MAX_ANSWER_BYTES: usize = 2 << 10;

/// How long outcomes are kept after the `until` of their writes, in milliseconds.
const KEPT_MILLIS: u64 = 600_000;

impl Store {
    /// Checks whether a write is to be applied now. If not, the error has its answer.
    pub(super) fn admit(&mut self, identity: &Identity, write: &Write<'_>) -> Result<(), Failure> {
        if !write.can_have_identity() {
            let reason = "compactions, renewals, imports and transactions that change nothing have \
                          no identity: send them without";
            return Err(Error::InvalidOptions { reason: reason.to_owned() }.into());
        }
        let (outcomes, now) = (&self.timed.outcomes, self.timed.now);
        // Nearly all writes. Their outcome confirms the earlier ones, without a change for that.
        if identity.validate().is_ok()
            && outcomes.find(identity, now) == Known::New
            && outcomes.find_room(MAX_ANSWER_BYTES, now) == Ok(None)
            && self.check_until(identity).is_ok()
        {
            return Ok(());
        }
        if let Some(outcome) = self.known(identity)? {
            return Err(Failure::Repeated(outcome.into()));
        }
        self.check_until(identity)?;
        self.make_room(MAX_ANSWER_BYTES)
    }

    /// Refuses an `until` that is too far ahead: nothing could remove its outcome before then.
    fn check_until(&self, identity: &Identity) -> Result<(), Error> {
        let (now, until) = (self.timed.now, identity.until_millis);
        if until > now.saturating_add(MAX_VALID_MILLIS) {
            let seconds = MAX_VALID_MILLIS / 1000;
            let reason = format!(
                "the write is valid until {until}, more than {seconds} s after the time of the \
                 store, {now}: ask for that time"
            );
            return Err(Error::InvalidOptions { reason });
        }
        Ok(())
    }

    /// Answers what became of a write. One that was not applied never will be after this.
    pub(super) fn settle(&mut self, identity: &Identity) -> Result<AnyReply, Failure> {
        if let Some(outcome) = self.known(identity)? {
            return Err(Failure::Repeated(outcome.into()));
        }
        self.check_until(identity)?;
        self.make_room(0)?;
        self.change_table(TableChange::Outcome(*identity, Outcome::NotApplied));
        Ok(AnyReply::Outcome(WriteOutcome::NotApplied))
    }

    /// Returns what is known of a write already. Forgets the outcomes that its client has.
    fn known(&mut self, identity: &Identity) -> Result<Option<Applied>, Failure> {
        identity.validate()?;
        let Identity { client, lowest_unanswered, .. } = *identity;
        if !self.timed.outcomes.is_confirmed(client, lowest_unanswered) {
            self.change_table(TableChange::Confirmed { client, lowest_unanswered });
        }
        let said =
            |outcome| Applied { revision: self.revision, result: Ok(AnyReply::Outcome(outcome)) };
        Ok(match self.timed.outcomes.find(identity, self.timed.now) {
            Known::New => None,
            Known::Forgotten => Some(said(WriteOutcome::Forgotten)),
            Known::TooLate | Known::Outcome(Outcome::NotApplied) => {
                Some(said(WriteOutcome::NotApplied))
            }
            Known::Outcome(Outcome::Put(revision)) => {
                let reply = Reply::Put(PutReply { prev: None });
                Some(Applied { revision: *revision, result: Ok(reply.into()) })
            }
            Known::Outcome(Outcome::Answer(bytes)) => {
                let result = AnyResponse::decode(bytes).and_then(AnyResponse::into_result);
                let revision = result.as_ref().map_or(self.revision, |(header, _)| header.revision);
                Some(Applied { revision, result: result.map(|(_, reply)| reply) })
            }
        })
    }

    /// Forgets old outcomes if there is no room for one more.
    fn make_room(&mut self, answer_bytes: usize) -> Result<(), Failure> {
        match self.timed.outcomes.find_room(answer_bytes, self.timed.now) {
            Ok(None) => Ok(()),
            Ok(Some(until)) => {
                self.forget_outcomes(until);
                Ok(())
            }
            // This speaks of one copy only: a later one may find room.
            Err(NoRoom) => Err(Error::Busy.into()),
        }
    }

    /// Forgets the outcomes that are too old, after a tick.
    pub(super) fn forget_old_outcomes(&mut self) {
        if let Some(until) = self.timed.now.checked_sub(KEPT_MILLIS)
            && !self.timed.outcomes.is_empty()
        {
            self.forget_outcomes(until);
        }
    }

    fn forget_outcomes(&mut self, until: u64) {
        self.timed.outcomes.forget(until);
        let forgotten_until = self.timed.outcomes.forgotten_until();
        self.change_table(TableChange::OutcomesForgotten { until, forgotten_until });
    }

    /// Keeps the outcome of a write that [`admit`](Self::admit) has admitted.
    pub(crate) fn keep_outcome(&mut self, identity: &Identity, result: &Result<AnyReply, Error>) {
        let outcome = match result {
            Ok(AnyReply::Reply(Reply::Put(PutReply { prev: None }))) => Outcome::Put(self.revision),
            _ => Outcome::Answer(self.encode_answer(result)),
        };
        self.change_table(TableChange::Outcome(*identity, outcome));
    }

    fn encode_answer(&self, result: &Result<AnyReply, Error>) -> Box<[u8]> {
        let header = Header { revision: self.revision, ..Header::default() };
        let response = match result {
            Ok(reply) => AnyResponse::done(0, header, reply.clone()),
            Err(error) => Response::Failed { id: 0, error: error.clone() }.into(),
        };
        let mut frame = Vec::new();
        let is_encoded = response.write(&mut frame).is_ok();
        if !is_encoded || frame.len() > HEADER_BYTES + MAX_ANSWER_BYTES {
            frame.clear();
            let reply = AnyReply::Outcome(without_pairs(result));
            // A few numbers always fit.
            let _ = AnyResponse::done(0, header, reply).write(&mut frame);
        }
        frame.drain(..HEADER_BYTES.min(frame.len()));
        frame.into()
    }
}

fn without_pairs(result: &Result<AnyReply, Error>) -> WriteOutcome {
    let (succeeded, deleted) = match result {
        Ok(AnyReply::Reply(Reply::Delete(delete))) => (true, delete.deleted),
        Ok(AnyReply::Transaction(reply)) => (reply.succeeded, deleted_by(reply)),
        _ => (true, 0),
    };
    WriteOutcome::WithoutPairs { succeeded, deleted }
}

fn deleted_by(reply: &TransactionReply) -> u64 {
    let deleted = reply.replies.iter().map(|reply| match reply {
        OperationReply::Delete(delete) => delete.deleted,
        OperationReply::Transaction(nested) => deleted_by(nested),
        _ => 0,
    });
    deleted.sum()
}

//! Writes with an identity, of which any number of copies may come: one of them is applied, and the
//! others get its outcome.
//!
//! A write is applied only if its outcome can be kept, and before its `until`. So once an outcome
//! is forgotten, no copy can be new any more. "Not applied" is final: a client that
//! receives this answer may send the same write under another identity.
//!
//! An outcome enters the digest as it is encoded. So the error of an admitted write must be a typed
//! one, without prose. Below feature level 5 it is stored as the frozen sentence of the releases.

use kv_proto::hello::TYPED_ERRORS_SINCE_VERSION;
use kv_proto::log_command::TYPED_OUTCOMES_LEVEL;
use kv_proto::write_id::MAX_VALID_MILLIS;
use kv_proto::{
    HEADER_BYTES, Header, OperationReply, Principal, PutReply, Revision, RpcError, RpcReply,
    RpcResponse, TransactionReply, Write, WriteId, WriteOutcome,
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
    pub(super) fn admit(&mut self, identity: &WriteId, write: &Write<'_>) -> Result<(), Failure> {
        if !write.can_have_id() {
            let reason = "compactions, renewals, imports and transactions that change nothing have \
                          no identity: send them without";
            return Err(RpcError::invalid(reason).into());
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
    fn check_until(&self, identity: &WriteId) -> Result<(), RpcError> {
        let (now, until) = (self.timed.now, identity.until_millis);
        if until > now.saturating_add(MAX_VALID_MILLIS) {
            let seconds = MAX_VALID_MILLIS / 1000;
            let reason = format!(
                "the write is valid until {until}, more than {seconds} s after the time of the \
                 store, {now}: ask for that time"
            );
            return Err(RpcError::invalid(reason));
        }
        Ok(())
    }

    /// Answers what became of a write. One that was not applied never will be after this.
    pub(super) fn settle(
        &mut self,
        principal: Principal,
        identity: &WriteId,
    ) -> Result<RpcReply, Failure> {
        if let Some(outcome) = self.known(identity)? {
            return Err(Failure::Repeated(outcome.into()));
        }
        self.check_until(identity)?;
        self.make_room(0)?;
        self.claim(principal, identity);
        self.change_table(TableChange::Outcome(*identity, Outcome::NotApplied));
        Ok(RpcReply::Outcome(WriteOutcome::NotApplied))
    }

    /// Returns what is known of a write already. Forgets the outcomes that its client has.
    fn known(&mut self, identity: &WriteId) -> Result<Option<Applied>, Failure> {
        identity.validate()?;
        let WriteId { client, lowest_unanswered, .. } = *identity;
        if !self.timed.outcomes.is_confirmed(client, lowest_unanswered) {
            self.change_table(TableChange::Confirmed { client, lowest_unanswered });
        }
        Ok(match self.timed.outcomes.find(identity, self.timed.now) {
            Known::New => None,
            Known::Forgotten => Some(self.said(WriteOutcome::Forgotten)),
            Known::TooLate => Some(self.said(WriteOutcome::NotApplied)),
            Known::Outcome(outcome) => Some(self.recorded(outcome)),
        })
    }

    /// Returns the result for a copy of a write with this outcome.
    pub(super) fn recorded(&self, outcome: &Outcome) -> Applied {
        match outcome {
            Outcome::NotApplied => self.said(WriteOutcome::NotApplied),
            Outcome::Put(revision) => {
                Applied { revision: *revision, result: Ok(RpcReply::Put(PutReply { prev: None })) }
            }
            Outcome::Answer(bytes) => {
                let result = RpcResponse::decode(bytes).and_then(RpcResponse::into_result);
                let revision = result.as_ref().map_or(self.revision, |(header, _)| header.revision);
                Applied { revision, result: result.map(|(_, reply)| reply) }
            }
        }
    }

    fn said(&self, outcome: WriteOutcome) -> Applied {
        Applied { revision: self.revision, result: Ok(RpcReply::Outcome(outcome)) }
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
            Err(NoRoom) => Err(RpcError::Busy.into()),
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

    pub(super) fn forget_outcomes(&mut self, until: u64) {
        self.timed.outcomes.forget(until);
        let forgotten_until = self.timed.outcomes.forgotten_until();
        self.change_table(TableChange::OutcomesForgotten { until, forgotten_until });
    }

    /// Keeps the outcome of a write that [`admit`](Self::admit) has admitted.
    pub(crate) fn keep_outcome(&mut self, identity: &WriteId, result: &Result<RpcReply, RpcError>) {
        let outcome = match result {
            Ok(RpcReply::Put(PutReply { prev: None })) => Outcome::Put(self.revision),
            _ => Outcome::Answer(self.encode_answer(self.revision, result)),
        };
        self.change_table(TableChange::Outcome(*identity, outcome));
    }

    /// Leaves the keys and values out of all outcomes. Forgetting those would reject every write
    /// until the clock has passed them, and nothing would be left to make it tick.
    pub(crate) fn remove_pairs_from_outcomes(&mut self) {
        let mut changes = Vec::new();
        for (id, client) in self.timed.outcomes.clients_after(None) {
            for entry in &client.outcomes {
                let Applied { revision, result } = self.recorded(&entry.outcome);
                if let Ok(
                    RpcReply::Put(PutReply { prev: Some(_) })
                    | RpcReply::Delete(_)
                    | RpcReply::Transaction(_),
                ) = result
                {
                    let write =
                        WriteId::new(id, entry.number, client.lowest_unanswered, entry.until);
                    let result = Ok(RpcReply::Outcome(without_pairs(&result)));
                    let outcome = Outcome::Answer(self.encode_answer(revision, &result));
                    changes.push(TableChange::Outcome(write, outcome));
                }
            }
        }
        for change in changes {
            self.change_table(change);
        }
    }

    fn encode_answer(&self, revision: Revision, result: &Result<RpcReply, RpcError>) -> Box<[u8]> {
        let header = Header { revision, ..Header::default() };
        let mut response = RpcResponse::new(0, result.clone().map(|reply| (header, reply)));
        if self.cluster.feature_level < TYPED_OUTCOMES_LEVEL {
            response = response.for_version(TYPED_ERRORS_SINCE_VERSION - 1);
        }
        let mut frame = Vec::new();
        let is_encoded = response.write(&mut frame).is_ok();
        if !is_encoded || frame.len() > HEADER_BYTES + MAX_ANSWER_BYTES {
            frame.clear();
            let reply = RpcReply::Outcome(without_pairs(result));
            // A few numbers always fit.
            let _ = RpcResponse::new(0, Ok((header, reply))).write(&mut frame);
        }
        frame.drain(..HEADER_BYTES.min(frame.len()));
        frame.into()
    }
}

pub(super) fn without_pairs(result: &Result<RpcReply, RpcError>) -> WriteOutcome {
    let (succeeded, deleted) = match result {
        Ok(RpcReply::Delete(delete)) => (true, delete.deleted),
        Ok(RpcReply::Transaction(reply)) => (reply.succeeded, deleted_by(reply)),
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

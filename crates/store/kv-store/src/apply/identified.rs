//! Deduplicates writes that have a write ID. A client may retry such a write any number of times:
//! one attempt is applied, and the duplicates get its outcome.
//!
//! A write is applied only if its outcome can be kept, and only before its deadline, `until`. So
//! once an outcome is forgotten, no duplicate can pass for a new write. "Not applied" is final: a
//! client that receives this response may send the same write under another ID.
//!
//! An outcome enters the digest as it is encoded. So the error of an admitted write must be a typed
//! one, without prose. Below feature level 5 it is stored as the frozen sentence of the releases.

use kv_proto::write_id::MAX_VALID_MILLIS;
use kv_proto::{
    HEADER_BYTES, Header, OperationReply, Principal, PutReply, Revision, RpcError, RpcReply,
    RpcResponse, TransactionReply, Write, WriteId, WriteOutcome, old_data,
};

use crate::error::Failure;
use crate::store::{Applied, Store};
use crate::tables::outcomes::{Known, Outcome, TableFull};
use crate::tables::timed::TableChange;

/// The maximum size of a stored response. A longer one is stored without its key-value pairs.
const MAX_RESPONSE_BYTES: usize = 2 << 10;

/// How long outcomes are kept after the `until` of their writes, in milliseconds.
const KEPT_MILLIS: u64 = 600_000;

impl Store {
    /// Checks whether a write is to be applied now. If not, the error has its response.
    pub(super) fn admit(&mut self, identity: &WriteId, write: &Write<'_>) -> Result<(), Failure> {
        if !write.can_have_id() {
            let reason = "compactions, renewals, imports and transactions that change nothing have \
                          no identity: send them without";
            return Err(RpcError::invalid(reason).into());
        }

        // The fast path, for nearly all writes. Recording their outcome also confirms the client's
        // earlier outcomes, so no separate table change is needed.
        let outcomes = &self.replicated.timed.outcomes;
        let now = self.replicated.timed.now;
        if identity.validate().is_ok()
            && outcomes.find(identity, now) == Known::New
            && outcomes.find_space(MAX_RESPONSE_BYTES, now) == Ok(None)
            && self.check_until(identity).is_ok()
        {
            return Ok(());
        }

        if let Some(outcome) = self.known_result(identity)? {
            return Err(Failure::Duplicate(outcome.into()));
        }
        self.check_until(identity)?;
        self.make_space(MAX_RESPONSE_BYTES)
    }

    /// Rejects an `until` that is too far ahead: nothing could remove its outcome before then.
    fn check_until(&self, identity: &WriteId) -> Result<(), RpcError> {
        let now = self.replicated.timed.now;
        let until = identity.until_millis;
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

    /// Returns the outcome of a write. A write that was not applied never will be after this.
    pub(super) fn settle(
        &mut self,
        principal: Principal,
        identity: &WriteId,
    ) -> Result<RpcReply, Failure> {
        if let Some(outcome) = self.known_result(identity)? {
            return Err(Failure::Duplicate(outcome.into()));
        }

        self.check_until(identity)?;
        self.make_space(0)?;
        self.claim(principal, identity);
        self.change_table(TableChange::Outcome(*identity, Outcome::NotApplied));
        Ok(RpcReply::Outcome(WriteOutcome::NotApplied))
    }

    /// Returns the result of a write, or `None` if the write is new. Forgets the outcomes that its
    /// client has confirmed.
    fn known_result(&mut self, identity: &WriteId) -> Result<Option<Applied>, Failure> {
        identity.validate()?;
        let WriteId { client, lowest_unanswered, .. } = *identity;
        if !self.replicated.timed.outcomes.is_confirmed(client, lowest_unanswered) {
            self.change_table(TableChange::Confirmed { client, lowest_unanswered });
        }

        Ok(match self.replicated.timed.outcomes.find(identity, self.replicated.timed.now) {
            Known::New => None,
            Known::Forgotten => Some(self.bare_result(WriteOutcome::Forgotten)),
            Known::TooLate => Some(self.bare_result(WriteOutcome::NotApplied)),
            Known::Outcome(outcome) => Some(self.recorded(outcome)),
        })
    }

    /// Returns the result for a duplicate of a write with this outcome.
    pub(super) fn recorded(&self, outcome: &Outcome) -> Applied {
        match outcome {
            Outcome::NotApplied => self.bare_result(WriteOutcome::NotApplied),
            Outcome::Put(revision) => {
                Applied { revision: *revision, result: Ok(RpcReply::Put(PutReply { prev: None })) }
            }
            Outcome::Response(bytes) => {
                let result = RpcResponse::decode(bytes).and_then(RpcResponse::into_result);
                let revision =
                    result.as_ref().map_or(self.replicated.revision, |(header, _)| header.revision);
                Applied {
                    revision,
                    result: result.map(|(_, reply)| reply).map_err(old_data::typed),
                }
            }
        }
    }

    fn bare_result(&self, outcome: WriteOutcome) -> Applied {
        Applied { revision: self.replicated.revision, result: Ok(RpcReply::Outcome(outcome)) }
    }

    /// Forgets old outcomes if the table has no space for one more.
    fn make_space(&mut self, response_bytes: usize) -> Result<(), Failure> {
        match self.replicated.timed.outcomes.find_space(response_bytes, self.replicated.timed.now) {
            Ok(None) => Ok(()),
            Ok(Some(until)) => {
                self.forget_outcomes(until);
                Ok(())
            }
            // `Busy` is not recorded as the outcome, so a retry may still succeed.
            Err(TableFull) => Err(RpcError::Busy.into()),
        }
    }

    /// Forgets the outcomes that are too old, after a tick.
    pub(super) fn forget_old_outcomes(&mut self) {
        if let Some(until) = self.replicated.timed.now.checked_sub(KEPT_MILLIS)
            && !self.replicated.timed.outcomes.is_empty()
        {
            self.forget_outcomes(until);
        }
    }

    pub(super) fn forget_outcomes(&mut self, until: u64) {
        self.replicated.timed.outcomes.forget(until);
        let forgotten_until = self.replicated.timed.outcomes.forgotten_until();
        self.change_table(TableChange::OutcomesForgotten { until, forgotten_until });
    }

    /// Keeps the outcome of a write that [`admit`](Self::admit) has admitted.
    pub(crate) fn keep_outcome(&mut self, identity: &WriteId, result: &Result<RpcReply, RpcError>) {
        let outcome = match result {
            Ok(RpcReply::Put(PutReply { prev: None })) => Outcome::Put(self.replicated.revision),
            _ => Outcome::Response(self.encode_response(self.replicated.revision, result)),
        };
        self.change_table(TableChange::Outcome(*identity, outcome));
    }

    /// Leaves the keys and values out of all outcomes. Forgetting those would reject every write
    /// until the clock has passed them, and nothing would be left to make it tick.
    pub(crate) fn remove_pairs_from_outcomes(&mut self) {
        let mut changes = Vec::new();
        for (id, client) in self.replicated.timed.outcomes.clients_after(None) {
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
                    let outcome = Outcome::Response(self.encode_response(revision, &result));
                    changes.push(TableChange::Outcome(write, outcome));
                }
            }
        }

        for change in changes {
            self.change_table(change);
        }
    }

    /// Encodes a result as a response frame without the frame header.
    fn encode_response(
        &self,
        revision: Revision,
        result: &Result<RpcReply, RpcError>,
    ) -> Box<[u8]> {
        let header = Header { revision, ..Header::default() };
        let mut stored = result.clone().map(|reply| (header, reply));
        if !self.rules().has_typed_outcomes() {
            stored = old_data::untyped_outcome(stored);
        }

        let mut frame = Vec::new();
        let is_encoded = RpcResponse::new(0, stored).write(&mut frame).is_ok();
        if !is_encoded || frame.len() > HEADER_BYTES + MAX_RESPONSE_BYTES {
            frame.clear();
            let reply = RpcReply::Outcome(without_pairs(result));
            // A few numbers always fit.
            let _ = RpcResponse::new(0, Ok((header, reply))).write(&mut frame);
        }

        frame.drain(..HEADER_BYTES.min(frame.len()));
        frame.into()
    }
}

/// Summarizes a result without its key-value pairs.
pub fn without_pairs(result: &Result<RpcReply, RpcError>) -> WriteOutcome {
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

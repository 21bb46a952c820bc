//! The rules of writes with an identity. Unlike the store, this model forgets no outcome.
//!
//! 1. A write is applied at most once, under whichever identity, and never after its `until`.
//! 2. A duplicate changes nothing, and gets the first response.
//! 3. "Not applied" is true, and stays true.
//! 4. An outcome is forgotten only if its client has it, or ten minutes after `until`.

use std::collections::{BTreeMap, BTreeSet};

use kv_proto::{RpcReply, WriteId, WriteOutcome};
use kv_store::Applied;

use crate::server::Tally;
use crate::server::request::{ClientRequest, Identified};
use crate::violation::{Checked, check};

/// How long an outcome must be kept after its `until`.
pub(in crate::server) const KEPT_MILLIS: u64 = 600_000;

#[derive(Debug, Default)]
pub(super) struct Outcomes {
    /// The first response about each identity, by client and number.
    first: BTreeMap<(u64, u64), Applied>,
    /// The names of the writes that were applied.
    applied: BTreeSet<u64>,
    /// The lowest unanswered number of each client.
    confirmed: BTreeMap<u64, u64>,
}

impl Outcomes {
    /// Checks the response to a command, applied at the time `clock` of the store. `has_changed`
    /// tells whether it has changed a key, or created or ended a lease.
    pub(super) fn observe(
        &mut self,
        what: ClientRequest,
        response: &Applied,
        has_changed: bool,
        clock: u64,
        tally: &mut Tally,
    ) -> Checked {
        let (ClientRequest::Identified(write) | ClientRequest::Outcome(write)) = what else {
            return Ok(());
        };
        let Identified { identity, name, .. } = write;
        let WriteId { client, number, lowest_unanswered, until_millis, .. } = identity;
        let confirmed = self.confirmed.entry(client).or_default();
        *confirmed = lowest_unanswered.max(*confirmed);

        let first = self.first.get(&(client, number)).cloned();
        let detail =
            || format!("{what:?} at {clock} ms gets {response:?}, and first got {first:?}");
        let not_applied = Ok(RpcReply::Outcome(WriteOutcome::NotApplied));
        let was_applied = first.as_ref().is_some_and(|first| first.result != not_applied);
        let is_late = clock > until_millis;

        match (&response.result, &first) {
            (Ok(RpcReply::Outcome(WriteOutcome::Forgotten)), _) => {
                let is_confirmed = number < *confirmed;
                if was_applied && !is_confirmed {
                    tally.reach("applied writes repeated after ten minutes");
                }
                let may_forget = is_confirmed || clock >= until_millis + KEPT_MILLIS;
                check(
                    may_forget,
                    "an outcome is kept until its client has it, or it is old",
                    detail,
                )?;
            }
            (Ok(RpcReply::Outcome(WriteOutcome::NotApplied)), _) => {
                tally.reach(if is_late { "writes too late" } else { "writes settled unapplied" });
                check(!was_applied, "\"not applied\" is never said of an applied write", detail)?;
                self.first.insert((client, number), response.clone());
            }
            (result, Some(first)) => {
                tally.reach(if is_late {
                    "applied writes repeated after their time"
                } else {
                    "applied writes repeated in time"
                });
                check(was_applied, "\"not applied\" is final", detail)?;

                let is_short = matches!(result, Ok(RpcReply::Outcome(_))) && first.result.is_ok();
                // The response of a write that failed has no revision.
                let is_same = (is_short || *result == first.result)
                    && (result.is_err() || response.revision == first.revision);
                check(is_same, "every copy of a write gets the first answer", detail)?;
            }
            (_, None) => {
                check(!is_late, "no write is applied after its time", detail)?;
                let is_new =
                    matches!(what, ClientRequest::Identified(_)) && self.applied.insert(name);
                self.first.insert((client, number), response.clone());
                return check(is_new, "a write is applied once", detail);
            }
        }

        check(!has_changed, "a duplicate changes nothing", detail)
    }
}

//! [`Plan`]: which keys are reverted in which order, and why the others are skipped.
//!
//! `docs/use/history.md` lists what is skipped. The key of a lock is recognised by its end, which
//! is the ID of its lease.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use kv_proto::{Bytes, KeyValue, Range, Revision};

use crate::exact::{self, Later};
use crate::{Difference, History, LostMove, Revisions, Rewrites, is_lock, moves};

/// What the user wants to revert.
#[derive(Debug)]
pub struct Request {
    pub prefix: Vec<u8>,
    /// The parts of the prefix that the user may read. They may overlap.
    pub parts: Vec<Range>,
    pub revisions: Revisions,
    /// The plan ignores later revisions. The guards of its writes detect those.
    pub now: Revision,
    pub rewrites: Rewrites,
    /// The user wants to bypass Kubernetes' API server.
    pub may_write_kubernetes: bool,
    /// The keys that the user wants to keep as they are.
    pub excluded: BTreeSet<Vec<u8>>,
}

/// Why a key is not reverted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The user has asked to skip the key.
    Excluded,
    /// A later revision has written the key.
    Overwritten,
    /// The key may be a lock that has changed hands.
    LeaseChanged,
    /// A lock that returned without its lease would be held for ever.
    LeaseExpired,
    /// The key would return to a lease that belongs to another user.
    ForeignLease,
    /// The holder of a lock may not notice a deletion, and would never release a revived lock.
    Lock,
    /// See [`kubernetes`](crate::kubernetes).
    Kubernetes,
}

#[derive(Debug, Default)]
pub struct Plan {
    /// The keys to revert, in the order of the writes.
    pub steps: Vec<Difference>,
    pub skipped: Vec<(Bytes, Reason)>,
    /// The keys skipped for [`Reason::LeaseExpired`] that keep a newer value without a lease.
    pub stranded: Vec<Bytes>,
}

impl Plan {
    pub fn new<H: History>(history: &H, request: &Request) -> Result<Self, H::Error> {
        let mut plan = Self::collect(history, request)?;

        plan.skip(Reason::Excluded, |step| request.excluded.contains(step.key()));
        if matches!(request.revisions, Revisions::From(_)) {
            plan.skip(Reason::LeaseChanged, has_new_holder);
        }
        plan.skip_expired(history)?;
        plan.skip(Reason::Lock, |step| step.pairs().any(is_lock));
        plan.skip_foreign(history)?;
        if !request.may_write_kubernetes {
            plan.skip(Reason::Kubernetes, |step| history.is_kubernetes_object(step));
        }

        plan.sort();
        Ok(plan)
    }

    /// Returns a plan with every changed key, before the rules for leases and locks apply.
    fn collect<H: History>(history: &H, request: &Request) -> Result<Self, H::Error> {
        let mut plan = Self::default();
        let Revisions::Only(spans) = &request.revisions else {
            let before = request.revisions.before();
            plan.steps = history.differences(&request.prefix, before, request.now)?;
            return Ok(plan);
        };

        let mut changed = BTreeMap::new();
        for part in &request.parts {
            let of_part = exact::changed_keys(history, part, spans, request.now, request.rewrites)?;
            changed.extend(of_part);
        }

        for (key, exact::ChangedKey { difference, later, .. }) in changed {
            match later {
                Later::Untouched if !difference.is_empty() => plan.steps.push(difference),
                Later::Untouched | Later::Reverted => {}
                Later::Overwritten if request.excluded.contains(&*key) => {
                    plan.skipped.push((key, Reason::Excluded));
                }
                Later::Overwritten => plan.skipped.push((key, Reason::Overwritten)),
            }
        }
        Ok(plan)
    }

    /// Removes the steps to which a reason `applies`.
    pub fn skip(&mut self, reason: Reason, applies: impl Fn(&Difference) -> bool) {
        let removed = self.steps.extract_if(.., |step| applies(step));
        self.skipped.extend(removed.map(|step| (step.key().into(), reason)));
    }

    fn skip_expired<H: History>(&mut self, history: &H) -> Result<(), H::Error> {
        let leases: BTreeSet<_> = self.steps.iter().filter_map(Difference::earlier_lease).collect();
        let mut expired = BTreeSet::new();
        for id in leases {
            if !history.has_lease(id)? {
                expired.insert(id);
            }
        }

        let has_expired =
            |step: &Difference| step.earlier_lease().is_some_and(|id| expired.contains(&id));
        self.stranded = self
            .steps
            .iter()
            .filter(|step| has_expired(step))
            .filter_map(|step| step.after.as_ref())
            .filter(|kept| kept.lease.is_none())
            .map(|kept| kept.key.clone())
            .collect();

        self.skip(Reason::LeaseExpired, has_expired);
        Ok(())
    }

    fn skip_foreign<H: History>(&mut self, history: &H) -> Result<(), H::Error> {
        let regained = |step: &Difference| step.earlier_lease().filter(|_| step.regains_lease());
        let examples: BTreeMap<_, _> =
            self.steps.iter().filter_map(|step| Some((regained(step)?, step.key()))).collect();

        let mut foreign = BTreeSet::new();
        for (id, key) in examples {
            if history.is_foreign_lease(id, key)? {
                foreign.insert(id);
            }
        }

        self.skip(Reason::ForeignLease, |step| {
            regained(step).is_some_and(|id| foreign.contains(&id))
        });
        Ok(())
    }

    /// Puts each deletion after the writes of the same value, and the other deletions last.
    ///
    /// Between two transactions, a moved value is then in both places rather than in neither.
    /// Within one transaction, the value moves again, which a later undo can recognise.
    fn sort(&mut self) {
        let restored: HashSet<_> = self
            .steps
            .iter()
            .filter_map(|step| Some(step.before.as_ref()?.value.clone()))
            .collect();

        self.steps.sort_by_cached_key(|step| {
            let value = step.pairs().next().map_or_default(|pair| pair.value.clone());
            let is_discarded = !restored.contains(&value);
            let is_deletion = step.before.is_none();
            (is_discarded, value, is_deletion)
        });
    }

    /// Returns the keys that are skipped for a reason, in ascending order.
    pub fn skipped_for(&self, reason: Reason) -> BTreeSet<&[u8]> {
        self.skipped.iter().filter(|(_, it)| *it == reason).map(|(key, _)| &**key).collect()
    }

    /// Returns the moves of which this plan would revert only the second half.
    pub fn lost_moves<H: History>(
        &self,
        history: &H,
        request: &Request,
    ) -> Result<Vec<LostMove>, H::Error> {
        let skipped: HashSet<_> = self.skipped.iter().map(|(key, _)| &**key).collect();
        let is_restored = |key: &[u8]| key.starts_with(&request.prefix) && !skipped.contains(key);

        moves::lost_moves(history, &request.parts, &request.revisions, &self.steps, is_restored)
    }

    /// Divides the steps into transactions. A step above `max_bytes` gets its own transaction.
    pub fn batches(&self, max_operations: usize, max_bytes: usize) -> Vec<&[Difference]> {
        self.batches_by(max_operations, max_bytes, |pair| pair.value.len())
    }

    /// Like [`batches`](Self::batches), for a [`History`] that abbreviates values.
    pub fn batches_by(
        &self,
        max_operations: usize,
        max_bytes: usize,
        value_bytes: impl Fn(&KeyValue) -> usize,
    ) -> Vec<&[Difference]> {
        let mut batches = Vec::new();
        let mut rest = &self.steps[..];

        while !rest.is_empty() {
            let mut bytes = 0;
            let fitting = rest.iter().take(max_operations).take_while(|step| {
                // The key is also in the guard.
                bytes += 2 * step.key().len() + step.before.as_ref().map_or(0, &value_bytes);
                bytes <= max_bytes
            });

            let (batch, later) = rest.split_at(fitting.count().max(1));
            batches.push(batch);
            rest = later;
        }
        batches
    }
}

/// Returns whether the key was created with a lease, or has passed from one lease to another.
fn has_new_holder(step: &Difference) -> bool {
    let Some(holder) = step.later_lease() else { return false };
    step.before.is_none() || step.earlier_lease().is_some_and(|earlier| earlier != holder)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(key: &str, before: Option<&str>, after: Option<&str>) -> Difference {
        let pair = |value: &str| KeyValue {
            key: key.as_bytes().into(),
            value: value.as_bytes().into(),
            create_revision: Revision::FRESH,
            mod_revision: Revision::FRESH,
            version: 1,
            lease: None,
        };
        Difference { before: before.map(pair), after: after.map(pair) }
    }

    #[test]
    fn a_moved_value_returns_before_its_copy_is_deleted_even_if_that_was_edited() {
        let steps = vec![
            step("new/a", None, Some("x")),
            step("new/b", None, Some("edited")),
            step("old/a", Some("x"), None),
            step("old/b", Some("y"), None),
        ];
        let mut plan = Plan { steps, ..Plan::default() };
        plan.sort();

        let keys: Vec<_> = plan.steps.iter().map(Difference::key).collect();
        assert_eq!(keys, [b"old/a", b"new/a", b"old/b", b"new/b"]);
    }

    #[test]
    fn batches_respect_both_limits_and_omit_no_large_value() {
        let steps =
            ["1", "2", "3", "a value above the limit", "4"].map(|it| step("k", Some(it), None));
        let plan = Plan { steps: steps.into(), ..Plan::default() };

        let sizes: Vec<_> = plan.batches(2, 10).iter().map(|batch| batch.len()).collect();
        assert_eq!(sizes, [2, 1, 1, 1]);
    }
}

//! [`Guard`]: writes the steps of a plan only while the comparison behind that plan still holds.
//!
//! A guard on the changed keys is not enough: two runs that change different keys would both
//! succeed, and leave a mix of their files. A transaction has too few comparisons for every key, so
//! one comparison covers the whole range. That also fails for keys that the file does not govern,
//! such as a lock. The write is then retried. If that keeps failing, only the written keys are
//! guarded, and the others are compared again before the deletions and at the end. The same happens
//! after the first few transactions of a large change, because each visits every key of the range.

use std::collections::{BTreeMap, BTreeSet};

use kv_client::kv_proto::{
    Bytes, Compare, KeyValue, LimitKind, Range, Revision, RpcError, Transaction,
};
use kv_client::{Client, Error, Kv};
use kv_undo::Difference;

use super::compare;
use crate::args::apply::ApplyArgs;
use crate::failure::Failure;
use crate::keys::undo::restore;
use crate::transfer::import::Content;

/// Each further attempt reads the range twice.
const MAX_ATTEMPTS: usize = 4;

/// The number of transactions that compare the whole range. If all did, the work would grow with
/// the square of the keys.
const MAX_COVERING_WRITES: usize = 8;

pub(super) struct Guard {
    range: Range,
    /// The keys of the file, with and without a value.
    wanted: BTreeMap<Vec<u8>, Vec<u8>>,
    skipped: BTreeSet<Vec<u8>>,
    prunes: bool,
    /// No other client has changed a governed key between the comparison and this revision.
    checked: Revision,
    /// False once the range has proven impossible or too expensive to guard.
    covers_range: bool,
    writes: usize,
    /// True once the keys were compared again for the deletions.
    may_delete: bool,
}

impl Guard {
    /// Returns `None` if the file governs no key.
    pub(super) fn new(file: &Content, args: &ApplyArgs, kv: &Kv) -> Result<Option<Self>, Failure> {
        let Some(range) = compare::range(file, args) else { return Ok(None) };
        Ok(Some(Self {
            range,
            wanted: file.values.clone(),
            skipped: file.shape.skipped.clone(),
            prunes: args.prune,
            checked: kv.revision()?,
            covers_range: true,
            writes: 0,
            may_delete: false,
        }))
    }

    /// Returns the range and the revision that the comparison must read.
    pub(super) fn compared(&self) -> Range {
        self.range_at(self.checked)
    }

    /// Writes one transaction, and returns its revision.
    pub(super) fn write(
        &mut self,
        batch: &[Difference],
        kv: &Kv,
        client: &mut Client,
    ) -> Result<Revision, Failure> {
        self.writes += 1;
        self.covers_range &= self.writes <= MAX_COVERING_WRITES;

        if self.covers_range {
            if let Some(revision) = self.write_within_range(batch, kv, client)? {
                self.checked = revision;
                return Ok(revision);
            }

            // A busy neighbour must not block a deployment for ever.
            self.covers_range = false;
        }

        if !self.may_delete && batch.iter().any(|step| step.before.is_none()) {
            self.confirm_before_deletions(batch, kv)?;
            self.may_delete = true;
        }

        let revision = restore::write(batch, client).map_err(Failure::Write)?;
        revision.ok_or_else(|| conflict(&restore::changed_keys(batch, kv)))
    }

    /// After the last write, fails if the result is a mix with an edit that no guard has covered.
    pub(super) fn confirm(&self, kv: &Kv) -> Result<(), Failure> {
        if self.covers_range {
            return Ok(());
        }

        self.expect_file(|_| true, kv)
    }

    /// Fails if another run has overwritten this one, because that run may need the keys. `batch`
    /// has the first deletion, and therefore the last of the puts.
    fn confirm_before_deletions(&self, batch: &[Difference], kv: &Kv) -> Result<(), Failure> {
        let pending: BTreeSet<_> = batch.iter().map(Difference::key).collect();
        self.expect_file(|key| self.wanted.contains_key(key) && !pending.contains(key), kv)
    }

    /// Fails if a governed key for which `counts` is true differs from the file.
    fn expect_file(&self, counts: impl Fn(&[u8]) -> bool, kv: &Kv) -> Result<(), Failure> {
        let stored = self.read(kv.revision()?, kv)?;
        let differs = |pair: &&KeyValue| {
            self.wanted.get(&*pair.key).is_none_or(|value| **value != *pair.value)
        };
        let edited = stored.values().filter(differs).map(|pair| &*pair.key);
        let deleted = self.wanted.keys().map(Vec::as_slice).filter(|it| !stored.contains_key(*it));

        let changed: Vec<_> = edited.chain(deleted).filter(|key| counts(key)).collect();
        if changed.is_empty() { Ok(()) } else { Err(conflict(&changed)) }
    }

    /// Returns `None` if nothing was written, although no governed key is known to have changed.
    fn write_within_range(
        &mut self,
        batch: &[Difference],
        kv: &Kv,
        client: &mut Client,
    ) -> Result<Option<Revision>, Failure> {
        for _ in 0..MAX_ATTEMPTS {
            let Range { key, range_end, .. } = &self.range;
            let guard = Compare::untouched_since(key, self.checked).up_to(range_end);
            let operations: Vec<_> = batch.iter().map(Difference::revert).collect();
            let transaction = Transaction::new([guard], operations);

            let header = match client.with_long_values(|client| client.transaction(&transaction)) {
                Ok(response) if response.reply.succeeded => {
                    return Ok(Some(response.header.revision));
                }
                Ok(response) => response.header,
                Err(error) if is_about_guard(&error) => return Ok(None),
                Err(error) => return Err(Failure::Write(error)),
            };

            match self.changed_keys(header.revision, kv) {
                Ok(changed) if changed.is_empty() => self.checked = header.revision,
                Ok(changed) => {
                    return Err(conflict(&changed.iter().map(|key| &**key).collect::<Vec<_>>()));
                }
                Err(error) if is_about_guard(&error) => return Ok(None),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }

    /// Returns the governed keys that have another value or lease at `revision`.
    fn changed_keys(&self, revision: Revision, kv: &Kv) -> Result<Vec<Bytes>, Error> {
        let mut earlier = self.read(self.checked, kv)?;

        let mut changed = Vec::new();
        for (key, pair) in self.read(revision, kv)? {
            if !(Difference { before: earlier.remove(&key), after: Some(pair) }).is_empty() {
                changed.push(key);
            }
        }
        changed.extend(earlier.into_keys());
        Ok(changed)
    }

    fn read(&self, revision: Revision, kv: &Kv) -> Result<BTreeMap<Bytes, KeyValue>, Error> {
        let mut governed = BTreeMap::new();
        for pair in kv.pairs(self.range_at(revision)) {
            let pair = pair?;
            if self.governs(&pair) {
                governed.insert(pair.key.clone(), pair);
            }
        }
        Ok(governed)
    }

    /// Returns whether the file decides on the key's value, or that the key must not exist.
    fn governs(&self, pair: &KeyValue) -> bool {
        let is_spared = self.skipped.contains(&*pair.key) || compare::protection(pair).is_some();
        self.wanted.contains_key(&*pair.key) || self.prunes && !is_spared
    }

    fn range_at(&self, revision: Revision) -> Range {
        let mut range = self.range.clone();
        range.options.revision = Some(revision);
        range
    }
}

/// Returns whether a guard on single keys would avoid the error.
fn is_about_guard(error: &Error) -> bool {
    match error.rpc_error() {
        Some(RpcError::LimitExceeded { limit, .. }) => limit == LimitKind::TxnVisitedKeys,
        Some(
            RpcError::Compacted { .. } | RpcError::TooLarge { .. } | RpcError::LevelMissing(_),
        ) => true,
        _ => false,
    }
}

fn conflict(keys: &[&[u8]]) -> Failure {
    Failure::Incomplete(format!("{}, and its edit stays", restore::describe_changed(keys)))
}

//! Transactions.
//!
//! A transaction is planned first, and the plan only reads the store. So a transaction that fails
//! leaves no trace. Then all changes of the plan are made in their order.
//!
//! The plan is needed because an operation can fail after others have succeeded, and a change
//! cannot be rolled back once it is in the index and the digest.
//!
//! Every replica is blocked while a transaction runs, so the keys that it visits and the values
//! that it compares are limited. Its reads are not sliced, not even if it changes nothing.
//!
//! A [large deletion](crate::sweep) is planned as a whole, unless another operation sees its keys.

use std::borrow::Cow;
use std::cell::LazyCell;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::{iter, vec};

use kv_proto::LimitKind;
use kv_proto::levels::MIN_FEATURE_LEVEL;
use kv_proto::span::Span;
use kv_proto::{
    Bytes, Compare, Delete, DeleteReply, Direction, LeaseId, Limits, LogCommand, Operation,
    OperationReply, Operator, Put, PutReply, Query, RangeOptions, RangeReply, Revision, RpcError,
    Setting, SortBy, Target, Transaction, TransactionReply, Write,
};

use super::kv::{read_old, successor};
use super::overlay::Overlay;
use super::quota::Growth;
use crate::error::{Failure, StoreError};
use crate::mvcc::key::Key;
use crate::mvcc::keys::KeyHint;
use crate::mvcc::live_key::{KeyAt, LiveKey, key_value};
use crate::mvcc::sweeps::DeletionTarget;
use crate::mvcc::version::LiveVersion;
use crate::old_data::Rules;
use crate::read::pending::{PageLimits, directed, first_of};
use crate::read::{MAX_SORT_BYTES, rank};
use crate::store::{AHEAD, Store};
use crate::value_log::values::Reader;
use crate::value_log::{PutRecord, Record};

/// The maximum number of keys that one transaction may visit. Every replica applies it, and does
/// nothing else meanwhile.
const MAX_VISITED_KEYS: u64 = 1_000_000;

impl Store {
    /// Executes a transaction that changes nothing ([`Transaction::is_read_only`]) on the current
    /// state.
    ///
    /// # Errors
    ///
    /// As [`Transaction::validate`] and [`range`](Self::range).
    pub fn read_transaction(
        &self,
        transaction: &Transaction<'_>,
    ) -> Result<TransactionReply, RpcError> {
        // A read enters no log, so it need not wait until the cluster has reached its level.
        let limits = Rules::at(MIN_FEATURE_LEVEL).command_limits(self.replicated.limits);
        transaction.validate(&limits)?;
        transaction.check_operations(self.settings().limit(Setting::MaxTxnOps))?;
        Plan::new(self, None, &limits).run(transaction).map_err(Failure::of_read)
    }

    /// As [`screen`](Self::screen), for a transaction.
    pub(super) fn screen_transaction(&self, transaction: &Transaction<'_>) -> Result<(), RpcError> {
        let mut plan = Plan::new(self, None, &self.command_limits());
        if plan.run(transaction).is_ok() { plan.check_quotas(Self::screen_put) } else { Ok(()) }
    }

    pub(super) fn transaction(
        &mut self,
        transaction: &Transaction<'_>,
        hint: Option<KeyHint>,
    ) -> Result<TransactionReply, Failure> {
        transaction.check_operations(self.settings().limit(Setting::MaxTxnOps))?;
        let mut plan = Plan::new(self, hint, &self.command_limits());
        let reply = plan.run(transaction)?;

        if self.replicated.quotas.has_closed() {
            plan.check_quotas(Self::check_quota)?;
        }

        let Plan { changes, large, next_sub, .. } = plan;
        let mut large = large.into_iter().peekable();
        let mut changes = Vec::from_iter(changes);
        changes.sort_unstable_by_key(|(_, change)| change.sub);
        if next_sub > 0 {
            self.replicated.revision = self.replicated.revision.next();
        }

        // Make the single changes and the large deletions in the order of their operations.
        for (key, Change { sub, hint, put }) in &changes {
            while let Some(earlier) = large.next_if(|large| large.sub < *sub) {
                self.delete_later(DeletionTarget::Range(earlier.span), earlier.count, earlier.sub);
            }

            let modified = self.replicated.revision;
            let key = key.as_slice();
            let put = put.as_ref().map(|PlannedPut { live, value }| PutRecord {
                created: live.created,
                version: live.version,
                lease: live.lease,
                value,
                shared: None,
            });
            let id = self.index.find_or_insert(key, *hint);
            self.change(id, &Record { modified, sub: *sub, key, put });
        }
        for LargeDeletion { span, count, sub } in large {
            self.delete_later(DeletionTarget::Range(span), count, sub);
        }

        Ok(reply)
    }
}

/// Returns the key that a transaction looks up first. Most look up no other.
pub(crate) fn first_key_of_transaction(command: &[u8]) -> Option<&[u8]> {
    let Ok(LogCommand::Write(write) | LogCommand::Identified(_, write)) =
        LogCommand::decode(command)
    else {
        return None;
    };
    let Write::Transaction(Transaction { compare, then, .. }) = write else { return None };
    compare.first().map(|compare| compare.key).or_else(|| then.first().and_then(key_of_put))
}

fn key_of_put<'t>(operation: &Operation<'t>) -> Option<&'t [u8]> {
    if let Operation::Put(put) = operation { Some(put.key) } else { None }
}

/// The changes and responses of a transaction, as far as it is planned.
struct Plan<'s, 't> {
    /// The store before the transaction.
    store: &'s Store,
    /// The revision that all changes get.
    modified: Revision,
    /// One change for each key: [`Transaction::validate`] has rejected a second one.
    changes: BTreeMap<Key, Change<'t>>,
    /// Indexes `changes` from the first read on. Most transactions never need it.
    overlay: Option<Overlay>,
    /// The deletions whose keys are not in `changes`, in their order.
    large: Vec<LargeDeletion<'t>>,
    /// The number of changes of both kinds.
    next_sub: u32,
    /// Where the next key probably is.
    hint: Option<KeyHint>,
    budget: Budget,
}

struct LargeDeletion<'t> {
    span: Span<'t>,
    count: usize,
    /// The place of its first key among the changes.
    sub: u32,
}

struct Change<'t> {
    /// Its place among the changes.
    sub: u32,
    hint: Option<KeyHint>,
    /// `None` for a deletion.
    put: Option<PlannedPut<'t>>,
}

struct PlannedPut<'t> {
    live: LiveVersion,
    value: Cow<'t, [u8]>,
}

impl<'s, 't> Plan<'s, 't> {
    fn new(store: &'s Store, hint: Option<KeyHint>, limits: &Limits) -> Self {
        Self {
            store,
            modified: store.replicated.revision.next(),
            changes: BTreeMap::new(),
            overlay: None,
            large: Vec::new(),
            next_sub: 0,
            hint,
            budget: Budget::of(limits),
        }
    }

    fn run(&mut self, transaction: &Transaction<'t>) -> Result<TransactionReply, Failure> {
        let mut succeeded = true;
        for compares in transaction.compare.chunks(AHEAD) {
            let mut hints = self.look_ahead(compares.iter().map(|compare| compare.key));
            for compare in compares {
                self.hint = hints.next().or(self.hint);
                succeeded = succeeded && self.holds(compare)?;
            }
        }

        let branch = if succeeded { &transaction.then } else { &transaction.otherwise };
        let mut replies = Vec::with_capacity(branch.len());
        for operations in branch.chunks(AHEAD) {
            let mut hints = self.look_ahead(operations.iter().filter_map(key_of_put));
            for operation in operations {
                replies.push(match operation {
                    Operation::Put(put) => {
                        self.hint = hints.next().or(self.hint);
                        OperationReply::Put(self.put(put)?)
                    }
                    Operation::Delete(delete) => OperationReply::Delete(self.delete(delete)?),
                    Operation::Range(query) => OperationReply::Range(self.range(query)?),
                    Operation::Transaction(inner) => OperationReply::Transaction(self.run(inner)?),
                    _ => return Err(unknown().into()),
                });
            }
        }

        Ok(TransactionReply::new(succeeded, replies))
    }

    /// Rejects a put that its prefix forbids, unless the transaction makes room for it there.
    /// Otherwise, nobody could undo the change that has filled the prefix.
    fn check_quotas(
        &self,
        check_put: fn(&Store, &[u8], usize) -> Result<(), RpcError>,
    ) -> Result<(), RpcError> {
        let growth = LazyCell::new(|| self.growth());
        for (key, change) in &self.changes {
            if let Some(put) = &change.put
                && let Err(rejection) = check_put(self.store, key.as_slice(), put.value.len())
                && growth.enlarges_prefix_of(key.as_slice())
            {
                return Err(rejection);
            }
        }
        Ok(())
    }

    fn growth(&self) -> Growth<'s> {
        let index = &self.store.index;
        let mut growth = Growth::new(self.store);

        for (key, change) in &self.changes {
            let key = key.as_slice();
            if let Some(old) = index.find_near(key, &mut None) {
                growth.remove(&old);
            }
            if let Some(put) = &change.put {
                growth.add(key, put.value.len());
            }
        }

        // Replicas differ in which deletions they take for large, so those must count the same.
        for old in self.large.iter().flat_map(|large| index.live(large.span)) {
            growth.remove(&old);
        }
        growth
    }

    /// Returns a hint for each of these keys if there are several, as [`Store::look_ahead`] does.
    fn look_ahead<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]> + Clone,
    ) -> vec::IntoIter<KeyHint> {
        if keys.clone().nth(1).is_none() {
            return vec::IntoIter::default();
        }
        self.store.index.hints(&keys.collect::<Vec<_>>()).into_iter()
    }

    /// Returns whether a comparison holds for the store before the transaction.
    fn holds(&mut self, compare: &Compare<'_>) -> Result<bool, Failure> {
        let store = self.store;
        let operator = compare.operator;
        if let Target::LastChange(revision) = compare.target {
            let is_changed = self.is_changed_since(compare, revision)?;
            return Ok(operator.admits(is_changed.cmp(&false)));
        }

        let values = store.values.reader();
        // The iterator of a range takes kilobytes, so it stays in place.
        let found: &mut dyn Iterator<Item = LiveKey<'_>> =
            match Span::parse(compare.key, compare.range_end)? {
                Span::One(key) => &mut store.index.find_near(key, &mut self.hint).into_iter(),
                span => &mut store.index.live(span),
            };

        let mut found = found.peekable();
        if found.peek().is_none() {
            // A missing key has no value to compare, so that no operator holds for it.
            let numbers = numbers(compare.target, None);
            return Ok(numbers.is_some_and(|(number, target)| operator.admits(number.cmp(&target))));
        }

        for found in found {
            self.budget.visit()?;
            let ordering = match (numbers(compare.target, Some(&found)), compare.target) {
                (Some((number, target)), _) => number.cmp(&target),
                // Saves reading the value: any difference has the same result.
                (None, Target::Value(target))
                    if matches!(operator, Operator::Equal | Operator::NotEqual)
                        && found.live.value_bytes as usize != target.len() =>
                {
                    Ordering::Less
                }
                (None, Target::Value(target)) => {
                    self.budget.load(found.live)?;
                    (*found.value(&values)?).cmp(target)
                }
                (None, _) => return Err(unknown().into()),
            };
            if !operator.admits(ordering) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether any key of a comparison was put or deleted after `revision`.
    fn is_changed_since(
        &mut self,
        compare: &Compare<'_>,
        revision: Revision,
    ) -> Result<bool, Failure> {
        let store = self.store;
        let revision = store.readable_everywhere(revision)?;
        let compacted = store.compacted_everywhere();
        let span = Span::parse(compare.key, compare.range_end)?;

        for (modified, exists) in store.index.last_changes(span) {
            // Some replicas have forgotten an earlier deletion, and all must account for the same.
            if exists || modified > compacted {
                self.budget.visit()?;
            }
            if modified > revision {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Plans a put. It sees the store before the transaction, because nothing else in its branch
    /// changes the same key.
    fn put(&mut self, put: &Put<'t>) -> Result<PutReply, Failure> {
        let store = self.store;
        store.check_lease(put.lease)?;
        let old = store.index.find_near(put.key, &mut self.hint);
        if let (None, Some(old)) = (put.value, old) {
            // A short put can keep a long value, and so copy it.
            self.budget.load(old.live)?;
        }

        let (prev, kept) = read_old(put, old, &store.values.reader())?;
        if let Some(prev) = &prev {
            self.budget.add_to_reply(prev.key.len() + prev.value.len())?;
        }

        let value = match (put.value, kept) {
            (Some(value), _) => Cow::Borrowed(value),
            (None, kept) => Cow::Owned(kept.unwrap_or_default().to_vec()),
        };
        let PutRecord { created, version, lease, .. } =
            successor(put, old.map(|old| old.live), self.modified, &value)?;
        // Values are shorter than requests, and those than 4 GiB.
        let value_bytes = u32::try_from(value.len()).unwrap_or(u32::MAX);
        let live = LiveVersion { created, version, lease, value_bytes };
        self.change(put.key, Some(PlannedPut { live, value }));
        Ok(PutReply { prev })
    }

    /// Plans a deletion of all keys in a range that no earlier operation has deleted.
    fn delete(&mut self, delete: &Delete<'t>) -> Result<DeleteReply, Failure> {
        let store = self.store;
        let span = Span::parse(delete.key, delete.range_end)?;
        self.plan_singly(span);

        // A large range is planned as a whole if no pair is returned, and none has changed yet.
        if !delete.prev
            && !delete.range_end.is_empty()
            && let count = store.index.count(span)
            && store.defers(count)
            && self.changes.range::<[u8], _>(span.bounds()).next().is_none()
        {
            self.budget.visit_all(count as u64)?;
            self.large.push(LargeDeletion { span, count, sub: self.next_sub });
            // The budget limits the count.
            self.next_sub += u32::try_from(count).unwrap_or_default();
            return Ok(DeleteReply { deleted: count as u64, prev: Vec::new() });
        }

        let values = store.values.reader();
        let mut reply = DeleteReply::default();
        for found in store.index.live(span) {
            self.budget.visit()?;
            if self.changes.contains_key(found.key) {
                continue;
            }

            reply.deleted += 1;
            if delete.prev {
                self.budget.add_to_reply(found.pair_bytes())?;
                reply.prev.push(found.to_key_value(found.value(&values)?));
            }
            self.change(found.key, None);
        }
        Ok(reply)
    }

    fn change(&mut self, key: &[u8], put: Option<PlannedPut<'t>>) {
        let hint = self.hint.filter(|_| put.is_some());
        self.insert(key, Change { sub: self.next_sub, hint, put });
        // There are fewer changes than visited keys and operations.
        self.next_sub += 1;
    }

    #[inline]
    fn insert(&mut self, key: &[u8], change: Change<'t>) {
        if let Some(overlay) = &mut self.overlay {
            change.add_to(overlay, key, self.store);
        }
        self.changes.insert(key.into(), change);
    }

    /// Replaces the large deletions that overlap `span` by a change for each of their keys.
    fn plan_singly(&mut self, span: Span<'_>) {
        let first = |(Span::One(key) | Span::Between(key, _) | Span::From(key))| key;
        let overlaps = |large: &mut LargeDeletion<'t>| {
            large.span.contains(first(span)) || span.contains(first(large.span))
        };
        for large in self.large.extract_if(.., overlaps).collect::<Vec<_>>() {
            for (sub, found) in (large.sub..).zip(self.store.index.live(large.span)) {
                self.insert(found.key, Change { sub, hint: None, put: None });
            }
        }
    }

    /// Reads a range as the operations before this one left it, or at the revision that it names.
    fn range(&mut self, query: &Query) -> Result<RangeReply, Failure> {
        if let Some(revision) = query.range.options.revision {
            return self.range_at(revision, query);
        }

        self.plan_singly(query.range.span()?);
        let Self { store, modified, changes, overlay, budget, .. } = self;
        let Query { range, filters, .. } = query;
        let options = &range.options;
        let span = range.span()?;

        let overlay = &*overlay.get_or_insert_with(|| {
            let mut overlay = Overlay::default();
            for (key, change) in &*changes {
                change.add_to(&mut overlay, key.as_slice(), store);
            }
            overlay
        });

        let count = overlay.count(span, &store.index) as u64;
        let mut reply = RangeReply { count, ..RangeReply::default() };
        if options.count_only {
            return Ok(reply);
        }

        let limits = PageLimits {
            max_pairs: options.limit.map_or(usize::MAX, |limit| limit as usize),
            max_bytes: options.max_bytes.map_or(usize::MAX, |bytes| bytes as usize),
            keys_only: options.keys_only,
        };
        let max_pairs = limits.max_pairs.min(budget.reply_pairs);
        let stored = overlay.remaining(span, |span| store.index.live(span));
        let planned = |key| changes.get::<Key>(key)?.put.as_ref();
        let puts = overlay.puts(span).filter_map(|key| Some((key.as_slice(), planned(key)?)));
        let mut pairs = Vec::new();
        for pair in merged(stored, puts, *modified) {
            budget.visit()?;
            if filters.admit(pair.live.created, pair.modified) {
                pairs.push(pair);
            }
            // The first pair that is left out is enough, unless a later one may come before it.
            if pairs.len() > max_pairs && options.is_by_key_ascending() {
                break;
            }
        }

        let values = store.values.reader();
        let mut reply_bytes = 0;
        for pair in in_order(pairs, options, max_pairs, &values, budget)? {
            let value_bytes = if limits.keys_only { 0 } else { pair.live.value_bytes as usize };
            let pair_bytes = pair.key.len() + value_bytes;
            reply_bytes += pair_bytes;
            if !limits.admit(reply.kvs.len(), reply_bytes) {
                reply.more = true;
                reply.next_key = options.is_by_key_ascending().then(|| pair.key.into());
                break;
            }

            budget.add_to_reply(pair_bytes)?;
            let value = if limits.keys_only { Bytes::default() } else { pair.value(&values)? };
            reply.kvs.push(key_value(pair.key, pair.modified, pair.live, value));
        }
        Ok(reply)
    }

    /// Reads a range at a revision before the transaction.
    fn range_at(&mut self, revision: Revision, query: &Query) -> Result<RangeReply, Failure> {
        let Self { store, budget, .. } = self;
        let Query { range, filters, .. } = query;
        let revision = store.readable_everywhere(revision)?;
        // A page that is not the whole range may have to count the rest of it.
        budget.visit_all(store.index.count(range.span()?) as u64)?;

        let asked = PageLimits::of(&range.options, &store.replicated.limits);
        let limits = PageLimits {
            max_pairs: asked.max_pairs.min(budget.reply_pairs),
            max_bytes: asked.max_bytes.min(budget.reply_bytes),
            ..asked
        };
        let pending = store.pending_at(revision, range, filters, limits, |found| {
            budget.visit()?;
            Ok(budget.read(found)?)
        })?;
        let reply = pending.complete()?;

        let is_limited = range.options.limit.or(range.options.max_bytes).is_some();
        if reply.more && !is_limited {
            return Err(reply_too_large().into());
        }
        for kv in &reply.kvs {
            budget.add_to_reply(kv.key.len() + kv.value.len())?;
        }
        Ok(reply)
    }
}

impl Change<'_> {
    /// Adds this change of `key` to the overlay. `store` is the one before the transaction.
    fn add_to(&self, overlay: &mut Overlay, key: &[u8], store: &Store) {
        match &self.put {
            Some(put) => overlay.put(key, put.live.created == store.replicated.revision.next()),
            None => overlay.delete(key, &store.index),
        }
    }
}

/// A pair as an operation of the transaction sees it.
#[derive(Clone, Copy)]
struct Visible<'p> {
    key: &'p [u8],
    modified: Revision,
    live: &'p LiveVersion,
    value: Value<'p>,
}

#[derive(Clone, Copy)]
enum Value<'p> {
    /// The transaction has put it.
    Planned(&'p [u8]),
    Stored(LiveKey<'p>),
}

impl Visible<'_> {
    fn value(&self, values: &Reader<'_>) -> Result<Bytes, StoreError> {
        match self.value {
            Value::Planned(value) => Ok(value.into()),
            Value::Stored(found) => found.value(values),
        }
    }
}

/// Returns the pairs that exist after these puts, in key order, like `stored` and `puts`.
fn merged<'p>(
    stored: impl Iterator<Item = LiveKey<'p>>,
    puts: impl Iterator<Item = (&'p [u8], &'p PlannedPut<'p>)>,
    modified: Revision,
) -> impl Iterator<Item = Visible<'p>> {
    let mut stored = stored.peekable();
    let mut puts = puts.peekable();

    iter::from_fn(move || {
        let next_stored = stored.peek().map(|found| found.key);
        let put = puts.next_if(|(key, _)| next_stored.is_none_or(|next| *key <= next));
        let Some((key, PlannedPut { live, value })) = put else {
            let found = stored.next()?;
            let LiveKey { key, modified, live, .. } = found;
            return Some(Visible { key, modified, live, value: Value::Stored(found) });
        };

        // The put takes the place of the stored pair.
        stored.next_if(|found| found.key == key);
        Some(Visible { key, modified, live, value: Value::Planned(value) })
    })
}

/// Sorts the pairs as `options` ask for. Returns at least the first `max_pairs` and one more, if
/// they exist.
fn in_order<'p>(
    mut pairs: Vec<Visible<'p>>,
    options: &RangeOptions,
    max_pairs: usize,
    values: &Reader<'_>,
    budget: &mut Budget,
) -> Result<Vec<Visible<'p>>, Failure> {
    let direction = options.direction;
    match options.sort_by {
        SortBy::Key => {
            if direction == Direction::Descending {
                pairs.reverse();
            }
            Ok(pairs)
        }
        SortBy::Value => {
            let with_value = |pair: Visible<'p>| {
                budget.load(pair.live)?;
                Ok((pair.value(values)?, pair))
            };
            let ranked = pairs.into_iter().map(with_value).collect::<Result<_, Failure>>()?;
            Ok(first_by_rank(ranked, direction, max_pairs))
        }
        sort_by => {
            let with_rank = |pair: Visible<'p>| (rank(pair.modified, pair.live, sort_by), pair);
            Ok(first_by_rank(pairs.into_iter().map(with_rank).collect(), direction, max_pairs))
        }
    }
}

fn first_by_rank<R: Ord>(
    ranked: Vec<(R, Visible<'_>)>,
    direction: Direction,
    max_pairs: usize,
) -> Vec<Visible<'_>> {
    let compare = |(one, a): &(R, Visible<'_>), (other, b): &(R, Visible<'_>)| {
        directed(direction, one.cmp(other)).then_with(|| a.key.cmp(b.key))
    };
    first_of(ranked, max_pairs, compare).into_iter().map(|(_, pair)| pair).collect()
}

/// Returns the number that a comparison is about, and its target. `None` if it is about the value.
fn numbers(target: Target<'_>, found: Option<&LiveKey<'_>>) -> Option<(u64, u64)> {
    let live = found.map(|found| found.live);
    // All numbers of a missing key are 0.
    Some(match target {
        Target::Version(target) => (live.map_or(0, |live| live.version), target),
        Target::CreateRevision(target) => (live.map_or(0, |live| live.created.get()), target.get()),
        Target::ModRevision(target) => {
            (found.map_or(0, |found| found.modified.get()), target.get())
        }
        Target::Lease(target) => {
            (live.and_then(|live| live.lease).map_or(0, LeaseId::get), target.get())
        }
        _ => return None,
    })
}

/// How much work and how large a response a transaction may still cause.
struct Budget {
    keys: u64,
    value_bytes: u64,
    reply_pairs: usize,
    reply_bytes: usize,
}

impl Budget {
    fn of(limits: &Limits) -> Self {
        Self {
            keys: MAX_VISITED_KEYS,
            value_bytes: MAX_SORT_BYTES,
            reply_pairs: limits.max_reply_pairs as usize,
            // A single pair always fits.
            reply_bytes: limits.max_reply_bytes.max(limits.max_key_bytes + limits.max_value_bytes)
                as usize,
        }
    }

    /// Counts a visited key against the limit.
    fn visit(&mut self) -> Result<(), RpcError> {
        self.visit_all(1)
    }

    /// Counts this number of visited keys against the limit.
    fn visit_all(&mut self, keys: u64) -> Result<(), RpcError> {
        let left = self.keys.checked_sub(keys);
        self.keys = left.ok_or_else(|| LimitKind::TxnVisitedKeys.reached(MAX_VISITED_KEYS))?;
        Ok(())
    }

    /// Accounts for a pair of an old revision. What was superseded since may have to be read from
    /// the disk. Some replicas have it in memory, but all must account for the same.
    fn read(&mut self, found: &KeyAt<'_>) -> Result<(), RpcError> {
        const MIN_BYTES: usize = 4 << 10;
        match found {
            KeyAt::Latest(_) => Ok(()),
            KeyAt::Superseded { .. } => self.load_bytes(found.pair_bytes().max(MIN_BYTES)),
        }
    }

    /// Accounts for a value that is loaded to compare or to keep it.
    fn load(&mut self, live: &LiveVersion) -> Result<(), RpcError> {
        self.load_bytes(live.value_bytes as usize)
    }

    fn load_bytes(&mut self, bytes: usize) -> Result<(), RpcError> {
        let left = self.value_bytes.checked_sub(bytes as u64);
        self.value_bytes = left.ok_or_else(|| LimitKind::TxnLoadedBytes.reached(MAX_SORT_BYTES))?;
        Ok(())
    }

    /// Accounts for a pair in the response.
    fn add_to_reply(&mut self, bytes: usize) -> Result<(), RpcError> {
        let left = self.reply_pairs.checked_sub(1).zip(self.reply_bytes.checked_sub(bytes));
        (self.reply_pairs, self.reply_bytes) = left.ok_or_else(reply_too_large)?;
        Ok(())
    }
}

fn reply_too_large() -> RpcError {
    LimitKind::TxnReplyBytes.reached(Limits::default().max_reply_bytes.into())
}

/// `kv-proto` may name more than this release of the store was built for.
fn unknown() -> RpcError {
    RpcError::malformed("a transaction with an unknown operation or comparison")
}

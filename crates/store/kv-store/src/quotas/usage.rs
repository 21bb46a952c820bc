//! [`Usage`]: this replica's counts of the limited prefixes, and the states that they call for.

use std::collections::{BTreeMap, BTreeSet};

use kv_proto::quota::{Fullness, MAX_CHILDREN, PrefixState, QuotaRule};
use kv_proto::span::Span;

use super::marks::Marks;
use super::table::{QuotaTable, Scope};
use crate::apply::less_margin;
use crate::mvcc::index::{Index, pair_size_bytes};
use crate::mvcc::key::Key;

/// The maximum number of states in one command.
const MAX_DUE: usize = 256;

/// A prefix is also full once its keys take this multiple of the memory that is left. So one prefix
/// can take four fifths of the memory, and several together still leave some to the small ones.
const MEMORY_SHARE_FACTOR: u64 = 4;

/// The memory that is left counts in steps of this fraction of the limit, because each change costs
/// a review of all prefixes.
const MEMORY_STEP_DIVISOR: u64 = 128;

#[derive(Debug, Default)]
pub(crate) struct Usage {
    /// One for each rule, by its prefix.
    tallies: BTreeMap<Vec<u8>, Tally>,
    /// The rules that are being counted, each with the lowest key that its tally still lacks.
    cursors: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The prefixes that call for another state than the table has, each with that state.
    due: BTreeMap<Vec<u8>, PrefixState>,
    /// One for each prefix that the table has as full by its size, once it is counted.
    marks: BTreeMap<Vec<u8>, Marks>,
    /// The memory that the keys leave, and at least one step.
    free_memory_bytes: Option<u64>,
}

/// The keys of one rule.
#[derive(Debug, Default)]
pub(super) struct Tally {
    is_per_child: bool,
    /// The keys that are in no child.
    pub(super) own: Count,
    /// No child in here is empty.
    pub(super) children: BTreeMap<Vec<u8>, Count>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Count {
    pub(super) bytes: u64,
    pub(super) keys: u64,
    /// The memory of the keys in the index.
    memory_bytes: u64,
}

impl Count {
    /// Replaces a pair of the size `old` with one of the size `new`. `None` is a missing key.
    fn replace(&mut self, key: &[u8], old: Option<u64>, new: Option<u64>) {
        let memory = |pair: Option<u64>| pair.map_or(0, |_| Key::memory_bytes(key));
        self.memory_bytes = self.memory_bytes + memory(new) - memory(old);
        self.bytes = self.bytes + new.unwrap_or(0) - old.unwrap_or(0);
        self.keys = self.keys + u64::from(new.is_some()) - u64::from(old.is_some());
    }
}

impl Tally {
    fn replace(&mut self, scope: Scope<'_>, key: &[u8], old: Option<u64>, new: Option<u64>) {
        if !scope.is_child() {
            self.own.replace(key, old, new);
        } else if let Some(count) = self.children.get_mut(scope.prefix) {
            count.replace(key, old, new);
            if count.keys == 0 {
                self.children.remove(scope.prefix);
            }
        } else {
            self.children.entry(scope.prefix.to_vec()).or_default().replace(key, old, new);
        }
    }

    /// Returns the count of a prefix and the number of its children.
    pub(super) fn of(&self, scope: Scope<'_>) -> (Count, u64) {
        if scope.is_child() {
            (self.children.get(scope.prefix).copied().unwrap_or_default(), 0)
        } else {
            (self.own, self.child_count())
        }
    }

    pub(super) fn child_count(&self) -> u64 {
        self.children.len() as u64
    }
}

impl Usage {
    #[inline]
    pub(crate) fn is_counting(&self) -> bool {
        !self.cursors.is_empty()
    }

    pub(super) fn tally(&self, rule: &QuotaRule) -> Option<&Tally> {
        self.tallies.get(&rule.prefix)
    }

    /// Begins to count the rules that have gained or lost keys since the last call.
    pub(crate) fn follow_rules(&mut self, table: &QuotaTable) {
        let shapes = table.rules().map(|rule| (&rule.prefix, rule.is_per_child));
        let counted = self.tallies.iter().map(|(prefix, tally)| (prefix, tally.is_per_child));
        let changed = &shapes.collect::<BTreeSet<_>>() ^ &counted.collect();
        let changed: Vec<_> = changed.into_iter().map(|(prefix, _)| prefix.clone()).collect();

        for prefix in changed {
            self.tallies.remove(&prefix);
            self.cursors.remove(&prefix);

            // The keys of a rule come from the enclosing one, and return to it.
            let enclosing = prefix.split_last().and_then(|(_, shorter)| table.rule_of(shorter));
            for rule in table.rule_of(&prefix).into_iter().chain(enclosing) {
                self.recount(rule);
            }
        }
        self.marks.retain(|prefix, _| table.state(prefix).fullness > Fullness::Open);
        self.review_all(table);
    }

    /// Notes how much memory the current keys and leases leave of their limit.
    pub(super) fn follow_memory(&mut self, table: &QuotaTable, free_bytes: u64, limit_bytes: u64) {
        let step_bytes = (limit_bytes / MEMORY_STEP_DIVISOR).max(1);
        let free_bytes = free_bytes.max(step_bytes);
        if self.free_memory_bytes.is_none_or(|noted| noted.abs_diff(free_bytes) >= step_bytes) {
            self.free_memory_bytes = Some(free_bytes);
            self.review_all(table);
        }
    }

    fn memory_share_bytes(&self) -> Option<u64> {
        Some(self.free_memory_bytes?.saturating_mul(MEMORY_SHARE_FACTOR))
    }

    /// Returns whether the memory keeps a prefix closed, so that a higher limit would not help.
    pub(crate) fn lacks_memory(&self, scope: Scope<'_>) -> bool {
        let used = self.tally(scope.rule).map(|tally| tally.of(scope).0.memory_bytes);
        used.zip(self.memory_share_bytes()).is_some_and(|(used, share)| used >= less_margin(share))
    }

    /// Returns the step that this replica would enforce as the leader, beyond that of the log.
    pub(super) fn step(&self, scope: Scope<'_>) -> Fullness {
        self.marks.get(scope.prefix).map_or_default(|marks| marks.step)
    }

    /// Returns the size up to which a put may enlarge a pair of this size, if that is limited.
    pub(crate) fn allowance(&self, scope: Scope<'_>, key: &[u8], bytes: u64) -> Option<u64> {
        self.marks.get(scope.prefix)?.allowance(key, bytes)
    }

    fn recount(&mut self, rule: &QuotaRule) {
        let tally = Tally { is_per_child: rule.is_per_child, ..Tally::default() };
        self.tallies.insert(rule.prefix.clone(), tally);
        self.cursors.insert(rule.prefix.clone(), rule.prefix.clone());
    }

    /// Notes a change of a key, with the lengths of its values. `None` is a missing key.
    #[inline(never)]
    pub(crate) fn note(
        &mut self,
        table: &QuotaTable,
        key: &[u8],
        old_bytes: Option<u32>,
        new_bytes: Option<u32>,
    ) {
        let Some(scope) = table.scope(key) else { return };
        let rule = scope.rule;
        // The count will find the key as it is by then.
        if self.cursors.get(&rule.prefix).is_some_and(|next| key >= next.as_slice()) {
            return;
        }

        let Some(tally) = self.tallies.get_mut(&rule.prefix) else { return };
        let size = |value_bytes: u32| pair_size_bytes(key, value_bytes as usize);
        let old = old_bytes.map(size);
        let new = new_bytes.map(size);
        if let Some(marks) = self.marks.get_mut(scope.prefix) {
            marks.note(key, old, new);
        }

        let children = tally.child_count();
        tally.replace(scope, key, old, new);

        if tally.child_count() != children {
            self.review(table, Scope { prefix: &rule.prefix, rule });
        }
        self.review(table, scope);
    }

    /// Adds up to `keys` keys to the tallies that are incomplete. No sweep may be unfinished.
    pub(super) fn count(&mut self, table: &QuotaTable, index: &Index, mut keys: usize) {
        while keys > 0
            && let Some((prefix, next)) = self.cursors.pop_first()
            && let Some(tally) = self.tallies.get_mut(&prefix)
        {
            let live = index.live(Span::From(&next));
            let mut live = live.take_while(|found| found.key.starts_with(&prefix));
            for found in live.by_ref().take(keys) {
                keys -= 1;
                // The key may belong to a rule with a longer prefix.
                if let Some(scope) = table.scope(found.key).filter(|it| it.rule.prefix == prefix) {
                    let size = pair_size_bytes(found.key, found.live.value_bytes as usize);
                    tally.replace(scope, found.key, None, Some(size));
                }
            }

            match live.next() {
                Some(found) => _ = self.cursors.insert(prefix.clone(), found.key.to_vec()),
                None => self.review_rule(table, &prefix),
            }
        }
    }

    /// Returns the next states to propose.
    pub(super) fn due(&self) -> Vec<(Vec<u8>, PrefixState)> {
        self.due.iter().take(MAX_DUE).map(|(prefix, state)| (prefix.clone(), *state)).collect()
    }

    pub(crate) fn review_all(&mut self, table: &QuotaTable) {
        self.due.clear();
        for rule in table.rules() {
            self.review_rule(table, &rule.prefix);
        }
    }

    fn review_rule(&mut self, table: &QuotaTable, prefix: &[u8]) {
        let tally = self.tallies.get(prefix);
        let children: Vec<_> = tally.iter().flat_map(|it| it.children.keys()).cloned().collect();

        // A child that is closed may have no key left.
        let all = children.iter().map(Vec::as_slice).chain(table.closed_under(prefix));
        for scope in all.chain([prefix]).filter_map(|prefix| table.scope(prefix)) {
            self.review(table, scope);
        }
    }

    /// Finds out whether a prefix is due for another state.
    pub(crate) fn review(&mut self, table: &QuotaTable, scope: Scope<'_>) {
        let current = table.state(scope.prefix);
        let wanted = self.wanted(table, scope, current);

        if wanted != current && table.can_close(scope) {
            self.due.insert(scope.prefix.to_vec(), wanted);
        } else {
            self.due.remove(scope.prefix);
        }
    }

    /// Returns the state that the count of a prefix calls for.
    fn wanted(
        &mut self,
        table: &QuotaTable,
        scope: Scope<'_>,
        current: PrefixState,
    ) -> PrefixState {
        let Some((count, children)) = self.tally(scope.rule).map(|it| it.of(scope)) else {
            return current;
        };

        // An incomplete count is too low, so it can close a prefix, but not open it. The margin
        // keeps a prefix at its limit from flooding the log with changes, but a new limit was never
        // reached.
        let is_complete = !self.cursors.contains_key(&scope.rule.prefix);
        let has_margin = !table.is_outdated(scope.prefix);
        let reaches = |used: u64, limit: Option<u64>, has_reached: bool| {
            limit.is_some_and(|limit| {
                let is_near = has_margin && used >= less_margin(limit);
                used >= limit || has_reached && (!is_complete || is_near)
            })
        };

        let QuotaRule { max_bytes, max_keys, .. } = *scope.rule;
        let was_full = current.fullness > Fullness::Open;
        let mut is_full = reaches(count.bytes, max_bytes, was_full);
        let mut has_max_keys = reaches(count.keys, max_keys, current.has_max_keys);

        // Values are not in memory, so either state stops its growth. But each needs its limit.
        let share_bytes = self.memory_share_bytes();
        if max_keys.is_some() {
            has_max_keys |= reaches(count.memory_bytes, share_bytes, current.has_max_keys);
        } else {
            is_full |= reaches(count.memory_bytes, share_bytes, was_full);
        }

        let fullness = if let Some(limit_bytes) = max_bytes
            && (is_full && was_full && is_complete)
        {
            self.follow_growth(scope.prefix, current.fullness, limit_bytes, count.bytes)
        } else {
            self.marks.remove(scope.prefix);
            if is_full { current.fullness.max(Fullness::Full) } else { Fullness::Open }
        };
        let has_max_children = reaches(children, Some(MAX_CHILDREN), current.has_max_children);
        PrefixState::new(fullness, has_max_keys, has_max_children)
    }

    /// Returns the step that the log should give a full prefix of this size.
    fn follow_growth(
        &mut self,
        prefix: &[u8],
        logged: Fullness,
        limit_bytes: u64,
        bytes: u64,
    ) -> Fullness {
        if let Some(marks) = self.marks.get_mut(prefix)
            && marks.limit_bytes == limit_bytes
        {
            return marks.follow(bytes, logged);
        }

        // A new limit begins with the first step, and so does a restart.
        self.marks.insert(prefix.to_vec(), Marks::new(limit_bytes, bytes));
        Fullness::Full
    }
}

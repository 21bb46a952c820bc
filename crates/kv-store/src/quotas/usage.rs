//! [`Usage`]: this replica's counts of the limited prefixes, and the states that they call for.

use std::collections::{BTreeMap, BTreeSet};

use kv_proto::quota::{Fullness, MAX_CHILDREN, PrefixState, QuotaRule};
use kv_proto::span::Span;

use super::table::{QuotaTable, Scope};
use crate::apply::less_margin;
use crate::mvcc::index::{Index, pair_size_bytes};

/// The maximum number of states in one command.
const MAX_DUE: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Usage {
    /// One for each rule, by its prefix.
    tallies: BTreeMap<Vec<u8>, Tally>,
    /// The rules that are being counted, each with the lowest key that its tally still lacks.
    cursors: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The prefixes that call for another state than the table has, each with that state.
    due: BTreeMap<Vec<u8>, PrefixState>,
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
}

impl Count {
    /// Replaces a pair of the size `old` with one of the size `new`. `None` is a missing key.
    fn replace(&mut self, old: Option<u64>, new: Option<u64>) {
        self.bytes = self.bytes + new.unwrap_or(0) - old.unwrap_or(0);
        self.keys = self.keys + u64::from(new.is_some()) - u64::from(old.is_some());
    }
}

impl Tally {
    fn replace(&mut self, scope: Scope<'_>, old: Option<u64>, new: Option<u64>) {
        if !scope.is_child() {
            self.own.replace(old, new);
        } else if let Some(count) = self.children.get_mut(scope.prefix) {
            count.replace(old, new);
            if count.keys == 0 {
                self.children.remove(scope.prefix);
            }
        } else {
            self.children.entry(scope.prefix.to_vec()).or_default().replace(old, new);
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
        self.review_all(table);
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
        let children = tally.child_count();
        tally.replace(scope, old_bytes.map(size), new_bytes.map(size));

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
                    tally.replace(scope, None, Some(size));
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
    fn wanted(&self, table: &QuotaTable, scope: Scope<'_>, current: PrefixState) -> PrefixState {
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

        let steps = [(Fullness::Sealed, 2), (Fullness::Overfull, 1), (Fullness::Full, 0)];
        let step = steps.into_iter().find(|(step, extra_quarters)| {
            let extended = |limit: u64| limit.saturating_add(limit / 4 * extra_quarters);
            reaches(count.bytes, scope.rule.max_bytes.map(extended), current.fullness >= *step)
        });
        PrefixState::new(
            step.map_or(Fullness::Open, |(step, _)| step),
            reaches(count.keys, scope.rule.max_keys, current.has_max_keys),
            reaches(children, Some(MAX_CHILDREN), current.has_max_children),
        )
    }
}

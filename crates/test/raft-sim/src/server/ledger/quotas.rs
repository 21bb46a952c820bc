//! The rules of quotas by prefix. Unlike a node, this model knows the exact usage at every entry.
//!
//! 1. No key is created under a prefix that is closed, unless the entry makes room for it.
//! 2. Once a leader has applied and counted the entry that fills a prefix, only the entries that
//!    are in its log by then may create further keys there. This is the bound of the overshoot.
//! 3. In the end, a prefix is closed at its limit, and open well below it.
//!
//! Keys have one byte, so no prefix has children. The tests of the store cover those.

use std::collections::BTreeMap;

use kv_proto::quota::{Fullness, PrefixState, PrefixUsage, QuotaRule};
use kv_proto::{KeyValue, Principal, Revision};
use kv_store::{Position, Store};

use crate::server::Tally;
use crate::violation::{Checked, check};

/// What a pair counts for besides its key and its value.
const OVERHEAD_BYTES: u64 = 48;

fn size_bytes(pair: &KeyValue) -> u64 {
    (pair.key.len() + pair.value.len()) as u64 + OVERHEAD_BYTES
}

#[derive(Debug, Default)]
pub(in crate::server) struct QuotaModel {
    prefixes: BTreeMap<Vec<u8>, Prefix>,
}

#[derive(Debug)]
struct Prefix {
    rule: QuotaRule,
    bytes: u64,
    keys: u64,
    is_open: bool,
    state: PrefixState,
    /// The index since which it is open although it is full.
    overdue_since: Option<u64>,
    /// The end of a leader's log when that leader knew of this.
    last_in_flight: Option<Position>,
}

impl Prefix {
    /// Returns whether the usage has reached this share of a limit.
    fn reaches(&self, percent: u64) -> bool {
        let uses = [(self.bytes, self.rule.max_bytes), (self.keys, self.rule.max_keys)];
        uses.iter().any(|(used, limit)| limit.is_some_and(|it| used * 100 >= it * percent))
    }

    fn check_creation(&self, at: Position, tally: &mut Tally) -> Checked {
        let detail = || format!("{at:?} creates one in {self:?}");
        check(self.is_open, "no key is created under a closed prefix", detail)?;

        if self.overdue_since.is_some() {
            tally.reach("keys created beyond a quota");
        }
        let is_late =
            self.last_in_flight.is_some_and(|it| it.term == at.term && it.index < at.index);
        check(!is_late, "a prefix exceeds its quota only by the writes in flight", detail)
    }
}

impl QuotaModel {
    /// Checks the last entry of the single copy, which has followed the revision `before`.
    pub(super) fn observe(
        &mut self,
        copy: &Store,
        before: Revision,
        pairs: &[KeyValue],
        tally: &mut Tally,
    ) -> Checked {
        let at = copy.position();
        for pair in pairs.iter().filter(|pair| pair.create_revision > before) {
            if let Some(prefix) = self.limited_prefix(&pair.key)
                && self.has_grown(&prefix, pairs)
            {
                self.prefixes[&prefix].check_creation(at, tally)?;
            }
        }

        let mut earlier = std::mem::take(&mut self.prefixes);
        for PrefixUsage { rule, state, .. } in copy.quota_report(Principal::Node).prefixes {
            let old = earlier.remove(&rule.prefix).filter(|old| old.rule == rule);
            // A state outlives the limit that it was about, until the leader replaces it.
            let is_open = (state.fullness == Fullness::Open || rule.max_bytes.is_none())
                && (!state.has_max_keys || rule.max_keys.is_none());
            if old.as_ref().is_some_and(|old| old.is_open != is_open) {
                tally.reach(if is_open { "prefixes opened" } else { "prefixes closed" });
            }

            let overdue_since = old.as_ref().and_then(|old| old.overdue_since);
            let last_in_flight = old.and_then(|old| old.last_in_flight);
            let prefix =
                Prefix { rule, bytes: 0, keys: 0, is_open, state, overdue_since, last_in_flight };
            self.prefixes.insert(prefix.rule.prefix.clone(), prefix);
        }

        self.count(pairs, at.index);
        Ok(())
    }

    /// Returns whether a prefix has grown in the unit that has closed it, or in any limited unit
    /// if it is open.
    fn has_grown(&self, name: &[u8], pairs: &[KeyValue]) -> bool {
        let before = &self.prefixes[name];
        let is_counted = |pair: &&KeyValue| self.limited_prefix(&pair.key).as_deref() == Some(name);
        let counted = pairs.iter().filter(is_counted);

        let has_more_keys = counted.clone().count() as u64 > before.keys;
        let has_more_bytes = counted.map(size_bytes).sum::<u64>() > before.bytes;

        let Prefix { rule, is_open, state, .. } = before;
        let limits_keys = rule.max_keys.is_some() && (*is_open || state.has_max_keys);
        let limits_bytes =
            rule.max_bytes.is_some() && (*is_open || state.fullness > Fullness::Open);
        (limits_keys && has_more_keys) || (limits_bytes && has_more_bytes)
    }

    fn count(&mut self, pairs: &[KeyValue], index: u64) {
        for pair in pairs {
            if let Some(name) = self.limited_prefix(&pair.key)
                && let Some(prefix) = self.prefixes.get_mut(&name)
            {
                prefix.bytes += size_bytes(pair);
                prefix.keys += 1;
            }
        }

        for prefix in self.prefixes.values_mut() {
            if prefix.is_open && prefix.reaches(100) {
                prefix.overdue_since.get_or_insert(index);
            } else {
                prefix.overdue_since = None;
                prefix.last_in_flight = None;
            }
        }
    }

    fn limited_prefix(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.prefixes.keys().rfind(|prefix| key.starts_with(prefix)).cloned()
    }

    /// Notes that a leader has counted the entries up to `applied`, and its log ends at `last`.
    pub(in crate::server) fn note_leader(&mut self, applied: u64, last: Position) {
        for prefix in self.prefixes.values_mut() {
            let is_known = prefix.overdue_since.is_some_and(|since| since <= applied);
            if is_known && prefix.last_in_flight.is_none_or(|earlier| earlier.term < last.term) {
                prefix.last_in_flight = Some(last);
            }
        }
    }

    /// Returns whether the states and the counts of a store are those that the keys call for.
    pub(in crate::server) fn is_settled(&self, store: &Store) -> bool {
        let counted = store.quota_report(Principal::Node).prefixes;
        let counted = counted.iter().map(|usage| (usage.bytes, usage.keys));

        let is_right = |it: &Prefix| if it.is_open { !it.reaches(100) } else { it.reaches(95) };
        self.prefixes.values().all(is_right)
            && counted.eq(self.prefixes.values().map(|prefix| (prefix.bytes, prefix.keys)))
    }
}

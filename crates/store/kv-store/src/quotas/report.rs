//! The usage of the limited prefixes, for people and for metrics.

use std::cmp::Reverse;

use kv_proto::quota::{PrefixUsage, QuotaReport, QuotaRule, QuotaSummary};
use kv_proto::{Principal, prefix_end};

use super::table::Scope;
use super::usage::Count;
use crate::auth::Need;
use crate::store::Store;

/// The maximum number of children in a report. With the longest prefixes and the maximum number of
/// rules, a report still fits into the metadata of one frame.
const MAX_LISTED_CHILDREN: usize = 750;

/// A limited prefix with its count.
#[derive(Clone, Copy)]
struct Row<'a> {
    scope: Scope<'a>,
    count: Count,
    children: u64,
}

impl Row<'_> {
    fn bytes(&self) -> Option<(u64, u64)> {
        Some((self.count.bytes, self.scope.rule.max_bytes?))
    }

    fn keys(&self) -> Option<(u64, u64)> {
        Some((self.count.keys, self.scope.rule.max_keys?))
    }
}

impl Store {
    pub fn quota_summary(&self) -> QuotaSummary {
        let table = &self.replicated.quotas;
        // The prefix of a rule for each child usually has no keys of its own, and never will.
        let in_use = || self.rows().filter(|it| it.count.keys > 0 || !it.scope.rule.is_per_child);
        let sum = |limit: fn(&QuotaRule) -> Option<u64>| {
            in_use().filter_map(|row| limit(row.scope.rule)).fold(0, u64::saturating_add)
        };
        let parents = self.rows().filter(|row| row.scope.rule.is_per_child);

        QuotaSummary {
            rules: table.rules().count() as u64,
            full_prefixes: table.closed_under(b"").count() as u64,
            allotted_bytes: sum(|rule| rule.max_bytes),
            allotted_keys: sum(|rule| rule.max_keys),
            fullest_bytes: self.rows().filter_map(|row| row.bytes()).max_by_key(|it| share(*it)),
            fullest_keys: self.rows().filter_map(|row| row.keys()).max_by_key(|it| share(*it)),
            most_children: parents.map(|row| row.children).max(),
        }
    }

    /// Returns the usage of the limited prefixes that `principal` may read in full.
    pub fn quota_report(&self, principal: Principal) -> QuotaReport {
        let visible = self.rows().filter(|row| self.may_read_prefix(principal, row.scope.prefix));
        let (mut children, mut rows): (Vec<_>, Vec<_>) =
            visible.partition(|it| it.scope.is_child());

        let mut report = QuotaReport::default();
        report.omitted = children.len().saturating_sub(MAX_LISTED_CHILDREN) as u64;
        report.is_counting = self.is_counting_usage();

        children.sort_by_cached_key(|it| Reverse(it.bytes().map(share).max(it.keys().map(share))));
        children.truncate(MAX_LISTED_CHILDREN);
        rows.append(&mut children);
        rows.sort_by_key(|row| row.scope.prefix);

        report.prefixes = rows.into_iter().map(|row| self.describe_row(row)).collect();
        report
    }

    /// Returns the usage of the limited prefix that the keys under `folder` count for, if
    /// `principal` may read it in full.
    pub fn quota_of(&self, principal: Principal, folder: &[u8]) -> Option<PrefixUsage> {
        let scope = self.replicated.quotas.scope(folder)?;
        let (count, children) = self.local.usage.tally(scope.rule)?.of(scope);

        let row = Row { scope, count, children };
        self.may_read_prefix(principal, scope.prefix).then(|| self.describe_row(row))
    }

    /// Returns the prefix of every rule, and each child that has keys.
    fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        let rules = self.replicated.quotas.rules();
        let tallies = rules.filter_map(|rule| Some((rule, self.local.usage.tally(rule)?)));

        tallies.flat_map(|(rule, tally)| {
            let row = move |prefix, count, children| Row {
                scope: Scope { prefix, rule },
                count,
                children,
            };
            let own = row(rule.prefix.as_slice(), tally.own, tally.child_count());
            let children = tally.children.iter();
            children.map(move |(prefix, count)| row(prefix.as_slice(), *count, 0)).chain([own])
        })
    }

    fn describe_row(&self, row: Row<'_>) -> PrefixUsage {
        let mut usage = PrefixUsage::default();
        usage.prefix = row.scope.prefix.to_vec();
        usage.rule = row.scope.rule.clone();
        usage.bytes = row.count.bytes;
        usage.keys = row.count.keys;
        usage.children = row.children;
        usage.state = self.replicated.quotas.state(row.scope.prefix);
        usage.state.fullness = usage.state.fullness.max(self.local.usage.step(row.scope));
        usage
    }

    fn may_read_prefix(&self, principal: Principal, prefix: &[u8]) -> bool {
        // No key is below a single zero byte.
        let first = if prefix.is_empty() { b"\0" } else { prefix };
        self.authorize(principal, Need::Read(first, &prefix_end(prefix))).is_ok()
    }
}

/// Returns a number that orders prefixes by how full they are. No limit is 0.
fn share((used, limit): (u64, u64)) -> u128 {
    (u128::from(used) << 32) / u128::from(limit)
}

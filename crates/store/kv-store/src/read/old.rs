//! Reads at an earlier revision in one step: of a single key, or for a transaction.
//!
//! The charges and failures of such a read decide the results of log entries. They must not change,
//! or replicas of different releases would diverge.

use kv_proto::{Filters, Range, RangeReply, Revision, SortBy};

use super::check_sortable;
use super::page::Page;
use super::pending::{PageLimits, PendingRange, Selection};
use crate::error::Failure;
use crate::mvcc::live_key::KeyAt;
use crate::store::Store;

impl Store {
    /// Returns the pairs of a range at `revision`, which must be readable. Calls `charge` for each
    /// key that the reply may have, and stops if that fails.
    ///
    /// Which keys existed is known in memory. The metadata of a superseded version is in its record
    /// only. So everything that depends on it, such as a filter, is left to
    /// [`PendingRange::complete`].
    pub(crate) fn pending_at(
        &self,
        revision: Revision,
        range: &Range,
        filters: &Filters,
        limits: PageLimits,
        mut charge: impl FnMut(&KeyAt<'_>) -> Result<(), Failure>,
    ) -> Result<PendingRange, Failure> {
        let span = range.span()?;
        let options = &range.options;
        let found = || self.index.at(span, revision, &self.links);

        if options.count_only {
            let count = self.count_at(span, revision);
            return Ok(PendingRange::of(RangeReply { count, ..RangeReply::default() }));
        }

        // In key order and without filters, the read stops as soon as the page is full.
        if options.is_by_key_ascending() && *filters == Filters::default() {
            let mut page = Page::new(limits, self.values.reader());
            for next in found() {
                if !page.admits(next.size_bytes(limits.keys_only)) {
                    return Ok(page.finish(self.count_at(span, revision), Some(next.key())));
                }
                charge(&next)?;
                page.push_at(&next);
            }
            let count = page.len() as u64;
            return Ok(page.finish(count, None));
        }

        // Otherwise collect every pair, and leave the filters and the sort to a `Selection`.
        let needs_values = options.sort_by == SortBy::Value;
        let keys_only = limits.keys_only && !needs_values;
        let limits_of_all = PageLimits { keys_only, ..PageLimits::NONE };
        let mut page = Page::new(limits_of_all, self.values.reader());
        let mut unread = Vec::new();
        let mut sorted_bytes = 0;
        for found in found() {
            charge(&found)?;
            if needs_values || matches!(found, KeyAt::Superseded { .. }) {
                sorted_bytes += found.size_bytes(keys_only) as u64;
                check_sortable(sorted_bytes)?;
                page.push_at(&found);
                unread.push(None);
            } else {
                unread.push(page.push_without_value(&found));
            }
        }

        let selection = Selection {
            filters: *filters,
            sort_by: options.sort_by,
            direction: options.direction,
            limits,
            unread,
        };
        let count = page.len() as u64;
        Ok(page.finish(count, None).select(selection))
    }
}

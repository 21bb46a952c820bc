//! Quotas by prefix: what is replicated, what is counted, and how the two meet.
//!
//! A *limited prefix* is the prefix of a rule, or one of its children if the rule applies to each.
//! Every key belongs to at most one.
//!
//! * `table` has the rules and the states of the limited prefixes. Only the log changes it.
//! * `usage` counts the keys of each prefix, and finds the states that the counts call for. The
//!   leader proposes those, as it does an alarm.
//! * `report` shows both to people. `apply::quota` rejects the writes.
//!
//! Every limited prefix is counted, and one whose state the table could not hold cannot grow.
//!
//! Invariant: **no entry's result depends on a count.** A replica counts a large prefix in slices,
//! and subtracts a large deletion as it sweeps, so counts differ between replicas. To make them
//! agree, one entry would have to visit all of those keys, and stall every other client. The price
//! is that a prefix closes only behind the writes that are in the log already.

mod report;
mod table;
mod usage;

pub use self::report::QuotaSummary;
pub(crate) use self::table::{MAX_CLOSED, QuotaTable, Scope};
pub(crate) use self::usage::Usage;

use kv_proto::ClusterCommand;

use crate::store::Store;

impl Store {
    /// Returns true if any prefix is limited.
    #[inline]
    pub fn has_quota_rules(&self) -> bool {
        self.replicated.quotas.has_rules()
    }

    /// Returns whether [`count_usage`](Self::count_usage) has work to do.
    #[inline]
    pub fn is_counting_usage(&self) -> bool {
        self.local.usage.is_counting()
    }

    /// Counts up to `keys` further keys, after the store was opened or a rule has changed.
    pub fn count_usage(&mut self, keys: usize) {
        // A sweep subtracts keys that the index hides already. If the count passed one of them, it
        // would be subtracted without having been added.
        if !self.index.is_sweeping() {
            self.local.usage.count(&self.replicated.quotas, &self.index, keys);
        }
    }

    /// Returns the command that opens and closes prefixes as their usage calls for, if any does.
    pub fn due_prefix_states(&self) -> Option<ClusterCommand> {
        let due = self.local.usage.due();
        (!due.is_empty()).then_some(ClusterCommand::PrefixStates(due))
    }
}

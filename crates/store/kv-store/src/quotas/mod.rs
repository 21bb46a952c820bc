//! Quotas by prefix: what is replicated, what is counted, and how the two meet.
//!
//! A *limited prefix* is the prefix of a rule, or one of its children if the rule applies to each.
//! Every key belongs to at most one.
//!
//! * `table` has the rules and the states of the limited prefixes. Only the log changes it.
//! * `usage` counts the keys of each prefix, and finds the states that the counts call for. The
//!   leader proposes those, as it does an alarm.
//! * `marks` measures the growth of a full prefix.
//! * `report` shows all that to people. `apply::quota` rejects the writes.
//!
//! Every limited prefix is counted, and one whose state the table could not hold cannot grow.
//!
//! Invariant: **no entry's result depends on a count.** A replica counts a large prefix in slices,
//! and subtracts a large deletion as it sweeps, so counts differ between replicas. To make them
//! agree, one entry would have to visit all of those keys, and stall every other client. The price
//! is that a prefix closes only behind the writes that are in the log already. Before a write
//! enters the log, the leader [screens](Store::screen) it, and may use its counts for that.

mod marks;
mod report;
mod table;
mod usage;

pub(crate) use self::marks::SMALL_STEP_BYTES;
pub use self::table::QuotaTable;
pub(crate) use self::table::{MAX_CLOSED, Scope};
pub(crate) use self::usage::Usage;

use std::sync::Arc;

use kv_proto::ClusterCommand;

use crate::store::Store;

impl Store {
    /// The rules and the states. A change replaces the `Arc` if a clone of it exists.
    pub fn quotas(&self) -> &Arc<QuotaTable> {
        &self.replicated.quotas
    }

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

    /// Counts up to `keys` further keys, after the store was opened or a rule has changed. Also
    /// notes how much memory is left for the prefixes.
    pub fn count_usage(&mut self, keys: usize) {
        let limit_bytes = self.memory_limit_bytes();
        let free_bytes = limit_bytes.saturating_sub(self.current_memory_bytes());
        self.local.usage.follow_memory(&self.replicated.quotas, free_bytes, limit_bytes);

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

//! [`PendingRenewals`]: keeps a slow commit from using up the TTL of a lease.
//!
//! Leases expire by the store's clock. The leader advances that clock: it *counts* the time that
//! elapses, and proposes it in [ticks](super::ticks). Time that is not counted ages no lease.
//!
//! A lease lives from the moment when its grant or renewal is proposed, but many holders schedule
//! the next renewal only when they have the response. So the leader counts at most a third of the
//! TTL until the entry is committed. Commits that are faster than that do not affect the clock.

use std::collections::VecDeque;
use std::time::Duration;

use raft_core::Index;

/// The commit of a renewal takes at most this fraction of the TTL. Holders usually wait for another
/// third, which leaves the last one for the network.
const TTL_PARTS: u64 = 3;

/// The grants and renewals that a leader has proposed, and that are not committed.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingRenewals {
    /// All time that this leader has counted.
    counted: Duration,
    /// The shortest TTL that this event loop iteration grants or renews. The index of that entry is
    /// not known yet.
    proposed_ttl_millis: Option<u64>,
    /// Both fields ascend, so the first limit is the strictest.
    limits: VecDeque<Limit>,
}

#[derive(Clone, Copy, Debug)]
struct Limit {
    /// The limit applies until this entry is committed.
    index: Index,
    max_counted: Duration,
}

impl PendingRenewals {
    pub(super) fn is_empty(&self) -> bool {
        self.limits.is_empty()
    }

    /// Notes a grant or renewal of this event loop iteration.
    pub(super) fn add(&mut self, ttl_millis: u64) {
        let shortest = self.proposed_ttl_millis.unwrap_or(u64::MAX);
        self.proposed_ttl_millis = Some(shortest.min(ttl_millis));
    }

    /// Ends an event loop iteration, after which the log ends at `last`: adds a limit for its
    /// grants and renewals, and removes the limits of committed entries.
    pub(super) fn follow_log(&mut self, last: Index, committed: Index) {
        if let Some(ttl_millis) = self.proposed_ttl_millis.take() {
            let max_counted = self.counted + Duration::from_millis(ttl_millis / TTL_PARTS);

            // An earlier limit that is no stricter has become redundant.
            while self.limits.pop_back_if(|limit| limit.max_counted >= max_counted).is_some() {}
            if self.limits.back().is_none_or(|limit| limit.index < last) {
                self.limits.push_back(Limit { index: last, max_counted });
            }
        }

        while self.limits.pop_front_if(|limit| limit.index <= committed).is_some() {}
    }

    /// Counts as much of `elapsed` as the limits allow, and returns that part.
    pub(super) fn count(&mut self, elapsed: Duration) -> Duration {
        let allowed = match self.limits.front() {
            Some(limit) => elapsed.min(limit.max_counted.saturating_sub(self.counted)),
            None => elapsed,
        };

        self.counted += allowed;
        allowed
    }
}

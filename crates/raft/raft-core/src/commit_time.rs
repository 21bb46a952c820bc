//! [`CommitTime`]: how long a majority needs to store an entry.
//!
//! A leader's waits for a disk are measured against this time. A sync of one second is a stall if
//! the other disks need a millisecond. If all disks are that slow, no other leader would do better.
//!
//! The time is a maximum that decays. A quiet leader may forget that the disks are slow, because
//! its next write measures them again before the wait for its own disk expires. The deadline of a
//! transfer is set in advance, so a transfer assumes at least the shorter of the last two times.

use core::time::Duration;

use crate::types::{Index, Time};

/// How many commit times a wait for a disk may take. One write can need several syncs.
const ALLOWED_COMMITS: u32 = 4;

/// The limit of that allowance. A leader's hung disk may itself be why nothing commits, because a
/// lagging follower needs entries from that disk.
const MAX_ALLOWANCE: Duration = Duration::from_secs(20);

/// Without commits, the maximum decays at this interval, which halves it in about a minute.
const DECAY_INTERVAL: Duration = Duration::from_secs(10);

/// The recent commit latency, from one sampled entry at a time.
///
/// Sampling at heartbeats costs a write nothing. A cluster that commits within a heartbeat interval
/// has a commit time of zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct CommitTime {
    sample: Option<Sample>,
    /// The commit index at the previous heartbeat.
    commit: Index,
    /// The maximum latency, which decays with commits and with time.
    longest: Duration,
    decayed_at: Time,
    /// The last two latencies, however old they are. The newer one is first.
    latest: [Option<Duration>; 2],
}

/// The entry that is being timed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Sample {
    index: Index,
    first_seen_at: Time,
    /// For how long the entry was seen to be uncommitted.
    waited: Duration,
}

impl CommitTime {
    /// Notes the leader's progress at a heartbeat.
    pub(crate) fn observe(&mut self, now: Time, commit: Index, last: Index) {
        let has_committed = commit > self.commit;
        self.commit = commit;

        if has_committed || now.since(self.decayed_at) >= DECAY_INTERVAL {
            self.longest -= self.longest / 8;
            self.decayed_at = now;
        }

        if let Some(sample) = self.sample.as_mut().filter(|sample| sample.index > commit) {
            sample.waited = now.since(sample.first_seen_at);
            self.longest = self.longest.max(sample.waited);
            return;
        }

        if has_committed {
            let latency = self.sample.map_or(Duration::ZERO, |sample| sample.waited);
            self.latest = [Some(latency), self.latest[0]];
        }
        let next = Sample { index: last, first_seen_at: now, waited: Duration::ZERO };
        self.sample = (last > commit).then_some(next);
    }

    /// Returns how much longer than an election timeout the leader waits for its own disk.
    ///
    /// This may decay to zero on slow disks too: while the next write waits for a slow majority,
    /// the allowance grows faster than the wait.
    pub(crate) fn own_disk_allowance(&self) -> Duration {
        allowance_for(self.longest)
    }

    /// Returns the allowance for a wait whose deadline is set in advance, such as a transfer.
    ///
    /// Such a wait cannot measure the disks again. So it forgets a single stall, but not a latency
    /// that both of the last commits had.
    pub(crate) fn allowance(&self) -> Duration {
        let usual = self.latest.into_iter().flatten().min().unwrap_or_default();
        allowance_for(self.longest.max(usual))
    }
}

fn allowance_for(latency: Duration) -> Duration {
    latency.saturating_mul(ALLOWED_COMMITS).min(MAX_ALLOWANCE)
}

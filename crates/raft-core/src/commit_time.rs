//! [`CommitTime`]: how long a majority needs to store an entry.
//!
//! A leader's waits for a disk are measured against this time. A sync of one second is a stall if
//! the other disks need a millisecond. If all disks are that slow, no other leader would do better.

use core::time::Duration;

use crate::types::{Index, Time};

/// How many commit times a wait for a disk may take. One write can need several syncs.
const ALLOWED_COMMITS: u32 = 4;

/// The limit of that allowance. A leader's hung disk may itself be why nothing commits, because a
/// lagging follower needs entries from that disk.
const MAX_ALLOWANCE: Duration = Duration::from_secs(20);

/// The recent maximum of the commit latency, from one sampled entry at a time.
///
/// Sampling at heartbeats costs a write nothing. A cluster that commits within a heartbeat interval
/// has a commit time of zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct CommitTime {
    /// The entry that is being timed, and when it was first seen.
    sample: Option<(Index, Time)>,
    /// The commit index at the previous heartbeat.
    commit: Index,
    longest: Duration,
}

impl CommitTime {
    /// Notes the leader's progress at a heartbeat.
    pub(crate) fn observe(&mut self, now: Time, commit: Index, last: Index) {
        // Only commits make the leader forget, because an idle cluster has not become any faster.
        if commit > self.commit {
            self.commit = commit;
            self.longest -= self.longest / 8;
        }

        match self.sample {
            Some((index, since)) if index > commit => {
                self.longest = self.longest.max(now.since(since));
            }
            _ => self.sample = (last > commit).then_some((last, now)),
        }
    }

    /// Returns how much longer than an election timeout a wait for a disk may take.
    pub(crate) fn allowance(&self) -> Duration {
        self.longest.saturating_mul(ALLOWED_COMMITS).min(MAX_ALLOWANCE)
    }
}

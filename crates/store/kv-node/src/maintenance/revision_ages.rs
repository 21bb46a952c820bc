//! [`RevisionAges`]: finds the revisions that were superseded long enough ago to be removed.
//!
//! The store has no wall clock, so that all replicas behave the same. The leader's clock decides,
//! and a command in the log names the revision. After a restart, a node has no record and waits for
//! the full time.

use std::collections::VecDeque;
use std::time::Duration;

use kv_proto::Revision;
use raft_core::Time;

/// The maximum number of samples in the retention time.
const PARTS: u32 = 64;

/// The time between two samples for a retention of a few minutes. Each sample leads to a
/// compaction, which costs every member a sync of its log.
const SHORT_INTERVAL: Duration = Duration::from_secs(15);

/// Which revision was the current one at which time: at most [`PARTS`] + 2 samples, oldest first.
#[derive(Debug, Default)]
pub(super) struct RevisionAges(VecDeque<(Time, Revision)>);

impl RevisionAges {
    /// Records the current revision. Returns the oldest one that was current within the last
    /// `keep`, or an earlier one. Zero keeps all revisions for ever.
    pub(super) fn note(
        &mut self,
        now: Time,
        current: Revision,
        keep: Duration,
    ) -> Option<Revision> {
        if keep.is_zero() {
            return None;
        }

        if self.0.back().is_none_or(|(at, _)| now.since(*at) >= sample_interval(keep)) {
            self.0.push_back((now, current));
        }

        // The latest old sample stays: this node may not lead now, or its compaction may be lost.
        let old_samples = self.0.partition_point(|(at, _)| now.since(*at) >= keep);
        let latest_old = old_samples.checked_sub(1)?;
        self.0.drain(..latest_old);
        self.0.front().map(|(_, revision)| *revision)
    }
}

/// Returns the time between two samples. A revision is removed late by at most that time.
fn sample_interval(keep: Duration) -> Duration {
    SHORT_INTERVAL.clamp(keep / PARTS, keep / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEEP: Duration = Duration::from_secs(64);

    fn note(ages: &mut RevisionAges, second: u64, revision: u64, keep: Duration) -> Option<u64> {
        let now = Time::ZERO + Duration::from_secs(second);
        ages.note(now, Revision::new(revision), keep).map(Revision::get)
    }

    #[test]
    fn a_revision_is_returned_when_it_was_superseded_for_long_enough() {
        let ages = &mut RevisionAges::default();
        let keep = Duration::from_mins(64);

        for minute in 0..1000 {
            let expected = (minute >= 64).then(|| minute - 64 + 10);
            assert_eq!(note(ages, 60 * minute, 10 + minute, keep), expected, "{minute}");
            assert!(ages.0.len() <= PARTS as usize + 2);
        }
        assert_eq!(note(ages, 60 * 2000, 1020, keep), Some(1009));
    }

    #[test]
    fn a_short_retention_does_not_cause_a_compaction_for_each_write() {
        let ages = &mut RevisionAges::default();
        let keep = Duration::from_mins(1);

        let mut compactions: Vec<_> =
            (0..120).filter_map(|second| note(ages, second, 100 + second, keep)).collect();
        compactions.dedup();

        assert_eq!(compactions, [100, 115, 130, 145]);
    }

    #[test]
    fn a_revision_is_returned_again_until_the_time_changes() {
        let ages = &mut RevisionAges::default();
        assert_eq!([0, 64, 66].map(|it| note(ages, it, 5, KEEP)), [None, Some(5), Some(5)]);
        assert_eq!(note(ages, 68, 5, Duration::from_hours(1)), None);
    }

    #[test]
    fn zero_keeps_all_revisions() {
        let ages = &mut RevisionAges::default();
        assert_eq!([0, 3600].map(|it| note(ages, it, it + 5, Duration::ZERO)), [None, None]);
    }
}

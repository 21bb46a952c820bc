//! [`RevisionAges`]: finds the revisions that were superseded long enough ago to be removed.
//!
//! The store has no wall clock, so that all replicas behave the same. The leader's clock decides,
//! and a command in the log names the revision. After a restart, a node has no record and waits for
//! the full time.

use std::collections::VecDeque;
use std::time::Duration;

use kv_proto::Revision;
use raft_core::Time;

/// The number of samples in the retention time. A revision is removed late by at most one such
/// part.
const PARTS: u32 = 64;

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

        if self.0.back().is_none_or(|(at, _)| now.since(*at) >= keep / PARTS) {
            self.0.push_back((now, current));
        }

        // The latest old sample stays: this node may not lead now, or its compaction may be lost.
        let old_samples = self.0.partition_point(|(at, _)| now.since(*at) >= keep);
        let latest_old = old_samples.checked_sub(1)?;
        self.0.drain(..latest_old);
        self.0.front().map(|(_, revision)| *revision)
    }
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
        for second in 0..1000 {
            let expected = (second >= 64).then(|| second - 64 + 10);
            assert_eq!(note(ages, second, 10 + second, KEEP), expected, "{second}");
            assert!(ages.0.len() <= PARTS as usize + 2);
        }
        assert_eq!(note(ages, 2000, 1020, KEEP), Some(1009));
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

//! [`RevisionAges`]: finds the revisions that were superseded long enough ago to be removed.
//!
//! The store has no clock, so that all replicas behave the same. The leader's clock decides, and a
//! command in the log names the revision. Every node records the ages, so that a new leader can
//! continue at once. After a restart, a node has no record and waits for the full time.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use kv_proto::Revision;

/// The number of samples in the retention time. A revision is removed late by at most one such
/// part.
const PARTS: u32 = 64;

/// Records which revision was the current one at which time.
#[derive(Debug)]
pub(crate) struct RevisionAges {
    keep: Duration,
    /// At most [`PARTS`] + 2, oldest first.
    samples: VecDeque<(Instant, Revision)>,
    /// The revisions before this one are old enough.
    expired: Revision,
    /// The revisions before this one are known to be removed.
    removed: Revision,
}

impl RevisionAges {
    /// Creates a record for revisions that can be read for `keep` after they were superseded. Zero
    /// keeps them for ever.
    pub(crate) fn new(keep: Duration) -> Self {
        Self { keep, samples: VecDeque::new(), expired: Revision::FRESH, removed: Revision::FRESH }
    }

    /// Sets how long revisions can be read from now on.
    pub(crate) fn keep(&mut self, keep: Duration) {
        if keep != self.keep {
            // It may be too young for the new time.
            self.expired = self.removed;
        }
        self.keep = keep;
    }

    /// Records the current revision. Returns the oldest revision that must be kept, until that is
    /// [confirmed](Self::confirm): this node may not lead now, or its compaction may fail.
    pub(crate) fn note(&mut self, now: Instant, current: Revision) -> Option<Revision> {
        if self.keep.is_zero() {
            return None;
        }
        let is_due = |(at, _): &(Instant, Revision)| now.duration_since(*at) >= self.keep / PARTS;
        if self.samples.back().is_none_or(is_due) {
            self.samples.push_back((now, current));
        }
        let is_old = |(at, _): &mut (Instant, Revision)| now.duration_since(*at) >= self.keep;
        while let Some((_, revision)) = self.samples.pop_front_if(is_old) {
            self.expired = revision;
        }
        (self.expired > self.removed).then_some(self.expired)
    }

    /// Notes that the revisions before this one are removed.
    pub(crate) fn confirm(&mut self, oldest: Revision) {
        self.removed = oldest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_is_returned_when_it_was_superseded_for_long_enough() {
        let (start, keep) = (Instant::now(), Duration::from_secs(64));
        let mut ages = RevisionAges::new(keep);
        let at = |second| start + Duration::from_secs(second);
        for second in 0..64 {
            assert_eq!(ages.note(at(second), Revision::new(10 + second)), None, "{second}");
        }
        assert_eq!(ages.note(at(64), Revision::new(74)), Some(Revision::new(10)));
        assert_eq!(ages.note(at(65), Revision::new(75)), Some(Revision::new(11)));
        assert_eq!(ages.note(at(200), Revision::new(80)), Some(Revision::new(75)));
    }

    #[test]
    fn nothing_is_returned_after_its_removal_and_nothing_without_writes() {
        let start = Instant::now();
        let mut ages = RevisionAges::new(Duration::from_secs(64));
        let mut given = Vec::new();
        for second in 0..1000 {
            let current = Revision::new(5 + second.min(100) / 50);
            let oldest = ages.note(start + Duration::from_secs(second), current);
            given.extend(oldest.inspect(|oldest| ages.confirm(*oldest)));
            assert!(ages.samples.len() <= PARTS as usize + 2);
        }
        assert_eq!(given, [5, 6, 7].map(Revision::new));
    }

    #[test]
    fn a_revision_is_returned_again_until_it_is_removed_or_the_time_changes() {
        let (start, last) = (Instant::now(), Revision::new(5));
        let mut ages = RevisionAges::new(Duration::from_secs(64));
        let at = |second| start + Duration::from_secs(second);
        assert_eq!([0, 64, 66].map(|it| ages.note(at(it), last)), [None, Some(last), Some(last)]);
        ages.keep(Duration::from_hours(1));
        assert_eq!(ages.note(at(68), last), None);
    }

    #[test]
    fn zero_keeps_all_revisions() {
        let (start, mut ages) = (Instant::now(), RevisionAges::new(Duration::ZERO));
        assert_eq!(ages.note(start, Revision::new(5)), None);
        assert_eq!(ages.note(start + Duration::from_hours(1), Revision::new(9)), None);
    }
}

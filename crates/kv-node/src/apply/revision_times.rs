//! [`RevisionTimes`]: which revision was the current one at which time, for `--since`.
//!
//! The store has no wall clock, so each node keeps this record by itself, and only in memory.

use std::time::Duration;

use kv_proto::Revision;
use raft_core::Time;

/// Changes within this time share a sample.
const RESOLUTION: Duration = Duration::from_secs(1);

/// Above this number, the older half of the samples is thinned out.
const MAX_SAMPLES: usize = 16_384;

/// Revisions with a time at which each had been reached, oldest first.
#[derive(Debug, Default)]
pub(super) struct RevisionTimes {
    samples: Vec<(Time, Revision)>,
    /// Until then, a change replaces the last sample.
    open_until: Option<Time>,
}

impl RevisionTimes {
    /// Returns true if `revision` must be [noted](Self::note).
    pub(super) fn is_new(&self, revision: Revision) -> bool {
        self.samples.last().is_none_or(|(_, last)| *last != revision)
    }

    pub(super) fn note(&mut self, now: Time, revision: Revision) {
        if self.open_until.is_some_and(|until| now < until) {
            self.samples.pop();
        } else if !self.samples.is_empty() {
            self.open_until = Some(now + RESOLUTION);
        }
        self.samples.push((now, revision));
        if self.samples.len() > MAX_SAMPLES {
            let mut places = 0..;
            self.samples
                .retain(|_| places.next().is_some_and(|at| at % 2 == 0 || at > MAX_SAMPLES / 2));
        }
    }

    /// Returns the revision of the time `ago`, or a slightly earlier one. `None` if the record does
    /// not reach back that far.
    pub(super) fn at(&self, now: Time, ago: Duration) -> Option<Revision> {
        let older = self.samples.partition_point(|(at, _)| now.since(*at) >= ago);
        let (_, revision) = self.samples.get(older.saturating_sub(1))?;
        // A store without writes has been the same for ever.
        (older > 0 || *revision == Revision::FRESH).then_some(*revision)
    }

    /// Returns how long ago a revision was reached, or slightly less. `None` if that was before the
    /// record began.
    pub(super) fn age(&self, now: Time, revision: Revision) -> Option<Duration> {
        let older = self.samples.partition_point(|(_, it)| *it < revision);
        self.samples.get(older).filter(|_| older > 0).map(|(at, _)| now.since(*at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_gives_its_revision_or_an_earlier_one() {
        let (start, millis) = (Time::ZERO, Duration::from_millis);
        let mut times = RevisionTimes::default();
        // Ten writes a second, for ten hours.
        for write in 0..360_000 {
            times.note(start + millis(100 * write), Revision::new(5 + write));
        }
        let at = |ago| times.at(start + millis(36_000_000), millis(ago)).map(Revision::get);
        assert!(times.samples.len() <= MAX_SAMPLES);
        assert!((353_995..=354_005).contains(&at(600_000).unwrap()));
        assert!((17_900..=18_005).contains(&at(34_200_000).unwrap()));
        let age = |revision| times.age(start + millis(36_000_000), Revision::new(revision));
        assert!((millis(599_000)..=millis(600_000)).contains(&age(354_005).unwrap()));
        assert_eq!((age(5), age(400_000)), (None, None));
        assert_eq!((at(36_000_000), at(36_000_001)), (Some(5), None));
    }
}

//! [`HistoryReach`]: how far back in time the readable revisions go.
//!
//! Revisions have no timestamps, so the node notes now and then which one is current. The result is
//! a lower bound: a node knows nothing of the time before it started.

use std::collections::VecDeque;
use std::time::Duration;

use kv_proto::Revision;
use raft_core::Time;

/// Samples are at least this part of the reach apart. So a year takes a few thousand of them.
const PARTS: u32 = 256;

/// Times at which a revision that can still be read was the current one, oldest first.
#[derive(Debug, Default)]
pub(crate) struct HistoryReach(VecDeque<(Time, Revision)>);

impl HistoryReach {
    pub(crate) fn note(&mut self, now: Time, current: Revision, compacted: Revision) {
        while self.0.pop_front_if(|(_, revision)| *revision < compacted).is_some() {}
        let pause = self.at(now, compacted) / PARTS;
        if self.0.back().is_none_or(|(at, last)| *last < current && now.since(*at) >= pause) {
            self.0.push_back((now, current));
        }
    }

    /// Returns the age of the oldest state that can be read.
    pub(crate) fn at(&self, now: Time, compacted: Revision) -> Duration {
        let oldest = self.0.iter().find(|(_, revision)| *revision >= compacted);
        oldest.map_or(Duration::ZERO, |(at, _)| now.since(*at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reach_follows_compactions_closely_with_few_samples() {
        let start = Time::ZERO;
        let mut reach = HistoryReach::default();
        let at = |second| start + Duration::from_secs(second);
        // One revision a second, of which a day is kept.
        for second in 0..200_000_u64 {
            let compacted = Revision::new(second.saturating_sub(86_400));
            reach.note(at(second), Revision::new(second), compacted);
            let seconds = reach.at(at(second), compacted).as_secs();
            let exact = second.min(86_400);
            assert!(seconds <= exact && seconds >= exact * 99 / 100, "{seconds} for {exact}");
            assert!(reach.0.len() < 2_000);
        }
        // Everything is compacted, and nothing is written for a minute.
        let last = Revision::new(200_000);
        assert_eq!(reach.at(at(200_000), last), Duration::ZERO);
        (200_000..200_060).for_each(|second| reach.note(at(second), last, last));
        assert_eq!(reach.at(at(200_060), last), Duration::from_mins(1));
    }
}

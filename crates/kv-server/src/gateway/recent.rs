//! [`Recent`]: the counters that health checks judge, over a sliding window.
//!
//! Over the whole uptime, a good month would hide a bad hour, and a fault would be reported long
//! after it was fixed. Prometheus computes its own windows, but `doctor` sees a node only once.

use std::collections::VecDeque;
use std::iter::zip;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kv_gateway::RecentReport;
use raft_node::Histogram;

const SYNC_PERIOD: Duration = Duration::from_mins(10);

/// Leader changes are rare, so a shorter period would not show that they recur.
const LEADER_PERIOD: Duration = Duration::from_hours(24);

/// A window advances in this many steps per period, and is up to one step longer than that.
const STEPS: u32 = 24;

/// The upper bounds of a histogram's buckets in seconds, and their counts.
type Buckets = Vec<(f64, u64)>;

#[derive(Debug)]
pub(crate) struct Recent {
    log_syncs: Arc<Histogram>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    syncs: Window<Buckets>,
    leader_changes: Window<u64>,
    report: RecentReport,
}

/// Past values of a counter.
#[derive(Debug)]
struct Window<T> {
    period: Duration,
    /// With the uptime of each, the oldest first. Never empty.
    samples: VecDeque<(Duration, T)>,
}

impl Recent {
    pub(crate) fn new(log_syncs: Arc<Histogram>) -> Self {
        let state = State {
            syncs: Window::new(SYNC_PERIOD, Histogram::default().counts()),
            leader_changes: Window::new(LEADER_PERIOD, 0),
            report: RecentReport::default(),
        };
        Self { log_syncs, state: Mutex::new(state) }
    }

    /// Takes a sample. `leader_changes` counts from the node's start.
    pub(super) fn record(&self, uptime: Duration, leader_changes: u64) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);

        let syncs = self.log_syncs.counts();
        let pairs = zip(&syncs, state.syncs.advance(uptime, &syncs));
        let added: Buckets = pairs.map(|((bound, now), (_, then))| (*bound, now - then)).collect();
        state.report.sync_p99_seconds = p99_seconds(&added);

        let earlier_changes = *state.leader_changes.advance(uptime, &leader_changes);
        state.report.leader_changes = leader_changes.saturating_sub(earlier_changes);
    }

    pub(super) fn report(&self) -> RecentReport {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).report
    }
}

impl<T: Clone> Window<T> {
    fn new(period: Duration, initial: T) -> Self {
        Self { period, samples: [(Duration::ZERO, initial)].into() }
    }

    /// Notes the current value, and returns the value at the start of the window.
    fn advance(&mut self, uptime: Duration, current: &T) -> &T {
        if self.samples.back().is_none_or(|(at, _)| uptime >= *at + self.period / STEPS) {
            self.samples.push_back((uptime, current.clone()));
        }
        while self.samples.get(1).is_some_and(|(at, _)| uptime >= *at + self.period) {
            self.samples.pop_front();
        }
        &self.samples[0].1
    }
}

fn p99_seconds(buckets: &[(f64, u64)]) -> f64 {
    // An idle node syncs so rarely that a single outlier would be its percentile.
    let total: u64 = buckets.iter().map(|(_, count)| count).sum();
    let outliers = (total / 100).max(1);

    let mut slower = 0;
    for (bound, count) in buckets.iter().rev() {
        slower += count;
        if slower > outliers {
            return *bound;
        }
    }
    0.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_good_past_hides_no_slow_disk_and_a_bad_past_is_forgotten() {
        let syncs = Arc::new(Histogram::default());
        let recent = Recent::new(Arc::clone(&syncs));
        let mut uptime = Duration::ZERO;
        let mut is_slow_after = |minutes, sync_millis| {
            for _ in 0..minutes {
                uptime += Duration::from_mins(1);
                syncs.add(Duration::from_millis(sync_millis));
                recent.record(uptime, 0);
            }
            recent.report().sync_p99_seconds > 0.1
        };

        assert!(!is_slow_after(1000, 1));
        assert!(!is_slow_after(1, 500), "one outlier");
        assert!(is_slow_after(1, 500));
        assert!(is_slow_after(1000, 500));
        assert!(!is_slow_after(10, 1));
    }

    #[test]
    fn leader_changes_count_for_a_day() {
        let recent = Recent::new(Arc::default());
        for hour in 1..200 {
            recent.record(Duration::from_hours(hour), if hour < 100 { 0 } else { 30 });
            let expected = if (100..124).contains(&hour) { 30 } else { 0 };
            assert_eq!(recent.report().leader_changes, expected, "{hour}");
        }
    }
}

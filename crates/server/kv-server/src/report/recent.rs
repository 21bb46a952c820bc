//! [`Recent`]: the counters that health checks judge, over a sliding window.
//!
//! Over the whole uptime, a good month would hide a bad hour, and a fault would be reported long
//! after it was fixed. Prometheus computes its own windows, but `doctor` sees a node only once.

use std::collections::VecDeque;
use std::iter::zip;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kv_report::RecentReport;
use raft_core::Counters;
use raft_driver::Histogram;

const SYNC_PERIOD: Duration = Duration::from_mins(10);

/// The percentile ignores at least this many syncs. A quiet node syncs so rarely that one short
/// stall would otherwise decide it.
const MIN_OUTLIERS: u64 = 10;

/// A slow disk makes few syncs, so it barely moves a percentile. Over this period, syncs are
/// weighted by their duration instead.
const SUSTAINED_PERIOD: Duration = Duration::from_secs(30);

/// Syncs are sustained if they take longer than this together.
const SUSTAINED_SECONDS: f64 = 10.0;

/// Fewer syncs than this are stalls, and are not sustained however long they take.
const MIN_SUSTAINED_SYNCS: u64 = 5;

/// Losses of the leader are rare, so a shorter period would not show that they recur.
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
    latest_syncs: Window<Buckets>,
    leader_losses: Window<u64>,
    total_losses: u64,
    /// The number of timeouts at the previous sample, if the node had a leader then.
    timeouts_with_leader: Option<u64>,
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
            latest_syncs: Window::new(SUSTAINED_PERIOD, Histogram::default().counts()),
            leader_losses: Window::new(LEADER_PERIOD, 0),
            total_losses: 0,
            timeouts_with_leader: None,
            report: RecentReport::default(),
        };
        Self { log_syncs, state: Mutex::new(state) }
    }

    /// Takes a sample.
    pub(super) fn record(&self, uptime: Duration, counters: &Counters, has_leader: bool) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);

        let syncs = self.log_syncs.counts();
        state.report.sync_p99_seconds = p99_seconds(&state.syncs.added(uptime, &syncs));
        let latest = state.latest_syncs.added(uptime, &syncs);
        state.report.sustained_sync_seconds = sustained_seconds(&latest);

        // A planned transfer needs no timeout. An outage has many, but counts only once.
        let timeouts = counters.election_timeouts + counters.quorums_lost + counters.disks_stalled;
        let is_lost = state.timeouts_with_leader.is_some_and(|before| timeouts > before);
        state.timeouts_with_leader = has_leader.then_some(timeouts);
        state.total_losses += u64::from(is_lost);

        let losses = state.total_losses;
        let earlier_losses = *state.leader_losses.advance(uptime, &losses);
        state.report.leader_losses = losses - earlier_losses;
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

impl Window<Buckets> {
    /// Notes the current counts, and returns their increase within the window.
    fn added(&mut self, uptime: Duration, current: &Buckets) -> Buckets {
        let pairs = zip(current, self.advance(uptime, current));
        pairs.map(|((bound, now), (_, then))| (*bound, now - then)).collect()
    }
}

/// Returns the highest bound from which on the syncs are sustained, or 0 if the disk was idle.
#[expect(clippy::cast_precision_loss, reason = "the counts are small")]
fn sustained_seconds(buckets: &[(f64, u64)]) -> f64 {
    let mut syncs = 0;
    let mut seconds = 0.0;
    for ((lower_bound, _), (bound, count)) in zip(buckets, &buckets[1..]).rev() {
        // The upper bound could count a sync for twice its duration, and raise a false alarm.
        seconds += lower_bound * *count as f64;
        syncs += count;
        if seconds > SUSTAINED_SECONDS && syncs >= MIN_SUSTAINED_SYNCS {
            return *bound;
        }
    }
    0.0
}

fn p99_seconds(buckets: &[(f64, u64)]) -> f64 {
    let total: u64 = buckets.iter().map(|(_, count)| count).sum();
    let outliers = (total / 100).max(MIN_OUTLIERS);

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
        let mut is_slow_after = |minutes: u32, sync_millis| {
            for _ in 0..10 * minutes {
                uptime += Duration::from_secs(6);
                syncs.add(Duration::from_millis(sync_millis));
                recent.record(uptime, &Counters::default(), true);
            }
            recent.report().sync_p99_seconds > 0.1
        };

        assert!(!is_slow_after(1000, 1));
        assert!(!is_slow_after(1, 500), "ten outliers");
        assert!(is_slow_after(1, 500));
        assert!(is_slow_after(1000, 500));
        assert!(!is_slow_after(10, 1));
    }

    #[test]
    fn a_busy_past_hides_no_disk_that_is_too_slow_for_many_syncs() {
        let syncs = Arc::new(Histogram::default());
        let recent = Recent::new(Arc::clone(&syncs));
        let mut uptime = Duration::ZERO;
        let mut is_slow_after = |count: u32, sync_millis| {
            for _ in 0..count {
                let took = Duration::from_millis(sync_millis);
                uptime += took;
                syncs.add(took);
                recent.record(uptime, &Counters::default(), true);
            }
            assert!(recent.report().sync_p99_seconds < 0.1, "the percentile misses all of this");
            recent.report().sustained_sync_seconds > 0.1
        };

        assert!(!is_slow_after(15_000, 4));
        assert!(!is_slow_after(1, 20_000), "one stall");
        for (count, sync_millis) in [(75, 400), (6, 5000)] {
            assert!(!is_slow_after(8000, 4));
            assert!(is_slow_after(count, sync_millis), "{sync_millis} ms");
        }
        for (count, sync_millis) in [(10, 400), (5, 1100), (30, 260), (2, 9000)] {
            assert!(!is_slow_after(8000, 4));
            assert!(!is_slow_after(count, sync_millis), "a short burst of {sync_millis} ms");
        }
    }

    #[test]
    fn an_outage_counts_once_and_for_a_day_but_a_transfer_never() {
        let recent = Recent::new(Arc::default());
        let mut counters = Counters::default();
        for hour in 1..200 {
            let has_leader = !(100..105).contains(&hour);
            if has_leader {
                counters.leader_changes += 2;
            } else {
                counters.election_timeouts += 30;
            }

            recent.record(Duration::from_hours(hour), &counters, has_leader);
            let expected = u64::from((100..124).contains(&hour));
            assert_eq!(recent.report().leader_losses, expected, "{hour}");
        }
    }
}

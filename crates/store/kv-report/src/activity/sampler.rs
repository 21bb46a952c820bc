//! [`Sampler`]: a bounded, unbiased sample of the events of the last hour.
//!
//! Every event draws a random number, and is kept if that is below its cost times the threshold of
//! the current period. So a large response is kept where small ones are not. When a period is
//! full, its threshold is halved and applied to what it has kept. A kept event then stands for as
//! many events as the inverse of its probability, and a quiet node counts exactly.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::report::{ActivityReport, Row};

/// The maximum number of events that a period keeps.
const MAX_EVENTS: usize = 512;

/// The last minute is kept in short periods, and the hour before it in long ones.
const SHORT_PERIOD: Duration = Duration::from_secs(5);
const LONG_PERIOD: Duration = Duration::from_mins(5);
const PERIODS: usize = 12;

/// An event of this size is twice as likely to be kept as an empty one.
const BYTES_PER_COST: u64 = 2 << 10;

/// The threshold that keeps every event: random numbers have 32 bits.
const KEEP_ALL: u64 = 1 << 32;

/// The sample of one node. The caller measures all times from a fixed moment of its choice.
#[derive(Debug)]
pub struct Sampler {
    /// A copy of the current period's threshold, so that discarding an event takes no lock.
    threshold: AtomicU64,
    periods: Mutex<Periods>,
}

/// The retained periods, oldest first.
#[derive(Debug)]
struct Periods {
    long: VecDeque<Period>,
    short: VecDeque<Period>,
    current: Period,
}

#[derive(Debug)]
struct Period {
    start: Duration,
    threshold: u64,
    events: Vec<(Draw, Row)>,
}

/// The random number of an event, and the cost that multiplies its chance of being kept.
#[derive(Clone, Copy, Debug)]
struct Draw {
    number: u64,
    cost: u64,
}

impl Sampler {
    pub fn new(now: Duration) -> Self {
        let periods =
            Periods { long: VecDeque::new(), short: VecDeque::new(), current: Period::new(now) };
        Self { threshold: KEEP_ALL.into(), periods: Mutex::new(periods) }
    }

    /// Offers an event of this size. `nonce` must differ from that of other recent events of its
    /// kind. `describe` is called only if the event is kept, and may still drop it.
    #[inline]
    pub fn offer(&self, nonce: u64, bytes: usize, describe: impl FnOnce() -> Option<Row>) {
        let draw = Draw { number: scramble(nonce) >> 32, cost: 1 + bytes as u64 / BYTES_PER_COST };
        if draw.passes(self.threshold.load(Ordering::Relaxed))
            && let Some(row) = describe()
        {
            self.keep(draw, row);
        }
    }

    #[cold]
    fn keep(&self, draw: Draw, row: Row) {
        let current = &mut self.lock().current;
        // Another thread may have lowered the threshold.
        if draw.passes(current.threshold) {
            current.events.push((draw, row));
            current.thin_out();
            self.threshold.store(current.threshold, Ordering::Relaxed);
        }
    }

    /// Begins a new period. Returns when the next one is due.
    pub fn begin_period(&self, now: Duration) -> Duration {
        let Periods { long, short, current } = &mut *self.lock();
        short.push_back(std::mem::replace(current, Period::new(now)));
        self.threshold.store(KEEP_ALL, Ordering::Relaxed);

        // The oldest short period becomes part of a long one.
        if short.len() > PERIODS
            && let Some(old) = short.pop_front()
        {
            match long.back_mut().filter(|it| old.start < it.start + LONG_PERIOD) {
                Some(period) => period.absorb(old),
                None => long.push_back(old),
            }
            long.drain(..long.len().saturating_sub(PERIODS));
        }

        now + SHORT_PERIOD
    }

    /// Returns the periods that have begun within the time `reach`, and at least the current one.
    pub fn report(&self, now: Duration, reach: Duration) -> ActivityReport {
        let Periods { long, short, current } = &*self.lock();
        let past = long.iter().chain(short).filter(|it| now.saturating_sub(it.start) <= reach);

        let mut report = ActivityReport::default();
        for Period { start, threshold, events } in past.chain([current]) {
            let millis = now.saturating_sub(*start).as_millis().try_into().unwrap_or(u64::MAX);
            report.millis = report.millis.max(millis);
            report.is_estimate |= *threshold < KEEP_ALL;
            report.rows.extend(events.iter().map(|(draw, row)| Row {
                counts: row.counts.times(draw.weight(*threshold)),
                ..row.clone()
            }));
        }
        report
    }

    fn lock(&self) -> MutexGuard<'_, Periods> {
        self.periods.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Period {
    fn new(start: Duration) -> Self {
        Self { start, threshold: KEEP_ALL, events: Vec::new() }
    }

    /// Halves the threshold until the events that pass it fit into the period.
    fn thin_out(&mut self) {
        while self.events.len() > MAX_EVENTS {
            self.threshold /= 2;
            self.events.retain(|(draw, _)| draw.passes(self.threshold));
        }
    }

    /// Merges a later period into this one, as if both had sampled with the lower threshold.
    fn absorb(&mut self, later: Self) {
        self.threshold = self.threshold.min(later.threshold);
        self.events.extend(later.events);
        self.events.retain(|(draw, _)| draw.passes(self.threshold));
        self.thin_out();
        self.events.shrink_to_fit();
    }
}

impl Draw {
    #[inline]
    fn passes(self, threshold: u64) -> bool {
        self.number < self.cost.saturating_mul(threshold)
    }

    /// Returns how many events this one stands for: the inverse of its chance of being kept.
    #[expect(clippy::cast_precision_loss, reason = "both numbers have at most 33 bits")]
    fn weight(self, threshold: u64) -> f64 {
        KEEP_ALL as f64 / self.cost.saturating_mul(threshold).min(KEEP_ALL) as f64
    }
}

/// The output function of `SplitMix64`. Requests come in patterns, which a sample must not follow.
#[inline]
fn scramble(nonce: u64) -> u64 {
    let bits = nonce.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::activity::{Counts, Growth, Keys};

    fn offer(sampler: &Sampler, nonce: u64, key: &str, bytes: u32, grown: f64) {
        let grown_keys = Growth::exactly(grown);
        let counts = Counts { reads: 1.0, bytes: bytes.into(), grown_keys, ..Counts::default() };
        let row = Row { client: None, keys: Some(Keys::key(key.as_bytes())), counts };
        sampler.offer(nonce, bytes as usize, || Some(row));
    }

    fn counts(report: &ActivityReport, key: &str) -> Counts {
        let mut sum = Counts::default();
        let rows = report.rows.iter().filter(|it| it.keys == Some(Keys::key(key.as_bytes())));
        rows.for_each(|row| sum.add(&row.counts));
        sum
    }

    #[test]
    fn a_busy_hour_takes_bounded_memory_and_is_estimated_well() {
        let sampler = Sampler::new(Duration::ZERO);
        let seconds = Duration::from_secs;

        for nonce in 0..2_000_000 {
            if nonce % 2000 == 0 {
                sampler.begin_period(seconds(nonce / 400));
            }
            match nonce % 4 {
                // A single large response among them must not be missed.
                _ if nonce == 1_999_000 => offer(&sampler, nonce, "list", 8 << 20, 0.0),
                0 => offer(&sampler, nonce, "growing", 10, 1.0),
                1 => offer(&sampler, nonce, "queue", 10, 1.0),
                2 => offer(&sampler, nonce, "queue", 10, -1.0),
                _ => offer(&sampler, nonce, "other", 10, 0.0),
            }
        }

        for reach in [60, 3600] {
            let report = sampler.report(seconds(5000), seconds(reach));
            assert!(report.is_estimate && report.rows.len() <= (2 * PERIODS + 1) * MAX_EVENTS);
            assert!((900 * reach..=1000 * reach).contains(&report.millis), "{}", report.millis);

            let expected = f64::from(u32::try_from(report.millis).unwrap()) / 10.0;
            let growing = counts(&report, "growing");
            assert!((growing.reads / expected - 1.0).abs() < 0.1, "{growing:?} of {expected}");
            assert!((growing.grown_keys.significant() / expected - 1.0).abs() < 0.1);
            assert!(counts(&report, "queue").grown_keys.significant().abs() < 0.5);
            assert!((counts(&report, "list").bytes - 8_388_608.0).abs() < 0.5);
        }
    }

    #[test]
    fn a_quiet_node_counts_exactly_and_forgets_a_burst() {
        let sampler = Sampler::new(Duration::ZERO);
        let seconds = Duration::from_secs;

        (0..100_000).for_each(|nonce| offer(&sampler, nonce, "burst", 0, 0.0));
        sampler.begin_period(seconds(5));
        (0..7).for_each(|nonce| offer(&sampler, nonce, "few", 0, 0.0));

        let report = sampler.report(seconds(62), seconds(60));
        assert_eq!((report.is_estimate, report.millis, report.rows.len()), (false, 57_000, 7));
        assert!((counts(&report, "few").reads - 7.0).abs() < 1e-9);
    }
}

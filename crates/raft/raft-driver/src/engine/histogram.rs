//! [`Histogram`]: counts how long something takes, cheaply enough for every request.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The first limit. The others follow by doubling, so that one of them is a millisecond: dashboards
/// compare nodes by common limits.
const FIRST_NANOS: u64 = 62_500;

/// The number of limits: up to 8.192 seconds.
const LIMITS: usize = 18;

/// A histogram of durations. Any thread can record one, without blocking or allocating.
#[derive(Debug, Default)]
pub struct Histogram {
    /// The count of each bucket. The last bucket is for durations beyond all limits.
    counts: [AtomicU64; LIMITS + 1],
    total_nanos: AtomicU64,
}

impl Histogram {
    /// Records a duration.
    pub fn add(&self, took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        // The number of doublings that reach the duration. A limit counts as reached.
        let steps = (nanos.saturating_sub(1) / FIRST_NANOS).bit_width();
        self.counts[LIMITS.min(steps as usize)].fetch_add(1, Ordering::Relaxed);
        self.total_nanos.fetch_add(nanos, Ordering::Relaxed);
    }

    /// Returns each bucket's upper bound in seconds and its count (not cumulative). The last bound
    /// is infinite.
    pub fn counts(&self) -> Vec<(f64, u64)> {
        let limits =
            (0..LIMITS).map(|step| Duration::from_nanos(FIRST_NANOS << step).as_secs_f64());
        let counts = self.counts.iter().map(|count| count.load(Ordering::Relaxed));
        limits.chain([f64::INFINITY]).zip(counts).collect()
    }

    /// Returns the sum of all durations.
    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.total_nanos.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_duration_counts_up_to_the_limit_that_it_does_not_exceed() {
        let histogram = Histogram::default();
        let nanos = [0, 1, 62_500, 62_501, 1_000_000, 1_000_001, 8_192_000_000, 8_192_000_001];
        for nanos in nanos.into_iter().chain([u64::MAX / 2]) {
            histogram.add(Duration::from_nanos(nanos));
        }
        let counted: Vec<_> =
            histogram.counts().into_iter().filter(|(_, count)| *count > 0).collect();
        let expected =
            [(62.5e-6, 3), (125e-6, 1), (0.001, 1), (0.002, 1), (8.192, 1), (f64::INFINITY, 2)];
        assert_eq!(counted, expected);
        assert!(histogram.total() > Duration::from_secs(16));
    }
}

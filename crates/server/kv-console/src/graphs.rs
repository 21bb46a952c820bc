//! [`Graphs`]: the last hour of a node's requests and size, for the graphs of the cluster page.
//!
//! A point describes only its own node, and only a time in which the node was running. So the page
//! draws a line for each node: a sum would drop when one of them restarts and forgets its points.

use std::collections::VecDeque;
use std::time::Duration;

use serde_json::{Value, json};

/// The time between two points.
pub(crate) const STEP_MILLIS: u64 = 10_000;

const MAX_POINTS: usize = 360;

/// A histogram of durations: each bucket's upper bound in seconds, and its own count.
type Buckets = Vec<(f64, u64)>;

/// What a node has counted since its start, and its size.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    pub writes: Buckets,
    pub reads: Buckets,
    pub failures: u64,
    /// `None` while the node's state is incomplete.
    pub size_bytes: Option<u64>,
}

/// A moment by two clocks: the first places a point, and the second measures its interval.
#[derive(Clone, Copy, Debug, Default)]
pub struct Moment {
    pub unix_millis: u64,
    pub uptime: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct Graphs {
    last: Option<(Moment, Totals)>,
    /// The end of each interval, and its point as JSON, which is sent far more often than made.
    points: VecDeque<(u64, String)>,
}

impl Graphs {
    /// Adds a point if one is due. All nodes do so at the same multiples of the step.
    pub(crate) fn record(&mut self, now: Moment, totals: impl FnOnce() -> Totals) {
        let step = |moment: Moment| moment.unix_millis / STEP_MILLIS;
        if self.last.as_ref().is_some_and(|(then, _)| step(*then) == step(now)) {
            return;
        }

        let totals = totals();
        let end_millis = step(now) * STEP_MILLIS;
        // The clock may have been set back.
        self.points.retain(|(other, _)| *other < end_millis);

        // A pause of the process leaves a gap, because one point would average over the pause.
        if let Some((then, before)) = self.last.take()
            && step(then) + 1 == step(now)
        {
            let seconds = now.uptime.saturating_sub(then.uptime).as_secs_f64();
            if self.points.len() == MAX_POINTS {
                self.points.pop_front();
            }
            self.points
                .push_back((end_millis, point(end_millis, seconds, &before, &totals).to_string()));
        }

        self.last = Some((now, totals));
    }

    pub(crate) fn to_json(&self) -> String {
        let points: Vec<_> = self.points.iter().map(|(_, point)| point.as_str()).collect();
        format!("[{}]", points.join(","))
    }
}

/// Returns the time, and the values in the order of `GRAPHS` in `web/graphs.js`.
#[expect(clippy::cast_precision_loss, reason = "a graph shows a few digits")]
fn point(end_millis: u64, seconds: f64, before: &Totals, now: &Totals) -> Value {
    let rounded = |value: f64| (value * 100.0).round() / 100.0;
    let rate = |count: u64| rounded(count as f64 / seconds);

    let writes = increase(&before.writes, &now.writes);
    let reads = increase(&before.reads, &now.reads);
    let count = |buckets: &Buckets| buckets.iter().map(|(_, count)| count).sum();

    json!([
        end_millis,
        rate(count(&writes)),
        rate(count(&reads)),
        rate(now.failures.saturating_sub(before.failures)),
        p99_millis(&writes).map(rounded),
        p99_millis(&reads).map(rounded),
        now.size_bytes,
    ])
}

/// Returns what each bucket has counted between two samples.
fn increase(before: &Buckets, now: &Buckets) -> Buckets {
    let pairs = before.iter().zip(now);
    pairs.map(|(&(_, old), &(bound, new))| (bound, new.saturating_sub(old))).collect()
}

/// Interpolates within a bucket, as Prometheus does. Without requests, there is no latency.
#[expect(clippy::cast_precision_loss, reason = "a graph shows a few digits")]
fn p99_millis(buckets: &Buckets) -> Option<f64> {
    let mut wanted = 0.99 * buckets.iter().map(|(_, count)| *count as f64).sum::<f64>();
    let mut low = 0.0;

    for &(high, count) in buckets {
        if count > 0 && count as f64 >= wanted {
            let above = if high.is_finite() { (high - low) * wanted / count as f64 } else { 0.0 };
            return Some(1e3 * (low + above));
        }
        wanted -= count as f64;
        low = high;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records these seconds of the clock, each with the writes so far.
    fn points(samples: impl IntoIterator<Item = (u64, u64)>) -> Vec<Value> {
        let mut graphs = Graphs::default();
        for (second, writes) in samples {
            let now = Moment { unix_millis: 1000 * second, uptime: Duration::from_secs(second) };
            let writes = vec![(0.001, 0), (0.002, writes), (f64::INFINITY, 0)];
            graphs.record(now, || Totals { writes, size_bytes: Some(7), ..Totals::default() });
        }
        serde_json::from_str(&graphs.to_json()).unwrap()
    }

    fn times(seconds: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let points = points(seconds.into_iter().map(|second| (second, 0)));
        points.iter().map(|point| point[0].as_u64().unwrap() / 1000).collect()
    }

    #[test]
    fn a_point_has_the_rates_of_its_own_interval_and_no_latency_without_requests() {
        let busy = json!([10_000, 20.0, 0.0, 0.0, 1.99, null, 7]);
        let idle = json!([20_000, 0.0, 0.0, 0.0, null, null, 7]);
        assert_eq!(points([(5, 50), (9, 70), (10, 150), (20, 150)]), [busy, idle]);
    }

    #[test]
    fn a_pause_leaves_a_gap_and_a_clock_that_is_set_back_no_point_in_the_future() {
        assert_eq!(times([0, 10, 20, 55, 60]), [10, 20, 60]);
        assert_eq!(times([0, 10, 20, 30, 40, 25, 30]), [10, 30]);
    }

    #[test]
    fn only_the_last_hour_is_kept() {
        let times = times(0..=7200);
        assert_eq!((times.len(), times[0]), (MAX_POINTS, 3610));
    }
}

//! Highest latencies in the course of a run.

use std::ops::Range;
use std::time::SystemTime;

use serde_json::Value;

/// Length of the interval of each figure.
const TENTH_US: u64 = 100_000;

/// Highest latency in each tenth of a second.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timeline {
    /// Start of the first tenth, in microseconds since 1970.
    from_us: u64,
    /// In microseconds.
    slowest: Vec<u64>,
}

impl Timeline {
    /// Reads the timeline from the output of a load generator. Empty if the output has none.
    pub(super) fn new(printed: &Value) -> Self {
        let slowest = printed["slowest_us_each_tenth"].as_array();
        Self {
            from_us: printed["measured_from_unix_us"].as_u64().unwrap_or_default(),
            slowest: slowest.into_iter().flatten().filter_map(Value::as_u64).collect(),
        }
    }

    /// Returns the start and the end of each tenth, in microseconds since 1970, and its highest
    /// latency.
    pub(super) fn tenths(&self) -> impl Iterator<Item = (Range<u64>, u64)> {
        let starts = (0_u64..).map(|tenth| self.from_us + tenth * TENTH_US);
        starts.map(|start| start..start + TENTH_US).zip(self.slowest.iter().copied())
    }

    /// Returns the highest latency during `span`, or `None` if the span is not entirely within the
    /// run. Tenths that are partly in the span count fully.
    pub(super) fn during(&self, span: &Range<u64>) -> Option<u64> {
        let first = self.index_at(span.start)?;
        let last = self.index_at(span.end)?;
        self.slowest.get(first..=last)?.iter().max().copied()
    }

    fn index_at(&self, time_us: u64) -> Option<usize> {
        let tenth = time_us.checked_sub(self.from_us)? / TENTH_US;
        usize::try_from(tenth).ok()
    }

    /// Returns the highest latency in each interval that is as long as the median of `spans`.
    pub(super) fn in_intervals_like(&self, spans: &[Range<u64>]) -> Vec<u64> {
        let mut lengths: Vec<u64> =
            spans.iter().map(|span| span.end.saturating_sub(span.start)).collect();
        lengths.sort_unstable();
        let Some(length) = lengths.get(lengths.len() / 2) else { return Vec::new() };

        // Average number of tenths that such an interval overlaps.
        let tenths = usize::try_from(length / TENTH_US + 1).unwrap_or(usize::MAX);
        self.slowest
            .chunks_exact(tenths)
            .filter_map(|tenths| tenths.iter().max().copied())
            .collect()
    }
}

/// Returns the current time in microseconds since 1970, which two processes can compare.
pub(super) fn now_us() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns a timeline of half a second.
    fn timeline() -> Timeline {
        Timeline::new(&json!({
            "measured_from_unix_us": 5_000_000, "slowest_us_each_tenth": [1, 7, 3, 4, 9],
        }))
    }

    #[test]
    fn what_began_or_ended_outside_of_the_run_does_not_count() {
        let timeline = timeline();
        assert_eq!(timeline.during(&(5_000_000..5_050_000)), Some(1));
        assert_eq!(timeline.during(&(5_210_000..5_390_000)), Some(4));
        assert_eq!(timeline.during(&(5_190_000..5_210_000)), Some(7), "both tenths count whole");
        assert_eq!(timeline.during(&(4_999_999..5_300_000)), None);
        assert_eq!(timeline.during(&(5_300_000..5_500_000)), None);
        assert_eq!(Timeline::new(&json!({})).during(&(0..1)), None);
    }

    #[test]
    fn stretches_are_as_long_as_the_middle_one() {
        let spans = [0..900_000, 0..150_000, 0..20_000];
        assert_eq!(
            timeline().in_intervals_like(&spans),
            [7, 4],
            "the last tenth is too short for one"
        );
        assert_eq!(timeline().in_intervals_like(&[]), [0; 0]);
    }
}

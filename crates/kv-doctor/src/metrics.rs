//! [`Metrics`]: reads the metrics that a node serves for Prometheus.

use std::time::{Duration, SystemTime};

/// The metrics of a node at one moment.
#[derive(Debug, Default)]
pub struct Metrics {
    /// The clock of the node, in whole seconds.
    clock: Option<SystemTime>,
    /// Names with their labels, and values.
    samples: Vec<(String, f64)>,
}

/// The difference between two clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offset {
    pub difference: Duration,
    /// Whether the clock of the node is ahead of the other one.
    pub is_ahead: bool,
}

impl Metrics {
    /// Parses an HTTP response from `/metrics`. Its `Date` header is the node's clock.
    pub fn parse(response: &str) -> Self {
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
        let date = head.lines().find_map(|line| {
            let (name, value) = line.split_once(": ")?;
            name.eq_ignore_ascii_case("date").then_some(value)
        });
        Self::new(body, date.and_then(|date| httpdate::parse_http_date(date).ok()))
    }

    /// Parses Prometheus's text format. `clock` is the node's time when it wrote the text.
    pub fn new(text: &str, clock: Option<SystemTime>) -> Self {
        let samples = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| {
            let (name, value) = line.rsplit_once(' ')?;
            Some((name.to_owned(), value.parse().ok()?))
        });
        Self { clock, samples: samples.collect() }
    }

    /// Returns the names with their labels, and the values.
    pub fn samples(&self) -> &[(String, f64)] {
        &self.samples
    }

    /// Returns the value of a sample. `name` includes the labels, if there are any.
    pub fn number(&self, name: &str) -> Option<f64> {
        self.samples.iter().find(|(other, _)| other == name).map(|(_, value)| *value)
    }

    /// Returns the value of a sample as a whole number, or 0 if it is negative.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
    pub fn integer(&self, name: &str) -> Option<u64> {
        self.number(name).map(|value| value as u64)
    }

    /// Returns the upper bound of the 99th percentile of recent log syncs, if there were enough.
    pub fn sync_p99_seconds(&self) -> Option<f64> {
        self.number("kv_recent_log_sync_p99_seconds").filter(|seconds| *seconds > 0.0)
    }

    /// Returns how often the node has lost its leader in the last day.
    pub(crate) fn daily_leader_losses(&self) -> Option<f64> {
        self.number("kv_recent_leader_losses")
    }

    /// Returns the time on the node's clock.
    pub(crate) fn unix_seconds(&self) -> Option<u64> {
        Some(self.clock?.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs())
    }

    /// Returns the label's value in the first sample of a metric that has only this label.
    pub(crate) fn label(&self, name: &str, label: &str) -> Option<&str> {
        let prefix = format!("{name}{{{label}=\"");
        self.samples.iter().find_map(|(name, _)| name.strip_prefix(&prefix)?.strip_suffix("\"}"))
    }

    /// Returns the difference between the clock of the node and this time.
    pub fn clock_offset(&self, now: SystemTime) -> Option<Offset> {
        let clock = self.clock?;
        Some(match clock.duration_since(now) {
            Ok(difference) => Offset { difference, is_ahead: true },
            Err(error) => Offset { difference: error.duration(), is_ahead: false },
        })
    }

    /// Returns the days until a Unix timestamp, by the node's clock.
    pub fn days_until(&self, seconds: f64) -> Option<f64> {
        let now = self.clock?.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        Some((seconds - now.as_secs_f64()) / 86_400.0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    const RESPONSE: &str = "HTTP/1.0 200 OK\r\ndate: Thu, 01 Jan 1970 00:01:40 GMT\r\n\r\n\
        # TYPE sync histogram\n\
        sync_bucket{le=\"0.001\"} 90\nsync_bucket{le=\"0.1\"} 99\nsync_bucket{le=\"+Inf\"} 100\n\
        sync_sum 3.5\nsync_count 100\nprocess_start_time_seconds 10\n";

    #[test]
    fn numbers_are_found() {
        let metrics = Metrics::parse(RESPONSE);
        assert_eq!(metrics.number("sync_sum"), Some(3.5));
        assert_eq!(metrics.number("sync"), None);
    }

    #[test]
    fn a_clock_is_compared_in_both_directions() {
        let metrics = Metrics::parse(RESPONSE);
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let offset = |difference, is_ahead| {
            Some(Offset { difference: Duration::from_secs(difference), is_ahead })
        };

        assert_eq!(metrics.clock_offset(at(90)), offset(10, true));
        assert_eq!(metrics.clock_offset(at(107)), offset(7, false));
        assert_eq!(Metrics::parse("").clock_offset(at(0)), None);
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), ..Config::default() })]

        #[test]
        fn any_damaged_response_causes_no_panic(
            at in any::<Index>(),
            text in "[0-9é\n\" e-]{0,4}",
        ) {
            let mut response = RESPONSE.to_owned();
            let at = at.index(RESPONSE.len());
            response.replace_range(at..=at, &text);

            let metrics = Metrics::parse(&response);
            metrics.clock_offset(SystemTime::UNIX_EPOCH);
            metrics.days_until(0.0);
        }
    }
}

//! Results of a run, or of one thread's part of it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use kv_client::kv_proto::Revision;

use crate::bench::failures::internal_error;
use crate::failure::Failure;

/// Latencies are recorded in microseconds with three significant digits, up to ten minutes.
const MAX_MICROS: u64 = 600_000_000;
const DIGITS: u8 = 3;

/// Maximum number of distinct error messages. Further messages count as "other".
const MAX_REASONS: usize = 8;

pub(crate) struct Tally {
    /// Latencies of all successful requests, in microseconds.
    pub(crate) latencies: Histogram<u64>,
    /// Number of successful requests in each second of the measurement.
    pub(crate) each_second: Vec<u64>,
    /// Highest latency in each tenth of a second, in microseconds.
    pub(crate) slowest_each_tenth: Vec<u64>,
    /// Error messages of failed requests, and how often each occurred.
    pub(crate) errors: BTreeMap<String, u64>,
    /// Number of failed writes whose outcome is unknown.
    pub(crate) unknown_writes: u64,
    /// Highest revision of an acknowledged write for each key. Empty if the run writes nothing.
    pub(crate) acknowledged: Vec<Revision>,
    /// Number of lost connections that were replaced.
    pub(crate) reconnects: u64,
    /// Time of the last successful response after the warm-up.
    pub(crate) last_response_at: Option<Instant>,
}

impl Tally {
    /// Creates an empty tally for a run that writes this number of keys.
    pub(crate) fn new(keys_written: u64) -> Result<Self, Failure> {
        let keys = usize::try_from(keys_written).map_err(|_| internal_error())?;
        Ok(Self {
            latencies: Histogram::new_with_bounds(1, MAX_MICROS, DIGITS)
                .map_err(|_| internal_error())?,
            each_second: Vec::new(),
            slowest_each_tenth: Vec::new(),
            errors: BTreeMap::new(),
            unknown_writes: 0,
            acknowledged: vec![Revision::ZERO; keys],
            reconnects: 0,
            last_response_at: None,
        })
    }

    /// Adds the results of another thread.
    pub(crate) fn merge(&mut self, other: Self) -> Result<(), Failure> {
        self.latencies.add(&other.latencies).map_err(|_| internal_error())?;
        merge_series(&mut self.each_second, other.each_second, |done, more| done + more);
        merge_series(&mut self.slowest_each_tenth, other.slowest_each_tenth, u64::max);

        for (reason, times) in other.errors {
            self.count_errors(reason, times);
        }
        self.unknown_writes += other.unknown_writes;

        for (revision, other) in self.acknowledged.iter_mut().zip(other.acknowledged) {
            *revision = other.max(*revision);
        }
        self.reconnects += other.reconnects;
        self.last_response_at = self.last_response_at.max(other.last_response_at);
        Ok(())
    }

    /// Counts a successful request with its latency and its time since the start of the
    /// measurement.
    pub(crate) fn count(&mut self, latency: Duration, into_the_run: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX).max(1);
        self.latencies.saturating_record(micros);

        *entry(&mut self.each_second, into_the_run.as_millis() / 1000) += 1;
        let slowest = entry(&mut self.slowest_each_tenth, into_the_run.as_millis() / 100);
        *slowest = micros.max(*slowest);
    }

    pub(crate) fn acknowledge(&mut self, key: u64, revision: Revision) {
        let highest = usize::try_from(key).ok().and_then(|key| self.acknowledged.get_mut(key));
        if let Some(highest) = highest {
            *highest = revision.max(*highest);
        }
    }

    pub(crate) fn count_errors(&mut self, reason: String, times: u64) {
        let is_new = !self.errors.contains_key(&reason);
        let reason =
            if is_new && self.errors.len() >= MAX_REASONS { "other".into() } else { reason };
        *self.errors.entry(reason).or_insert(0) += times;
    }

    /// Returns the number of successful requests.
    pub(crate) fn done(&self) -> u64 {
        self.latencies.len()
    }

    pub(crate) fn failed(&self) -> u64 {
        self.errors.values().sum()
    }
}

/// Combines two time series, interval by interval.
fn merge_series(series: &mut Vec<u64>, other: Vec<u64>, combine: impl Fn(u64, u64) -> u64) {
    series.resize(series.len().max(other.len()), 0);
    for (entry, other) in series.iter_mut().zip(other) {
        *entry = combine(*entry, other);
    }
}

/// Returns the entry of an interval, and extends the series if necessary.
fn entry(series: &mut Vec<u64>, interval: u128) -> &mut u64 {
    let interval = usize::try_from(interval).unwrap_or(usize::MAX);
    if series.len() <= interval {
        series.resize(interval + 1, 0);
    }
    &mut series[interval]
}

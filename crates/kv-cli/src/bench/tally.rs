//! Results of a run, or of one thread's part of it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use kv_client::kv_proto::{ExitCode, Revision};

use crate::failure::Failure;

/// Latencies are recorded in microseconds with three significant digits, up to ten minutes.
const MAX_MICROS: u64 = 600_000_000;
const DIGITS: u8 = 3;

/// Maximum number of distinct error messages.
const MAX_REASONS: usize = 8;

/// Results of a run, or of one thread's part of it.
pub(crate) struct Tally {
    /// Latencies of all successful requests, in microseconds.
    pub(crate) latencies: Histogram<u64>,
    /// Number of successful requests in each second of the measurement.
    pub(crate) seconds: Vec<u64>,
    /// Highest latency in each tenth of a second, in microseconds.
    pub(crate) slowest: Vec<u64>,
    /// Error messages of failed requests, and how often each occurred.
    pub(crate) errors: BTreeMap<String, u64>,
    /// Number of failed writes whose outcome is unknown.
    pub(crate) unknown_writes: u64,
    /// Highest revision of an acknowledged write for each key. Empty if the run writes nothing.
    pub(crate) acknowledged: Vec<Revision>,
    /// Number of lost connections that were replaced.
    pub(crate) reconnects: u64,
    /// Time of the last answer.
    pub(crate) ended: Option<Instant>,
}

impl Tally {
    /// Creates an empty tally for a run that writes this number of keys.
    pub(crate) fn new(keys_written: u64) -> Result<Self, Failure> {
        let keys = usize::try_from(keys_written).map_err(|_| broken())?;
        Ok(Self {
            latencies: Histogram::new_with_bounds(1, MAX_MICROS, DIGITS).map_err(|_| broken())?,
            seconds: Vec::new(),
            slowest: Vec::new(),
            errors: BTreeMap::new(),
            unknown_writes: 0,
            acknowledged: vec![Revision::ZERO; keys],
            reconnects: 0,
            ended: None,
        })
    }

    pub(crate) fn add(&mut self, other: Self) -> Result<(), Failure> {
        self.latencies.add(&other.latencies).map_err(|_| broken())?;
        join(&mut self.seconds, other.seconds, |done, more| done + more);
        join(&mut self.slowest, other.slowest, u64::max);
        for (why, times) in other.errors {
            self.count_errors(why, times);
        }
        self.unknown_writes += other.unknown_writes;
        for (revision, other) in self.acknowledged.iter_mut().zip(other.acknowledged) {
            *revision = other.max(*revision);
        }
        self.reconnects += other.reconnects;
        self.ended = self.ended.max(other.ended);
        Ok(())
    }

    /// Counts a successful request with its latency and its time since the start of the
    /// measurement.
    pub(crate) fn count(&mut self, latency: Duration, into_the_run: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX).max(1);
        self.latencies.saturating_record(micros);
        *at(&mut self.seconds, into_the_run.as_millis() / 1000) += 1;
        let slowest = at(&mut self.slowest, into_the_run.as_millis() / 100);
        *slowest = micros.max(*slowest);
    }

    pub(crate) fn acknowledge(&mut self, key: u64, revision: Revision) {
        let place = usize::try_from(key).ok().and_then(|key| self.acknowledged.get_mut(key));
        if let Some(known) = place {
            *known = revision.max(*known);
        }
    }

    pub(crate) fn count_errors(&mut self, why: String, times: u64) {
        let is_new = !self.errors.contains_key(&why);
        let why = if is_new && self.errors.len() >= MAX_REASONS { "other".into() } else { why };
        *self.errors.entry(why).or_insert(0) += times;
    }

    /// Returns the number of successful requests.
    pub(crate) fn done(&self) -> u64 {
        self.latencies.len()
    }

    pub(crate) fn failed(&self) -> u64 {
        self.errors.values().sum()
    }
}

/// Combines two time series.
fn join(places: &mut Vec<u64>, others: Vec<u64>, both: impl Fn(u64, u64) -> u64) {
    places.resize(places.len().max(others.len()), 0);
    for (place, other) in places.iter_mut().zip(others) {
        *place = both(*place, other);
    }
}

/// Returns the entry of an interval, and creates it if necessary.
fn at(places: &mut Vec<u64>, place: u128) -> &mut u64 {
    let place = usize::try_from(place).unwrap_or(usize::MAX);
    if places.len() <= place {
        places.resize(place + 1, 0);
    }
    &mut places[place]
}

/// Reports a violated invariant of the bench as an error instead of a panic.
pub(crate) fn broken() -> Failure {
    Failure::Bench(
        "internal error in the benchmark: please report it".into(),
        ExitCode::Unavailable,
    )
}

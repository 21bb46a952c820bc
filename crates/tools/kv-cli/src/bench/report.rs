//! The report at the end of a benchmark, and the exit code that follows from it.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::SystemTime;

use clap::ValueEnum;
use kv_client::kv_proto::ExitCode;
use serde::Serialize;

use crate::bench::plan::Plan;
use crate::bench::threads::Outcome;
use crate::bench::verify::Verified;
use crate::failure::Failure;
use crate::output;
use crate::output::Format;

/// The results of a run. The field names are those of the JSON output, on which scripts rely.
#[derive(Debug, Serialize)]
pub(crate) struct BenchResults {
    workload: String,
    connections: u32,
    in_flight: usize,
    /// Requested rate per second, or `None` in a closed loop.
    rate: Option<u32>,
    keys: u64,
    key_size: usize,
    value_size: usize,

    done: u64,
    errors: u64,
    errors_by_reason: BTreeMap<String, u64>,
    /// Number of failed writes whose outcome is unknown.
    unknown_writes: u64,

    seconds: f64,
    ops_per_s: f64,
    /// Lowest number of requests in any whole second.
    slowest_second: u64,
    each_second: Vec<u64>,
    /// Highest latency in each tenth of a second, starting at `measured_from_unix_us`.
    slowest_us_each_tenth: Vec<u64>,
    measured_from_unix_us: u64,

    p50_us: u64,
    p90_us: u64,
    p99_us: u64,
    p999_us: u64,
    max_us: u64,

    idle_connections: u32,
    idle_connections_lost: u64,
    /// Number of lost connections that were replaced.
    reconnects: u64,
    /// Reason why the run ended early.
    gave_up: Option<String>,

    verified: u64,
    missing: u64,
    /// Number of keys with an acknowledged write that could not be read back.
    unverified: u64,
}

impl BenchResults {
    pub(crate) fn new(plan: &Plan, outcome: &Outcome, lost_idle: u64, verified: Verified) -> Self {
        let tally = &outcome.tally;
        let done = tally.done();
        let seconds = outcome.elapsed.as_secs_f64();
        let latency = |quantile| tally.latencies.value_at_quantile(quantile);
        let workload = plan.workload.to_possible_value();

        // The last second is incomplete.
        let full_seconds =
            tally.each_second.split_last().map_or(&[][..], |(_, full_seconds)| full_seconds);

        Self {
            workload: workload.map_or_else(String::new, |value| value.get_name().to_owned()),
            connections: plan.connections,
            in_flight: plan.in_flight,
            rate: plan.rate,
            keys: plan.keys.count(),
            key_size: plan.keys.key(0).len(),
            value_size: plan.keys.value_size(),
            done,
            errors: tally.failed(),
            errors_by_reason: tally.errors.clone(),
            unknown_writes: tally.unknown_writes,
            seconds,
            ops_per_s: per_second(done, seconds),
            slowest_second: full_seconds.iter().copied().min().unwrap_or(done),
            each_second: tally.each_second.clone(),
            slowest_us_each_tenth: tally.slowest_each_tenth.clone(),
            measured_from_unix_us: unix_micros(outcome.measured_from),
            p50_us: latency(0.5),
            p90_us: latency(0.9),
            p99_us: latency(0.99),
            p999_us: latency(0.999),
            max_us: tally.latencies.max(),
            idle_connections: plan.idle,
            idle_connections_lost: lost_idle,
            reconnects: tally.reconnects,
            gave_up: outcome.gave_up.clone(),
            verified: verified.present,
            missing: verified.missing,
            unverified: verified.unread,
        }
    }

    pub(crate) fn print(&self, out: &mut impl Write, format: Format) -> io::Result<()> {
        if format == Format::Json {
            return output::json(out, self);
        }

        writeln!(
            out,
            "{}: {} in {:.2} s over {} connections with {} in flight each: {:.0} per second",
            self.workload,
            self.done,
            self.seconds,
            self.connections,
            self.in_flight,
            self.ops_per_s
        )?;
        if self.each_second.len() > 2 {
            writeln!(out, "slowest second: {}", self.slowest_second)?;
        }
        writeln!(
            out,
            "latency in us: p50 {}, p90 {}, p99 {}, p99.9 {}, max {}",
            self.p50_us, self.p90_us, self.p99_us, self.p999_us, self.max_us
        )?;

        if self.idle_connections > 0 {
            let idle = self.idle_connections;
            let lost = self.idle_connections_lost;
            writeln!(out, "idle connections: {idle}, of which the servers closed {lost}")?;
        }

        writeln!(out, "errors: {}", self.errors)?;
        for (reason, times) in &self.errors_by_reason {
            writeln!(out, "  {times} x {reason}")?;
        }
        if self.unknown_writes > 0 {
            writeln!(out, "  {} of them are writes whose outcome is unknown", self.unknown_writes)?;
        }
        if self.reconnects > 0 {
            writeln!(out, "reconnects: {}", self.reconnects)?;
        }

        if self.verified + self.missing > 0 {
            writeln!(
                out,
                "acknowledged writes read back: {} keys found, {} missing",
                self.verified, self.missing
            )?;
        }
        if self.unverified > 0 {
            writeln!(out, "acknowledged writes not read back: {} keys", self.unverified)?;
        }
        Ok(())
    }

    /// Fails if a request failed or data was lost. `unread` is the reason why acknowledged writes
    /// could not be read back.
    pub(crate) fn check(&self, unread: Option<&Failure>) -> Result<(), Failure> {
        if self.missing > 0 {
            let message = format!(
                "{} acknowledged writes are missing: data was lost; keep the servers' data \
                 directories",
                self.missing
            );
            return Err(Failure::Bench(message, ExitCode::NotFound));
        }

        let mut messages = Vec::new();
        if let Some(reason) = &self.gave_up {
            messages.push(format!("the run ended early: {reason}"));
        }
        if let Some((reason, _)) = self.errors_by_reason.iter().max_by_key(|(_, times)| **times) {
            messages.push(format!("{} requests failed; most common error: {reason}", self.errors));
        }
        if let Some(reason) = unread {
            messages.push(format!("acknowledged writes could not be read back: {reason}"));
        }
        if messages.is_empty() {
            return Ok(());
        }

        let is_unknown = self.unknown_writes > 0;
        let code = if is_unknown { ExitCode::Unknown } else { ExitCode::Unavailable };
        Err(Failure::Bench(messages.join("\nkv-cli: "), code))
    }
}

fn unix_micros(at: SystemTime) -> u64 {
    let since = at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

#[expect(clippy::cast_precision_loss, reason = "a count of requests is far below 2^52")]
fn per_second(done: u64, seconds: f64) -> f64 {
    // Two runs never agree on more than one decimal place.
    (done as f64 / seconds.max(1e-9) * 10.0).round() / 10.0
}

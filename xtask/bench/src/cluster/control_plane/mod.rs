//! `cargo xtask bench control-plane`: the cost of Kubernetes' traffic at a fixed rate, and the
//! delays at rising rates, up to the highest that a cluster sustains.
//!
//! `docs/internals/benchmarks.md` describes the traffic. Every run has a new cluster, so that the
//! backlog and the garbage of an overloaded run cannot affect the next one.

mod chart;
mod search;
mod table;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use units::{duration_text, whole};
use xtask::failure::{Context, Failure};

use self::chart::{Curve, Point};
use self::table::{Column, Run};
use super::etcd_load::EtcdLoad;
use super::numbers::to_f64;
use super::server::Server;
use super::site::{Schedule, SiteOptions, with_site};
use super::volume;

/// etcd keeps thousands of log entries in memory, so larger ones would inflate its result.
const FILL_BATCH_BYTES: u64 = 10_000;

/// The options of `cargo xtask bench control-plane`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Duration of the run at the fixed rate
    #[arg(long, default_value = "10m", value_parser = units::duration)]
    duration: Duration,
    /// Number of pods, of 10 KB each
    #[arg(long, default_value_t = 15_000, value_parser = whole(100_u64..=10_000_000))]
    pods: u64,
    /// Duration of each step of the search for the highest rate
    #[arg(long, default_value = "30s", value_parser = units::duration)]
    step: Duration,
    /// Skip the search for the highest rate
    #[arg(long)]
    no_search: bool,
    /// Draw the delays of the search into this SVG file
    #[arg(long, value_name = "FILE", conflicts_with = "no_search")]
    chart: Option<PathBuf>,
    #[command(flatten)]
    site: SiteOptions,
}

/// Prints a line for each run, and the table. Fails if Quorate does not sustain the fixed rate.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let servers = options.site.servers()?;
    let load = options.site.load()?;
    let SiteOptions { members, rate, .. } = options.site;

    let conditions = format!("{} pods, {members}-member cluster, mutual TLS", options.pods);
    println!("{rate} writes a second for {}, {conditions}", duration_text(options.duration));

    let mut columns = Vec::new();
    for (name, server) in &servers {
        let run = measure(options, server, &load, rate, options.duration)?;
        print_run(name, rate, &run);
        columns.push(Column::new(name, &run));
    }
    table::print(&columns);

    let mut curves = Vec::new();
    if !options.no_search {
        for ((name, server), column) in servers.iter().zip(&mut columns) {
            let mut points = Vec::new();
            let highest = search::highest_rate(|rate| {
                let run = measure(options, server, &load, rate, options.step)?;
                print_run(name, rate, &run);

                let is_sustained = run.step.outcome.violations().is_empty();
                let p99_ms = run.step.outcome.delays("write").p99_ms;
                points.push(Point { rate, p99_ms, is_sustained });
                Ok(is_sustained)
            })?;

            column.add_highest_rate(highest);
            points.sort_by_key(|point| point.rate);
            curves.push(Curve { name, points });
        }
        table::print(&columns);
    }

    if let Some(path) = &options.chart {
        let svg = chart::draw(&conditions, &curves);
        fs::write(path, svg).context(|| format!("cannot write {}", path.display()))?;
    }
    if !columns[0].is_sustained {
        return Err(Failure::new(format!("Quorate did not sustain {rate} writes a second")));
    }
    Ok(())
}

fn measure(
    options: &Options,
    server: &Server,
    load: &EtcdLoad,
    rate: u32,
    duration: Duration,
) -> Result<Run, Failure> {
    // Even a short run includes compactions and expiries.
    let cycle_seconds = (duration.as_secs() / 2).clamp(5, 60);
    let schedule = Schedule { rate, mix: options.site.mix, cycle_seconds, compacts: true };
    let warm_up = Schedule { rate: rate.min(options.site.rate), compacts: false, ..schedule };

    // Not every file system has a block device.
    let directory = options.site.directory()?;
    let device_bytes = || volume::sync_and_count(&directory).ok().map(|writes| writes.bytes);

    with_site(&options.site, server, load, |site| {
        site.call::<()>("fill", json!({ "pods": options.pods, "batch_bytes": FILL_BATCH_BYTES }))?;
        site.step(Some(warm_up), |site| site.wait(duration / 10))?;

        let before = device_bytes();
        let step = site.step(Some(schedule), |site| site.wait(duration))?;
        let device_bytes = device_bytes().zip(before).map(|(after, before)| after - before);
        Ok(Run { step, device_bytes })
    })
}

fn print_run(name: &str, rate: u32, Run { step, .. }: &Run) {
    let cores = |micros| to_f64(micros) / 1e6 / step.metered.as_secs_f64();
    println!(
        "{name:<8} {rate:>6}/s: p99 of writes {:.0} ms, events {:.0} ms, dispatch {:.0} ms; \
         cores of members {:.2}, generator {:.2}",
        step.outcome.delays("write").p99_ms,
        step.outcome.delays("event").p99_ms,
        step.outcome.delays("dispatch").p99_ms,
        cores(step.cost.cpu_micros),
        cores(step.generator_cpu_micros),
    );

    for violation in step.outcome.violations() {
        println!("    not sustained: {violation}");
    }
}

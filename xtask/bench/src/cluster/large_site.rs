//! `cargo xtask bench large-site`: maintenance of a large store under Kubernetes' traffic.
//!
//! The traffic is that of `control-plane` without its periodic compactions, so that each step shows
//! the cost of one operation. Relists and backups go to the leader, where they can delay every
//! write. Restarts and replacements affect a follower, so that they do not measure an election.

use std::time::Duration;

use clap::ValueEnum;
use flags::{Size, whole};
use serde_json::json;
use xtask::failure::Failure;

use super::numbers::to_f64;
use super::site::{Schedule, Site, SiteOptions, Step, with_site};

const DATA_BYTES_PER_POD: u64 = 16_000;
const FILL_BATCH_BYTES: u64 = 128_000;

/// The options of `cargo xtask bench large-site`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Size of the current values of all objects
    #[arg(long, value_name = "SIZE", default_value = "6GB")]
    data: Size,
    /// Number of pods, and of events [default: one for every 16 KB of data]
    #[arg(long, value_parser = whole(100_u64..=100_000_000))]
    pods: Option<u64>,
    /// Share of the pods that are written twice, which gives the compaction its work
    #[arg(long, value_name = "PERCENT", default_value_t = 10, value_parser = whole(0_u64..=100))]
    history: u64,
    /// The steps after the fill; fewer than three members skip the replacement
    #[arg(long, value_delimiter = ',')]
    #[arg(default_value = "steady,relist,compaction,steady,backup,restart,steady,replacement")]
    steps: Vec<Operation>,
    /// Duration of each steady step
    #[arg(long, default_value = "30s", value_parser = flags::duration)]
    duration: Duration,
    #[command(flatten)]
    site: SiteOptions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Operation {
    /// Only the traffic, and the background work that the previous step has left
    Steady,
    /// Stream all objects
    Relist,
    /// Compact the whole history
    Compaction,
    /// Stream a snapshot, verify its checksum, and discard it
    Backup,
    /// Kill a member, and start it without its page cache
    Restart,
    /// Replace a member with an empty one
    Replacement,
}

/// Prints a table for each system. Fails if Quorate loses an event, or fails a call while all
/// members run.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let members = options.site.members;
    let member_bytes = (options.data.0 / 100).saturating_mul(100 + options.history);
    options.site.require_space(member_bytes.saturating_mul(members as u64))?;

    let servers = options.site.servers()?;
    let load = options.site.load()?;
    let pods = options.pods.unwrap_or((options.data.0 / DATA_BYTES_PER_POD).max(100));

    let mut passed = Vec::new();
    for (name, server) in &servers {
        println!(
            "\n{name}: {pods} pods, {:.1} GB, {members}-member cluster, {} writes a second",
            to_f64(options.data.0) / 1e9,
            options.site.rate,
        );
        print_header();
        passed.push(with_site(&options.site, server, &load, |site| measure(site, options, pods))?);
    }

    if !passed[0] {
        return Err(Failure::new("Quorate has failed a step: see above"));
    }
    Ok(())
}

/// Runs all steps, and returns whether all have passed.
fn measure(site: &mut Site<'_>, options: &Options, pods: u64) -> Result<bool, Failure> {
    let content = json!({
        "pods": pods,
        "data_bytes": options.data.0,
        "history_percent": options.history,
        "batch_bytes": FILL_BATCH_BYTES,
    });
    let fill = site.step(None, |site| site.call("fill", content))?;
    print_step("fill", &fill, site.file_bytes());

    let SiteOptions { members, rate, mix, .. } = options.site;
    let schedule = Schedule { rate, mix, cycle_seconds: 60, compacts: false };
    let mut all_passed = true;
    for &operation in &options.steps {
        if operation == Operation::Replacement && members < 3 {
            continue;
        }

        let leader = site.leader()?;
        let follower = leader % members + 1;
        let step = site.step(Some(schedule), |site| match operation {
            Operation::Steady => site.wait(options.duration),
            Operation::Relist => site.call_at("relist", leader),
            Operation::Compaction => site.call("compact", json!({})),
            Operation::Backup => site.call_at("backup", leader),
            Operation::Restart => site.restart_cold(follower),
            Operation::Replacement => site.replace(follower),
        })?;
        print_step(&format!("{operation:?}").to_lowercase(), &step, site.file_bytes());

        let is_outage = matches!(operation, Operation::Restart | Operation::Replacement);
        let passed =
            step.outcome.has_all_events() && (is_outage || step.outcome.failed_calls() == 0);
        for error in step.outcome.errors() {
            println!("    {}: {error}", if passed { "during the outage" } else { "FAILED" });
        }
        all_passed &= passed;
    }
    Ok(all_passed)
}

fn print_header() {
    println!("CPU and disk of all members together; anonymous memory and files of the largest");
    println!(
        "step         seconds   CPU s  peak MB  longest small write ms  event p99 ms  \
         read GB  written GB  files GB  generator CPU s"
    );
}

fn print_step(name: &str, step: &Step, file_bytes: u64) {
    let writes = step.outcome.delays("small write");
    let events = step.outcome.delays("event");
    let millis = |count, value: f64| if count > 0 { format!("{value:.0}") } else { "-".into() };

    println!(
        "{name:<11} {:>8.1} {:>7.1} {:>8.0} {:>23} {:>13} {:>8.2} {:>11.2} {:>9.2} {:>16.1}",
        step.elapsed.as_secs_f64(),
        to_f64(step.cost.cpu_micros) / 1e6,
        step.cost.peak_memory_mb(),
        millis(writes.count, writes.max_ms),
        millis(events.count, events.p99_ms),
        to_f64(step.cost.read_bytes) / 1e9,
        to_f64(step.cost.written_bytes) / 1e9,
        to_f64(file_bytes) / 1e9,
        to_f64(step.generator_cpu_micros) / 1e6,
    );
}

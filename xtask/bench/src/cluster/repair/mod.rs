//! `cargo xtask bench repair`: backups, replacements and restores of a large store.
//!
//! The traffic is that of `control-plane` without its periodic compactions, so that each step shows
//! the cost of one operation. Relists and backups go to the leader, where they can delay every
//! write. Restarts and replacements affect a follower, so that they do not measure an election.

mod operation;
mod table;

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use units::{Size, whole};
use xtask::failure::Failure;

use self::operation::Operation;
use self::table::Column;
use super::numbers::to_f64;
use super::site::{Schedule, Site, SiteOptions, with_site};

const DEFAULT_STEPS: &str =
    "steady,snapshot-save,native-backup,replacement,etcdutl-restore,native-restore,copy";

const DATA_BYTES_PER_POD: u64 = 16_000;
const FILL_BATCH_BYTES: u64 = 128_000;

/// The options of `cargo xtask bench repair`.
#[derive(Debug, clap::Args)]
#[command(mut_arg("rate", |rate| rate.default_value("200")))]
pub(crate) struct Options {
    /// Size of the current values of all objects
    #[arg(long, value_name = "SIZE", default_value = "2GB")]
    data: Size,
    /// Number of pods, and of events [default: one for every 16 KB of data]
    #[arg(long, value_parser = whole(100_u64..=100_000_000))]
    pods: Option<u64>,
    /// Share of the pods that are written twice, which gives a compaction its work
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = whole(0_u64..=100))]
    history: u64,
    /// The steps after the fill. Restores and the copy come last, and need the backup's step
    #[arg(long, value_delimiter = ',', default_value = DEFAULT_STEPS)]
    steps: Vec<Operation>,
    /// How often each step runs; the table has the median
    #[arg(long, default_value_t = 3, value_parser = whole(1_u32..=100))]
    rounds: u32,
    /// Duration of a steady step
    #[arg(long, default_value = "5s", value_parser = units::duration)]
    duration: Duration,
    #[arg(long, value_name = "BINARY", default_value = "etcdctl", help = "Saves the snapshots")]
    etcdctl: PathBuf,
    #[arg(long, value_name = "BINARY", default_value = "etcdutl", help = "Restores the snapshots")]
    etcdutl: PathBuf,
    #[command(flatten)]
    site: SiteOptions,
}

/// Prints a line for each step, and a table of the medians. Fails if Quorate loses an event, or
/// fails a call while all members run.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    operation::check(options)?;

    // Each backup and the copy take as much space as a member.
    let members = options.site.members;
    let files = options.steps.iter().filter(|step| step.writes_file()).count();
    let member_bytes = (options.data.0 / 100).saturating_mul(100 + options.history);
    options.site.require_space(member_bytes.saturating_mul((members + files) as u64))?;

    let servers = options.site.servers()?;
    let load = options.site.load()?;
    let pods = options.pods.unwrap_or((options.data.0 / DATA_BYTES_PER_POD).max(100));

    let mut columns = Vec::new();
    for (name, server) in &servers {
        println!(
            "\n{name}: {pods} pods, {:.1} GB, {members}-member cluster, {} writes a second",
            to_f64(options.data.0) / 1e9,
            options.site.rate,
        );
        table::print_step_header();

        let mut column = Column::new(name);
        with_site(&options.site, server, &load, |site| measure(site, options, pods, &mut column))?;
        columns.push(column);
    }
    table::print_medians(&options.steps, &columns);

    if columns[0].has_failed {
        return Err(Failure::new("Quorate has failed a step: see above"));
    }
    Ok(())
}

fn measure(
    site: &mut Site<'_>,
    options: &Options,
    pods: u64,
    column: &mut Column,
) -> Result<(), Failure> {
    let content = json!({
        "pods": pods,
        "data_bytes": options.data.0,
        "history_percent": options.history,
        "batch_bytes": FILL_BATCH_BYTES,
    });
    let fill = site.step(None, |site| site.call("fill", content))?;
    table::print_step("fill", &fill, site.file_bytes());

    let SiteOptions { rate, mix, .. } = options.site;
    let schedule = Schedule { rate, mix, cycle_seconds: 60, compacts: false };
    for &operation in &options.steps {
        if !operation.suits(site, options) {
            continue;
        }

        for _ in 0..options.rounds {
            let step = operation.measure(site, options, schedule)?;
            table::print_step(&operation.name(), &step, site.file_bytes());

            let is_outage = matches!(operation, Operation::Restart | Operation::Replacement);
            let passed =
                step.outcome.has_all_events() && (is_outage || step.outcome.failed_calls() == 0);
            for error in step.outcome.errors() {
                println!("    {}: {error}", if passed { "during the outage" } else { "FAILED" });
            }

            column.has_failed |= !passed;
            column.steps.push((operation, step));
        }
    }
    Ok(())
}

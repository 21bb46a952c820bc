//! `raft-sim`: runs seeds, replays one, and shrinks what fails. `cargo xtask sim` builds it with
//! optimisation and with every assertion.

mod servers;

use std::io::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use raft_sim::campaign::{Campaign, Summary};
use raft_sim::coverage::Mark;
use raft_sim::driver_mutations::Mistake;
use raft_sim::faults::Faults;
use raft_sim::mistake::{self, DriverMutations};
use raft_sim::scenario::{MediumKind, Overrides, Scenario};
use raft_sim::server;
use raft_sim::shrink::shrink;
use raft_sim::{Violation, run};
use units::whole;

/// How many runs the shrinker may take.
const MAX_SHRINK_RUNS: u32 = 500;

/// How many of the last trace lines of a failing run are shown.
const SHOWN_LINES: usize = 60;

/// The number of runs between two progress messages.
const RUNS_PER_SIGN: u64 = 1000;

/// Simulate Raft clusters, one per seed, until an invariant is violated
#[derive(Parser, Debug)]
#[command(bin_name = "cargo xtask sim")]
#[command(
    after_help = "Use --etcd-bugs alone to inject known etcd bugs and check that each is found."
)]
struct Arguments {
    /// Replay this seed and print every event
    #[arg(long, conflicts_with_all = ["seeds", "from", "minutes", "jobs"])]
    #[arg(value_parser = whole(0..=u64::MAX))]
    seed: Option<u64>,
    /// Number of seeds to run, unless --minutes expires first [default: 1000]
    #[arg(long, value_parser = whole(1..=u64::MAX))]
    seeds: Option<u64>,
    /// First seed
    #[arg(long, default_value_t = 0, value_parser = whole(0..=u64::MAX))]
    from: u64,
    /// Stop starting new runs after this many minutes
    #[arg(long, value_parser = whole(1..=u64::MAX))]
    minutes: Option<u64>,
    /// Number of parallel runs [default: one per core]
    #[arg(long, value_parser = whole(1..=1024_usize))]
    jobs: Option<usize>,
    /// Number of initial nodes, 1 to 8
    #[arg(long, value_parser = whole(1_u8..=8))]
    nodes: Option<u8>,
    /// Number of spare nodes that may be added; at most 8 nodes in total
    #[arg(long, value_parser = whole(0_u8..=7))]
    spares: Option<u8>,
    /// Number of events before fault injection stops
    #[arg(long, value_parser = whole(0..=u64::MAX))]
    steps: Option<u64>,
    /// Maximum number of client operations
    #[arg(long, value_parser = whole(0..=usize::MAX))]
    operations: Option<usize>,
    /// Inject only these faults: a comma-separated list, or none
    #[arg(long)]
    faults: Option<Faults>,
    /// Keep the logs in memory, or as real logs on simulated disks
    #[arg(long, value_parser = ["memory", "disk"])]
    medium: Option<String>,
    /// Do not use tight limits or large commands
    #[arg(long)]
    roomy: bool,
    /// Inject these bugs (or all) one at a time, and report how many seeds it takes to find each
    /// [default: at most 10000 seeds]
    #[arg(long, value_name = "NAME", num_args = 0.., value_delimiter = ',')]
    #[arg(conflicts_with_all = ["seed", "mutation"])]
    mutations: Option<Vec<String>>,
    /// Inject this bug
    #[arg(long, value_name = "NAME")]
    mutation: Option<String>,
    /// Simulate complete servers, including their stores and full disks
    #[arg(long, conflicts_with_all = [
        "nodes", "spares", "steps", "operations", "faults", "medium", "roomy",
    ])]
    server: bool,
}

impl Arguments {
    fn overrides(&self) -> Result<Overrides, String> {
        Ok(Overrides {
            nodes: self.nodes.map(usize::from),
            spares: self.spares.map(usize::from),
            steps: self.steps,
            operations: self.operations,
            faults: self.faults,
            medium: self.medium.as_deref().map(|name| match name {
                "disk" => MediumKind::Disk,
                _ => MediumKind::Memory,
            }),
            is_roomy: self.roomy,
            mistake: self.mutation.as_deref().map(Mistake::named).transpose()?,
        })
    }

    fn campaign(&self) -> Result<Campaign, String> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let unbounded = match (self.minutes, self.mutations.is_some()) {
            (Some(_), _) => u64::MAX,
            (None, true) => 10_000,
            (None, false) if self.server => 200,
            (None, false) => 1000,
        };
        let minutes = self.minutes.map(|minutes| Duration::from_secs(minutes.saturating_mul(60)));

        Ok(Campaign {
            from: self.from,
            seeds: self.seeds.unwrap_or(unbounded),
            time: minutes.unwrap_or(Duration::MAX),
            jobs: self.jobs.unwrap_or(cores),
            overrides: if self.server { Overrides::default() } else { self.overrides()? },
        })
    }

    /// Runs the requested mode. Returns whether it has passed.
    fn run(&self) -> Result<bool, String> {
        let campaign = self.campaign()?;
        if self.server {
            let mistake = self.mutation.as_deref().map(server::Mistake::named).transpose()?;
            let Campaign { from, seeds, time, jobs, .. } = campaign;
            let campaign = server::campaign::Campaign { from, seeds, time, jobs, mistake };
            return Ok(match (self.seed, &self.mutations) {
                (Some(seed), _) => servers::replay(seed, mistake),
                (None, Some(names)) => servers::hunt(&campaign, names)?,
                (None, None) => servers::explore(&campaign),
            });
        }

        Ok(match (self.seed, &self.mutations) {
            (Some(seed), _) => replay(seed, &campaign.overrides),
            (None, Some(names)) => {
                let find = |mistake| {
                    let hunting = campaign.hunting(mistake);
                    let sound = Overrides { mistake: None, ..hunting.overrides.clone() };
                    let failure = hunting.run(|_| {}).failure;
                    failure.filter(|(seed, _)| {
                        is_evidence(*seed, run(&Scenario::draw(*seed, &sound), false).result)
                    })
                };
                hunt(names, campaign.from, find)?
            }
            (None, None) => explore(&campaign),
        })
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // A panic in what is tested is reported like every other broken rule.
    std::panic::set_hook(Box::new(|_| {}));
    match arguments.run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(why) => Arguments::command().error(ErrorKind::ValueValidation, why).exit(),
    }
}

/// Prints the trace of one run. Returns whether the run has passed.
fn replay(seed: u64, overrides: &Overrides) -> bool {
    let scenario = Scenario::draw(seed, overrides);
    show(&format!("{scenario:#?}"));

    let report = run(&scenario, true);
    report.trace.iter().for_each(|line| show(line));
    show(&format!("\n{}", report.coverage));
    show(&match &report.result {
        Ok(()) => format!("seed {seed}{overrides}: every rule holds in {} events", report.steps),
        Err(violation) => format!("seed {seed}{overrides}: event {}: {violation}", report.steps),
    });
    report.result.is_ok()
}

/// Runs many seeds. Returns whether all have passed.
fn explore(campaign: &Campaign) -> bool {
    let summary = campaign.run(|runs| {
        if runs.is_multiple_of(RUNS_PER_SIGN) {
            eprintln!("{runs} runs");
        }
    });

    show(&summary.coverage.to_string());
    let missing: Vec<_> = summary.coverage.missing().map(Mark::name).collect();
    if !missing.is_empty() {
        show(&format!("never reached: {}", missing.join(", ")));
    }
    show(&figures(&summary, campaign.jobs));

    match summary.failure {
        None => true,
        Some((seed, violation)) => {
            explain(seed, &campaign.overrides, &violation);
            false
        }
    }
}

/// Injects the bugs with these names, or all bugs. Returns whether all were found. `find`
/// returns the seed that finds a mistake, and the rule that it breaks.
fn hunt<D: DriverMutations>(
    names: &[String],
    from: u64,
    find: impl Fn(mistake::Mistake<D>) -> Option<(u64, Violation)>,
) -> Result<bool, String> {
    let mistakes = match names {
        [] => mistake::Mistake::all(),
        _ => names.iter().map(|it| mistake::Mistake::named(it)).collect::<Result<_, _>>()?,
    };

    show("  seeds  mistake, and the rule that it breaks");
    let mut missed = 0;
    for mistake in mistakes.iter().copied() {
        let what = mistake.what();
        if let Some((seed, violation)) = find(mistake) {
            let seeds = seed - from + 1;
            show(&format!("{seeds:>7}  {mistake}: {what}\n{:>11}{}", "", violation.rule));
        } else {
            missed += 1;
            show(&format!("      -  {mistake}: {what}\n{:>11}not found", ""));
        }
    }

    show(&format!("{} of {} mistakes found", mistakes.len() - missed, mistakes.len()));
    Ok(missed == 0)
}

/// Returns whether a seed that fails with a mistake has found it, given its result without. A seed
/// that fails in any case would seem to find every mistake.
fn is_evidence(seed: u64, without: Result<(), Violation>) -> bool {
    let report = |violation| show(&format!("seed {seed} fails without a mistake: {violation}"));
    without.map_err(report).is_ok()
}

fn figures(summary: &Summary, jobs: usize) -> String {
    let Summary { runs, steps, elapsed, .. } = summary;
    let per_core = |count: u64| {
        let micros = elapsed.as_micros().max(1) * jobs as u128;
        u128::from(count) * 1_000_000 / micros
    };
    format!(
        "{runs} runs, {steps} events in {elapsed:.1?} on {jobs} threads: {} runs and {} events a \
         second and thread",
        per_core(*runs),
        per_core(*steps)
    )
}

/// Shrinks a failing run, and prints the end of its trace and the command that replays it.
fn explain(seed: u64, overrides: &Overrides, violation: &Violation) {
    show(&format!("\nseed {seed}{overrides} breaks a rule: {violation}"));
    show("looking for the simplest run that does...");
    let Some(shrunk) = shrink(seed, overrides, MAX_SHRINK_RUNS) else {
        return show("run again, it breaks none: a run depends on more than its seed");
    };

    let report = run(&Scenario::draw(seed, &shrunk.overrides), true);
    let skipped = report.trace.len().saturating_sub(SHOWN_LINES);
    show(&format!("\n... {skipped} lines"));
    report.trace[skipped..].iter().for_each(|line| show(line));
    show(&format!("\n{}\n\nall of it ({} runs to find it):", shrunk.violation, shrunk.runs));
    show(&format!("cargo xtask sim --seed {seed}{}", shrunk.overrides));
}

/// Prints a line. Ignores a closed pipe or a full disk, so that the exit code is still the result.
fn show(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flag_says_what_to_write_instead_of_a_wrong_number() {
        assert_eq!(flags::unhelpful(&Arguments::command()), Vec::<String>::new());
    }
}

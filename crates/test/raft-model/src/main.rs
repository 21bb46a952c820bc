//! `raft-model`: explores one scenario. `cargo xtask model` builds it with optimisation and with
//! every assertion.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use raft_model::{ClusterModel, DriverMutation, Exploration, Limits, Rule, Scenario, explore};
use units::whole;

/// Explore every reachable state of a small Raft cluster
#[derive(Parser, Debug)]
#[command(bin_name = "cargo xtask model")]
#[command(after_help = "`cargo xtask model --mutations` checks that injected bugs are found.")]
struct Arguments {
    /// Scenario to check; omit it to list all scenarios
    scenario: Option<String>,
    /// Stop after this many states, including revisited ones
    #[arg(long, value_parser = whole(1..=usize::MAX))]
    states: Option<usize>,
    /// Stop after this many minutes
    #[arg(long, value_parser = whole(1..=u64::MAX))]
    minutes: Option<u64>,
    /// Number of threads
    #[arg(long, default_value_t = 1, value_parser = whole(1..=1024_usize))]
    threads: usize,
    #[command(flatten)]
    bounds: Bounds,
    /// Inject this bug into every driver
    #[arg(long, value_parser = DriverMutation::ALL.map(DriverMutation::name))]
    mutation: Option<String>,
}

/// Overrides for the scenario's bounds
#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Bounds")]
struct Bounds {
    /// Maximum term
    #[arg(long, value_parser = whole(0..=u64::MAX))]
    max_term: Option<u64>,
    /// Number of proposals, at most 16
    #[arg(long, value_parser = whole(0_u8..=16))]
    proposals: Option<u8>,
    /// Number of linearizable reads
    #[arg(long, value_parser = whole(0..=u8::MAX))]
    reads: Option<u8>,
    /// Number of power losses
    #[arg(long, value_parser = whole(0..=u8::MAX))]
    crashes: Option<u8>,
    /// Number of power losses that also lose the tail of the log
    #[arg(long, value_parser = whole(0..=u8::MAX))]
    damages: Option<u8>,
    /// Number of restarts on an older copy of the disk
    #[arg(long, value_parser = whole(0..=u8::MAX))]
    rollbacks: Option<u8>,
    /// Number of duplicated messages
    #[arg(long, value_parser = whole(0..=u8::MAX))]
    repeats: Option<u8>,
    /// Number of heartbeat timeouts
    #[arg(long, value_parser = whole(0..=u8::MAX))]
    heartbeats: Option<u8>,
    /// Number of times a leader steps down after losing its quorum
    #[arg(long, value_parser = whole(0..=u8::MAX))]
    step_downs: Option<u8>,
    /// Complete disk writes asynchronously
    #[arg(long)]
    slow_disks: bool,
    /// Delay pre-votes like all other messages
    #[arg(long)]
    slow_pre_votes: bool,
    /// Limit appends to one entry
    #[arg(long)]
    small_appends: bool,
}

impl Bounds {
    fn apply(&self, mut scenario: Scenario) -> Scenario {
        let budget = &mut scenario.budget;
        scenario.max_term = self.max_term.unwrap_or(scenario.max_term);
        budget.proposals = self.proposals.unwrap_or(budget.proposals);
        budget.reads = self.reads.unwrap_or(budget.reads);
        budget.crashes = self.crashes.unwrap_or(budget.crashes);
        budget.damages = self.damages.unwrap_or(budget.damages);
        budget.rollbacks = self.rollbacks.unwrap_or(budget.rollbacks);
        budget.repeats = self.repeats.unwrap_or(budget.repeats);
        budget.heartbeats = self.heartbeats.unwrap_or(budget.heartbeats);
        budget.step_downs = self.step_downs.unwrap_or(budget.step_downs);
        scenario.has_slow_disks |= self.slow_disks;
        scenario.has_slow_pre_votes |= self.slow_pre_votes;
        scenario.has_small_appends |= self.small_appends;
        scenario
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let Some(name) = &arguments.scenario else {
        return list();
    };
    let Some(scenario) = Scenario::named(name) else {
        eprintln!("raft-model: there is no scenario {name}: without one, they are listed");
        return ExitCode::from(2);
    };

    let scenario = arguments.bounds.apply(scenario);
    let mutation = arguments.mutation.as_deref().and_then(DriverMutation::named);
    let model = ClusterModel::with(scenario, mutation, Rule::ALL.to_vec());
    let limits = Limits {
        states: arguments.states,
        time: arguments.minutes.map(|minutes| Duration::from_secs(minutes.saturating_mul(60))),
        threads: arguments.threads,
        ..Limits::default()
    };
    print_report(&explore(model, limits))
}

fn list() -> ExitCode {
    for Scenario { name, about, .. } in Scenario::all() {
        println!("{name:12} {about}");
    }
    ExitCode::SUCCESS
}

fn print_report(report: &Exploration) -> ExitCode {
    let Exploration { states, unique_states, depth, elapsed, .. } = report;
    let end = if report.is_complete { "all there are" } else { "not all there are" };
    println!("{unique_states} states, {end}, met {states} times");
    println!("depth {depth}, in {:.1} s", elapsed.as_secs_f64());
    for what in &report.missing {
        println!("never: {what}");
    }

    match &report.counterexample {
        Some((rule, transcript)) => {
            println!("this does not hold: {}\n{transcript}", rule.name());
            ExitCode::FAILURE
        }
        None if report.is_complete && !report.missing.is_empty() => ExitCode::FAILURE,
        None => ExitCode::SUCCESS,
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn every_flag_says_what_to_write_instead_of_a_wrong_number() {
        assert_eq!(flags::unhelpful(&Arguments::command()), Vec::<String>::new());
    }
}

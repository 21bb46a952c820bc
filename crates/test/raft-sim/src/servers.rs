//! `cargo xtask sim --server`: seeds of whole servers.

use raft_sim::server::campaign::{Campaign, ENOUGH_SEEDS, Summary};
use raft_sim::server::{Mistake, Plan, run};

use super::show;

/// Prints the trace of one run. Returns whether the run has passed.
pub(super) fn replay(seed: u64, mistake: Option<Mistake>) -> bool {
    let plan = Plan { mistake, ..Plan::draw(seed) };
    show(&format!("{plan:#?}"));

    let report = run(&plan, true);
    report.trace.iter().for_each(|line| show(line));
    show(&format!("\n{}", report.tally));
    show(&match &report.result {
        Ok(()) => format!("seed {seed}: every rule holds in {} steps", report.steps),
        Err(violation) => format!("seed {seed}: step {}: {violation}", report.steps),
    });
    report.result.is_ok()
}

/// Runs many seeds. Returns whether all have passed and, given enough seeds, reached every path.
pub(super) fn explore(campaign: &Campaign) -> bool {
    let summary = campaign.run();
    show(&summary.tally.to_string());
    show(&figures(&summary, campaign.jobs));

    let Some((seed, violation)) = summary.failure else {
        let unreached = summary.unreached();
        for path in &unreached {
            show(&format!("never reached: {path}"));
        }
        return unreached.is_empty() || summary.runs < ENOUGH_SEEDS;
    };

    show(&format!("\nseed {seed} breaks a rule: {violation}\n\nall of it:"));
    let mutation = campaign.mistake.map_or_else(String::new, |it| format!(" --mutation {it}"));
    show(&format!("cargo xtask sim --server --seed {seed}{mutation}"));
    false
}

/// Injects the bugs with these names, or all bugs. Returns whether all were found.
pub(super) fn hunt(campaign: &Campaign, names: &[String]) -> Result<bool, String> {
    let find = |mistake| {
        let failure = Campaign { mistake: Some(mistake), ..*campaign }.run().failure;
        failure.filter(|(seed, _)| super::is_evidence(*seed, run(&Plan::draw(*seed), false).result))
    };
    super::hunt(names, campaign.from, find)
}

fn figures(summary: &Summary, jobs: usize) -> String {
    let Summary { runs, steps, requests, elapsed, .. } = summary;
    let micros = elapsed.as_micros().max(1) * jobs as u128;
    let per_core = u128::from(*runs) * 1_000_000 / micros;
    format!(
        "{runs} runs, {steps} steps, {requests} requests in {elapsed:.1?} on {jobs} threads: \
         {per_core} runs a second and thread"
    )
}

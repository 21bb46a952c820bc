//! The simulator itself under test: mistakes are made on purpose, and each must be found within a
//! stated number of seeds.
//! Here they are mistakes of what drives the core; `product_mutations.rs` has those of the product.

use std::process::Command;
use std::time::Duration;

use raft_sim::Violation;
use raft_sim::campaign::Campaign;
use raft_sim::driver_mutations::{DriverMutation, Mistake};
use raft_sim::run;
use raft_sim::scenario::{Overrides, Scenario};
use raft_sim::shrink::shrink;

/// As many seeds, and runs as short, as there is time for in a test that always runs.
fn campaign(seeds: u64) -> Campaign {
    let overrides = Overrides { steps: Some(3_000), ..Overrides::default() };
    Campaign { from: 0, seeds, time: Duration::MAX, jobs: 1, overrides }
}

/// Returns the first of `seeds` seeds by which the mistake was found, and how.
fn found(mistake: Mistake, seeds: u64) -> (u64, Violation) {
    let summary = campaign(seeds).hunting(mistake).run(|_| {});
    match summary.failure {
        Some((seed, violation)) => {
            println!("{mistake}, seed {seed}: {violation}");
            (seed, violation)
        }
        None => panic!("{mistake} was not found in {seeds} seeds"),
    }
}

fn rule_broken_by(mutation: DriverMutation, seeds: u64) -> &'static str {
    found(Mistake::Driver(mutation), seeds).1.rule
}

#[test]
fn what_is_told_too_early_is_noticed() {
    rule_broken_by(DriverMutation::EarlyPersisted, 20);
    rule_broken_by(DriverMutation::IgnoredSyncError, 20);
    rule_broken_by(DriverMutation::NoFileSync, 20);
}

#[test]
fn what_is_forgotten_is_noticed() {
    rule_broken_by(DriverMutation::LostTail, 50);
    rule_broken_by(DriverMutation::Amnesia, 50);
}

#[test]
fn a_stale_read_is_noticed() {
    let rule = rule_broken_by(DriverMutation::StaleRead, 20);
    assert_eq!(rule, "the history of the clients is linearizable");
}

#[test]
fn another_state_than_that_of_others_is_noticed() {
    let rule = "equal indexes give equal states";
    assert_eq!(rule_broken_by(DriverMutation::SkippedEntry, 10), rule);
    assert_eq!(rule_broken_by(DriverMutation::AppliedTwice, 50), rule);
}

#[test]
fn a_failing_run_is_made_simpler_and_still_breaks_the_same_rule() {
    for mutation in [DriverMutation::LostTail, DriverMutation::StaleRead] {
        let mistake = Mistake::Driver(mutation);
        let (seed, violation) = found(mistake, 50);
        let whole = campaign(1).hunting(mistake).overrides;
        let shrunk = shrink(seed, &whole, 200).expect("it breaks a rule");
        assert_eq!(shrunk.violation.rule, violation.rule);

        let before = Scenario::draw(seed, &whole);
        let after = Scenario::draw(seed, &shrunk.overrides);
        let kinds = |scenario: &Scenario| scenario.faults.iter().count();
        assert!(kinds(&after) < kinds(&before), "{}", shrunk.overrides);
        assert!(after.seats() <= before.seats(), "{}", shrunk.overrides);
        assert!(after.steps < before.steps, "{}", shrunk.overrides);
        let again = run(&after, false).result.expect_err("the command reproduces it");
        assert_eq!(again, shrunk.violation);
        println!("{} in {} runs", shrunk.overrides, shrunk.runs);
    }
}

#[test]
fn a_run_without_a_mistake_cannot_be_shrunk() {
    let overrides = Overrides { steps: Some(200), ..Overrides::default() };
    assert!(shrink(1, &overrides, 10).is_none());
}

#[test]
fn a_missed_mistake_fails_the_command_even_if_its_output_is_closed() -> std::io::Result<()> {
    let (reader, writer) = std::io::pipe()?;
    drop(reader);

    // Only a crash reveals a missing sync.
    let status = Command::new(env!("CARGO_BIN_EXE_raft-sim"))
        .args(["--mutations=no-file-sync", "--faults=none", "--seeds=1", "--steps=0"])
        .stdout(writer)
        .status()?;

    assert_eq!(status.code(), Some(1));
    Ok(())
}

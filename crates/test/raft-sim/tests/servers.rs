//! Clusters of servers in simulation: that nothing breaks a rule, that everything worth it is
//! reached, and that mistakes are found. `cargo xtask sim --server` does more of each.

use std::time::Duration;

use raft_sim::server::campaign::{Campaign, ENOUGH_SEEDS, Summary};
use raft_sim::server::{DriverMutation, Mistake, Plan, Tally, run};

fn campaign(seeds: u64, mistake: Option<Mistake>) -> Summary {
    Campaign { from: 0, seeds, time: Duration::MAX, jobs: 2, mistake }.run()
}

/// The rule by which the mistake is found in one of `seeds` seeds.
fn found(mistake: Mistake, seeds: u64) -> &'static str {
    let failure = campaign(seeds, Some(mistake)).failure;
    let (seed, violation) = failure.unwrap_or_else(|| panic!("{mistake} is not found in {seeds}"));
    println!("{mistake}, seed {seed}: {violation}");
    violation.rule
}

#[test]
fn no_seed_breaks_a_rule_and_everything_is_reached() {
    let summary = campaign(ENOUGH_SEEDS, None);
    assert_eq!(summary.failure, None);
    assert_eq!(summary.unreached(), [""; 0]);
}

#[test]
fn a_seed_is_all_that_a_run_depends_on() {
    for plan in (0..8).map(Plan::draw).chain(standbys().take(1)) {
        let seed = plan.seed;
        let first = run(&plan, true);
        let second = run(&plan, true);

        let differing = first.trace.iter().zip(&second.trace).find(|(one, other)| one != other);
        assert_eq!(differing, None, "seed {seed}");
        assert_eq!(first.steps, second.steps, "seed {seed}");
    }
}

fn standbys() -> impl Iterator<Item = Plan> {
    (0..u64::MAX).map(Plan::draw).filter(|plan| plan.standby.is_some())
}

#[test]
fn a_standby_equals_its_source_until_it_opens() {
    let mut tally = Tally::default();
    for plan in standbys().take(12) {
        let report = run(&plan, false);
        assert_eq!(report.result, Ok(()), "seed {}", plan.seed);
        tally.add(&report.tally);
    }

    for path in [
        "copies continued",
        "copies repeated",
        "drains cancelled",
        "leases mirrored",
        "power losses",
        "revisions followed",
        "snapshots installed",
        "staged revisions",
        "standbys opened",
        "standbys promoted",
        "steps after the opening",
        "steps rejected",
        "users mirrored",
        "watches ended by a jump",
        "writes before the opening",
        "writes refused for room",
        "writes rejected for their feature level",
    ] {
        assert!(tally.count(path) > 0, "never reached: {path}");
    }
}

#[test]
fn a_mirror_that_loses_changes_is_noticed() {
    let violation = standbys().take(5).find_map(|mut plan| {
        plan.standby.as_mut()?.loses_changes = true;
        run(&plan, false).result.err()
    });
    assert_eq!(violation.map(|it| it.rule), Some("a standby equals its source"));
}

fn with_quotas() -> impl Iterator<Item = Plan> {
    (0..u64::MAX).map(Plan::draw).filter(|plan| plan.has_quotas)
}

#[test]
fn a_prefix_exceeds_its_quota_only_by_the_writes_in_flight() {
    let mut tally = Tally::default();
    for plan in with_quotas().take(10) {
        let report = run(&plan, false);
        assert_eq!(report.result, Ok(()), "seed {}", plan.seed);
        tally.add(&report.tally);
    }

    for path in [
        "keys created beyond a quota",
        "power losses",
        "prefixes closed",
        "prefixes opened",
        "snapshots installed",
        "writes rejected by a full prefix",
        "writes rejected for their feature level",
        "writes unknown: leadership lost",
    ] {
        assert!(tally.count(path) > 0, "never reached: {path}");
    }
}

#[test]
fn a_prefix_that_closes_late_is_noticed() {
    let rule = rule_broken_by(DriverMutation::FullPrefixHeardLate, 10);
    assert_eq!(rule, "a prefix exceeds its quota only by the writes in flight");
}

fn rule_broken_by(mutation: DriverMutation, seeds: u64) -> &'static str {
    found(Mistake::Driver(mutation), seeds)
}

#[test]
fn what_a_client_is_not_told_or_told_wrongly_is_noticed() {
    let rule = rule_broken_by(DriverMutation::AnsweredUnapplied, 5);
    assert_eq!(rule, "a write is answered with what it did");
    let rule = rule_broken_by(DriverMutation::StaleRead, 10);
    assert_eq!(rule, "the history of the clients is linearizable");
    rule_broken_by(DriverMutation::FailureUntold, 20);
    rule_broken_by(DriverMutation::StoppedUntold, 20);
}

#[test]
fn what_is_on_no_disk_is_noticed_when_a_node_starts() {
    let rule = "a node starts with what it has left";
    assert_eq!(rule_broken_by(DriverMutation::StateUnsynced, 20), rule);
    assert_eq!(rule_broken_by(DriverMutation::NamesUnsynced, 20), rule);
    assert_eq!(rule_broken_by(DriverMutation::InstallForgotten, 20), rule);
    assert_eq!(rule_broken_by(DriverMutation::AppliedTwice, 20), rule);
}

#[test]
fn a_node_that_does_not_hear_that_there_is_space_is_noticed() {
    rule_broken_by(DriverMutation::RoomUnheard, 30);
    rule_broken_by(DriverMutation::StateRoomUnheard, 30);
}

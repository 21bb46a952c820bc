//! Mistakes in the core itself. Only a copy of the sources makes them: `cargo xtask model
//! --mutations` runs this there.

use raft_model::{ClusterModel, Limits, Rule, Scenario, explore};

/// Damages one log in the scenario `name`. With the mutation, some leader must lack a committed
/// entry. Without it, none may within as many states.
fn loses_what_was_committed(mutation: &'static str, name: &str) {
    let mut scenario = Scenario::named(name).expect("a scenario of this name");
    scenario.budget.crashes = 0;
    scenario.budget.damages = 1;
    if scenario.nodes > 2 && !scenario.changes.is_empty() {
        // The entries that leaders make by themselves are enough to lose.
        scenario.budget.proposals = 0;
    }

    let model = || ClusterModel::with(scenario.clone(), None, vec![Rule::LeadersAreComplete]);
    let limits = Limits { states: Some(20_000_000), ..Limits::default() };
    let report = explore(model().with_core_mutation(mutation), limits);
    println!("{mutation}: {} states, met {} times", report.unique_states, report.states);
    let (rule, transcript) = report.counterexample.expect("it is found");
    assert_eq!(rule, Rule::LeadersAreComplete);
    println!("{transcript}");

    let limits = Limits { states: Some(report.states.max(1)), ..limits };
    assert!(explore(model(), limits).counterexample.is_none());
}

#[test]
fn a_reserved_vote_does_not_count_among_three() {
    loses_what_was_committed("reserved-always-counts", "recovery");
}

#[test]
fn a_reserved_vote_does_not_count_without_the_learners() {
    loses_what_was_committed("reserved-without-learners", "grow");
}

#[test]
fn no_vote_is_reserved_for_a_node_that_was_removed() {
    loses_what_was_committed("reserved-for-anybody", "part");
}

#[test]
fn a_leader_that_is_left_alone_commits_in_a_new_term() {
    loses_what_was_committed("alone-in-old-term", "part");
}

/// The search rediscovers Figure 8 of the Raft paper. That takes three more terms: one whose leader
/// is cut off, one that commits by counting, and one that overwrites. Appends must be small, or an
/// old entry would never be replicated without a new one. This takes minutes.
#[test]
fn an_entry_of_an_earlier_term_that_is_committed_by_counting_is_lost() {
    let mut scenario = Scenario::named("replication").expect("a scenario of this name");
    scenario.max_term = 4;
    scenario.has_small_appends = true;
    scenario.budget.crashes = 0;

    let model = ClusterModel::with(scenario, None, vec![Rule::LeadersAreComplete]);
    let limits = Limits { states: Some(100_000_000), ..Limits::default() };
    let report = explore(model.with_core_mutation("old-term-commit"), limits);
    println!("{} states, met {} times", report.unique_states, report.states);

    let (rule, transcript) = report.counterexample.expect("it is found");
    assert_eq!(rule, Rule::LeadersAreComplete);
    println!("{transcript}");
}

#[test]
fn a_replacement_waits_for_the_new_node_and_keeps_the_old_majority() {
    for (mutation, rule) in [
        ("promoted-too-early", Rule::NewVotersHaveCaughtUp),
        ("never-joint", Rule::ReplacementsAreJoint),
    ] {
        let scenario = Scenario::named("replace").expect("a scenario of this name");
        let model = ClusterModel::with(scenario, None, vec![rule]).with_core_mutation(mutation);
        let found = explore(model, Limits::default()).counterexample;
        assert_eq!(found.map(|(broken, _)| broken), Some(rule), "{mutation}");
    }
}

#[test]
fn a_rollback_breaks_no_rule_without_a_mistake() {
    let scenario = Scenario::named("rollback").expect("a scenario of this name");
    let report = explore(ClusterModel::new(scenario), Limits::default());
    assert!(report.is_complete && report.missing.is_empty(), "{report:?}");
}

#[test]
fn evidence_of_lost_history_is_acted_on() {
    for (mutation, name, rule) in [
        ("rollback-ignored", "rollback", Rule::LeadersAreComplete),
        ("rollback-keeps-term", "rollback", Rule::LeadersAreComplete),
        ("rollback-asks-one", "rollback", Rule::LeadersAreComplete),
        ("rollback-acknowledges", "rollback", Rule::LeadersAreComplete),
        ("compacted-matches", "ahead", Rule::AcknowledgedIsStored),
        ("reused-term-matches", "ahead", Rule::AcknowledgedIsStored),
    ] {
        let scenario = Scenario::named(name).expect("a scenario of this name");
        let model = ClusterModel::with(scenario, None, vec![rule]).with_core_mutation(mutation);
        let report = explore(model, Limits::default());
        println!("{mutation}: {} states", report.unique_states);
        assert_eq!(report.counterexample.map(|(broken, _)| broken), Some(rule), "{mutation}");
    }
}

#[test]
fn a_read_that_skips_a_step_is_stale() {
    let rule = Rule::ReadsAreCurrent;

    for mutation in ["read-unproven", "read-before-commit"] {
        let scenario = Scenario::named("reads").expect("a scenario of this name");
        let model = ClusterModel::with(scenario, None, vec![rule]).with_core_mutation(mutation);
        let report = explore(model, Limits { is_breadth_first: true, ..Limits::default() });

        let (broken, transcript) = report.counterexample.expect(mutation);
        println!("{mutation}: {} states\n{transcript}", report.unique_states);
        assert_eq!(broken, rule, "{mutation}");
    }
}

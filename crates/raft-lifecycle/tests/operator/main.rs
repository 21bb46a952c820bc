//! A careless operator runs two installations on the same few machines.
//!
//! Every decision about who belongs where is made by the code of this crate. Around it is a model:
//! `machine` has flags and volumes, `world` starts nodes and connects them, and Raft is one atomic
//! step in which a majority commits. `operator` causes the trouble, and `oracle` has the rules.
//!
//! The operator empties, rolls back, clones and swaps volumes, starts one installation's command on
//! the other's machine, partitions the network, and removes members. It recovers, restores, copies
//! and reinstalls clusters, lets old members return, and leaves `--force-new-cluster` in place.
//! A round of inquiries takes no time, and there are no earlier releases and no TLS. CI runs 3000
//! seeds without `--production` and with it, and another 2000 new installations in random start
//! orders.
//!
//! `SEEDS=0..100000` selects the seeds. A single seed, as in `SEEDS=7..8`, prints its events.

mod machine;
mod operator;
mod oracle;
mod recovery;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;

use operator::Operator;

/// From this many seeds on, every path of the oracle must be reached.
const SEEDS_FOR_ALL_PATHS: u64 = 1000;

fn seeds(default: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var("SEEDS") else { return default };
    let (from, to) = text.split_once("..").expect("SEEDS=FROM..TO");
    from.parse().unwrap()..to.parse().unwrap()
}

/// Runs the operator for each seed, and checks that it reaches all `paths`. Returns everything that
/// it has reached, with the number of times and the first seed.
fn run_seeds(
    paths: &[&str],
    prepare: impl Fn(Operator) -> Operator,
) -> BTreeMap<&'static str, (u64, u64)> {
    let seeds = seeds(0..u64::from(test_budget::cases(3000)).max(SEEDS_FOR_ALL_PATHS));
    let mut reached = BTreeMap::<_, (u64, u64)>::new();
    let count = seeds.end - seeds.start;

    for seed in seeds {
        let mut operator = prepare(Operator::new(seed, count == 1));
        if let Err(violation) = operator.run() {
            panic!("SEEDS={seed}..{}: {violation}", seed + 1);
        }
        for (what, times) in operator.world.oracle.reached {
            reached.entry(what).or_insert((0, seed)).0 += times;
        }
    }

    for (what, (times, first_seed)) in &reached {
        println!("{times:10}  {what} (first in seed {first_seed})");
    }

    let missed: Vec<_> = paths.iter().filter(|it| !reached.contains_key(*it)).collect();
    assert!(count < SEEDS_FOR_ALL_PATHS || missed.is_empty(), "never reached: {missed:?}");
    reached
}

#[test]
fn a_careless_operator_does_only_the_harm_that_no_node_can_detect() {
    run_seeds(&oracle::PATHS, |operator| operator);
}

#[test]
fn in_production_emptied_volumes_and_wrong_paths_do_no_harm() {
    let reached = run_seeds(&oracle::PRODUCTION_PATHS, Operator::in_production);

    for (what, (_, seed)) in reached {
        let is_exception = what.starts_with("undetectable");
        let is_allowed = !is_exception || oracle::PRODUCTION_EXCEPTIONS.contains(&what);
        assert!(is_allowed, "SEEDS={seed}..{}: {what}", seed + 1);
    }
}

/// Each of these occurs about once in 100 000 seeds.
#[test]
fn the_rarest_cases_do_no_other_harm() {
    for (seed, blunder_kinds, case) in [
        (84_540, 24, "a twin with a wildcard address is recognised by its id alone"),
        (98_347, 24, "undetectable: a founder rejects one that has founded again"),
        (281_544, 31, "undetectable: a member list has a wrong address"),
        (279_512, 31, "enters a restored cluster"),
        (11_027, 31, "undetectable: a member list has a wrong address"),
    ] {
        let mut operator = Operator::new(seed, false);
        operator.blunder_kinds = blunder_kinds;
        assert_eq!(operator.run(), Ok(()), "seed {seed}");
        assert!(operator.world.oracle.reached.contains_key(case), "seed {seed} misses: {case}");
    }
}

#[test]
fn members_whose_changed_flags_misplace_each_other_are_no_intact_majority() {
    assert_eq!(Operator::new(7_001_876, false).run(), Ok(()));
}

#[test]
fn a_moved_or_rolled_back_volume_may_return_to_its_own_cluster() {
    for seed in [1_034_079, 1_070_790] {
        assert_eq!(Operator::new(seed, false).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_fresh_installation_bootstraps_one_cluster_in_every_start_order() {
    for seed in 0..test_budget::cases(2000).into() {
        let operator = || Operator::new(seed, false);
        assert_eq!(operator().install_carefully(), Ok(()), "seed {seed}");
        assert_eq!(operator().in_production().install_carefully(), Ok(()), "seed {seed}");
    }
}

#[test]
fn an_installation_whose_nodes_are_all_emptied_bootstraps_again() {
    for seed in 0..300 {
        if let Err(violation) = Operator::new(seed, false).reinstall_carefully() {
            panic!("seed {seed}: {violation}");
        }
    }
}

//! A careless operator runs two installations on the same few machines.
//!
//! Every decision about who belongs where is made by the code of this crate. Around it is a model:
//! `machine` has flags and volumes, `world` starts nodes and connects them, and Raft is one atomic
//! step in which a majority commits. `operator` causes the trouble, and `oracle` and `founding`
//! have the rules.
//!
//! The operator empties, rolls back, clones and swaps volumes, starts one installation's command on
//! the other's machine, partitions the network, and removes members. It recovers, restores, copies
//! and reinstalls clusters, lets old members return, and leaves `--force-new-cluster` in place.
//! It replaces machines, and gives permissions and invitations that nobody has asked for.
//!
//! The nodes run on a network with no option, with native flags or with etcd's. `setup` has the
//! variants, and the harm that each may do. A round of inquiries takes no time, and there are no
//! earlier releases and no TLS.
//!
//! `SEEDS=0..100000` selects the seeds. A single seed, as in `SEEDS=7..8`, prints its events.

mod founding;
mod machine;
mod operator;
mod oracle;
mod recovery;
mod setup;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;

use operator::Operator;
use oracle::Checked;
use setup::Setup;

fn seeds(default: u64) -> Range<u64> {
    let Ok(text) = std::env::var("SEEDS") else { return 0..default };
    let (from, to) = text.split_once("..").expect("SEEDS=FROM..TO");
    from.parse().unwrap()..to.parse().unwrap()
}

/// Runs a scenario for each seed, and checks that it does no harm other than the `exceptions`.
/// Returns everything that it has reached, with the number of times and the first seed.
fn run_seeds(
    setup: Setup,
    seeds: Range<u64>,
    scenario: fn(&mut Operator) -> Checked,
    exceptions: &[&str],
) -> BTreeMap<&'static str, (u64, u64)> {
    let mut reached = BTreeMap::<_, (u64, u64)>::new();
    let is_traced = seeds.end - seeds.start == 1;

    for seed in seeds {
        let mut operator = Operator::new(setup, seed, is_traced);
        if let Err(violation) = scenario(&mut operator) {
            panic!("{setup:?}, SEEDS={seed}..{}: {violation}", seed + 1);
        }

        for (what, times) in operator.world.oracle.reached {
            let is_allowed = !what.starts_with("undetectable") || exceptions.contains(&what);
            assert!(is_allowed, "{setup:?}, SEEDS={seed}..{}: {what}", seed + 1);
            reached.entry(what).or_insert((0, seed)).0 += times;
        }
    }
    reached
}

/// Runs the careless operator, and checks that it reaches all paths of the setup.
fn run_carelessly(setup: Setup, cases: u32) {
    let enough = setup.seeds_for_all_paths();
    let seeds = seeds(u64::from(test_budget::cases(cases)).max(enough));
    let count = seeds.end - seeds.start;

    let reached = run_seeds(setup, seeds, Operator::run, setup.exceptions());
    for (what, (times, first_seed)) in &reached {
        println!("{times:10}  {what} (first in seed {first_seed})");
    }

    let missed: Vec<_> = setup.paths().iter().filter(|it| !reached.contains_key(*it)).collect();
    assert!(count < enough || missed.is_empty(), "never reached: {missed:?}");
}

#[test]
fn a_careless_operator_does_no_harm_with_emptied_volumes_or_wrong_paths() {
    run_carelessly(Setup::Default, 2500);
}

#[test]
fn a_careless_operator_on_loopback_can_also_found_a_second_cluster() {
    run_carelessly(Setup::Loopback, 800);
}

#[test]
fn a_careless_operator_with_automatic_rejoins_can_also_have_a_cluster_forgotten() {
    run_carelessly(Setup::AutoRejoin, 800);
}

/// Each of these occurs about once in 20 000 seeds.
#[test]
fn the_rarest_cases_do_no_other_harm() {
    for (setup, seed, case) in [
        (Setup::Default, 16_827, oracle::UNUSED_BACKUP),
        (Setup::Default, 16_893, founding::OLD_PERMISSION),
        (Setup::AutoRejoin, 7_732, oracle::WRONG_ADDRESS),
    ] {
        let mut operator = Operator::new(setup, seed, false);
        assert_eq!(operator.run(), Ok(()), "seed {seed}");
        assert!(operator.world.oracle.reached.contains_key(case), "seed {seed} misses: {case}");
    }
}

#[test]
fn volumes_that_are_emptied_after_a_troubled_first_start_do_no_harm() {
    let seeds = seeds(test_budget::cases(3000).into());
    run_seeds(Setup::Default, seeds, Operator::stumble_and_empty, &[]);
}

#[test]
fn a_fresh_installation_bootstraps_one_cluster_in_every_start_order() {
    for (setup, cases) in [(Setup::Default, 1500), (Setup::Loopback, 500)] {
        let seeds = seeds(test_budget::cases(cases).into());
        run_seeds(setup, seeds, Operator::install_carefully, &[]);
    }
}

#[test]
fn an_installation_whose_nodes_are_all_emptied_bootstraps_again_when_it_is_told_to() {
    for setup in [Setup::Default, Setup::AutoRejoin] {
        run_seeds(setup, seeds(100), Operator::reinstall_carefully, &[]);
    }
}

//! Mistakes in the product, and again those of what drives the core: each must be found within a
//! stated number of seeds.
//!
//! Only a copy of the sources makes mistakes in the product. `cargo xtask ci mutations` runs this
//! there; `cargo xtask sim --mutations` takes as long as it needs to find all of them.

use std::io::{self, Read, Write};
use std::panic::catch_unwind;
use std::thread;
use std::time::Duration;

use mutations::etcd::{BUGS, Finder};
use mutations::{Level, PATCHES, Patch};
use raft_node::StateMachine;
use raft_sim::campaign::Campaign;
use raft_sim::driver_mutations::Mistake;
use raft_sim::scenario::Overrides;
use raft_sim::{Violation, server};

/// Mistakes that take more than 250 short runs.
const RARE: [&str; 28] = [
    "applied-while-installing",
    "campaign-while-bound",
    "cut-unsaved",
    "disloyal-voter",
    "forgotten-starts",
    "forgotten-vote",
    "lease-after-transfer",
    "lease-by-latest-round",
    "lease-by-longest",
    "lease-from-answer",
    "lease-from-anything",
    "lease-without-drift",
    "lease-without-vote",
    "no-check-quorum",
    "old-snapshot-installed",
    "old-term-commit",
    "pre-vote-raises-term",
    "question-reused",
    "read-by-old-round",
    "read-unproven",
    "recovered-by-old-answer",
    "recovering-commits",
    "repair-told-last",
    "stale-takeover",
    "torn-write-kept",
    "truncated-without-conflict",
    "unknown-overwritten",
    "vote-by-index",
];

#[test]
fn every_mistake_that_is_not_rare_is_noticed() {
    let names: Vec<_> = Mistake::all().iter().map(ToString::to_string).collect();
    assert!(RARE.iter().all(|rare| names.iter().any(|name| name == rare)), "{names:?}");
    let overrides = Overrides { steps: Some(3_000), ..Overrides::default() };
    let campaign = Campaign { from: 0, seeds: 250, time: Duration::MAX, jobs: jobs(), overrides };
    for mistake in Mistake::all() {
        if RARE.contains(&mistake.to_string().as_str()) {
            continue;
        }
        match hunt(&campaign, mistake) {
            Some((seed, violation)) => println!("{mistake}, seed {seed}: {violation}"),
            None => panic!("{mistake} was not found in {} seeds", campaign.seeds),
        }
    }
}

fn jobs() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

/// Returns the first of these seeds of servers that finds the mistake.
fn find_in_servers(name: &str, seeds: u64) -> Option<(u64, Violation)> {
    let mistake = Some(server::Mistake::named(name).expect("a mistake of this name"));
    let campaign =
        server::campaign::Campaign { from: 0, seeds, time: Duration::MAX, jobs: jobs(), mistake };

    let (seed, violation) = campaign.run().failure?;
    assert_eq!(server::run(&server::Plan::draw(seed), false).result, Ok(()), "without {name}");
    Some((seed, violation))
}

fn find_in_clusters(name: &str, seeds: u64) -> Option<(u64, Violation)> {
    let mistake = Mistake::named(name).expect("a mistake of this name");
    let overrides = Overrides::default();
    let campaign = Campaign { from: 0, seeds, time: Duration::MAX, jobs: jobs(), overrides };
    hunt(&campaign, mistake)
}

/// Returns the first seed of clusters that finds the mistake. It must pass without it.
fn hunt(campaign: &Campaign, mistake: Mistake) -> Option<(u64, Violation)> {
    let hunting = campaign.hunting(mistake);
    let (seed, violation) = hunting.run(|_| {}).failure?;
    let overrides = Overrides { mistake: None, ..hunting.overrides };
    let without = Campaign { from: seed, seeds: 1, overrides, ..hunting };
    assert_eq!(without.run(|_| {}).failure, None, "without {mistake}");
    Some((seed, violation))
}

#[test]
fn mistakes_of_servers_are_noticed() {
    for name in [
        "budget-uncounted",
        "future-watch-starts-now",
        "progress-ahead",
        "starved-events-dropped",
        "renewal-without-tick",
        "unheard-reads-skipped",
    ] {
        // Any change to the server moves the first seed that finds it, so this leaves a margin.
        assert!(find_in_servers(name, 600).is_some(), "{name} was not found");
    }
}

/// Counts commands, so that one that is missing always shows.
struct Count(u64);

impl StateMachine for Count {
    type Answer = ();

    fn apply(&mut self, _: &[u8]) {
        self.0 += 1;
    }

    fn save(&self, file: &mut impl Write) -> io::Result<()> {
        file.write_all(&self.0.to_le_bytes())
    }

    fn restore(file: &mut impl Read) -> io::Result<Self> {
        let mut bytes = [0; 8];
        file.read_exact(&mut bytes)?;
        Ok(Self(u64::from_le_bytes(bytes)))
    }
}

#[test]
fn mistakes_with_members_and_addresses_are_noticed() {
    let patches = PATCHES.iter().filter(|patch| patch.found_by == Level::Nodes);
    for mutation in patches.flat_map(Patch::mutations) {
        let name = mutation.name;
        let rule = match name {
            "joiner-replays-log" => "the same commands lead to the same state",
            "voter-id-reused" => "a member is recorded at its own address",
            _ => "the cluster makes progress once the faults stop",
        };
        mutations::select(Some(name));
        // Without a mistake, the tests of `raft-node-sim` pass these seeds.
        let run = catch_unwind(|| raft_node_sim::check(0..100, || Count(0), |_| Vec::new()));
        let Err(panic) = run else { panic!("{name} was not found") };
        let message = panic.downcast::<String>().expect("it has a message");
        assert!(message.contains(rule), "{name}: {message}");
    }
}

/// `cargo xtask sim --etcd-bugs` runs this, and then the tests that find the other bugs.
#[test]
fn the_simulations_find_their_share_of_the_bugs_of_etcd() {
    for (bug, name, finder) in BUGS {
        let found = match finder {
            Finder::Clusters => find_in_clusters(name, 5000),
            Finder::Servers => find_in_servers(name, 500),
            Finder::Test(..) => continue,
        };
        let (seed, violation) = found.unwrap_or_else(|| panic!("{name} was not found"));
        println!("{bug}\n    {name}: seed {seed} breaks the rule: {}", violation.rule);
    }
}

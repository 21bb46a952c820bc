//! Typed states with unordered collections, and upgrades from one version to the next.

use std::collections::{HashMap, HashSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use raft_node::{Typed, TypedState};
use raft_node_sim::{Rng, Tally, check, check_upgrade};
use serde::{Deserialize, Serialize};

fn found(run: impl FnOnce() -> Tally) -> String {
    let panic = catch_unwind(AssertUnwindSafe(run)).expect_err("the mistake is found");
    *panic.downcast::<String>().expect("it has a message")
}

/// The tags of items, and a list that `LEAKS` fills in the order of the map.
#[derive(Default, Serialize, Deserialize)]
struct Tags<const LEAKS: bool>(HashMap<u64, HashSet<u64>>, Vec<u64>);

impl<const LEAKS: bool> TypedState for Tags<LEAKS> {
    type Command = (u64, u64);
    type Output = bool;

    fn apply(&mut self, (item, tag): (u64, u64)) -> bool {
        self.1 = self.0.keys().copied().filter(|_| LEAKS).collect();
        self.0.entry(item).or_default().insert(tag)
    }
}

fn check_tags<const LEAKS: bool>() -> Tally {
    let command = |random: &mut Rng| {
        let key = random.below(50).to_string();
        let command = (random.below(6), random.below(6));
        Typed::<Tags<LEAKS>>::encode(Some(&key), &command).unwrap()
    };
    check(0..10, || Typed::new(Tags::<LEAKS>::default()), command)
}

#[test]
fn a_hash_map_passes_unless_its_order_enters_the_state() {
    assert!(check_tags::<false>().count("states saved") > 0);
    let message = found(check_tags::<true>);
    assert!(message.contains("the same commands lead to the same state"), "{message}");
}

#[derive(Default, Serialize, Deserialize)]
struct Old {
    sum: u64,
}

#[derive(Serialize, Deserialize)]
struct Add {
    amount: u64,
}

impl TypedState for Old {
    type Command = Add;
    type Output = u64;

    fn apply(&mut self, Add { amount }: Add) -> u64 {
        self.sum += amount;
        self.sum
    }
}

const SOUND: u8 = 0;
const HIDES_THE_FIELD: u8 = 1;
const COUNTS_OLD_COMMANDS: u8 = 2;

#[derive(Default, Serialize, Deserialize)]
struct New<const MISTAKE: u8> {
    sum: u64,
    #[serde(default)]
    tips: u64,
}

#[derive(Serialize, Deserialize)]
struct AddWithTip {
    amount: u64,
    #[serde(default)]
    tip: u64,
}

impl<const MISTAKE: u8> TypedState for New<MISTAKE> {
    type Command = AddWithTip;
    type Output = u64;
    const VERSION: u16 = 1;

    fn required_version(command: &AddWithTip) -> u16 {
        u16::from(command.tip > 0 && MISTAKE != HIDES_THE_FIELD)
    }

    fn apply(&mut self, AddWithTip { amount, tip }: AddWithTip) -> u64 {
        self.sum += amount;
        self.tips += tip + u64::from(MISTAKE == COUNTS_OLD_COMMANDS);
        self.sum
    }
}

fn upgrade<const MISTAKE: u8>() -> Tally {
    let old = |random: &mut Rng| Typed::<Old>::encode(None, &Add { amount: random.below(9) });
    let new = |random: &mut Rng| {
        Typed::<New<MISTAKE>>::encode(None, &AddWithTip { amount: 1, tip: random.below(2) })
    };
    check_upgrade(
        0..20,
        (|| Typed::new(Old::default()), |random| old(random).unwrap()),
        (|| Typed::new(New::<MISTAKE>::default()), |random| new(random).unwrap()),
    )
}

#[test]
fn a_sound_upgrade_passes_with_rollbacks() {
    let reached = upgrade::<SOUND>();
    for what in ["nodes upgraded", "nodes rolled back", "commands rejected until the upgrade"] {
        assert!(reached.count(what) > 0, "{what}");
    }
}

#[test]
fn a_retry_that_the_other_version_encodes_differently_passes() {
    let old = |random: &mut Rng| {
        let key = random.below(20).to_string();
        Typed::<Old>::encode(Some(&key), &Add { amount: 1 }).unwrap()
    };
    let new = |random: &mut Rng| {
        let key = random.below(20).to_string();
        Typed::<New<SOUND>>::encode(Some(&key), &AddWithTip { amount: 1, tip: 0 }).unwrap()
    };

    let reached = check_upgrade(
        0..10,
        (|| Typed::new(Old::default()), old),
        (|| Typed::new(New::<SOUND>::default()), new),
    );

    assert!(reached.count("states saved") > 0);
}

#[derive(Default, Serialize, Deserialize)]
struct Counter<const BYTES: usize>(u64);

impl<const BYTES: usize> TypedState for Counter<BYTES> {
    type Command = u64;
    type Output = u64;
    const REMEMBERED_BYTES: usize = BYTES;

    fn apply(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }
}

#[test]
fn an_upgrade_may_change_the_space_for_results() {
    let command = |random: &mut Rng| {
        let key = random.below(30).to_string();
        Typed::<Counter<1000>>::encode(Some(&key), &1).unwrap()
    };

    let reached = check_upgrade(
        0..10,
        (|| Typed::new(Counter::<1000>::default()), command),
        (|| Typed::new(Counter::<100_000>::default()), command),
    );

    assert!(reached.count("nodes upgraded") > 0);
}

#[test]
fn a_field_that_is_not_declared_as_new_is_found() {
    let message = found(upgrade::<HIDES_THE_FIELD>);
    assert!(message.contains("\"tip\"") && message.contains("check_upgrade("), "{message}");
}

#[test]
fn a_state_that_depends_on_the_time_of_the_upgrade_is_found() {
    let message = found(upgrade::<COUNTS_OLD_COMMANDS>);
    assert!(message.contains("only through new commands"), "{message}");
}

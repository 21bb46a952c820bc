//! A sound state machine passes, and mistakes are found.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use raft_node::StateMachine;
use raft_node_sim::{Rng, check};

/// What has to be reached by a few seeds: otherwise a simulation proves nothing.
const WANTED: [&str; 21] = [
    "addresses recorded",
    "changes while a member is down",
    "commands acknowledged",
    "ids of voters rejected",
    "learners added",
    "learners promoted",
    "links cut",
    "members removed",
    "members replaced",
    "moves of a grown cluster",
    "moves of all nodes",
    "moves of one node",
    "new members started from a snapshot",
    "processes ended",
    "reads answered",
    "restarts from a saved state",
    "second moves of all nodes",
    "snapshots installed",
    "states saved",
    "transfers to a new member",
    "unknown callers admitted",
];

/// A command puts its second byte under its first one.
fn command(random: &mut Rng) -> Vec<u8> {
    vec![random.pick(b"abcdef"), random.pick(b"0123456789")]
}

fn read_all(file: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the message with which the simulation finds a mistake.
fn found<S: StateMachine<Answer: std::fmt::Debug + PartialEq>>(empty: fn() -> S) -> String {
    let run = AssertUnwindSafe(|| check(0..100, empty, command));
    let panic = catch_unwind(run).expect_err("the mistake is found");
    let message = panic.downcast::<String>().expect("it has a message");
    println!("{message}");
    assert!(message.contains("raft_node_sim::check("), "{message}");
    *message
}

#[derive(Default)]
struct Map(BTreeMap<u8, u8>);

impl StateMachine for Map {
    type Answer = Option<u8>;

    fn apply(&mut self, command: &[u8]) -> Option<u8> {
        self.0.insert(command[0], command[1])
    }

    fn save(&self, file: &mut impl Write) -> io::Result<()> {
        self.0.iter().try_for_each(|(key, value)| file.write_all(&[*key, *value]))
    }

    fn restore(file: &mut impl Read) -> io::Result<Self> {
        Ok(Self(read_all(file)?.chunks(2).map(|pair| (pair[0], pair[1])).collect()))
    }
}

#[test]
fn a_sound_state_machine_passes_and_everything_is_reached() {
    let reached = check(0..100, Map::default, command);
    println!("{reached}");
    let missing: Vec<_> = WANTED.iter().filter(|what| reached.count(what) == 0).collect();
    assert!(missing.is_empty(), "never reached: {missing:?}");
}

#[test]
fn a_seed_is_all_that_a_run_depends_on() {
    for seed in 0..5 {
        let run = || check(seed..seed + 1, Map::default, command);
        assert_eq!(run(), run(), "seed {seed}");
    }
}

struct Timed(Instant, u128);

impl StateMachine for Timed {
    type Answer = ();

    fn apply(&mut self, _: &[u8]) {
        self.1 = self.0.elapsed().as_nanos();
    }

    fn save(&self, file: &mut impl Write) -> io::Result<()> {
        file.write_all(&self.1.to_le_bytes())
    }

    fn restore(file: &mut impl Read) -> io::Result<Self> {
        let mut bytes = [0; 16];
        file.read_exact(&mut bytes)?;
        Ok(Self(Instant::now(), u128::from_le_bytes(bytes)))
    }
}

#[test]
fn a_clock_is_found() {
    let message = found(|| Timed(Instant::now(), 0));
    assert!(message.contains("no clock"), "{message}");
}

/// Depends on the order of a `HashMap`.
#[derive(Default)]
struct Unordered(HashMap<u8, u8>);

impl StateMachine for Unordered {
    type Answer = Option<u8>;

    fn apply(&mut self, command: &[u8]) -> Option<u8> {
        self.0.insert(command[0], command[1]);
        self.0.keys().next().copied()
    }

    fn save(&self, file: &mut impl Write) -> io::Result<()> {
        Map(self.0.iter().map(|(key, value)| (*key, *value)).collect()).save(file)
    }

    fn restore(file: &mut impl Read) -> io::Result<Self> {
        Ok(Self(Map::restore(file)?.0.into_iter().collect()))
    }
}

#[test]
fn the_order_of_a_hash_map_is_found() {
    let message = found(Unordered::default);
    assert!(message.contains("a command has the same result on every node"), "{message}");
}

/// Saves equal states as different bytes.
#[derive(Default)]
struct SavedUnordered(HashMap<u8, u8>);

impl StateMachine for SavedUnordered {
    type Answer = ();

    fn apply(&mut self, command: &[u8]) {
        self.0.insert(command[0], command[1]);
    }

    fn save(&self, file: &mut impl Write) -> io::Result<()> {
        self.0.iter().try_for_each(|(key, value)| file.write_all(&[*key, *value]))
    }

    fn restore(file: &mut impl Read) -> io::Result<Self> {
        Ok(Self(Map::restore(file)?.0.into_iter().collect()))
    }
}

#[test]
fn a_state_that_is_saved_in_the_order_of_a_hash_map_is_found() {
    let message = found(SavedUnordered::default);
    assert!(message.contains("equal states as equal bytes"), "{message}");
}

/// Does not save how many commands it has applied.
#[derive(Default)]
struct Forgetful {
    map: Map,
    count: u64,
}

impl StateMachine for Forgetful {
    type Answer = u64;

    fn apply(&mut self, command: &[u8]) -> u64 {
        self.map.apply(command);
        self.count += 1;
        self.count
    }

    fn save(&self, file: &mut impl Write) -> io::Result<()> {
        self.map.save(file)
    }

    fn restore(file: &mut impl Read) -> io::Result<Self> {
        Ok(Self { map: Map::restore(file)?, count: 0 })
    }
}

#[test]
fn a_field_that_is_not_saved_is_found() {
    let message = found(Forgetful::default);
    assert!(message.contains("a command has the same result on every node"), "{message}");
}

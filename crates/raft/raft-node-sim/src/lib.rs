//! Deterministic simulation testing for your [`StateMachine`]: runs the replicas of [`raft_node`]
//! and their logs on one thread, with fault injection.
//!
//! ```
//! use std::collections::BTreeMap;
//! use std::io::{self, BufRead, BufReader, Read, Write};
//!
//! use raft_node::StateMachine;
//!
//! #[derive(Default)]
//! struct Map(BTreeMap<String, String>);
//!
//! impl StateMachine for Map {
//!     type Answer = Option<String>;
//!
//!     fn apply(&mut self, command: &[u8]) -> Option<String> {
//!         let command = String::from_utf8_lossy(command);
//!         let (key, value) = command.split_once('=')?;
//!         self.0.insert(key.into(), value.into())
//!     }
//!
//!     fn save(&self, file: &mut impl Write) -> io::Result<()> {
//!         self.0.iter().try_for_each(|(key, value)| writeln!(file, "{key}={value}"))
//!     }
//!
//!     fn restore(file: &mut impl Read) -> io::Result<Self> {
//!         let mut map = Self::default();
//!         for line in BufReader::new(file).lines() {
//!             map.apply(line?.as_bytes());
//!         }
//!         Ok(map)
//!     }
//! }
//!
//! // In a test: the seeds, an empty state, and a command.
//! raft_node_sim::check(0..20, Map::default, |random| {
//!     format!("{}={}", random.below(5), random.below(100)).into_bytes()
//! });
//! ```
//!
//! The seed determines everything: the number of nodes, the client requests and the faults.
//! Messages are lost, duplicated, delayed and reordered; the network is partitioned; processes are
//! killed and power fails; disks are slow. Snapshots and log compaction are frequent, so nodes
//! restart from a snapshot or receive one from a peer.
//!
//! For half of the seeds, an operator also adds, promotes, replaces and removes members, even while
//! another one is down, and restarts one or all nodes at new addresses. The initial members of such
//! a cluster start with a few commands that are not in the log, and new members with an empty
//! state.
//!
//! # What is checked
//!
//! 1. Nodes that have applied the same commands have equal states, compared by their
//!    [digests](StateMachine::content_digest), and have returned equal results. This catches a
//!    state machine that reads a clock, draws random numbers, or depends on the order of a
//!    `HashMap`. A clock with a resolution of seconds may go unnoticed, because a run takes less.
//! 2. [`restore`](StateMachine::restore) returns the state that was saved: it has the same digest,
//!    and behaves the same way afterwards. So does that of its
//!    [`snapshot_view`](StateMachine::snapshot_view).
//! 3. [`apply_batch`](StateMachine::apply_batch) is equivalent to [`apply`](StateMachine::apply).
//! 4. The history is linearizable: every acknowledged command was applied once, in an order
//!    consistent with what the clients saw, and every read sees all commands acknowledged before
//!    it.
//! 5. Once the faults stop, the cluster makes progress, the operator's last change completes, and
//!    all members converge to the same state.
//! 6. A member is only recorded at an address that it has had.
//! 7. A member that does not respond causes a [bounded](parts::silence) amount of work.
//!
//! [`check_upgrade`] also mixes two versions of a program.
//!
//! The state is hashed after every command, so small states are tested fastest. The idempotency
//! keys of a typed state do not expire during a run.
//!
//! Threads, sockets, full disks and corrupt files are not simulated, because they do not affect a
//! state machine. Quorate simulates them for `raft-node` itself, with the same [`parts`].
//!
//! Production code decides on routes, unknown callers, member records and new ids. The handshakes
//! that use those decisions are a model of `raft-net-tcp`, without timelines or lost data
//! directories.

#![warn(missing_docs, clippy::missing_errors_doc)]

mod clients;
mod cluster;
mod connections;
mod faults;
mod ledger;
mod node;
mod operator;
pub mod parts;
mod program;
mod readability;
mod slow_hardware;
mod snapshots;
mod upgrade;

use std::fmt::Debug;
use std::ops::Range;

use raft_node::StateMachine;

pub use parts::rng::Rng;
pub use parts::tally::Tally;
pub use parts::violation::Violation;

use cluster::Cluster;
use parts::trace::Trace;
use parts::violation::catch_panics;
use program::Program;

/// Runs one cluster for each seed. `empty` returns the state of a new cluster, and `command`
/// generates the next client command.
///
/// Returns coverage counts: how often the runs reached interesting situations, such as restarts.
///
/// # Panics
///
/// If a seed violates an invariant. The message shows the call that reproduces it. A call with a
/// single seed prints a full trace.
#[track_caller]
pub fn check<S>(
    seeds: Range<u64>,
    empty: impl Fn() -> S,
    command: impl Fn(&mut Rng) -> Vec<u8>,
) -> Tally
where
    S: StateMachine,
    S::Answer: Debug + PartialEq,
{
    run("check", seeds, &[Program::new::<S, S>(&empty, &command)])
}

/// Like [`check`], during a rolling upgrade. Each version is given as its empty state and its
/// generator of commands. Nodes begin with the old one, and are upgraded and rolled back at random
/// until all run the new one. Until then, commands that
/// [require](StateMachine::required_version) the new version are rejected, as by a real leader.
///
/// It also checks that each version reads the snapshots of the other, and all of every command that
/// is accepted, and that a node's state does not depend on when it was upgraded. For typed
/// commands, that finds what a running node cannot: a wrong `required_version`, a new field in a
/// flattened struct or a tagged or untagged enum, a zero that is not its field's default, and a
/// variant that falls back to `#[serde(other)]`.
///
/// If the new version declares its own form of an old command as new, that command is only checked
/// for skipped fields.
///
/// # Panics
///
/// See [`check`].
#[track_caller]
pub fn check_upgrade<Old, New>(
    seeds: Range<u64>,
    (old_empty, old_command): (impl Fn() -> Old, impl Fn(&mut Rng) -> Vec<u8>),
    (new_empty, new_command): (impl Fn() -> New, impl Fn(&mut Rng) -> Vec<u8>),
) -> Tally
where
    Old: StateMachine<Answer: Debug + PartialEq>,
    New: StateMachine<Answer: Debug + PartialEq>,
{
    let old = Program::new::<Old, New>(&old_empty, &old_command);
    let new = Program::new::<New, Old>(&new_empty, &new_command);
    run("check_upgrade", seeds, &[old, new])
}

/// Runs one cluster for each seed. `name` is the public function that a failure message quotes.
#[track_caller]
fn run(name: &str, seeds: Range<u64>, programs: &[Program<'_>]) -> Tally {
    let is_traced = seeds.end - seeds.start == 1;
    let mut reached = Tally::default();
    for seed in seeds {
        let mut cluster = Cluster::new(seed, programs, Trace::new(is_traced));
        let result = catch_panics(|| cluster.run());

        let (tally, trace) = cluster.into_report();
        reached.add(&tally);
        for line in trace {
            println!("{line}");
        }

        if let Err(violation) = result {
            let next = seed + 1;
            panic!(
                "seed {seed} violates an invariant: {violation}\nTo reproduce it with a trace: \
                 raft_node_sim::{name}({seed}..{next}, ...)"
            );
        }
    }
    reached
}

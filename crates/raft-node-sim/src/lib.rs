//! Tests your own [`StateMachine`] in simulated clusters: the replicas of [`raft_node`], with their
//! logs, on one thread, with every fault.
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
//! A seed decides everything: how many nodes there are, what the clients ask, and what goes wrong.
//! Messages are lost, repeated, late and overtaken; links are cut; processes are killed, and power
//! fails; disks are slow. States are saved and logs cut all the time, so that nodes restart from a
//! saved state, or get one from another node.
//!
//! In half of the seeds, an operator also adds, promotes, replaces and removes members, even while
//! another one is down, and restarts one node or all of them at new addresses. The founders of such
//! a cluster begin with a few commands that are not in the log, and new members with an empty
//! state.
//!
//! # What is checked
//!
//! 1. Nodes that have applied the same commands have equal states, by the bytes of
//!    [`save`](StateMachine::save), and have given equal answers. So a state machine is found that
//!    reads a clock, draws random numbers, or depends on the order of a `HashMap`. A clock that
//!    shows only seconds may not be found: a run takes less.
//! 2. [`restore`](StateMachine::restore) returns the state that was saved: it is saved as the same
//!    bytes, and goes on in the same way.
//! 3. [`apply_batch`](StateMachine::apply_batch) does the same as [`apply`](StateMachine::apply).
//! 4. Every acknowledged command was applied once, in an order that the clients cannot contradict,
//!    and every read sees all of them that were acknowledged before it: the history is
//!    linearizable.
//! 5. When all faults are over, the cluster goes on, the operator's last change completes, and all
//!    members come to the same state.
//! 6. A member is only recorded at an address that it has had.
//!
//! `save` is called after every command, so small states are tested fastest.
//!
//! Not simulated: threads, sockets, full disks and damaged files. They do not reach a state
//! machine, and this repository simulates them for `raft-node` itself, with the same [`parts`].

mod clients;
mod cluster;
mod connections;
mod faults;
mod ledger;
mod node;
mod operator;
pub mod parts;
mod snapshots;

use std::fmt::Debug;
use std::ops::Range;

use raft_node::StateMachine;

pub use parts::rng::Rng;
pub use parts::tally::Tally;
pub use parts::violation::Violation;

use cluster::Cluster;
use parts::violation::catch_panics;

/// Runs one cluster for each seed. `empty` returns the state of a new cluster, and `command` draws
/// the next command of a client.
///
/// Returns how often the runs have reached what is worth reaching, such as restarts.
///
/// # Panics
///
/// If a seed breaks a rule. The message has the call that repeats it. A call with a single seed
/// prints everything that happens.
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
    let is_traced = seeds.end - seeds.start == 1;
    let mut reached = Tally::default();
    for seed in seeds {
        let mut cluster = Cluster::new(seed, &empty, &command, is_traced);
        let result = catch_panics(|| cluster.run());
        let (tally, trace) = cluster.into_report();
        reached.add(&tally);
        for line in trace {
            println!("{line}");
        }
        if let Err(violation) = result {
            let next = seed + 1;
            panic!(
                "seed {seed} breaks a rule: {violation}\n\
                 To repeat it and see what happens: raft_node_sim::check({seed}..{next}, ...)"
            );
        }
    }
    reached
}

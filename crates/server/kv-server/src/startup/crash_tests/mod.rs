//! Interrupts each procedure on the data directory at every step.
//!
//! A [`Procedure`] runs once on a `disk` that records its changes. The `model` then derives the
//! directories that a crash can leave after each step. Each of those is written out, the real code
//! resumes on it, and the real start of a node opens the result. `harness` has these loops, and
//! `fixtures` the nodes. The other modules have one procedure each.
//!
//! The faults are a power loss, a kill with a power loss at each step of the next attempt, and a
//! full disk, whose error must name a path. The tests also remove single syncs from each recording,
//! and fail unless a check notices. They do not cover the network exchanges of a rejoin or a
//! takeover.

mod disk;
mod fixtures;
mod harness;
mod model;
mod recover;
mod rejoin;
mod restore;
mod set_aside;
mod takeover;

use raft_storage::Tree;

type Checked<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// What a valid directory holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// The same data as before the procedure.
    Old,
    /// The complete result of the procedure.
    New,
}

trait Procedure {
    /// Creates the directory as it is before the procedure.
    fn set_up(&self, dir: &Tree);

    fn run(&self, dir: &Tree) -> Checked;

    /// Does what the next start does, or what its error message tells the operator to do.
    fn resume(&self, dir: &Tree) -> Checked {
        self.run(dir)
    }

    /// Fails if data is lost, or if the node cannot start.
    fn check(&self, dir: &Tree) -> Checked<Outcome>;
}

/// An assertion that the harness can expect to fail.
fn ensure(holds: bool, otherwise: &str) -> Checked {
    if holds { Ok(()) } else { Err(otherwise.into()) }
}

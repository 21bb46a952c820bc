#![doc = include_str!("../README.md")]
#![warn(missing_docs, clippy::missing_errors_doc)]

// Reading order: `storage` is the user's side, and `rules` lists its obligations. `model` knows
// what a storage must hold, and `audited` compares each call with that. `node` drives one core,
// `life` runs a cluster of them, and `rare_cases` adds what a short life may not reach.
mod audited;
mod life;
mod model;
mod node;
pub mod parts;
mod rare_cases;
pub mod rules;
mod storage;

use std::fmt;

use raft_core::{ClusterConfig, NodeId};

use crate::parts::tally::Tally;
use crate::parts::trace::Trace;
use crate::parts::violation::Violation;
pub use crate::storage::{Result, Storage};

/// The number of steps that a [`Failure`] prints.
const PRINTED_STEPS: usize = 20;

/// Runs one life of a cluster for each seed, on storages from `create`.
///
/// `create` returns a new, empty storage for this node, separate from all others. It also gets the
/// initial members, which are empty for a node that joins later.
///
/// # Panics
///
/// If a storage breaks one of the [`rules`]. The message is the [`Failure`].
#[track_caller]
pub fn check<S: Storage>(
    seeds: impl IntoIterator<Item = u64>,
    create: impl FnMut(NodeId, &ClusterConfig) -> Result<S>,
) {
    if let Err(failure) = try_check(seeds, create) {
        panic!("{failure}");
    }
}

/// Like [`check`], but returns how often each situation was reached. Print that to see, for
/// example, whether the lives were long enough for your log to discard anything.
///
/// # Errors
///
/// The first failure.
///
/// # Panics
///
/// If there are no seeds, because such a test would pass with any storage.
pub fn try_check<S: Storage>(
    seeds: impl IntoIterator<Item = u64>,
    mut create: impl FnMut(NodeId, &ClusterConfig) -> Result<S>,
) -> Result<Tally, Failure> {
    let mut tally = Tally::default();
    let mut last_seed = None;
    for seed in seeds {
        tally.add(&life::run(seed, &mut create)?);
        last_seed = Some(seed);
    }

    // This comes last, because a mistake is easier to read with the small numbers of a life.
    let seed = last_seed.expect("the check needs at least one seed");
    rare_cases::run(seed, &mut create)?;
    Ok(tally)
}

/// A broken obligation, and how to reproduce it.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    /// The obligation: one of the [`rules`].
    pub rule: &'static str,
    /// What the storage returned, and what was expected.
    pub detail: String,
    /// The seed that reproduces the failure, with the same versions of this crate and the core.
    pub seed: u64,
    /// The node whose storage failed.
    pub node: NodeId,
    /// All calls of that storage, oldest first, each with its simulated time in seconds.
    pub steps: Vec<String>,
}

impl Failure {
    fn new(violation: Violation, seed: u64, node: NodeId, trace: Trace) -> Self {
        let Violation { rule, detail } = violation;
        Self { rule, detail, seed, node, steps: trace.into_lines() }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rule, detail, seed, node, steps } = self;
        writeln!(f, "the storage of {node} broke an obligation: {rule}")?;
        writeln!(f, "  {detail}")?;

        writeln!(f, "its last steps (a position is term/index):")?;
        for step in &steps[steps.len().saturating_sub(PRINTED_STEPS)..] {
            writeln!(f, "{step}")?;
        }
        write!(f, "to reproduce seed {seed}: raft_core_sim::check([{seed}], ...)")
    }
}

/// The same as `Display`, so that `unwrap` and `?` in a test print a readable report.
impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Failure {}

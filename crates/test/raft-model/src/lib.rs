//! An exhaustive model checker for small Raft clusters.
//!
//! A test covers the executions that its author thought of, and a simulation covers random ones.
//! This crate covers all executions within given bounds: every order of messages, every lost
//! message, and every moment of a power loss. It runs the real `raft-core`, not a model of it.
//! This crate defines the states, and [stateright](https://docs.rs/stateright) explores them.
//!
//! ```text
//! cargo xtask model                                   the scenarios
//! cargo xtask model grow                              all states of one of them
//! cargo xtask model grow --max-term 3 --minutes 60    with other bounds
//! ```
//!
//! # What can happen
//!
//! * Any message in flight arrives. None has to: a lost message is one that never arrives. If the
//!   scenario says so, some arrive twice.
//! * Any node that does not lead campaigns.
//! * Any node loses power, and what was not yet on its disk. It starts again with the rest.
//! * The same, and the end of its log is damaged: it starts as a node that recovers.
//! * Any node starts again on an older copy of its disk. It votes and acknowledges only after a
//!   message has shown it the loss: what it would do before that is a documented limit.
//! * Any node that knows a leader is asked for a linearizable read.
//! * The oldest write of any disk becomes durable (if disks take their time).
//! * A leader is asked to append a command or to change the members, sends heartbeats, or finds
//!   that it has not heard of a quorum for long.
//!
//! External events have a budget and terms have a bound, so the state space is finite.
//!
//! # What is checked
//!
//! After each step of a node: its own invariants, and every [`Rule`], over all nodes and their
//! history. To rule out a vacuous pass, leader changes, commits, crashes and membership changes
//! must each occur in *some* state. [`DriverMutation`] shows that the checks find bugs.
//!
//! The search is depth-first, and identifies states by a 64-bit fingerprint. In the scenario
//! `ahead`, a majority has lost committed entries from the start, so only the rules about single
//! nodes are checked. `--reads N` adds reads to any scenario.
//!
//! # What makes it finite, and what that costs
//!
//! * **Time is taken out** ([`Raft::normalise`](raft_core::Raft::normalise)): before each step,
//!   everything happened just now. A request for a vote always arrives when the voter has not heard
//!   of a leader for long, and the answer to a heartbeat when the leader takes what it sent before
//!   for lost; otherwise, such a message could as well be lost. What leases promise for a time
//!   cannot be judged here.
//! * **Pre-votes arrive at once**, unless the scenario says otherwise: they change nothing at those
//!   who answer. What is left out are answers that are out of date when they arrive. The
//!   questions of a node that was rolled back arrive at once too, but their responses do not.
//! * **A copy is no news**: a second message that says what one in flight says is dropped, and so
//!   is one of a term that both its ends have left for good. The receiver meets such messages, as
//!   long as the sender may learn something from its answer.
//! * **Nodes are alike** (symmetry): where they differ by their numbers alone, they come into play
//!   in the order of those. In a cluster of three that are all alike, this leaves about a fifth of
//!   the states, and needs none to be rewritten. Only where the core itself goes by the number of a
//!   node, to choose the successor of a leader that steps down, is only one of two equal
//!   choices looked at.
//!
//! # Reading order
//!
//! `scenario` has the clusters and their bounds. `model` has the actions, `drive` what one of them
//! leads to; `rules` says what must hold, `history` finds out whether it does. A `state` has
//! `node`s with a `disk`, and a `network`; `start` makes the first one. `explore` goes through
//! them, `show` tells what happened, `fingerprint` recognises what was seen, `mutation` has
//! mistakes of drivers.
//!
//! # What it does not do
//!
//! Liveness is left to the simulator. There are no retries of reads, requested leadership transfers
//! or snapshots, and entries never leave the memory of a node that has not crashed.
//!
//! This crate is internal: its API may change in any release.

mod disk;
mod drive;
mod explore;
mod fingerprint;
mod history;
mod model;
mod mutation;
mod network;
mod node;
mod rules;
mod scenario;
mod show;
mod start;
mod state;

pub use crate::explore::{Exploration, Limits, explore};
pub use crate::model::{Action, ClusterModel};
pub use crate::mutation::DriverMutation;
pub use crate::rules::Rule;
pub use crate::scenario::{Budget, Scenario, Start};
pub use crate::state::State;

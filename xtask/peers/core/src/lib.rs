//! Compares `raft-core` with `raft-rs` (the `raft` crate).
//!
//! Whole clusters run on one thread, with only the protocol: the clock does not tick, messages move
//! from one queue to another, writes are durable immediately, and applying only counts. The figures
//! show the cost of the protocol, which dominates when the network and the disk are fast or shared
//! by many.
//!
//! Both clusters have the same two functions ([`Cluster`]). A batch of commands is proposed to the
//! leader. Then everything is delivered, written, acknowledged, committed and applied on
//! the leader, until no node has anything left to do. Followers learn of the commit with the next
//! batch. The number of commands in a batch is the *depth*. Depth 1 is a single client that waits
//! for every response.
//!
//! [`ours`] drives `raft-core`. `raft-rs` is driven in two ways: [`documented`] follows its manual
//! and uses its own log, and [`peer`] uses a log and a loop that are optimised for it. [`rounds`]
//! measures in interleaved rounds, and [`report`] prints. The binary `speed` measures time.
//! `allocations` is a separate program, because counting allocations would slow down the other.
//! `work` does a fixed amount of work, for counting instructions.
//!
//! What this does not do: it compares no network, no disk, no elections and no snapshots.

pub mod documented;
pub mod options;
pub mod ours;
pub mod peer;
mod raft_rs;
pub mod report;
pub mod rounds;

/// A cluster on one thread, whose first node leads.
pub trait Cluster {
    /// Starts a cluster of this number of voters, for commands of this size.
    fn start(nodes: u64, command_bytes: usize) -> Self;

    /// Proposes a batch of `depth` commands, and continues until no node has anything left to do.
    ///
    /// # Panics
    ///
    /// If the leader did not apply every one of them.
    fn commit(&mut self, depth: usize);
}

/// The parameters of one measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Case {
    /// Number of nodes, all of them voters.
    pub nodes: u64,
    /// Number of commands in a batch.
    pub depth: usize,
    /// Size of a command.
    pub command_bytes: usize,
    /// Length of the log before the measurement, if that is a parameter.
    pub log_entries: u64,
}

impl Case {
    /// Returns the case of three nodes and commands of 16 bytes, at this depth.
    pub const fn at_depth(depth: usize) -> Self {
        Self { nodes: 3, depth, command_bytes: 16, log_entries: 0 }
    }
}

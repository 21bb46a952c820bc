//! Everything before a node runs: it determines its cluster, and loads its data directory.
//!
//! An empty directory is ambiguous. The node may be new, or it may be a member that has lost its
//! data, and with it the votes and entries that it has acknowledged. So a node asks its peers
//! before it creates a log, and waits while the evidence is incomplete.
//!
//! # Reading order
//!
//! 1. `placement` derives the settings from the flags and from the identity in the log.
//! 2. `sequence` inspects the directory and the peers, and executes a plan:
//!    * `join` adds a new member, and `rejoin` returns one that has lost its data. Both query the
//!      cluster through `contact`.
//!    * `takeover` converts the data directory of a stopped etcd.
//!    * `superseded` empties a directory that the node must not use any more.
//! 3. `force_flag`, `successor` and `restored_alone` keep a recovery or a restore from leaving two
//!    clusters.
//! 4. `waiting` says why a node waits, and `early_ports` tells probes and clients meanwhile.
//!    `suspension` has the message for a node whose data conflicts with another cluster.
//! 5. `load` opens the log and the store, if necessary with the help of `damaged_log`.
//!
//! `peers` has the network settings, `descriptors` divides the open file limit, and `protection`
//! assesses the ports. `local_only` keeps other machines from a new port that admits anyone.
//! `start_error` lists the reasons why a node does not start.
//!
//! # Terms of `raft-lifecycle`
//!
//! | term | meaning |
//! | --- | --- |
//! | place | A node's id, its cluster's id, and the addresses of its peers. |
//! | intent | What the flags say about the node's place. |
//! | markers | Small files beside the log, with what the node has learned about its cluster. |
//! | roster | A running node's description of its cluster, as it gives it on its Raft port. |
//! | lineage | Where a cluster comes from, such as the cluster that a restore has replaced. |
//! | claim | Evidence that a cluster misses a member at this node's address. |
//!
//! This module does not choose the plan. [`raft_lifecycle::decide`] does, without I/O.

mod contact;
#[cfg(test)]
mod crash_tests;
mod damaged_log;
pub(crate) mod descriptors;
mod early_ports;
mod force_flag;
mod join;
mod load;
mod local_only;
mod peer_names;
mod peers;
mod placement;
mod protection;
mod rejoin;
mod restored_alone;
mod sequence;
mod start_error;
mod successor;
mod superseded;
mod suspension;
mod takeover;
mod waiting;

pub(crate) use damaged_log::has_peers;
pub use early_ports::EarlyPorts;
pub(crate) use load::{LoadedNode, OpenedLog, load, open_log, raft_config};
pub(crate) use local_only::LocalOnly;
pub(crate) use peers::{directory, discovery, follow_records, network_config};
pub(crate) use protection::PortProtection;
pub use sequence::{PreparedStart, check_start, prepare_start};
pub(crate) use sequence::{RaftPort, restart_if_superseded};
pub use start_error::StartError;
pub(crate) use takeover::layout;
pub use takeover::preflight::takeover_warnings;
pub(crate) use waiting::Waiting;

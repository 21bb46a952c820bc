//! The subcommands of `kv-server`, for logs, snapshots and data directories of stopped nodes.
//!
//! Reading order: [`log`] and [`snapshot`] only read. [`restore`] and [`recover`] are the commands
//! for the procedures in `new_cluster`.
//! [`reset`] has the two commands for a running node, and [`resolve`] the one for a waiting node.
//!
//! Each returns an error of one sentence, which the program prints before it exits
//! with code 1.

pub mod log;
pub mod recover;
pub mod reset;
pub mod resolve;
pub mod restore;
pub mod snapshot;

pub use crate::new_cluster::OfflineError;

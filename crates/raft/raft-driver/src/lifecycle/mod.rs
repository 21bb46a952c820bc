//! What happens to a data directory before its node runs.
//!
//! The crate `raft-lifecycle` decides which cluster a node belongs to, and defines the terms. This
//! module does the I/O around that decision:
//!
//! 1. `markers`, `records` and `superseded` read and write the evidence in the directory.
//! 2. `inquirer` asks the other nodes.
//! 3. `rejoin` creates a log for a member that has lost its own.
//! 4. `startup` opens the log, and derives the core's initial state.

pub(crate) mod inquirer;
pub(crate) mod markers;
mod records;
pub(crate) mod rejoin;
pub(crate) mod startup;
pub(crate) mod superseded;

pub use inquirer::{Inquirer, network_timing};
pub use markers::{
    FORMER_MEMBERS, IDENTITY, JOINED, Markers, RECOVERED_FROM, REJOINING, Resolution, SUPERSEDED,
    SUPERSEDED_BY, exists, permit_bootstrap, resolve,
};
pub use rejoin::{FIRST_BOOTS, Rejoin, RejoinError};
pub use startup::{OpenLogError, OpenedLog, boot, open_log, seed};
pub use superseded::Superseded;

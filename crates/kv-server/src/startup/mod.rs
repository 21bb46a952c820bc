//! The start of a node: from its data directory to its earlier state.
//!
//! Reading order: `sequence` inspects, decides and executes, with the rules of `raft-lifecycle`.
//! `placement` validates the flags. The plans are executed by `join`, `rejoin`, `twin` and
//! `takeover`, and `contact` asks the cluster for them. `waiting` says why a node waits, and
//! `lobby` responds to probes and clients meanwhile. `recovery` opens the log and the store, and
//! creates the replica. `peers` has the network settings, and `start_error` the reasons why a node
//! does not start. `descriptors` limits the number of clients, and `ports` says how well they are
//! protected. `forced` and `successor` keep a recovery from leaving two clusters.
//! `restored_alone` checks the first start after a restore of a single node.

mod contact;
#[cfg(test)]
mod crash_tests;
mod damaged_log;
pub(crate) mod descriptors;
mod forced;
mod join;
mod lobby;
mod peers;
mod placement;
mod ports;
mod recovery;
mod rejoin;
mod restored_alone;
mod sequence;
mod start_error;
mod successor;
mod takeover;
mod twin;
mod waiting;

pub use lobby::Lobby;
pub(crate) use peers::{directory, discovery, follow_records, network_config};
pub(crate) use ports::Ports;
pub(crate) use recovery::{
    OpenedLog, Recovery, has_peers, open_log, raft_config, recover, store_options,
};
pub use sequence::{Arrived, arrive};
pub(crate) use sequence::{RaftPort, restart_if_superseded};
pub use start_error::StartError;
pub(crate) use takeover::layout;
pub(crate) use waiting::Waiting;

//! The start of a node: from its data directory to its earlier state.
//!
//! Reading order: `arrival` completes the flags from the data directory, or from the cluster, which
//! `contact` asks. `join` makes a node a new member, and `rejoin` creates the data directory of a
//! member that has lost it. `recovery` opens the log and the store, and creates the replica.
//! `peers` has the network settings, and `start_error` the reasons why a node does not start.
//! `descriptors` limits the number of clients, and `ports` says how well they are protected.
//! `takeover` starts a node on the data directory of an etcd. `lobby` responds to probes and
//! clients until the node has started.

mod arrival;
pub(crate) mod by_address;
mod contact;
pub(crate) mod descriptors;
mod join;
mod lobby;
mod peers;
mod ports;
mod recovery;
pub(crate) mod rejoin;
mod start_error;
mod takeover;

pub use arrival::arrive;
pub(crate) use arrival::restart_if_superseded;
pub use lobby::Lobby;
pub(crate) use peers::{directory, discovery, listen_to_peers, network_config};
pub(crate) use ports::Ports;
pub use recovery::boot;
pub(crate) use recovery::{Recovery, recover, store_options};
pub(crate) use start_error::StartError;
pub(crate) use takeover::layout::has_etcd_data;

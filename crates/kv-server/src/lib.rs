//! The server: wires consensus, the log, the network and the store together.
//!
//! ```text
//!               +--------------- apply thread: kv-store -------------------------+
//!               | committed                                              replies |
//! peers  --> raft-net-tcp --> THE LOOP: replica (raft-core) --> log thread (raft-storage)
//! peers  <-- raft-net-tcp <------+    ^
//! clients --> clients thread (mio) ---+----> replies back through its waker
//! ```
//!
//! `raft-node` has the loop, and everything that a replicated program needs besides its state. This
//! crate has the rest. The modules lie on each other in this order. Each imports only modules below
//! it.
//!
//! * [`demo`] is a cluster in one process.
//! * `signals` stops the server, and reads its configuration again.
//! * `server` starts and stops everything.
//! * `metrics` collects the numbers of the node for `kv-gateway`, which serves HTTP.
//! * `startup` opens the data directory and restores the earlier state of the node.
//! * `apply` owns the `state_machine`, and with it the store; `watched_file` checks that the
//!   store's file still exists. `readers` are the threads that read values from disk. `backups`
//!   sends the state to clients that save it.
//! * `watches` reports the changes of the store to the clients that watch them.
//! * `clients` serves the sockets of clients and the requests of other nodes. `snapshots` makes and
//!   takes in the state of other nodes.
//! * `maintenance` runs periodic tasks: it compares the states of the nodes, and removes old
//!   revisions. `peers` follows the members, also when this node was down meanwhile.
//!   `own_address` keeps the cluster's record of this node's addresses true.
//! * `node_calls` sends requests to other members. `known_timeline` has what clients learn.
//! * [`offline`] has the subcommands for stopped nodes. `timeline` chooses the revision at which a
//!   restored or recovered cluster continues.
//! * `replica` is the server's part in the loop, without I/O: which requests a node refuses, and
//!   what a leader proposes by itself.
//! * `cluster_settings` has the settings that the node follows.
//! * `log_messages` has the texts for the log, and `config` turns flags into checked values.
//! * [`console`] writes standard output and standard error without waiting for their readers, and
//!   [`logging`] has the format of their lines.
//!
//! A program needs only [`Options`], [`Settings`], [`Server`], [`console`] and [`offline`].
//! Simulations and the tests of this crate take their parts of a node from [`testing`].
//!
//! This crate does not implement the rules of Raft (`raft-core`), the meaning of commands
//! (`kv-store`), or any format (`wire`, `kv-proto`, `raft-storage`, `raft-net-tcp`).

mod apply;
mod backups;
mod change_log;
mod clients;
mod cluster_settings;
mod completeness;
mod config;
pub mod console;
pub mod demo;
mod known_timeline;
mod log_messages;
pub mod logging;
mod maintenance;
mod metrics;
mod node_calls;
pub mod offline;
mod own_address;
mod peers;
mod readers;
mod replica;
mod server;
mod signals;
mod snapshots;
mod startup;
mod state_machine;
pub mod testing;
mod timeline;
mod watched_file;
mod watches;

pub use config::{Command, LogCommand, NodeOptions, Options, Origins, Settings, SnapshotCommand};
pub use server::{Server, Stopper};
pub use signals::SignalThread;
pub use startup::arrive;

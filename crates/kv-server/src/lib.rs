//! The Quorate server, which connects consensus, the log, the network and the store.
//!
//! ```text
//!               +--------------- apply thread: kv-store -------------------------+
//!               | committed                                              replies |
//! peers  --> raft-net-tcp --> THE LOOP: replica (raft-core) --> log thread (raft-storage)
//! peers  <-- raft-net-tcp <------+    ^
//! clients --> clients threads (mio) --+----> replies back through their wakers
//! ```
//!
//! `raft-node` provides the event loop and everything that any replicated service needs. This crate
//! adds the key-value store. Each module imports only the modules listed after it.
//!
//! * [`demo`] runs a temporary cluster.
//! * [`embedded`] runs a node inside another program.
//! * [`etcd_mode`] translates etcd's flags.
//! * `server` starts and stops all parts of a node, and handles signals.
//! * `gateway` connects `kv-gateway` (HTTP and etcd's API) to the node.
//! * `console` executes the calls of the web console, `kv-console`.
//! * `startup` opens the data directory and restores the node's state.
//! * `state` owns the store: the apply thread, the readers and backups.
//! * `secure` issues certificates, and admits nodes with a join token.
//! * `auth` checks passwords and tokens.
//! * `clients` serves the native protocol, for clients and for other nodes.
//! * `audit` records who changed what, and finds those records again.
//! * `admission` is the single entry point: it checks every request's permissions and limits.
//! * `watches` streams changes to the clients that watch them.
//! * `maintenance` runs periodic tasks: digest comparison and compaction.
//! * `snapshots` sends and receives Raft snapshots.
//! * `cluster` tracks the members, the timeline and the settings, and calls other members.
//! * [`offline`] has the subcommands for stopped nodes. `timeline` chooses the revision at which a
//!   restored or recovered cluster continues.
//! * `replica` is the server's part of the event loop, without I/O: which requests a node rejects,
//!   and what a leader proposes by itself.
//! * `log_messages` has the log messages, and `config` turns flags into validated values.
//! * `output` writes to standard output and standard error without blocking ([`stdio`]), and
//!   formats the log ([`logging`]).
//!
//! A binary needs only [`Options`], [`Settings`], [`Server`], [`stdio`] and [`offline`].
//! Simulations and this crate's tests get node components from [`testing`].
//!
//! This crate does not implement the rules of Raft (`raft-core`), the meaning of commands
//! (`kv-store`), or any format (`wire`, `kv-proto`, `raft-storage`, `raft-net-tcp`).

mod admission;
mod audit;
mod auth;
mod clients;
mod cluster;
mod config;
mod console;
pub mod demo;
pub mod embedded;
pub mod etcd_mode;
mod gateway;
mod log_messages;
mod maintenance;
pub mod offline;
mod output;
mod replica;
mod secure;
mod server;
mod snapshots;
mod startup;
mod state;
pub mod testing;
mod timeline;
mod watches;

pub use config::{
    ClientBind, Command, LogCommand, NodeOptions, Options, Origins, Place, Settings,
    SnapshotCommand,
};
pub use embedded::{Embedded, EmbeddedError};
pub use kv_client;
pub use output::{logging, stdio};
pub use server::{Server, SignalThread, Stopper};
pub use startup::{Arrived, StartError, arrive};

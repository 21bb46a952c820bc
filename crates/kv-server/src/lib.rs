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
//! `raft-node` provides the event loop, and `kv-node` what a node of the store decides. This crate
//! gives them flags, files, sockets and threads. Each module imports only those listed after it.
//!
//! * [`demo`] runs a temporary cluster.
//! * [`embedded`] runs a node inside another program.
//! * [`etcd_mode`] translates etcd's flags.
//! * `server` starts and stops all parts of a node. `server/start.rs` is the place to begin.
//! * `gateway` connects `kv-gateway` (HTTP and etcd's API) to the node.
//! * `console` executes the calls of the web console, `kv-console`.
//! * `startup` determines the node's cluster, and loads its data directory.
//! * `threads` runs `kv-node`: the apply thread, the watches, the readers and the audit log.
//! * `maintenance` calls the other members periodically, to compare digests and record changes.
//! * `clients` serves the native protocol, for clients and for other nodes.
//! * `snapshots` has the files of Raft snapshots, and the progress of their transfers.
//! * [`offline`] has the subcommands for stopped nodes.
//! * `secure` issues certificates, and admits nodes with a join token.
//! * `cluster` calls other members, and knows what they must learn of this node.
//! * `timeline` chooses the revision at which a restored or recovered cluster continues.
//! * [`ownership`] lets a subcommand act as the data directory's owner under `sudo`.
//! * `log_messages` has the log messages, and `config` turns flags into validated values.
//! * `incomplete` marks the directory of a node that has to catch up.
//! * `data_dir` names the entries of the data directory, inspects it, and stages replacements.
//! * `system` has the clocks and random numbers.
//! * `output` writes to standard output and standard error without blocking ([`stdio`]), and
//!   formats the log ([`logging`]).
//!
//! A binary needs only [`Options`], [`Settings`], [`Server`], [`stdio`] and [`offline`].
//! This crate's tests get parts of a server from [`testing`].
//!
//! Except for [`Embedded`], this crate is internal: its API may change in any release.
//!
//! It does not implement the rules of Raft (`raft-core`), the meaning of commands
//! (`kv-store`), or any format (`wire`, `kv-proto`, `raft-storage`, `raft-net-tcp`).

mod clients;
mod cluster;
mod config;
mod console;
mod data_dir;
pub mod demo;
pub mod embedded;
pub mod etcd_mode;
mod gateway;
mod incomplete;
mod log_messages;
mod maintenance;
pub mod offline;
mod output;
pub mod ownership;
mod secure;
mod server;
mod snapshots;
mod startup;
mod system;
pub mod testing;
mod threads;
mod timeline;

pub use config::{
    ClientBind, Command, ListenAddress, LogCommand, NodeOptions, Options, Origins, Settings,
    SnapshotCommand,
};
pub use embedded::{Embedded, EmbeddedError};
pub use kv_client;
pub use output::{logging, stdio};
pub use server::{Server, SignalThread, Stopper};
pub use startup::{PreparedStart, StartError, prepare_start, takeover_warnings};

//! The Quorate server, which connects consensus, the log, the network and the store.
//!
//! ```text
//!               +--------------- apply thread: kv-store -------------------------+
//!               | committed                                              replies |
//! peers  --> raft-net-tcp --> THE LOOP: replica (raft-core) --> log thread (raft-storage)
//! peers  <-- raft-net-tcp <------+    ^
//! clients --> kv-port (mio) ----------+----> replies back through their wakers
//! ```
//!
//! `raft-driver` provides the event loop, and `kv-node` what a node of the store decides. This
//! crate gives them flags, threads, files (`kv-data-dir`) and clients (`kv-port`, `kv-gateway`).
//! Each module imports only those listed after it.
//!
//! * [`demo`] runs a temporary cluster.
//! * [`embedded`] runs a node inside another program.
//! * [`etcd_mode`] translates etcd's flags.
//! * `server` starts and stops all parts of a node. `server/start.rs` is the place to begin.
//! * `gateway` connects `kv-gateway` (HTTP and etcd's API) to the node.
//! * `report` collects what the node reports about itself, for the metrics and the tools.
//! * `console` executes the calls of the web console, `kv-console`.
//! * `startup` determines the node's cluster, and loads its data directory.
//! * `threads` runs `kv-node`: the apply thread, the watches, the readers and the audit log.
//! * `maintenance` calls the other members periodically, to compare digests and record changes.
//! * `snapshots` has the files of Raft snapshots, and the progress of their transfers.
//! * [`offline`] has the subcommands for stopped nodes.
//! * `new_cluster` creates the first node of a cluster from a backup, a survivor or etcd's files.
//! * `readiness` knows what a new node waits for before it says that it is ready.
//! * `secure` issues certificates, and admits nodes with a join token.
//! * `cluster` calls other members, and knows what they must learn of this node.
//! * `old_data` reads and converts what only earlier releases have stored.
//! * `timeline` chooses the revision at which a restored or recovered cluster continues.
//! * `log_messages` has the log messages, and `config` turns flags into validated values.
//! * `incomplete` marks the directory of a node that has to catch up.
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

mod cluster;
mod config;
mod console;
pub mod demo;
pub mod embedded;
pub mod etcd_mode;
mod gateway;
mod incomplete;
mod log_messages;
mod maintenance;
mod new_cluster;
pub mod offline;
mod old_data;
mod output;
mod readiness;
mod report;
mod secure;
mod server;
mod snapshots;
mod startup;
mod system;
pub mod testing;
mod threads;
mod timeline;

pub use config::{
    ClientBind, Command, LogCommand, NodeOptions, Options, Origins, Settings, SnapshotCommand,
};
pub use embedded::{Embedded, EmbeddedError};
pub use kv_client;
pub use kv_data_dir::ownership;
pub use kv_port::ListenAddress;
pub use output::{logging, stdio};
pub use server::{Server, SignalThread, Stopper};
pub use startup::{PreparedStart, StartError, check_start, prepare_start, takeover_warnings};

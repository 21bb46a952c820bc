//! A client for Quorate, blocking and asynchronous. It finds the leader, retries requests whenever
//! that is safe, and otherwise reports whether they were applied.
//!
//! Most applications need only [`Kv`], a thread-safe client with a [timeout](Options::timeout), or
//! [`AsyncKv`], which has the same calls as [futures for any executor](asynchronous).
//!
//! ```
//! # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
//! use kv_client::Kv;
//!
//! # fn main() -> Result<(), kv_client::Error> {
//! # let server = fake::Fake::real_store();
//! let kv = Kv::new(["10.0.0.1:9080", "10.0.0.2:9080"])?;
//! # let kv = Kv::new([server.address.as_str()])?;
//! kv.put("colour", "green")?;
//! assert_eq!(&*kv.get("colour")?.expect("it exists").value, b"green");
//! # Ok(())
//! # }
//! ```
//!
//! It also provides [transactions](Kv::txn), [watches](Kv::watch), automatically renewed
//! [leases](Kv::lease), and the [`recipes`]: [locks](Kv::lock), [elections](Kv::election),
//! [barriers](Kv::barrier) and [counters](Kv::counter). A [namespace](Kv::namespace) confines all
//! of them to a key prefix.
//!
//! [`Client`] is the single-threaded equivalent, without a background thread. [`Connection`] is for
//! load generators and tools: one socket to one node, with pipelining and no retries.
//!
//! # Retries
//!
//! The client follows [the same policy](kv_proto::retry) as the gateway for etcd's API:
//!
//! 1. Reads are always retried, because they change nothing.
//! 2. A write is retried after a temporary error, and when it gets no response. It carries a
//!    [write ID](kv_proto::write_id), so the cluster applies it at most once.
//! 3. A write that still has no response at the timeout fails with [`Error::NoAnswer`], and its
//!    outcome is unknown. [`Kv::track`] and [`Kv::resolve`] find it out later.
//!
//! To react to a particular error, match on [`Error::rpc_error`].
//!
//! # One cluster
//!
//! A client is pinned to the first cluster that it reaches. It sends no request to a node with a
//! different cluster ID or timeline, such as a cluster bootstrapped again from empty directories.
//! To use such a cluster, create a new client.
//!
//! [`Client::cluster_status`] and the calls that take a node's address are exceptions, because they
//! serve to diagnose a split. They log in at any node that responds. Only TLS verifies a node.
//!
//! If the leader cannot be reached at its advertised address, for example because that is a
//! loopback or load balancer address, the client asks a follower to forward its writes.
//!
//! # Threads and connections
//!
//! The clones of a client send all calls and watches over one connection to each node in use, which
//! is usually only the leader. A connection has two threads, and the process has one more for
//! timers and renewals. Calls beyond the server's limit wait in the client, within their timeout.
//!
//! # Features
//!
//! With `tls`, `Config::tls` encrypts all connections. `async` only adds `AsyncKv::run`.

#![warn(missing_docs, clippy::missing_errors_doc)]

mod answer;
mod async_kv;
pub mod asynchronous;
mod attempt;
mod auth;
mod background;
pub mod backup;
mod bootstrap;
mod calls;
pub mod client;
mod clock;
pub mod cluster;
mod config;
pub mod connection;
mod counter_locks;
pub mod deadline;
pub mod endpoints;
pub mod error;
mod keeper;
mod keyring;
pub mod kv;
pub mod lease;
mod link;
mod namespace;
pub mod pages;
mod pin;
pub mod recipes;
mod resolve;
mod session;
mod shared;
mod stream;
mod subscription;
mod transport;
pub mod txn;
mod updates;
pub mod watch;
mod watches;

pub use answer::TransactionAnswer;
pub use asynchronous::{AsyncKv, AsyncWatcher};
pub use auth::AuthStatus;
pub use backup::{Backup, BackupOptions};
pub use bootstrap::Bootstrap;
pub use client::{Answer, Client, Options};
pub use cluster::{ClusterStatus, NodeRow};
pub use config::Config;
pub use connection::{Connection, ConnectionError};
pub use deadline::Deadline;
pub use endpoints::Endpoints;
pub use error::{Error, Reason};
pub use kv::{Kv, Pairs};
pub use kv_proto;
pub use kv_proto::auth::Credentials;
pub use kv_proto::{
    Compact, Compare, Consistency, Delete, Event, EventKind, KeyValue, LeaseId, Operation,
    OperationReply, Outcome, Put, Range, Revision, RpcError, Transaction, Watch,
};
pub use lease::Lease;
pub use pages::Pages;
pub use recipes::{AsyncElection, Election, Held, Leader, Leadership, Wait};
pub use resolve::{Resolution, Unanswered};
pub use stream::ResultStream;
pub use txn::{AsyncTxn, Txn};
pub use updates::Update;
pub use watch::{Changes, Watcher};
#[cfg(feature = "tls")]
pub use wire_tls as tls;

/// Compiles the examples of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

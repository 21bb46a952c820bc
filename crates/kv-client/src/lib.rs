//! A blocking client for the key-value store. It finds the leader, retries every request for which
//! that is safe, and reports for all others whether they were applied.
//!
//! Most programs need only [`Kv`]: one value for all threads, with typed calls that each end within
//! the [timeout](Options::timeout).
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
//! On it are built [transactions](Kv::txn), [watches](Kv::watch), [leases](Kv::lease) that are kept
//! alive in the background, and the [`recipes`]: [locks](Kv::lock), [elections](Kv::election),
//! [barriers](Kv::barrier) and [counters](Kv::counter).
//!
//! [`Client`] has the same calls for a single thread, without a thread in the background.
//! [`Connection`] is for load generators and tools: one socket to one node, with many requests in
//! flight and without retries.
//!
//! # Retries
//!
//! 1. Reads are always retried, because they change nothing.
//! 2. A write is retried if the server certainly did not receive it whole, or if it answered that
//!    the write was not applied and may succeed later ([`kv_proto::Error::is_temporary`]).
//! 3. A write without an answer is repeated as well, because it has an
//!    [identity](kv_proto::identity): the cluster applies one copy, and answers all of them alike.
//!    A write that has no answer when the time is over fails with [`Error::NoAnswer`], and its
//!    outcome is unknown. [`Kv::track`] and [`Kv::outcome`] find it out later.
//! 4. While an earlier release is a member of the cluster, there are no identities. Then a write
//!    that was sent and got no answer fails with that error at once.
//!
//! # One cluster
//!
//! A client stays with the cluster that it has reached first. It sends no request to a node with
//! another cluster id or another timeline, such as one that was founded again on empty directories.
//! To use such a cluster, create a new client.
//!
//! If the leader's address does not lead to the leader, for example because it is a loopback
//! address or that of a load balancer, the client asks a follower to forward its writes.
//!
//! Reading order: [`deadline`] limits the time of a call, [`connection`] is the socket, `shared`
//! lets many threads use it, [`endpoints`] remembers the addresses of the nodes, `pin` the identity
//! of the cluster, and [`client`] is the loop that implements the rules above.
//! [`pages`] and [`cluster`] are built on it. [`backup`]
//! fetches the whole store from one node. [`kv`] is the client for many threads, with [`txn`],
//! [`lease`], [`watch`] and [`recipes`].
//!
//! With the feature `async`, `AsyncKv` has the same calls as futures, for any executor.

mod admin;
#[cfg(feature = "async")]
pub mod asynchronous;
pub mod backup;
pub mod client;
mod clock;
pub mod cluster;
pub mod connection;
pub mod deadline;
pub mod endpoints;
pub mod error;
mod identity;
pub mod kv;
pub mod lease;
pub mod outcome;
pub mod pages;
mod pin;
pub mod recipes;
mod shared;
mod transport;
pub mod txn;
mod version;
pub mod watch;

#[cfg(feature = "async")]
pub use asynchronous::{AsyncKv, AsyncWatcher};
pub use backup::{Backup, BackupOptions};
pub use client::{Answer, Client, Options};
pub use cluster::{ClusterStatus, NodeRow};
pub use connection::{Connection, ConnectionError};
pub use deadline::Deadline;
pub use endpoints::Endpoints;
pub use error::Error;
pub use kv::{Kv, Pairs};
pub use kv_proto;
pub use lease::Lease;
pub use outcome::{Settled, Unanswered};
pub use pages::Pages;
pub use txn::Txn;
pub use watch::{Changes, Watcher};

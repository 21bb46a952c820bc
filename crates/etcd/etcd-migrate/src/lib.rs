//! Copies a running etcd, the *source*, into a cluster. An internal crate, which prints nothing.
//!
//! Reading order:
//!
//! 1. [`http2`], [`grpc`] and [`etcd`] are the client of the source. [`source`] is the part that a
//!    snapshot file can provide too. `http1` fetches the pages that are not part of its API.
//! 2. [`compare`] walks both stores in key order, and [`survey`] checks what would fit.
//! 3. [`Writer`] sends the steps of [`kv_client::kv_proto::standby`]. [`Follower`] derives those
//!    steps from the source, and [`mirror`] keeps a follower running.
//!    [`exposure`] and [`misfits`] find what a standby must not have, and cannot have.
//! 4. [`checks`] says whether the standby can replace the source, and [`switch`] opens it.

pub mod checks;
pub mod compare;
mod error;
pub mod etcd;
pub mod exposure;
mod follower;
pub mod grpc;
mod http1;
pub mod http2;
mod members;
pub mod mirror;
pub mod misfits;
mod nodes;
mod pages;
mod plaintext;
mod probe;
pub mod source;
mod spans;
pub mod survey;
pub mod switch;
mod writer;

pub use error::{Error, Result};
pub use etcd::{Access, Etcd};
pub use follower::Follower;
pub use writer::Writer;

//! Starts Quorate clusters for tests, and injects faults. An internal crate.
//!
//! ```
//! use kv_testkit::Cluster;
//!
//! let mut cluster = Cluster::in_process(3);
//! cluster.kv().put("greeting", "hello").unwrap();
//!
//! cluster.stop(cluster.leader());
//! assert!(cluster.client().get(b"greeting").unwrap().reply.is_some());
//! ```
//!
//! * [`Cluster`] runs nodes, as threads of the test or as processes.
//! * [`Process`] runs any other program, and [`programs`] finds Quorate's binaries.
//! * [`faults`] cuts links, fills disks and fails system calls.
//! * [`grpc`], [`http`] and [`native`] are minimal clients that never retry.
//! * [`etcd`] and [`semantics`] are fixtures for tests of the two APIs.
//! * [`workload`] writes numbered keys and verifies them. [`users`] enables authentication.
//! * [`audit`] reads the audit log.
//! * [`require()`] fails a test that lacks a tool or a privilege.
//!
//! Every function panics if it fails. A test that panics prints the logs of its nodes.

#![allow(clippy::missing_panics_doc, reason = "a panic is how every function fails its test")]

pub mod audit;
mod cluster;
pub mod etcd;
pub mod faults;
pub mod grpc;
pub mod http;
pub mod native;
mod ports;
mod process;
pub mod programs;
mod require;
pub mod semantics;
// The gateway's own tests cannot depend on a crate that depends on the gateway.
#[path = "../../../server/kv-gateway/tests/text_format.rs"]
mod text_format;
pub mod users;
mod wait;
pub mod workload;

pub use cluster::Cluster;
pub use ports::{RESERVED_PORTS, free_address, free_ports, is_free, stop_listening};
pub use process::{Process, memory_bytes, peak_memory_bytes, rejected, run, send_signal};
pub use require::{Need, faketime, require};
pub use rustix::process::Signal;
pub use wait::{TIMEOUT, wait_for, wait_for_more, wait_for_ok, wait_until};

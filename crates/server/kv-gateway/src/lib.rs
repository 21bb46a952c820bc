//! Quorate's HTTP endpoints, served on the client port:
//!
//! | path | response |
//! | --- | --- |
//! | `/`, `/console/...` | the web console |
//! | `/metrics` | the node's metrics, in the Prometheus text format |
//! | `/health` | whether the cluster serves requests through this node, in etcd's format |
//! | `/livez`, `/readyz` | the same, for Kubernetes probes |
//! | `/version` | the etcd version whose API the node implements |
//! | `/etcdserverpb.KV/Put` and others | etcd's gRPC API: see [`etcd`] |
//!
//! `kv-server` accepts the connections, because the native protocol shares the port, and passes
//! those that look like HTTP to [`Connections::accept`] with the bytes already read. Each goes to
//! one of the threads, which have an async runtime each. No other crate may have a runtime.
//!
//! The gateway reaches the node through [`Node`], which responds asynchronously from any thread.
//! `calls` submits etcd requests to it in batches, and `leader` forwards those that only the leader
//! can execute. The node's other threads forward theirs through a [`Relay`]. Lease renewals
//! have a `lane` of their own in all three.
//!
//! Until the node has started, [`Waiting`] responds in its place. Until the node has caught up, the
//! [`Gate`] keeps etcd's clients away.
//!
//! These connections count toward `kv-server`'s client limit. Request headers are limited to 64 KiB
//! and must arrive within [`Settings::head_timeout`]. Bodies are charged to the node's budget for
//! requests. At most [`MAX_PENDING_QUERIES`] queries about the node are pending at a time, and
//! `kv-http2` limits streams and their memory. `kv-port` performs the TLS handshakes.
//!
//! This crate is internal: its API may change in any release.

mod calls;
mod connections;
mod console;
mod dispatch;
mod drain;
pub mod etcd;
mod gate;
mod gateway;
mod head_timer;
mod health;
mod incoming;
mod lane;
mod leader;
mod message_limit;
mod metrics;
mod metrics_port;
mod node;
mod origin;
mod process;
mod relay;
mod routes;
mod settings;
mod upload;
mod waiting;
mod watches;

pub use connections::{Connections, HttpVersion, Inboxes, Permit, connections};
pub use dispatch::MAX_THREADS;
pub use drain::{AfterDrain, DRAIN_TIMEOUT};
pub use gate::Gate;
pub use gateway::{Gateway, NO_ADDRESS};
pub use kv_report::Report;
pub use metrics::with_open_files;
pub use node::{
    Audited, Credential, Defragmentation, MAX_PENDING_QUERIES, MemberConnection, Node, Responder,
};
pub use node::{IsWanted, LeaseKeys, OpenSnapshot, Pin};
pub use relay::Relay;
pub use settings::{MemberRules, Settings};
pub use waiting::Waiting;
pub use watches::{Unfetched, WatchCall, WatchSender, WatchUpdate};

/// The configuration of property tests. `PROPTEST_CASES` and `PROPTEST_RNG_SEED` override it.
#[cfg(test)]
fn seeded() -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, RngSeed};
    Config { rng_seed: RngSeed::Fixed(1), ..Config::default() }
}

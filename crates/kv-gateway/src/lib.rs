//! Everything that a node says over HTTP, on the port of its clients:
//!
//! | path | answer |
//! | --- | --- |
//! | `/metrics` | the numbers of the node, in the text format of Prometheus |
//! | `/health` | whether the cluster serves requests through this node, as etcd says it |
//! | `/livez`, `/readyz` | the same for the probes of Kubernetes |
//! | `/version` | the version of etcd whose API the node follows |
//! | `/etcdserverpb.KV/Put` and others | etcd's API with gRPC: see [`etcd`] |
//!
//! `kv-server` accepts the connections, because the native protocol uses the same port. It hands
//! over those that begin like HTTP, with the bytes that it has read ([`Connections::accept`]). One
//! thread with an async runtime serves them all. No other crate may have a runtime.
//!
//! The crate knows the node as a [`Node`], which answers questions later and from any thread.
//! `calls` hands it the requests of etcd's clients in batches, and sends on to the leader
//! (`leader`) what only that can do. The node's other threads do so through a [`Relay`].
//!
//! Limits: `kv-server` counts these connections with those of its other clients. A client has a
//! limited time to send the head of a request ([`Settings::head_timeout`]), of 64 KiB at most. The
//! body is read only for etcd's API, where each message has 2 MiB at most. At most
//! [`MAX_QUESTIONS`] questions about the node are open at a time. `http2` limits streams and their
//! memory.
//!
//! Not here: TLS.

mod body;
mod calls;
mod connections;
mod dispatch;
mod drain;
pub mod etcd;
mod gateway;
mod health;
mod http2;
mod incoming;
mod leader;
mod metrics;
mod node;
mod origin;
mod process;
mod relay;
mod report;
mod routes;
mod settings;
mod watches;

pub use connections::{Arrivals, Connections, HttpVersion, connections};
pub use drain::{AfterDrain, DRAIN_TIMEOUT};
pub use gateway::Gateway;
pub use node::{Action, Answer, Founding, MAX_QUESTIONS, MemberConnection, Node};
pub use relay::Relay;
pub use report::{
    ClientReport, Durations, LeaseReport, LogReport, PeerReport, RaftReport, Report, RequestReport,
    StoreReport, WatchReport,
};
pub use settings::Settings;
pub use watches::{Unfetched, WatchAnswer, WatchCall, WatchSender};

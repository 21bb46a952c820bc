//! A ready-to-use Raft node that replicates your state machine.
//!
#![doc = include_str!("../README.md")]
//!
//! # More control
//!
//! A state machine that manages its own threads and responses, like `kv-server`, implements
//! [`Backend`], and [`Application`] for its part in the event loop. [`Engine`] runs both.
//! [`replica::Replica`] holds all decision logic and does no I/O, so it can be simulated.
//!
//! Other crates provide the Raft algorithm (`raft-core`), the log (`raft-storage`) and the network
//! (`raft-net-tcp`). To use a different log or network, build on `raft-core` directly.

#![warn(missing_docs, clippy::missing_errors_doc)]

mod apply;
mod arrival;
mod backend;
mod callbacks;
mod clock;
mod digest;
mod engine;
mod event_loop;
mod histogram;
mod inquirer;
mod log_messages;
mod log_reader;
mod markers;
mod member;
mod node;
mod observer;
mod peers;
mod pending_digest;
mod problem;
mod rejoin;
pub mod replica;
mod reports;
mod reserved_thread;
mod runtime;
mod saved_state;
mod settings;
mod snapshots;
mod start_error;
mod startup;
mod state_machine;
mod state_store;
mod superseded;
mod sync_times;
mod task;
mod timed_log;
mod typed;
mod typed_hooks;

#[expect(deprecated, reason = "released programs use it")]
pub use arrival::Arrival;
pub use backend::{Backend, SnapshotError, SnapshotFiles};
pub use clock::Clock;
pub use digest::digest_of;
pub use engine::{Engine, Meters, Parts};
pub use event_loop::{EventLoop, EventSenders, Inbox, LoopTiming, queues};
pub use histogram::Histogram;
pub use inquirer::network_timing;
pub use log_reader::LogReader;
pub use markers::{Resolution, resolve};
pub use member::Member;
pub use node::{
    BackupError, Changes, ClusterState, Comparison, Metrics, Node, Pending, Recovery, StateDigest,
    Status, recover, restore,
};
pub use observer::Observer;
pub use peers::PeerSettings;
pub use pending_digest::PendingDigest;
pub use problem::{Problem, ProblemHandler};
pub use raft_core::{Command, Index, NodeId, RoleKind, Term};
pub use raft_lifecycle::Bootstrap;
pub use raft_net_tcp::Security;
#[cfg(feature = "tls")]
pub use raft_net_tcp::tls;
pub use rejoin::{Rejoin, RejoinError};
pub use replica::{Application, ClusterVersion, CommandClass, RequestError};
pub use reports::Reports;
pub use reserved_thread::ReservedThread;
pub use runtime::Runtime;
pub use settings::Settings;
pub use snapshots::SnapshotBackoff;
pub use start_error::StartError;
pub use startup::{OpenLogError, OpenedLog, boot, open_log, seed};
pub use state_machine::{StateMachine, View};
pub use state_store::{Batch, StateStore};
pub use superseded::Superseded;
pub use sync_times::SyncTimes;
pub use typed::{Typed, TypedState};

/// The parts of a start that `kv-server` shares. Not a stable API.
#[doc(hidden)]
pub mod life_cycle {
    pub use crate::inquirer::Inquirer;
    pub use crate::markers::Markers;
}

/// The logic of members, addresses and versions, for `raft-node-sim`. Not a stable API.
#[doc(hidden)]
pub mod simulation {
    pub use raft_net_tcp::{Routes, is_ahead};

    pub use crate::member::{NodeCommand, Records, Tag, check_learner};
    pub use crate::node::check_readable;
}

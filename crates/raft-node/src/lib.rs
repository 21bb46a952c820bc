//! A ready-to-use Raft node that replicates your state machine.
//!
// The first definition of a link counts, so these replace the README's links to files.
//! [guide-first-node]: guide::first_node
//! [guide-database]: guide::database
//! [guide-members]: guide::members
//! [guide-backups]: guide::backups
//! [guide-upgrades]: guide::upgrades
//! [guide-testing]: guide::testing
//!
#![doc = include_str!("../README.md")]
//!
//! # Where to find what
//!
//! | to | use |
//! | --- | --- |
//! | define a state | [`TypedState`], [`StateMachine`] or [`StateStore`] |
//! | run it | [`Node`], [`Settings`], [`Member`], [`Security`] |
//! | let an empty node continue | [`permit_bootstrap`], [`resolve`] |
//! | handle failures | [`RequestError`], [`StartError`], [`Problem`], [`ProblemHandler`] |
//! | observe it | [`Status`], [`Metrics`], [`Changes`], [`Comparison`] |
//! | rebuild a cluster | [`restore`], [`recover`] |
//!
//! The items on this page are for programs that use [`Node`]. The engine below it is in
//! [`low_level`] and [`replica`].
//!
//! Other crates provide the Raft algorithm (`raft-core`), the log (`raft-storage`) and the network
//! (`raft-net-tcp`). To use a different log or network, build on `raft-core` directly.

#![warn(missing_docs, clippy::missing_errors_doc)]

// The layers, each of which uses only those before it:
//
// 1. `replica`: the decisions of a running node, without I/O.
// 2. `lifecycle`: what happens to a data directory before its node runs.
// 3. `engine`: the threads around a replica. `kv-server` builds on this layer.
// 4. `state`: the traits that a program implements.
// 5. `node`: the library's `Node`, which runs such a state on the engine.
// 6. `typed`: serde and idempotency keys on top of `Node`.
mod callbacks;
mod engine;
#[cfg(any(doc, doctest))]
pub mod guide;
mod lifecycle;
mod node;
mod panics;
mod problem;
pub mod replica;
mod state;
mod typed;

pub use engine::histogram::Histogram;
pub use lifecycle::markers::{Resolution, permit_bootstrap, resolve};
pub use lifecycle::rejoin::RejoinError;
pub use lifecycle::startup::OpenLogError;
pub use lifecycle::superseded::Superseded;
pub use node::member::Member;
pub use node::settings::Settings;
pub use node::start_error::StartError;
pub use node::{
    BackupError, Changes, ClusterState, Comparison, Metrics, Node, Pending, Recovery, StateDigest,
    Status, recover, restore,
};
pub use problem::{Problem, ProblemHandler};
pub use raft_core::{Command, Index, NodeId, RoleKind, Term};
pub use raft_net_tcp::Security;
#[cfg(feature = "tls")]
pub use raft_net_tcp::tls;
#[doc(inline)]
pub use replica::RequestError;
pub use state::digest::digest_of;
pub use state::machine::{StateMachine, View};
pub use state::pending_digest::PendingDigest;
pub use state::store::{Batch, StateStore};
pub use typed::{Typed, TypedState};

/// The engine below [`Node`], for a state machine that manages its own threads, files and
/// responses. Most programs need nothing from here.
///
/// Such a state machine, like that of `kv-server`, implements [`Backend`], and [`Application`] for
/// its part in the event loop. [`Engine`] runs both. [`replica::Replica`] holds all decision logic
/// and does no I/O, so it can be simulated.
///
/// [`Backend`]: low_level::Backend
/// [`Application`]: low_level::Application
/// [`Engine`]: low_level::Engine
pub mod low_level {
    pub use crate::engine::backend::{Backend, SnapshotError, SnapshotFiles};
    pub use crate::engine::clock::Clock;
    pub use crate::engine::event_loop::{EventLoop, EventSenders, Inbox, LoopTiming, queues};
    pub use crate::engine::log_reader::LogReader;
    pub use crate::engine::observer::Observer;
    pub use crate::engine::peers::PeerSettings;
    pub use crate::engine::reports::Reports;
    pub use crate::engine::reserved_thread::ReservedThread;
    pub use crate::engine::runtime::Runtime;
    pub use crate::engine::snapshots::SnapshotBackoff;
    pub use crate::engine::sync_times::SyncTimes;
    pub use crate::engine::{Engine, Meters, Parts};
    pub use crate::lifecycle::inquirer::network_timing;
    pub use crate::lifecycle::rejoin::Rejoin;
    pub use crate::lifecycle::startup::{OpenedLog, boot, open_log, seed};
    pub use crate::replica::{Application, ClusterVersion, CommandClass};
}

/// The parts of a start that `kv-server` shares. Not a stable API.
// `lifecycle` itself is not hidden, because its stable items would inherit that.
#[doc(hidden)]
pub mod life_cycle {
    pub use crate::lifecycle::inquirer::Inquirer;
    pub use crate::lifecycle::markers::{
        FORMER_MEMBERS, IDENTITY, JOINED, Markers, RECOVERED_FROM, REJOINING, SUPERSEDED,
        SUPERSEDED_BY,
    };
}

/// The logic of members, addresses and versions, for `raft-node-sim`. Not a stable API.
#[doc(hidden)]
pub mod simulation {
    pub use raft_net_tcp::{Routes, is_ahead};

    pub use crate::node::check_readable;
    pub use crate::node::member::{NodeCommand, Records, Tag, check_learner};
}

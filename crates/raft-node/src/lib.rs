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

mod apply;
mod arrival;
mod backend;
mod callbacks;
mod clock;
mod digest;
mod engine;
mod event_loop;
#[cfg(any(doc, doctest))]
pub mod guide;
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
mod records;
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

pub use digest::digest_of;
pub use histogram::Histogram;
pub use markers::{Resolution, resolve};
pub use member::Member;
pub use node::{
    BackupError, Changes, ClusterState, Comparison, Metrics, Node, Pending, Recovery, StateDigest,
    Status, recover, restore,
};
pub use pending_digest::PendingDigest;
pub use problem::{Problem, ProblemHandler};
pub use raft_core::{Command, Index, NodeId, RoleKind, Term};
pub use raft_lifecycle::Bootstrap;
pub use raft_net_tcp::Security;
#[cfg(feature = "tls")]
pub use raft_net_tcp::tls;
pub use rejoin::RejoinError;
#[doc(inline)]
pub use replica::RequestError;
pub use settings::Settings;
pub use start_error::StartError;
pub use startup::OpenLogError;
pub use state_machine::{StateMachine, View};
pub use state_store::{Batch, StateStore};
pub use superseded::Superseded;
pub use typed::{Typed, TypedState};

// Programs may import these from the root too. The documentation lists them only in their module.
#[doc(hidden)]
pub use low_level::*;

/// The engine below [`Node`], for a state machine that manages its own threads, files and
/// responses. Most programs need nothing from here.
///
/// Such a state machine, like that of `kv-server`, implements [`Backend`], and [`Application`] for
/// its part in the event loop. [`Engine`] runs both. [`replica::Replica`] holds all decision logic
/// and does no I/O, so it can be simulated.
///
/// Every item of this module can also be imported from the root of the crate.
pub mod low_level {
    #[expect(deprecated, reason = "released programs use it")]
    pub use crate::arrival::Arrival;
    pub use crate::backend::{Backend, SnapshotError, SnapshotFiles};
    pub use crate::clock::Clock;
    pub use crate::engine::{Engine, Meters, Parts};
    pub use crate::event_loop::{EventLoop, EventSenders, Inbox, LoopTiming, queues};
    pub use crate::inquirer::network_timing;
    pub use crate::log_reader::LogReader;
    pub use crate::observer::Observer;
    pub use crate::peers::PeerSettings;
    pub use crate::rejoin::Rejoin;
    pub use crate::replica::{Application, ClusterVersion, CommandClass};
    pub use crate::reports::Reports;
    pub use crate::reserved_thread::ReservedThread;
    pub use crate::runtime::Runtime;
    pub use crate::snapshots::SnapshotBackoff;
    pub use crate::startup::{OpenedLog, boot, open_log, seed};
    pub use crate::sync_times::SyncTimes;
}

/// The parts of a start that `kv-server` shares. Not a stable API.
#[doc(hidden)]
pub mod life_cycle {
    pub use crate::inquirer::Inquirer;
    pub use crate::markers::{
        FORMER_MEMBERS, IDENTITY, JOINED, Markers, RECOVERED_FROM, REJOINING, SUPERSEDED,
        SUPERSEDED_BY,
    };
}

/// The logic of members, addresses and versions, for `raft-node-sim`. Not a stable API.
#[doc(hidden)]
pub mod simulation {
    pub use raft_net_tcp::{Routes, is_ahead};

    pub use crate::member::{NodeCommand, Records, Tag, check_learner};
    pub use crate::node::check_readable;
}

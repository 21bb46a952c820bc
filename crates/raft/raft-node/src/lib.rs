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
// 1. `state`: the traits that a program implements.
// 2. `node`: the library's `Node`, which runs such a state on the engine of `raft-driver`.
// 3. `typed`: serde and idempotency keys on top of `Node`.
#[cfg(any(doc, doctest))]
pub mod guide;
mod node;
mod state;
mod typed;

pub use node::member::Member;
pub use node::settings::Settings;
pub use node::start_error::StartError;
pub use node::{
    BackupError, Changes, ClusterState, Comparison, Metrics, Node, Pending, Recovery, StateDigest,
    Status, recover, restore,
};
pub use raft_core::{Command, Index, NodeId, RoleKind, Term};
#[doc(inline)]
pub use raft_driver::lifecycle::{
    OpenLogError, RejoinError, Resolution, Superseded, permit_bootstrap, resolve,
};
#[doc(inline)]
pub use raft_driver::{Histogram, Problem, ProblemHandler, RequestError, replica};
pub use raft_net_tcp::Security;
#[cfg(feature = "tls")]
pub use raft_net_tcp::tls;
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
    #[doc(inline)]
    pub use raft_driver::lifecycle::{OpenedLog, Rejoin, boot, network_timing, open_log, seed};
    #[doc(inline)]
    pub use raft_driver::{
        Application, Backend, Clock, ClusterVersion, CommandClass, Engine, EventLoop, EventSenders,
        Inbox, LogReader, LoopTiming, Meters, Observer, Parts, PeerSettings, Reports,
        ReservedThread, Runtime, SnapshotBackoff, SnapshotError, SnapshotFiles, SyncTimes, queues,
    };
}

/// The logic of members, addresses and versions, for `raft-node-sim`. Not a stable API.
#[doc(hidden)]
pub mod simulation {
    pub use raft_net_tcp::{Routes, is_ahead};

    pub use crate::node::check_readable;
    pub use crate::node::member::{NodeCommand, Records, Tag, check_learner};
}

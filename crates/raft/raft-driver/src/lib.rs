//! Runs `raft-core` with a log, a network and a state machine, on threads.
//!
//! **This API is unstable**, apart from what `raft-node` exports.
//!
//! A state machine implements [`Backend`], and [`Application`] for its part in the event loop.
//! [`Engine`] runs both. Each of these layers uses only those before it:
//!
//! 1. [`replica`]: the decisions of a running node, without I/O.
//! 2. [`lifecycle`]: what happens to a data directory before its node runs.
//! 3. `engine`: the threads around a replica.

#![warn(missing_docs, clippy::missing_errors_doc)]

#[doc(hidden)]
pub mod callbacks;
mod engine;
pub mod lifecycle;
mod panics;
mod problem;
pub mod replica;

pub use engine::backend::{Backend, SnapshotError, SnapshotFiles};
pub use engine::clock::Clock;
pub use engine::event_loop::{
    EventLoop, EventSenders, Inbox, LoopTiming, queues, unbounded_queues,
};
pub use engine::histogram::Histogram;
pub use engine::log_reader::LogReader;
pub use engine::observer::Observer;
pub use engine::peers::PeerSettings;
pub use engine::reports::Reports;
pub use engine::reserved_thread::ReservedThread;
pub use engine::runtime::Runtime;
pub use engine::snapshots::SnapshotBackoff;
pub use engine::sync_times::SyncTimes;
pub use engine::{Engine, Meters, Parts};
pub use problem::{Problem, ProblemHandler};
pub use replica::{Application, ClusterVersion, CommandClass, RequestError};

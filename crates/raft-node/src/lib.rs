//! A Raft node ready to use, round your state.
//!
#![doc = include_str!("../README.md")]
//!
//! # More control
//!
//! A state that keeps its own files, or answers its clients by itself, implements [`Backend`], and
//! [`Application`] for its part in the event loop. `kv-server` does. [`Engine`] runs both.
//! [`replica::Replica`] is all of it that decides, without I/O, for simulations.
//!
//! Not in this crate: the rules of Raft (`raft-core`), the log (`raft-storage`), and the network
//! (`raft-net-tcp`). A program that wants another log or network takes `raft-core` alone.

mod admission;
mod apply;
mod arrival;
mod backend;
mod clock;
mod engine;
mod event_loop;
mod histogram;
mod in_memory;
mod log_messages;
mod member;
mod node;
mod peers;
mod problem;
mod rejoin;
pub mod replica;
mod reports;
mod runtime;
mod saved_state;
mod settings;
mod snapshots;
mod start_error;
mod startup;
mod state_machine;
mod superseded;
mod sync_times;
mod timed_log;

pub use arrival::{Arrival, network_timing};
pub use backend::{Backend, SnapshotError, SnapshotFiles};
pub use clock::Clock;
pub use engine::{Engine, Meters, Parts};
pub use event_loop::{EventLoop, EventSenders, Inbox, LoopTiming, queues};
pub use histogram::Histogram;
pub use in_memory::Status;
pub use member::Member;
pub use node::Node;
pub use peers::PeerSettings;
pub use problem::{Problem, ProblemHandler};
pub use raft_core::{Command, NodeId};
pub use rejoin::{Rejoin, RejoinError};
pub use replica::{Application, ClusterVersion, RequestError};
pub use reports::Reports;
pub use runtime::Runtime;
pub use settings::Settings;
pub use snapshots::SnapshotBackoff;
pub use start_error::StartError;
pub use startup::{OpenLogError, OpenedLog, boot, open_log, seed};
pub use state_machine::StateMachine;
pub use superseded::Superseded;
pub use sync_times::SyncTimes;

/// The decisions about members and addresses, for `raft-node-sim`. Not a stable interface.
#[doc(hidden)]
pub mod simulation {
    pub use raft_net_tcp::{Routes, is_ahead};

    pub use crate::member::{NodeCommand, Records, check_learner};
}

//! The Raft consensus algorithm as a pure state machine: events in, actions out.
//!
//! A group of servers replicates one log in the same order, and stays available as long as a
//! majority of them can communicate. This crate decides what each server sends, stores and applies.
//! It is sans-I/O: it opens no sockets or files, starts no threads, reads no clock or random
//! source, and logs nothing. All of that is left to the *driver*: your program, a test or a
//! simulator.
//!
//! # The contract
//!
//! **Every action may be executed immediately, on any thread.** Anything that must wait for the
//! disk (a vote, an acknowledgement, the leader counting itself) is held back inside the core until
//! [`Input::Persisted`] releases it. So a driver cannot send before persisting or apply before
//! committing. It only has to keep writes in order, and applied entries in order.
//!
//! In return, the driver has five obligations.
//! 1. It acknowledges a [`Write`] with [`Input::Persisted`] only once the write would survive a
//!    power loss, and terminates the process if a write fails.
//! 2. It responds to every [`ReadLog`], even if with no entries.
//! 3. It calls [`Raft::step`] with [`Input::Wake`] no later than [`Raft::deadline`].
//! 4. It restarts a node with all of its durable state ([`Boot`]), or not at all.
//! 5. It follows the [rules for members](#rules-for-members), which say whose messages to deliver,
//!    whom to respond to, and when to close a connection.
//!
//! # How to drive it
//!
//! [Writing a driver](guide::driver#writing-a-driver) lists what each action requires. The
//! [porting guide](guide::porting) maps the concepts of raft-rs and etcd/raft to these.
//!
//! A complete single-node server, with a `Vec` as its disk:
//!
//! ```
//! use raft_core::{
//!     Action, Boot, ClusterConfig, Config, Entry, Input, NodeId, Outcome, Payload, Raft, Ticket,
//!     Time,
//! };
//!
//! let me = NodeId::new(1);
//! let now = Time::ZERO; // nanoseconds of a monotonic clock
//! let mut raft = Raft::restore(Config::new(me), Boot::new(ClusterConfig::of_voters([me])), now)?;
//! let mut disk: Vec<Entry> = Vec::new();
//! let mut state: Vec<u8> = Vec::new();
//! let mut outcomes = Vec::new();
//!
//! let mut inputs = vec![Input::ProposeOne(Ticket::new(7), b"hello".into())];
//! inputs.push(Input::Wake); // must come first: it makes the node the leader
//! let mut actions = Vec::new();
//! while let Some(input) = inputs.pop() {
//!     raft.step(now, input, &mut actions);
//!     for action in actions.drain(..) {
//!         match action {
//!             Action::Persist(write) => {
//!                 if let Some(first) = write.entries.first() {
//!                     disk.retain(|entry| entry.at.index < first.at.index);
//!                 }
//!                 disk.extend(write.entries.iter().cloned());
//!                 // A real driver syncs here, and may respond later, from another thread.
//!                 inputs.push(Input::Persisted(write.id));
//!             }
//!             Action::Apply(entries) => {
//!                 for entry in entries.iter() {
//!                     if let Payload::Command(command) = &entry.payload {
//!                         state.extend_from_slice(command);
//!                     }
//!                 }
//!             }
//!             Action::Resolved(ticket, outcome) => outcomes.push((ticket, outcome)),
//!             Action::Send(_) => unreachable!("there is nobody to send to"),
//!             Action::ReadLog(_) => unreachable!("so little stays in memory"),
//!             Action::SendSnapshot(_) | Action::InstallSnapshot(_) | Action::Compact(_) => {
//!                 unreachable!("the log is never cut")
//!             }
//!             Action::RoleChanged(_) | Action::ConfigChanged(_) | Action::Trace(_) => {}
//!         }
//!     }
//! }
//!
//! assert_eq!(state, b"hello");
//! assert_eq!(disk.len(), 2); // the leader's first entry, and ours
//! assert!(matches!(outcomes[..], [(ticket, Outcome::Committed(_))] if ticket == Ticket::new(7)));
//! # Ok::<(), raft_core::BootError>(())
//! ```
//!
//! With more nodes, [`Action::Send`] goes to the network, [`Input::Message`] comes from it, and the
//! loop waits for a message, the disk, a client or the deadline. The `counter` example runs three
//! nodes on threads, and `election` traces an election step by step. `sharded-map` is a complete
//! driver to copy: several groups on tokio, with TCP, files, snapshots, restarts and the
//! replacement of a member. The crate `raft-core-sim` tests the storage of your driver.
//!
//! # Guarantees
//!
//! - Safety, regardless of lost, duplicated, delayed or reordered messages, crashes and restarts,
//!   and clock errors: one leader per term, one log, and no acknowledged entry is ever lost (paper
//!   figure 3).
//! - Every [`Ticket`] gets exactly one [`Outcome`], and it is accurate. It may come late: after a
//!   leader change, a proposal stays pending until its log index is decided. A driver that cannot
//!   wait that long reports "unknown" to its client. A node that is removed before it learns the
//!   decision never reports an outcome, because no leader contacts it again. That happens to a
//!   leader that is removed while it is cut off. Its proposals may or may not be committed.
//! - Reads are linearizable, on any member, without writing to the log. Optional lease reads need
//!   no messages, as long as clocks stay within a configured drift ([`ReadMode::Lease`]).
//! - Memory use, in-flight data and pending requests are all bounded ([`Limits`]).
//! - It is deterministic: the same inputs give the same actions, bit for bit.
//!
//! # Membership changes and leadership transfer
//!
//! Membership can change while the cluster runs ([`Input::ChangeConfig`]). A new node starts with
//! [`Boot::joining`] and waits; [`ConfigChange::AddLearner`] makes the leader send it the log;
//! [`ConfigChange::Promote`] makes it a voter once it has caught up. [`ConfigChange::Replace`]
//! changes several voters at a time, using joint consensus automatically (paper §6). A removed node
//! is not notified; whether it is stopped, keeps running or restarts, it cannot disrupt the
//! cluster.
//!
//! [`Input::TransferLeadership`] moves leadership to another voter within a few message delays. A
//! leader also steps down, and asks an up-to-date voter to take over, if it is removed, if its disk
//! has not finished a write for an election timeout, or if its disk lags behind the others for
//! four. So the election timeout should be longer than any stall of a healthy disk.
//!
//! # Rules for members
//!
//! A node's list of members can be outdated. A new node knows no members, and a node that was down
//! may not know its leader. Only that leader's messages correct the list. So the driver must not
//! filter messages by [`Raft::cluster`] or [`Action::ConfigChanged`].
//!
//! 1. **Deliver the messages of every node of this cluster**, whether or not it is listed as a
//!    member. The core itself ignores what only a member may send, such as a vote. Keep out
//!    everyone else, for example with a cluster id and TLS. No message can cause a panic or violate
//!    the node's own invariants, but a node that lies is believed.
//! 2. **Respond to whoever writes.** [`Action::Send`] may name a node that is not listed as a
//!    member. So respond on the connection that the node opened, let it announce its address, or
//!    look the address up. A leader also sends to a new member as soon as `ConfigChanged` lists it.
//! 3. **Close a connection only after the removal is committed.** `ConfigChanged` is too early: a
//!    leader that removes itself still has to replicate that entry. A node counts as removed if it
//!    was listed before, and is now missing both from the applied membership (the last
//!    [`Payload::Config`] or installed [`Snapshot`]) and from `Raft::cluster`. A node that was
//!    never listed may be the leader. Close the connection once it has been idle for an election
//!    timeout, because a removed leader hands over after the commit, and a snapshot may be in
//!    transit. Rules 1 and 2 still apply if the node writes again.
//!
//! The simplest driver knows nothing of members: it connects on demand, and closes idle
//! connections. The `sharded-map` example does that.
//!
//! # Snapshots and log corruption
//!
//! The driver periodically reports how much of the log its state machine has durably stored
//! ([`Input::Compact`]), and is told what it may discard. When a follower needs compacted entries,
//! the driver is told to send a snapshot ([`Action::SendSnapshot`]): the contents by any means,
//! then [`Body::Snapshot`] once they have arrived. The receiver is told whether to install it
//! ([`Action::InstallSnapshot`]). A driver that never compacts needs none of this.
//!
//! A node with a corrupt log starts with the intact prefix and with [`HardState::recovering`] set.
//! It neither votes nor campaigns until the leader has resent everything that it could have
//! acknowledged. So as long as a majority is healthy, no data is lost, whatever one disk forgets.
//! A node on an older copy of its disk does the same once a leader shows it the loss, and first
//! asks all other members for their terms ([`Raft::awaited_members`]). A node whose committed
//! entries cannot be in its leader's log reports [`DropReason::ConflictsWithCommitted`]. Data is
//! lost then, and the driver should stop the node.
//!
//! A node's internal invariants are listed and checked in [`invariants`]; tests run
//! [`invariants::check`] after every step.
//!
//! # Observability
//!
//! [`Raft::status`] returns the current state, including each follower's progress; [`Counters`]
//! derives metrics from the actions; [`Event`]s explain decisions. All are plain data.
//!
//! # Reading order
//!
//! `types`, `entry`, `message`, `config`, `boot` and `api` define the vocabulary. `node` holds the
//! state and `step`. The rest follows the paper: `receive` (checks on every message, §5.1), `role`,
//! `election` (§5.2, §5.4.1), `propose` and `replication` (§5.3, §5.4.2) with `progress`, a
//! leader's view of a follower; `membership` (§6, thesis §4) and `transfer` (thesis §3.10);
//! `snapshot` (§7), `recovery` and `rollback`; `reads`, `read_index` and `lease` (§8, thesis §6.4).
//!
//! They build on `log`, which tracks the log and caches its tail (`chunk`); `held`, messages
//! waiting for the disk; `apply`, committed entries; `proposals`, pending outcomes; `quorum`,
//! majority arithmetic; and `timer`, the election timer. `status` and `counters` report, `display`
//! formats rejections, `invariants` checks the state, and `normal_form` lets a model checker
//! compare nodes.
//!
//! # Features
//!
//! No feature is enabled by default, and there are no other dependencies.
//!
//! - `serde`: the public data types implement `Serialize` and `Deserialize`, for traces, metrics
//!   and tests. The format mirrors the Rust types and changes with them, so define your own for
//!   data that must outlive a version. [`Entries`] are validated when deserialised.
//!
//! # What it does not do
//!
//! - No storage, network, time, threads or logging, and no traits for them.
//! - No snapshot contents: it only says when a snapshot is needed and how far it must reach.
//! - No membership policy: an operator or a higher layer decides who should be a member.
//! - No client sessions: a duplicate proposal is applied twice, unless the state machine detects
//!   it.
//! - No Byzantine fault tolerance.
#![no_std]
#![warn(missing_docs, clippy::missing_errors_doc)]

extern crate alloc;

/// Guides for the author of a driver. These modules contain only documentation.
#[cfg(any(doc, doctest))]
pub mod guide {
    /// The README, with what a driver must do for each action.
    ///
    // The first definition of a link counts, so these replace the README's links to files.
    /// [porting]: crate::guide::porting
    /// [rules]: crate#rules-for-members
    ///
    #[doc = include_str!("../README.md")]
    pub mod driver {}

    /// The concepts of raft-rs and etcd/raft, and the steps of a port.
    ///
    /// [rules]: crate#rules-for-members
    ///
    #[doc = include_str!("../PORTING.md")]
    pub mod porting {}
}

mod api;
mod apply;
mod arriving;
mod backoff;
mod boot;
mod chunk;
mod command;
mod commit_time;
mod config;
mod counters;
mod display;
mod election;
#[cfg(feature = "serde")]
mod entries_serde;
mod entry;
mod held;
pub mod invariants;
mod lease;
mod log;
mod membership;
mod message;
mod node;
mod normal_form;
mod progress;
mod proposals;
mod propose;
mod quorum;
mod read_index;
mod reads;
mod receive;
mod recovery;
mod replication;
mod role;
mod rollback;
mod snapshot;
mod status;
mod suspicion;
mod timer;
mod transfer;
mod types;

pub use api::{
    Action, DropReason, Event, HardState, Input, LogRead, Outcome, ReadLog, ReadMode, ReadPurpose,
    Rejection, RoleChange, VoteAnswer, Write,
};
pub use boot::{Boot, BootError};
pub use command::Command;
pub use config::{ClusterConfig, Config, ConfigChange, ConfigError, Limits};
pub use counters::Counters;
pub use entry::{Entries, Entry, Payload};
pub use message::{Body, Message};
pub use node::Raft;
pub use snapshot::{SendSnapshot, Snapshot};
pub use status::{PeerState, PeerStatus, RoleKind, Status};
pub use types::{Index, NodeId, PersistId, Position, Term, Ticket, Time};

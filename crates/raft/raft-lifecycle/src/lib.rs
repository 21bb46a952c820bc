//! Decides which cluster a node belongs to, without I/O.
//!
//! Two installations can share their node ids, their addresses, and the cluster id that is hashed
//! from those. Only two things are random: a cluster's *timeline*, and the id of a data directory.
//! Each node records the directories of its peers, so the others know what an emptied node cannot:
//! that it was a member.
//!
//! | question | function | input |
//! | --- | --- | --- |
//! | What does a starting node do? | [`decide`] | [`Intent`], [`Contents`], [`Marks`], [`Survey`] |
//! | Which id does a joining node take? | [`choose_id`] | the members of the cluster |
//! | May these two nodes connect? | [`admit`] | a [`Party`] for each |
//! | Does this founder belong elsewhere? | [`review`] | a [`Founder`] and a [`Survey`] |
//! | Has a recovery replaced this cluster? | [`find_successor`] | the [`Roster`]s of the peers |
//! | Has this directory been replaced? | [`Rejections`] | the responses of the peers |
//! | Where is a peer? | [`AddressBook`], [`Routes`] | flags, records and announcements |
//!
//! `docs/internals/design/life-cycle.md` has the decision table, and the cases that no node can
//! detect. `tests/operator` simulates all of this under a careless operator.
//!
//! # Terms
//!
//! | term | meaning |
//! | --- | --- |
//! | founder | An initial member: a node that bootstraps ("founds") a cluster. |
//! | [roster](Roster) | A running node's member list, with addresses and data directory ids. |
//! | [lineage](Lineage) | A cluster's bootstrap token, and the clusters that it replaces. |
//! | successor | A cluster that was restored or recovered to replace another one. |
//! | [survey](Survey) | The responses and incoming calls that a node has collected. |
//! | [marks](Marks) | What a node has stored about its cluster outside its log. |
//! | [guest](is_guest) | An unknown node that may connect because its log is ahead. |
//! | [seat](Reason::SeatUnconfirmed) | A node's entry in the member list of a cluster. |
//! | to meet | To record a peer's data directory in a handshake. The peer may then vote. |
//!
//! A node with an empty data directory becomes a running member in one of four ways:
//!
//! - It [*founds*](Plan::Found) the cluster with the other initial members.
//! - It [*joins*](Plan::Join): it asks a running cluster to add it.
//! - It [*enters*](Plan::Enter) a cluster that has added it, but has never met it.
//! - It [*rejoins*](Plan::Rejoin) a cluster that has met it with another data directory.
//!
//! # Stability
//!
//! This crate is internal. Only the items that `raft-net-tcp` and `raft-node` export are stable.

#![warn(missing_docs, clippy::missing_errors_doc)]

mod address_book;
mod admission;
mod claim;
mod cluster;
mod decision;
mod former_members;
mod intent;
mod joining;
mod marks;
mod reason;
mod recovery;
mod rejections;
mod review;
mod roster;
mod routes;
mod survey;

pub use address_book::{AddressBook, Addresses};
pub use admission::{Objection, Party, admit, is_ahead, is_guest, shows_removal};
pub use claim::{Claim, Presence};
pub use decision::{Contents, Decision, Place, Plan, decide};
pub use former_members::FormerMembers;
pub use intent::Intent;
pub use joining::{HOST_GENERATION, WantedId, choose_id};
pub use marks::{Former, Marks, Resolution};
pub use reason::Reason;
pub use recovery::{PreviousStart, Recoveries, RecoveryPoint, find_successor};
pub use rejections::{Rejections, Verdict};
pub use review::{Founder, review};
pub use roster::{DirectoryId, Lineage, Roster, RosterPeer};
pub use routes::Routes;
pub use survey::{Caller, Response, Survey};

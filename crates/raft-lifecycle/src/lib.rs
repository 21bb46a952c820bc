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
pub use intent::{Bootstrap, Intent};
pub use joining::{HOST_GENERATION, WantedId, choose_id};
pub use marks::{Former, Marks, Resolution};
pub use reason::Reason;
pub use recovery::{PreviousStart, Recoveries, RecoveryPoint, find_successor};
pub use rejections::{Rejections, Verdict};
pub use review::{Founder, review};
pub use roster::{DirectoryId, Lineage, Roster, RosterPeer};
pub use routes::Routes;
pub use survey::{Caller, Response, Survey};

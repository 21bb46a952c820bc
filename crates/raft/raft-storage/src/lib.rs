//! A file-based write-ahead log for Raft, with crash recovery.
//!
//! **This API is unstable**, apart from what the documentation of `raft-core` uses.
//!
//! It makes one guarantee: **everything that the log has acknowledged survives any crash, and if
//! the storage medium loses it anyway, the log reports that.** It never mistakes corruption for a
//! torn write, because it checks each sector:
//!
//! - Every 512-byte sector has its own checksum, and is good, unwritten or bad. A crash leaves good
//!   and unwritten sectors; a bad one is corruption.
//! - Batches are synced in order, and every record names the last one that was durable when it was
//!   written. A missing record that a later one calls durable is corruption.
//! - Opening a corrupt log does not modify, truncate or clean it up. [`Recovered::damage`] says
//!   what is wrong and where, and the node decides how to proceed. If it can get the lost entries
//!   from its peers, [`repair()`] sets the corrupt files aside and marks the node as recovering
//!   ([`HardState::recovering`](raft_core::HardState)). If its state machine has stored those
//!   entries, [`discard_damage`] is enough, and needs no peer.
//! - The term and vote are stored twice, in the log and in a separate file, because no other node
//!   could restore them.
//! - A full disk is not a failed write. The log detects it before acknowledging anything: when it
//!   creates the next file or, on a copy-on-write file system, when it overwrites one. It reports
//!   the condition ([`Log::room`]), continues with reserved space, and waits.
//!
//! The modules, from the bytes up: `sector` (the unit that a disk writes atomically), `record` (one
//! [`Write`](raft_core::Write)), `segment` (one file), `log_tail` (the state that the next record
//! has to continue), `scan` (where the log ends, and whether it is corrupt), `open` (cleaning up
//! after a crash), `hard_state_copy` (the second copy of term and vote), `repair` (setting corrupt
//! files aside), `discard` (compacting past them), `writer` (batches), `preallocation` and
//! `preallocated_segments` (files created ahead of use), `room` (space on a full disk), `index` and
//! `log` (reading back). `queue` orders requests, `work` executes them, and [`thread`] does so on a
//! dedicated thread, with group commit. [`inspect`](mod@inspect) prints a log, [`verify()`] only
//! checks it, and [`MemoryLog`] is for tests. `docs/internals/formats/log.md` describes every byte.
//!
//! ```
//! use raft_core::{Entries, Entry, HardState, Index, NodeId, Payload, PersistId, Position, Term};
//! use raft_storage::{FileDisk, Log, Options};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! let options = Options::new(NodeId::new(1), 42, "1=10.0.0.1:8080");
//! let (mut log, recovered) = Log::open(FileDisk::create(directory.path())?, &options)?;
//! assert_eq!(recovered.last, Position::ORIGIN);
//!
//! let at = Position::new(Term::new(1), Index::new(1));
//! let write = raft_core::Write {
//!     id: PersistId::new(1),
//!     hard_state: HardState { term: Term::new(1), ..HardState::default() },
//!     commit: Index::ZERO,
//!     reset: None,
//!     entries: Entries::from(vec![Entry { at, payload: Payload::Noop }]),
//! };
//! log.append(&[write])?; // on return it would survive a loss of power
//! assert_eq!(log.read(Index::new(1), Index::new(1), usize::MAX)?[0].at, at);
//! # Ok(())
//! # }
//! ```
//!
//! This crate does not restore lost entries (peers do), store snapshots, distinguish a wiped disk
//! from a new one, or know about state machines.

#![warn(missing_docs, clippy::missing_errors_doc)]

mod damage;
mod discard;
mod disk;
mod error;
mod fields;
mod file_disk;
mod free_space;
mod hard_state_copy;
mod index;
pub mod inspect;
#[cfg(target_os = "linux")]
mod linux;
mod lock;
mod log;
mod log_tail;
mod memory;
mod meta;
mod names;
mod old_data;
mod open;
mod options;
mod preallocated_segments;
mod preallocation;
mod queue;
mod record;
mod recovery;
mod repair;
mod room;
mod scan;
mod sector;
mod segment;
pub mod thread;
mod tree;
mod verify;
mod work;
mod writer;

pub use crate::damage::{BadSector, Damage, Fault};
pub use crate::discard::{discard_damage, skip_damage};
pub use crate::disk::{Access, Disk, DiskFile};
pub use crate::error::{IoError, OpenError, ReadError, WriteError};
pub use crate::file_disk::FileDisk;
pub use crate::log::Log;
pub use crate::memory::MemoryLog;
pub use crate::meta::{FILE as META_FILE, MAX_DESCRIPTION_BYTES};
pub use crate::names::is_segment_file;
pub use crate::open::{LOCK_FILE, is_file_of_log};
pub use crate::options::Options;
pub use crate::preallocation::RESERVE_FILE;
pub use crate::queue::LogQueue;
pub use crate::record::MAX_PAYLOAD_BYTES;
pub use crate::recovery::{Recovered, Torn};
pub use crate::repair::{RepairError, Repaired, repair};
pub use crate::room::Room;
// For `raft-driver` and `kv-server`. Not a stable API.
#[doc(hidden)]
pub use crate::tree::{Tree, TreeError, TreeFile};
pub use crate::verify::{LogIdentity, Verified, identity, verify};
pub use crate::work::LogWork;

//! A Quorate node's data directory: what it may contain, and how its contents are replaced.
//!
//! Reading order: [`names`] is the table of all entries, `inspect` finds an interrupted procedure,
//! and `stage` is the staged replacement. [`set_aside`] builds on these three, and so do the
//! restore, the recovery and the conversion in `kv-server`. [`optional`] reads optional files.
//! [`ownership`] lets a subcommand act as the directory's owner under `sudo`.
//!
//! Invariants:
//!
//! 1. The file `meta` makes a directory a log. It is the last file of a new node to arrive.
//! 2. While the directory holds a part of a node, or parts of two nodes, a durable name marks the
//!    procedure as [`Unfinished`]. No node serves from such a directory.
//! 3. A procedure that resumes first syncs what it finds, because a killed process may have left
//!    changes that a power loss can still undo.
//! 4. A procedure changes files only through a [`Tree`](raft_storage::Tree), so that the tests in
//!    `kv-server`'s `startup::crash_tests` can crash it at every step.
//!
//! This crate does not decide when a procedure runs, and has no subcommands: see `startup` and
//! `new_cluster` in `kv-server`. The rejoin is in `raft-driver`, because the library needs it too.
//!
//! This crate is internal: its API may change in any release.

mod inspect;
pub mod names;
pub mod optional;
pub mod ownership;
pub mod restored_alone;
pub mod set_aside;
mod stage;

pub use self::inspect::{Unfinished, first_in_use, unfinished};
pub use self::stage::{Stage, StageError, last_numbered, move_durably, next_numbered};

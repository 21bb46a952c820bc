//! The data directory: what it may contain, and how its contents are replaced.
//!
//! Reading order: [`names`] is the table of all entries, `inspect` finds an interrupted procedure,
//! and `stage` is the staged replacement. [`set_aside`] builds on these three, and so do the
//! restore, the recovery and the conversion in `offline`. [`optional`] reads optional files.
//!
//! Invariants:
//!
//! 1. The file `meta` makes a directory a log. It is the last file of a new node to arrive.
//! 2. While the directory holds a part of a node, or parts of two nodes, a durable name marks the
//!    procedure as [`Unfinished`]. No node serves from such a directory.
//! 3. A procedure that resumes first syncs what it finds, because a killed process may have left
//!    changes that a power loss can still undo.
//! 4. A procedure changes files only through a [`Tree`](raft_storage::Tree), so that the tests in
//!    `startup::crash_tests` can crash it at every step.
//!
//! This module does not decide when a procedure runs (`startup`), and does not talk to the operator
//! (`offline`). The rejoin is in `raft-node`, because the library needs it too.

mod inspect;
pub(crate) mod names;
pub(crate) mod optional;
pub(crate) mod restored_alone;
pub(crate) mod set_aside;
mod stage;

pub(crate) use self::inspect::{Unfinished, first_in_use, unfinished};
pub(crate) use self::stage::{Stage, StageError, last_numbered, move_durably, next_numbered};

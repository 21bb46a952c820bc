//! The data directory: what it may contain, and the procedures that replace its contents.
//!
//! Reading order: [`names`] is the table of all entries, `inspect` finds an interrupted procedure,
//! and `stage` is the staged replacement. [`restore`], [`recover`] and [`set_aside`] build on these
//! three. `bootstrap` creates the log of a new cluster, and `losses` lists what a recovery cannot
//! save.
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

mod bootstrap;
mod inspect;
mod losses;
pub(crate) mod names;
pub(crate) mod optional;
pub(crate) mod recover;
pub(crate) mod restore;
pub(crate) mod set_aside;
mod stage;

pub(crate) use self::bootstrap::ClusterOrigin;
pub(crate) use self::inspect::{Unfinished, unfinished};
pub(crate) use self::stage::{Stage, next_numbered};

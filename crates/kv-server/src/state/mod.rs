//! The store of a node, and the threads that apply entries to it and read from it.
//!
//! `apply` runs on the apply thread and owns the `state_machine`, which the simulator drives too.
//! `reads` executes reads as memory permits, `long_reads` runs them in slices, `continuations` pins
//! the revisions of long lists, `readers` read values from disk, and `backups` streams the state to
//! clients. `removals` delays the response to a removal until it is final.

pub(crate) mod apply;
mod auth_calls;
mod backups;
mod change_log;
pub(crate) mod completeness;
mod continuations;
mod history_reach;
mod long_reads;
mod readers;
mod reads;
mod removals;
mod revision_times;
pub(crate) mod state_machine;

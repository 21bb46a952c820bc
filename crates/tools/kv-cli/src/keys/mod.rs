//! Commands that read, write and watch keys.
//!
//! Most modules implement the command of their name. [`batch`], [`preview`], [`readable`],
//! [`receipt`] and [`retained`] hold what several commands share.

pub(crate) mod batch;
pub(crate) mod compact;
pub(crate) mod copy;
pub(crate) mod diff;
pub(crate) mod edit;
pub(crate) mod history;
pub(crate) mod preview;
pub(crate) mod read;
mod readable;
pub(crate) mod receipt;
mod retained;
pub(crate) mod tree;
pub(crate) mod txn;
pub(crate) mod undo;
pub(crate) mod watch;
mod watch_batch;
pub(crate) mod write;

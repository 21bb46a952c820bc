//! Commands that read, write and watch keys.

pub(crate) mod batch;
pub(crate) mod copy;
pub(crate) mod diff;
mod dry_run;
pub(crate) mod edit;
pub(crate) mod history;
mod latest;
mod moved;
pub(crate) mod read;
mod readable;
pub(crate) mod receipt;
mod remote_history;
mod restore;
pub(crate) mod retained;
pub(crate) mod rollback;
pub(crate) mod tree;
pub(crate) mod txn;
pub(crate) mod watch;
pub(crate) mod write;

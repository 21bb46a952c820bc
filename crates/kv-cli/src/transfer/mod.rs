//! Moves data into and out of the store: exports, backups, and the migration from etcd.

pub(crate) mod export;
pub(crate) mod import;
mod kind;
mod migrate;
pub(crate) mod snapshot;

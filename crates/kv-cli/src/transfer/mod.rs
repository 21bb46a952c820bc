//! Moves data into and out of the store: exports, backups, and the migration from etcd.

pub(crate) mod apply;
pub(crate) mod export;
mod file_kind;
pub(crate) mod import;
mod migrate;
pub(crate) mod snapshot;

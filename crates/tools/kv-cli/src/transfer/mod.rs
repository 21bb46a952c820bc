//! Moves data into and out of the store: exports, backups, and imports from files or from etcd.

pub(crate) mod apply;
pub(crate) mod export;
mod file_kind;
mod from_etcd;
pub(crate) mod import;
mod prefix;
pub(crate) mod snapshot;

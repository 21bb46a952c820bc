//! The procedures that create the first node of a new cluster, without their flags and output.
//!
//! `bootstrap` creates the log for a node that starts with a state. [`restore`] uses it with a
//! [`backup_file`], [`recover`] with the data of a surviving node, and [`etcd`] with the files of a
//! member of etcd. `losses` lists what a recovery cannot save of a damaged state. All procedures
//! keep the invariants of [`kv_data_dir`].

pub(crate) mod backup_file;
mod bootstrap;
mod error;
pub(crate) mod etcd;
mod losses;
pub(crate) mod recover;
pub(crate) mod restore;

pub use self::error::OfflineError;

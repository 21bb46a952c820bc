//! The subcommands of `kv-server`, for logs, snapshots and data directories of stopped nodes.
//!
//! Reading order: [`log`] and [`snapshot`] only read. [`restore`] and [`recover`] are the commands
//! for the procedures in `new_cluster`. `etcd` converts etcd's files, when a node starts on them.
//! [`reset`] has the two commands for a running node, and [`resolve`] the one for a waiting node.
//!
//! Each returns an error of one sentence, which the program prints before it exits
//! with code 1.

pub(crate) mod etcd;
pub mod log;
pub(crate) mod new_cluster;
pub mod recover;
pub mod reset;
pub mod resolve;
pub mod restore;
pub mod snapshot;

use std::io;
use std::path::Path;

use kv_data_dir::StageError;
use kv_store::StoreError;
use kv_store::snapshot::SnapshotError;
use raft_storage::inspect::InspectError;
use raft_storage::{OpenError, ReadError, TreeError, WriteError};

use crate::config::SettingsError;

/// The reason why a subcommand has failed: a sentence with the file or value, and the remedy.
///
/// The message includes the cause, so there is no separate `source`.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    #[error("{0}")]
    Settings(SettingsError),
    /// Another problem, as a complete sentence.
    #[error("{0}")]
    Rejected(String),
    #[error("cannot {what}: {cause}; check that it exists and is accessible, and try again")]
    Io {
        /// The operation and its file.
        what: String,
        cause: io::Error,
    },
    /// An I/O error that names its path.
    #[error("{0}")]
    Disk(io::Error),
    #[error("{0}")]
    Open(OpenError),
    #[error("{0}")]
    Inspect(InspectError),
    #[error("{0}")]
    Read(ReadError),
    #[error("{0}")]
    Write(WriteError),
    #[error("{0}")]
    Store(StoreError),
    #[error("{}", snapshot::explain(.file, *.offset_bytes, .cause))]
    Snapshot {
        file: String,
        /// The offset of the damaged piece in the file.
        offset_bytes: u64,
        cause: SnapshotError,
    },
    #[error("cannot write to standard output: {0}")]
    Output(io::Error),
}

impl OfflineError {
    /// Returns true if the reader of the output has closed it, which is no failure.
    pub fn is_broken_pipe(&self) -> bool {
        let (Self::Output(error) | Self::Inspect(InspectError::Output(error))) = self else {
            return false;
        };
        error.kind() == io::ErrorKind::BrokenPipe
    }

    /// Returns true if the flags were wrong.
    pub fn is_usage(&self) -> bool {
        matches!(self, Self::Settings(_))
    }

    pub(crate) fn io(what: &str, path: &Path, cause: io::Error) -> Self {
        Self::Io { what: format!("{what} {}", path.display()), cause }
    }
}

macro_rules! from {
    ($($source:ty => $variant:ident),* $(,)?) => {
        $(impl From<$source> for OfflineError {
            fn from(error: $source) -> Self {
                Self::$variant(error)
            }
        })*
    };
}

from! {
    SettingsError => Settings,
    OpenError => Open,
    InspectError => Inspect,
    ReadError => Read,
    WriteError => Write,
    StoreError => Store,
    io::Error => Output,
}

impl From<StageError> for OfflineError {
    fn from(error: StageError) -> Self {
        match error {
            StageError::Open(error) => Self::Open(error),
            StageError::Disk(error) => Self::Disk(error),
        }
    }
}

impl From<TreeError> for OfflineError {
    fn from(error: TreeError) -> Self {
        Self::Disk(error.into())
    }
}

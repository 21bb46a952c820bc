//! The subcommands of `kv-server`, for logs, snapshots and data directories of stopped nodes.
//!
//! Reading order: [`log`] and [`snapshot`] only read. [`restore`] and [`recover`] are the commands
//! for the procedures in `new_cluster`. `etcd` converts etcd's files, when a node starts on them.
//! [`downgrade`] prepares a directory for an earlier release.
//! [`reset`] has the two commands for a running node.
//!
//! Each returns an error of one sentence, which the program prints before it exits
//! with code 1.

pub mod downgrade;
pub(crate) mod etcd;
pub mod log;
pub(crate) mod new_cluster;
pub mod recover;
pub mod reset;
pub mod resolve;
pub mod restore;
pub mod snapshot;

use std::fmt;
use std::io;
use std::path::Path;

use kv_store::StoreError;
use kv_store::snapshot::SnapshotError;
use raft_storage::inspect::InspectError;
use raft_storage::{OpenError, ReadError, TreeError, WriteError};

use crate::config::SettingsError;
use crate::data_dir::StageError;

/// The reason why a subcommand has failed: a sentence with the file or value, and the remedy.
#[derive(Debug)]
pub enum OfflineError {
    Settings(SettingsError),
    /// Another problem, as a complete sentence.
    Refused(String),
    Io {
        /// The operation and its file.
        what: String,
        source: io::Error,
    },
    /// An I/O error that names its path.
    Disk(io::Error),
    Open(OpenError),
    Inspect(InspectError),
    Read(ReadError),
    Write(WriteError),
    Store(StoreError),
    Snapshot {
        file: String,
        /// The offset of the damaged piece in the file.
        offset_bytes: u64,
        source: SnapshotError,
    },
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

    pub(crate) fn io(what: &str, path: &Path, source: io::Error) -> Self {
        Self::Io { what: format!("{what} {}", path.display()), source }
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

impl fmt::Display for OfflineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Settings(error) => error.fmt(f),
            Self::Refused(sentence) => f.write_str(sentence),
            Self::Io { what, source } => {
                write!(
                    f,
                    "cannot {what}: {source}; check that it exists and is accessible, and try again"
                )
            }
            Self::Disk(error) => error.fmt(f),
            Self::Open(error) => error.fmt(f),
            Self::Inspect(error) => error.fmt(f),
            Self::Read(error) => error.fmt(f),
            Self::Write(error) => error.fmt(f),
            Self::Store(error) => error.fmt(f),
            Self::Snapshot { file, offset_bytes, source } => {
                snapshot::explain(f, file, *offset_bytes, source)
            }
            Self::Output(error) => write!(f, "cannot write to standard output: {error}"),
        }
    }
}

impl std::error::Error for OfflineError {}

//! [`OfflineError`]: why the work on the files of a stopped node has failed.

use std::io::{self, ErrorKind};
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
    #[error("{}", explain(.file, *.offset_bytes, .cause))]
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

/// Describes the problem with a snapshot file. Unlike a node, a file cannot send a damaged piece
/// again, so the remedy is another backup.
fn explain(file: &str, offset_bytes: u64, error: &SnapshotError) -> String {
    match error {
        SnapshotError::Damaged { due: 0, what } => {
            format!("{file} is not a snapshot, or is damaged at its beginning: {what}; {OTHER}")
        }
        SnapshotError::Damaged { due, what } => {
            format!("{file} is damaged at byte {offset_bytes}, in piece {due}: {what}; {OTHER}")
        }
        SnapshotError::OutOfOrder { due, came } => format!(
            "{file} is damaged at byte {offset_bytes}: expected piece {due} but found piece \
             {came}; {OTHER}"
        ),
        SnapshotError::Unfinished { due } => format!(
            "{file} ends at byte {offset_bytes}, before piece {due}: it is truncated; {OTHER}"
        ),
        SnapshotError::Source(error) => match error.kind() {
            // The data is malformed. At offset 0, the file is probably no snapshot.
            ErrorKind::InvalidData if offset_bytes == 0 => {
                format!(
                    "{file} is not a snapshot, or is damaged at its beginning: {error}; {OTHER}"
                )
            }
            ErrorKind::InvalidData => {
                format!("{file} is damaged at byte {offset_bytes}: {error}; {OTHER}")
            }
            ErrorKind::UnexpectedEof => format!(
                "{file} ends within the piece at byte {offset_bytes}: it is truncated; {OTHER}"
            ),
            _ => format!("{file} cannot be read at byte {offset_bytes}: {error}; {OTHER}"),
        },
        SnapshotError::TooNew { .. }
        | SnapshotError::NeedsLevel(_)
        | SnapshotError::NoSpace { .. }
        | SnapshotError::Store(_) => format!("{file}: {error}"),
    }
}

const OTHER: &str = "use another backup";

//! The errors of a store and its state file.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kv_proto::FEATURE_LEVEL;

use crate::store::Applied;

/// The store cannot continue. Stop using it after such an error: its state in memory may be that of
/// half an entry.
///
/// Nothing acknowledged is lost. The log, or another node, can rebuild the state.
#[derive(Clone, Debug)]
pub enum StoreError {
    /// The operating system refused to read or write.
    System {
        /// The state file.
        file: PathBuf,
        /// The error of the operating system.
        source: Arc<io::Error>,
    },
    /// The file does not have the content that was written to it.
    Damaged {
        /// The state file.
        file: PathBuf,
        /// What is damaged.
        what: String,
    },
    /// Another process has the file open.
    InUse {
        /// The state file.
        file: PathBuf,
    },
    /// A newer version of this program wrote it.
    TooNew {
        /// The state file.
        file: PathBuf,
        /// The version of the format that was found.
        found: u16,
        /// The newest version that this program reads.
        known: u16,
    },
    /// The log or the state file belongs to a cluster with a feature level that this release does
    /// not know.
    NeedsLevel(u32),
    /// An entry came out of order: some were lost, repeated or swapped between the log and the
    /// store. Nothing was applied.
    OutOfOrder {
        /// The index of the entry that is due.
        due: u64,
        /// The index of the one that came.
        came: u64,
    },
}

impl StoreError {
    pub(crate) fn system(file: &Path, source: io::Error) -> Self {
        Self::System { file: file.to_owned(), source: Arc::new(source) }
    }

    pub(crate) fn damaged(file: &Path, what: impl Into<String>) -> Self {
        Self::Damaged { file: file.to_owned(), what: what.into() }
    }

    /// Converts an error of the database.
    pub(crate) fn database(file: &Path, error: impl Into<redb::Error>) -> Self {
        match error.into() {
            redb::Error::DatabaseAlreadyOpen => Self::InUse { file: file.to_owned() },
            redb::Error::Io(source) => match source.kind() {
                // The file ends early, or does not begin as a database.
                io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData => {
                    Self::damaged(file, source.to_string())
                }
                _ => Self::system(file, source),
            },
            // The database refuses every operation after its first error. Another call got that
            // error; the file need not be damaged.
            redb::Error::PreviousIo => {
                Self::system(file, io::Error::other("an earlier attempt failed"))
            }
            other => Self::damaged(file, other.to_string()),
        }
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::System { file, source } => write!(
                f,
                "the state file {} cannot be read or written: {source}; make sure that the disk \
                 works and has space, then restart: the log still has the missing data",
                file.display()
            ),
            Self::Damaged { file, what } => write!(
                f,
                "the state file {} is damaged: {what}; move it away and restart: the state is then \
                 rebuilt, if the log still has all of its entries",
                file.display()
            ),
            Self::InUse { file } => write!(
                f,
                "the state file {} is in use: stop the other process that has it open",
                file.display()
            ),
            Self::TooNew { file, found, known } => write!(
                f,
                "the state file {} has format {found}, but this program supports formats up to \
                 {known}: use the release that wrote it, or a newer one",
                file.display()
            ),
            Self::NeedsLevel(level) => write!(
                f,
                "the cluster has feature level {level}, but this release supports levels up to \
                 {FEATURE_LEVEL}: run the same release as the other nodes; nothing is lost"
            ),
            Self::OutOfOrder { due, came } => write!(
                f,
                "expected to apply entry {due}, but got entry {came}: the log must be applied in \
                 order, without gaps; restart the node, and report this as a bug"
            ),
        }
    }
}

impl std::error::Error for StoreError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::System { source, .. } => Some(&**source),
            _ => None,
        }
    }
}

/// Why a command or a read failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// An error for the client. It is the same on all replicas.
    Refused(kv_proto::RpcError),
    /// A copy of the write came before, and this is its outcome.
    Repeated(Box<Applied>),
    /// The store of this node cannot continue.
    Broken(StoreError),
}

impl Failure {
    /// Returns the answer to a read that has failed.
    pub(crate) fn of_read(self) -> kv_proto::RpcError {
        match self {
            Self::Refused(error) => error,
            Self::Broken(error) => kv_proto::RpcError::Internal { reason: error.to_string() },
            Self::Repeated(_) => kv_proto::RpcError::malformed("a read with an identity"),
        }
    }
}

impl From<kv_proto::RpcError> for Failure {
    fn from(error: kv_proto::RpcError) -> Self {
        Self::Refused(error)
    }
}

impl From<kv_proto::Error> for Failure {
    fn from(error: kv_proto::Error) -> Self {
        Self::Refused(error.into())
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self::Broken(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After its first I/O error, the database refuses everything. Such an error must not tell
    /// people that the file is damaged and should be moved away.
    #[test]
    fn a_database_that_gave_up_on_its_disk_is_not_taken_for_damage() {
        let told = StoreError::database(Path::new("state"), redb::Error::PreviousIo);
        assert!(matches!(told, StoreError::System { .. }), "{told}");
    }
}

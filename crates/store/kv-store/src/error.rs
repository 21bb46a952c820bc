//! The errors of a store and its files.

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
    /// A read or write failed in the operating system.
    System {
        file: PathBuf,
        source: Arc<io::Error>,
    },
    /// The file does not have the content that was written to it.
    Damaged {
        file: PathBuf,
        what: String,
    },
    /// A file was removed while the store had it open.
    Removed {
        file: PathBuf,
    },
    InUse {
        dir: PathBuf,
    },
    /// The disk is too small to [convert](crate::old_data::convert) an old state.
    NoSpaceToConvert {
        /// The file of that state.
        file: PathBuf,
        /// The free space that is enough.
        needed_bytes: u64,
    },
    /// An [old state](crate::old_data) is behind the one beside it.
    Outdated {
        /// The file of that state.
        file: PathBuf,
    },
    /// The state ends before the [log begins](crate::Options::log_start).
    TooOld {
        file: PathBuf,
        /// The last index in the state.
        state_end: u64,
        /// The log begins after this index.
        log_start: u64,
    },
    /// A newer version of this program wrote it.
    TooNew {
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

    /// Whether the files lack data that they should have, so that only another state helps.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::TooOld { .. })
    }

    /// Whether a write was rejected because the disk or a quota is full.
    pub(crate) fn is_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        let Self::System { source, .. } = self else { return false };
        matches!(source.kind(), StorageFull | QuotaExceeded)
    }

    /// Returns the same error, but not as one of a [full](Self::is_full) disk. After a failed sync,
    /// for example, it is unknown what the disk has, so nothing may be tried again.
    pub(crate) fn into_final(self) -> Self {
        match self {
            Self::System { file, source } => Self::system(&file, io::Error::other(source)),
            other => other,
        }
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::System { file, source } if source.kind() == io::ErrorKind::PermissionDenied => {
                write!(
                    f,
                    "the state file {} cannot be read or written: {source}; check its owner and \
                     its permissions",
                    file.display()
                )
            }
            Self::System { file, source } => write!(
                f,
                "the state file {} cannot be read or written: {source}; make sure that the disk \
                 works and has space, then restart: the log still has the missing data",
                file.display()
            ),
            Self::Damaged { file, what } => {
                write!(f, "the state file {} is damaged: {what}", file.display())
            }
            Self::Removed { file } => write!(f, "the state file {} was removed", file.display()),
            Self::InUse { dir } => write!(
                f,
                "the state in {} is in use: stop the other process that has it open",
                dir.display()
            ),
            Self::NoSpaceToConvert { file, needed_bytes } => write!(
                f,
                "converting {} to this release's format needs {} MiB of free disk space: free that \
                 much, or start the previous release again; nothing was changed",
                file.display(),
                needed_bytes.div_ceil(1 << 20)
            ),
            Self::Outdated { file } => write!(
                f,
                "{} is older than the other state files beside it: move it away; nothing was \
                 changed",
                file.display()
            ),
            Self::TooOld { file, state_end, log_start } => write!(
                f,
                "the state file {} ends at index {state_end}, and the log begins after index \
                 {log_start}: the file is an older copy",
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

// Not derived: `thiserror` would return the `Arc`, which does not downcast to an `io::Error`.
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
    Rejected(kv_proto::RpcError),
    /// The write is a duplicate, and this is the outcome of the original.
    Duplicate(Box<Applied>),
    /// The store of this node cannot continue.
    Broken(StoreError),
}

impl Failure {
    /// Returns the error that the client of a failed read receives.
    pub(crate) fn of_read(self) -> kv_proto::RpcError {
        match self {
            Self::Rejected(error) => error,
            Self::Broken(error) => kv_proto::RpcError::Internal { reason: error.to_string() },
            Self::Duplicate(_) => kv_proto::RpcError::malformed("a read with an identity"),
        }
    }
}

impl From<kv_proto::RpcError> for Failure {
    fn from(error: kv_proto::RpcError) -> Self {
        Self::Rejected(error)
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self::Broken(error)
    }
}

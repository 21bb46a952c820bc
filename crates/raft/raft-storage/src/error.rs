//! Errors of opening, writing and reading a log. Each is one sentence with a remedy.

use std::fmt;
use std::io;
use std::sync::Arc;

use raft_core::{Index, NodeId};

use crate::damage::Damage;

/// Why a log could not be opened. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// An I/O error occurred.
    #[error("{0}")]
    Io(#[from] IoError),
    /// Another process has the log open.
    #[error(
        "{directory} is in use by another process: stop that process, or give this node its own \
         directory"
    )]
    Locked {
        /// The directory.
        directory: String,
    },
    /// The directory belongs to another node.
    #[error(
        "{directory} belongs to node {owner}, not to node {node}: start it as {owner}, or give \
         {node} its own directory"
    )]
    OtherNode {
        /// The directory.
        directory: String,
        /// The node that owns it.
        owner: NodeId,
        /// The node that tried to open it.
        node: NodeId,
    },
    /// The directory belongs to a node of another cluster.
    #[error(
        "{directory} belongs to the cluster created as '{founded_as}', not to '{cluster}': start \
         with the original members, or give this node its own directory"
    )]
    OtherCluster {
        /// The directory.
        directory: String,
        /// The description with which that cluster was created.
        founded_as: String,
        /// The current description of the cluster.
        cluster: String,
    },
    /// The directory was written with another format version.
    #[error(
        "{file} has format version {version}, but this program supports versions 1 and 2: use the \
         release that wrote it"
    )]
    OtherVersion {
        /// The file that names the version.
        file: String,
        /// The version it names.
        version: u32,
    },
    /// The `meta` file, which names the owner, is corrupt.
    #[error(
        "{file} is damaged ({rule}), so the owner of this log is unknown: restore that file from a \
         copy, or replace this node with a new one that has a new id"
    )]
    DamagedMeta {
        /// The file.
        file: String,
        /// The violated rule.
        rule: &'static str,
    },
    /// There is a log, but its `meta` file is missing.
    #[error(
        "{file} is missing, but the directory contains log files: restore that file from a copy, \
         or replace this node with a new one that has a new id"
    )]
    MissingMeta {
        /// The file.
        file: String,
    },
    /// The [`Options`](crate::Options) are invalid.
    #[error("{sentence}")]
    BadOption {
        /// A message with the invalid value and the allowed range.
        sentence: String,
    },
}

impl OpenError {
    pub(crate) fn io(action: &'static str, object: &dyn fmt::Display, error: io::Error) -> Self {
        Self::Io(IoError::new(action, object, error))
    }
}

/// A failed I/O operation.
#[derive(Clone, Debug)]
pub struct IoError {
    /// The operation, phrased to follow "cannot".
    pub action: &'static str,
    /// The file or directory.
    pub object: String,
    /// The underlying I/O error.
    pub source: Arc<io::Error>,
}

impl IoError {
    pub(crate) fn new(action: &'static str, object: &dyn fmt::Display, error: io::Error) -> Self {
        Self { action, object: object.to_string(), source: Arc::new(error) }
    }

    /// A file of an open log was removed. Later writes to it would be lost at the next restart.
    pub(crate) fn missing(object: &dyn fmt::Display) -> Self {
        let why = "it was removed, moved or replaced while it was in use";
        let error = io::Error::new(io::ErrorKind::StaleNetworkFileHandle, why);
        Self::new("find", object, error)
    }

    /// Whether the file does not exist, or was replaced by another one.
    pub(crate) fn is_missing(&self) -> bool {
        use io::ErrorKind::{NotFound, StaleNetworkFileHandle};
        matches!(self.source.kind(), NotFound | StaleNetworkFileHandle)
    }

    fn advice(&self) -> &'static str {
        match self.source.kind() {
            io::ErrorKind::PermissionDenied => {
                ": grant this user write access, or choose another location"
            }
            io::ErrorKind::ReadOnlyFilesystem => ": choose a writable location",
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                ": free some disk space, then restart"
            }
            io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory => {
                ": specify a directory, not a file"
            }
            io::ErrorKind::NotFound => ": check the path",
            io::ErrorKind::StaleNetworkFileHandle => ": restore the right file, then restart",
            _ => ": check the disk, then restart",
        }
    }
}

impl fmt::Display for IoError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot {} {}: {}{}", self.action, self.object, self.source, self.advice())
    }
}

// Not derived: the source must be the `io::Error` and not its `Arc`, so that callers can downcast.
impl std::error::Error for IoError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&*self.source)
    }
}

/// Why a write failed. Every error except [`WriteError::NoSpace`] is permanent: the log accepts no
/// more writes, and every call returns the first error, because a later sync does not write the
/// data that a failed one lost.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WriteError {
    /// An I/O error occurred.
    #[error("{0}")]
    Io(#[from] IoError),
    /// The write does not follow from the log, which is a bug in the caller. Nothing in its batch
    /// is acknowledged.
    #[error("invalid log write: {rule}")]
    Malformed {
        /// The violated rule.
        rule: &'static str,
    },
    /// The write exceeds the maximum record size.
    #[error("a write of {bytes} bytes exceeds the limit of {limit}: split it")]
    TooLarge {
        /// Its size in bytes.
        bytes: usize,
        /// The limit, in bytes.
        limit: usize,
    },
    /// There is no disk space for another segment or, on a copy-on-write file system, for
    /// overwriting this one. This is the only transient error: nothing is lost, and the remaining
    /// writes may be retried.
    #[error("{error}")]
    NoSpace {
        /// The number of leading writes that are durable. The log holds none of the others, but
        /// some may reappear after a crash, as with any torn write.
        written: usize,
        /// The underlying I/O error.
        #[source]
        error: IoError,
    },
    /// The log was corrupt when it was opened, and is read-only.
    #[error("{0}")]
    Damaged(#[source] Damage),
}

/// Why entries could not be read.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    /// The log does not have the first requested entry.
    #[error("entry {first} is not in the log, which holds the entries after {start} up to {last}")]
    NotInLog {
        /// The first index requested.
        first: Index,
        /// The log begins right after this index.
        start: Index,
        /// The last index of the log.
        last: Index,
    },
    /// An I/O error occurred.
    #[error("{0}")]
    Io(#[from] IoError),
    /// The entries are corrupt.
    #[error("{0}")]
    Damaged(#[source] Damage),
    /// An earlier write failed.
    #[error("the log stopped after a failed write: {0}")]
    Failed(#[source] WriteError),
}

//! A full disk: how much space a log has left ([`Room`]), and file operations that tell a lack of
//! space from a failure.

use std::io;

use crate::disk::{Disk, DiskFile};
use crate::error::{IoError, WriteError};

/// How much disk space a log has left.
///
/// A full disk breaks none of the log's guarantees. It continues with the rest of its segment, and
/// with a preallocated reserve ([`Options::reserve_bytes`](crate::Options::reserve_bytes)). The
/// node should keep that space for essential writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Room {
    /// The next segment is ready, or can be created as far as is known.
    Ample,
    /// The disk is full. The remaining space is for requests in progress: the node should accept no
    /// new ones.
    Low,
    /// The disk is full, and less than half of the reserve is left. It is kept for terms and votes,
    /// and for the few entries that a new leader needs.
    Scarce,
}

/// Whether an error says that the disk, or the quota of the user, is full.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Why bytes are not durable.
#[derive(Debug)]
pub(crate) enum WriteFailure {
    /// There was no space to write them. The caller may wait and write all of them again:
    /// everything before them was synced, so nothing else can be missing.
    NoSpace(IoError),
    /// The disk failed. A sync that finds no space counts as well. By then the system has accepted
    /// the bytes, may have dropped them, and reports that only once. How much else it lost is
    /// unknown.
    Fatal(IoError),
}

impl From<WriteFailure> for IoError {
    fn from(failure: WriteFailure) -> Self {
        let (WriteFailure::NoSpace(error) | WriteFailure::Fatal(error)) = failure;
        error
    }
}

impl From<WriteFailure> for WriteError {
    fn from(failure: WriteFailure) -> Self {
        match failure {
            WriteFailure::NoSpace(error) => Self::NoSpace { written: 0, error },
            WriteFailure::Fatal(error) => Self::Io(error),
        }
    }
}

/// Overwrites the file at `path` from `offset_bytes` on, and syncs it.
pub(crate) fn write_durably<F: DiskFile>(
    file: &F,
    path: impl Fn() -> String,
    bytes: &[u8],
    offset_bytes: u64,
) -> Result<(), WriteFailure> {
    write(file, &path, bytes, offset_bytes)?;
    sync(file, &path)
}

/// Overwrites the file at `path` from `offset_bytes` on.
pub(crate) fn write<F: DiskFile>(
    file: &F,
    path: impl Fn() -> String,
    bytes: &[u8],
    offset_bytes: u64,
) -> Result<(), WriteFailure> {
    file.write_at(bytes, offset_bytes).map_err(|error| {
        let is_full = is_full(&error);
        let error = IoError::new("write to", &path(), error);
        if is_full { WriteFailure::NoSpace(error) } else { WriteFailure::Fatal(error) }
    })
}

/// Syncs the file at `path`.
pub(crate) fn sync<F: DiskFile>(file: &F, path: impl Fn() -> String) -> Result<(), WriteFailure> {
    file.sync().map_err(|error| WriteFailure::Fatal(IoError::new("sync", &path(), error)))
}

/// Removes a file that is not part of the log. Some full file systems have no space even for that;
/// then the next start removes it. Another program may have deleted it already.
pub(crate) fn remove_left_over<D: Disk>(disk: &D, name: &str) -> io::Result<()> {
    match disk.remove(name) {
        Err(error) if !is_full(&error) && error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

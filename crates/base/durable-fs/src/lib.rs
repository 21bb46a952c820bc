//! Atomic writes, durable renames and directory syncs: files that survive a power loss.
//!
//! Syncing a file makes its contents durable, but not its name. For that, the directory has to be
//! synced. Two kinds of directories cannot be synced, and this crate does not treat that as an
//! error:
//!
//! 1. Directories on file systems without such a call, which return `EINVAL`. Most of these file
//!    systems are read-only anyway (squashfs, erofs, `/proc`).
//! 2. Directories that this user may write but not read: a sync needs a handle that can read. For
//!    these, [`sync_name`] syncs the file once more. ext4, xfs and btrfs write its new name with
//!    it, although no standard requires that.
//!
//! [`AtomicWrite`] makes both the contents and the name of a file durable. The functions only make
//! names durable: sync a file before you [`rename`] it.

#![warn(missing_docs, clippy::missing_errors_doc)]

mod atomic_write;
mod error;
mod file_system;

use std::fs::{self, File};
use std::io;
use std::path::Path;

pub use crate::atomic_write::{AtomicWrite, Draft};
pub use crate::error::{os_error, path_error};
pub use crate::file_system::{FileSystem, Os};

/// Makes the names in a directory durable, as far as possible (see the crate's documentation).
///
/// # Errors
///
/// If the directory does not exist, or the disk fails. After that, it is unknown which names are
/// durable.
pub fn sync_directory(path: impl AsRef<Path>) -> io::Result<()> {
    sync_if_readable(path.as_ref()).map(drop)
}

/// Makes the name of a file or directory durable.
///
/// # Errors
///
/// Like [`sync_directory`].
pub fn sync_name(path: impl AsRef<Path>) -> io::Result<()> {
    let path = path.as_ref();
    if sync_if_readable(parent(path))? {
        return Ok(());
    }

    // The parent is unreadable. Common file systems write the name together with the file.
    File::open(path)?.sync_all()
}

/// Renames a file durably, replacing any existing file with the new name. Both names must be in the
/// same directory.
///
/// # Errors
///
/// If [`fs::rename`] fails, nothing was changed. If [`sync_name`] fails, the file has its new name,
/// but a power loss may undo that.
pub fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    fs::rename(from, &to)?;
    sync_name(to)
}

/// Returns the parent directory of a path: the current directory for a bare name, and the root for
/// the root.
pub fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        parent => parent.unwrap_or(path),
    }
}

/// Syncs a directory, if its file system supports that. Returns `false` if this user may not read
/// it.
#[cfg(unix)]
fn sync_if_readable(path: &Path) -> io::Result<bool> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};

    let directory = match File::open(path) {
        Err(error) if error.kind() == PermissionDenied => return Ok(false),
        opened => opened?,
    };

    match directory.sync_all() {
        Err(error) if !matches!(error.kind(), InvalidInput | Unsupported) => Err(error),
        _ => Ok(true),
    }
}

/// Other systems cannot open a directory. So this only checks that it exists.
#[cfg(not(unix))]
fn sync_if_readable(path: &Path) -> io::Result<bool> {
    fs::metadata(path).map(|_| true)
}

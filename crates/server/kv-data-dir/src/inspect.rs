//! Finds out what a data directory holds, without changing it.

use std::ffi::OsString;
use std::fs::{self, DirEntry};
use std::io::{self, ErrorKind};
use std::path::Path;

use raft_driver::lifecycle::REJOINING;

use crate::names::{self, Role};

/// A procedure that was interrupted, and how it continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfinished {
    /// The next start moves the remaining files aside.
    SetAside,
    /// `recover` or `--force-new-cluster` finishes it. An ordinary start does not, because the
    /// operator may have recovered another node instead.
    Recovery,
    /// The operator removes the directory and restores again. A start lacks the backup, and must
    /// not bootstrap an empty cluster in its place.
    Restore,
    /// The next start asks the other members again.
    Rejoin,
    /// The next start converts etcd's files again, unless the node's log is in place.
    Conversion,
}

/// Returns the interrupted procedure. If there are several, returns the one that continues first.
pub fn unfinished(dir: &Path) -> Option<Unfinished> {
    const MARKERS: [(&str, Unfinished); 6] = [
        (names::BEFORE_RESTORE_PARTIAL, Unfinished::SetAside),
        (names::RECOVERING, Unfinished::Recovery),
        (names::RECOVERED, Unfinished::Recovery),
        (names::RESTORING, Unfinished::Restore),
        (REJOINING, Unfinished::Rejoin),
        (names::CONVERTING, Unfinished::Conversion),
    ];

    // If the directory cannot be read, opening the log reports that.
    MARKERS.into_iter().find(|(name, _)| dir.join(name).exists()).map(|(_, procedure)| procedure)
}

/// Files and directories that operating systems create on a volume: the quotas of ext4, and the
/// metadata that macOS, Windows and KDE store in a directory that they have displayed.
const SYSTEM_NAMES: [&str; 8] = [
    "aquota.group",
    "aquota.user",
    ".DS_Store",
    ".Spotlight-V100",
    ".directory",
    ".fseventsd",
    "System Volume Information",
    "desktop.ini",
];

/// Directories for deleted files, and for files that a check of the file system has found. New
/// volumes have them too, but without files.
const SALVAGE_NAMES: [&str; 4] = ["lost+found", ".Trash", ".Trashes", "$RECYCLE.BIN"];

/// The trash directory of a user; the id of the user follows.
const TRASH_OF_USER: &str = ".Trash-";

/// Returns the name of an item in a directory that may be data. `None` means that the directory
/// counts as empty. The caller knows that the item `unused` holds no data.
pub fn first_in_use(dir: &Path, unused: Option<&str>) -> io::Result<Option<OsString>> {
    for item in fs::read_dir(dir)? {
        let item = item?;
        let is_note = item.file_name().to_str().and_then(names::role) == Some(Role::Note);
        let is_unused = unused.is_some_and(|name| item.file_name() == name);
        if !is_note && !is_unused && !is_of_system(&item)? {
            return Ok(Some(item.file_name()));
        }
    }
    Ok(None)
}

fn is_of_system(item: &DirEntry) -> io::Result<bool> {
    let name = item.file_name();
    let Some(name) = name.to_str() else { return Ok(false) };
    let is_salvage = SALVAGE_NAMES.contains(&name) || name.starts_with(TRASH_OF_USER);
    Ok(SYSTEM_NAMES.contains(&name) || (is_salvage && has_no_file(item)?))
}

/// Returns true if a directory and its subdirectories have no files. A directory without read
/// permission counts as empty, because `lost+found` belongs to root, and it is never changed here.
fn has_no_file(item: &DirEntry) -> io::Result<bool> {
    if !item.file_type()?.is_dir() {
        return Ok(false);
    }
    let items = match fs::read_dir(item.path()) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return Ok(true),
        items => items?,
    };
    for inner in items {
        if !has_no_file(&inner?)? {
            return Ok(false);
        }
    }
    Ok(true)
}

//! Moves and copies files so that the result survives a power failure, and each step can be
//! repeated.

use std::ffi::OsString;
use std::fs::{self, DirEntry, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use raft_node::life_cycle::Markers;
use raft_storage::{LOCK_FILE, META_FILE};

use super::OfflineError;

/// Moves the files of `from` whose name is `selected` into `to`. Directories stay. Both directories
/// are durable on return.
pub(super) fn move_all(
    from: &Path,
    to: &Path,
    selected: impl Fn(&str) -> bool,
) -> Result<(), OfflineError> {
    for name in names(from, selected)? {
        rename(&from.join(&name), &to.join(&name))?;
    }
    sync(to)?;
    sync(from)
}

/// Returns the names of the files in `dir` that are `selected`, without directories.
fn names(dir: &Path, selected: impl Fn(&str) -> bool) -> Result<Vec<OsString>, OfflineError> {
    let failed = |error| OfflineError::io("read the directory", dir, error);
    let mut names = Vec::new();
    for item in fs::read_dir(dir).map_err(failed)? {
        let item = item.map_err(failed)?;
        let name = item.file_name();
        if item.file_type().map_err(failed)?.is_file() && name.to_str().is_some_and(&selected) {
            names.push(name);
        }
    }
    Ok(names)
}

/// Moves the complete files of a node from `partial` into `dir`, and removes `partial`. The `meta`
/// file makes a directory a log, so it comes last.
pub(super) fn move_up(partial: &Path, dir: &Path) -> Result<(), OfflineError> {
    move_all(partial, dir, |name| name != META_FILE && name != LOCK_FILE)?;
    move_all(partial, dir, |name| name == META_FILE)?;
    remove(partial)?;
    sync(dir)
}

pub(super) fn remove_files(dir: &Path) -> Result<(), OfflineError> {
    let mut items = fs::read_dir(dir).into_iter().flatten();
    let removed = items.try_for_each(|item| fs::remove_file(item?.path()));
    removed.map_err(|error| OfflineError::io("empty", dir, error))
}

pub(super) fn rename(from: &Path, to: &Path) -> Result<(), OfflineError> {
    let what = format!("rename {} to", from.display());
    fs::rename(from, to).map_err(|error| OfflineError::io(&what, to, error))
}

/// Copies the files of `from` whose name is `selected` into `to`, and syncs their contents.
pub(super) fn copy_all(
    from: &Path,
    to: &Path,
    selected: impl Fn(&str) -> bool,
) -> Result<(), OfflineError> {
    for name in names(from, selected)? {
        let (from, to) = (from.join(&name), to.join(&name));
        let copied = fs::copy(&from, &to).and_then(|_| File::open(&to)?.sync_all());
        let what = format!("copy {} to", from.display());
        copied.map_err(|error| OfflineError::io(&what, &to, error))?;
    }
    Ok(())
}

/// Creates a file that only its owner can read, and syncs its contents.
pub(super) fn create(path: &Path, text: &str) -> Result<(), OfflineError> {
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()).and(file.sync_all()));
    written.map_err(|error| OfflineError::io("write", path, error))
}

/// Removes a directory with its content, if it exists.
pub(super) fn remove(path: &Path) -> Result<(), OfflineError> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(OfflineError::io("remove", path, error))
        }
        _ => Ok(()),
    }
}

/// Makes the names in a directory durable.
pub(super) fn sync(dir: &Path) -> Result<(), OfflineError> {
    durable_fs::sync_directory(dir).map_err(|error| OfflineError::io("sync", dir, error))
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
/// counts as empty.
pub(super) fn first_in_use(dir: &Path) -> io::Result<Option<OsString>> {
    for item in fs::read_dir(dir)? {
        let item = item?;
        let is_mark = Markers::WITHOUT_DATA.iter().any(|name| item.file_name() == *name);
        if !is_mark && !is_of_system(&item)? {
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

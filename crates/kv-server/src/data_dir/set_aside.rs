//! Moves the files of a node into a subdirectory. Other programs keep files in a data directory
//! too, such as their configuration or a snapshot, and those stay.

use std::fs;
use std::path::{Path, PathBuf};

use raft_storage::FileDisk;

use super::{OfflineError, files, recover};
use crate::config::{CREDENTIALS_DIR, TLS_DIR};
use crate::secure::keyring_file;

/// The directory for the files, followed by a number.
const SET_ASIDE: &str = "before-restore";

/// The same directory until it is complete.
const PARTIAL: &str = "before-restore.partial";

/// The files and directories of a node that have a fixed name, without an extension.
const NAMES: [&str; 20] = [
    "addresses",
    "audit",
    "converting",
    "flags",
    "identity",
    "incomplete",
    "joined",
    "meta",
    "peer-urls",
    "peers",
    "recovered",
    "recovering",
    "rejoining",
    "reserve",
    "reset-root-password",
    "restoring",
    "revision-bump",
    "revision-time",
    "change-times",
    "superseded",
];

/// Returns true for the name of a file or directory that belongs to a node's state.
pub(super) fn is_of_node(name: &str) -> bool {
    let without = |extension| name.split_once(extension).map_or(name, |(stem, _)| stem);
    NAMES.contains(&without(".tmp"))
        || raft_storage::is_file_of_log(without(".damaged-"))
        || kv_store::is_state_file(name)
}

/// Returns true if a [`run`] was interrupted.
pub(crate) fn is_unfinished(dir: &Path) -> bool {
    dir.join(PARTIAL).exists()
}

/// Moves the node out of `dir`, together with the file `also`. Returns where it is now.
pub(crate) fn run(dir: &Path, also: &str) -> Result<PathBuf, OfflineError> {
    let (_lock, partial) = (recover::lock(dir)?, dir.join(PARTIAL));
    FileDisk::create(&partial)?;
    files::sync(dir)?;
    // Without a keyring, these have an operator's certificates. The keyring moves last.
    if keyring_file(dir).exists() {
        for name in [CREDENTIALS_DIR, TLS_DIR].into_iter().filter(|it| dir.join(it).exists()) {
            files::rename(&dir.join(name), &partial.join(name))?;
        }
    }
    let unreadable = |error| OfflineError::io("read the directory", dir, error);
    for item in fs::read_dir(dir).map_err(unreadable)? {
        let name = item.map_err(unreadable)?.file_name();
        if name == also || name.to_str().is_some_and(is_of_node) {
            files::rename(&dir.join(&name), &partial.join(&name))?;
        }
    }
    files::sync(&partial)?;
    files::sync(dir)?;
    let aside = numbered(dir, SET_ASIDE);
    files::rename(&partial, &aside)?;
    files::sync(dir)?;
    Ok(aside)
}

/// Returns the first path of the form `dir/name-1` that does not exist.
pub(crate) fn numbered(dir: &Path, name: &str) -> PathBuf {
    let path = |number: usize| dir.join(format!("{name}-{number}"));
    path((1..usize::MAX).take_while(|number| path(*number).symlink_metadata().is_ok()).count() + 1)
}

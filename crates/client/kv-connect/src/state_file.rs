//! Writes the JSON files in the user's state directory.

use std::path::Path;
use std::{fs, io};

use durable_fs::{AtomicWrite, path_error};
use serde::Serialize;

/// Creates the result of [`state_directory`](crate::state_directory), unless it exists.
pub fn create_state_directory(dir: &Path) -> io::Result<()> {
    flags::NewPath::Directory
        .check(dir)
        .map_err(|why| io::Error::other(format!("XDG_STATE_HOME or HOME: {why}")))
        .and_then(|()| fs::create_dir_all(dir))
        .map_err(|error| path_error("create", dir, error))
}

/// Replaces a file that only its owner can read. Other commands may do so concurrently.
pub(crate) fn write(path: &Path, contents: &impl Serialize) -> io::Result<()> {
    create_state_directory(durable_fs::parent(path))?;

    let bytes = serde_json::to_vec_pretty(contents)?;
    AtomicWrite::new(path, 0o600).unique_temporary().unsynced().write(bytes).map(drop)
}

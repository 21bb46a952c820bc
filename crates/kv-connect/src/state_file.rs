//! Writes the JSON files in the user's state directory.

use std::path::Path;
use std::{fs, io};

use durable_fs::{AtomicWrite, path_error};
use serde::Serialize;

/// Replaces a file that only its owner can read. Other commands may do so concurrently.
pub(crate) fn write(path: &Path, contents: &impl Serialize) -> io::Result<()> {
    let dir = durable_fs::parent(path);
    fs::create_dir_all(dir).map_err(|error| path_error("create", dir, error))?;

    let bytes = serde_json::to_vec_pretty(contents)?;
    AtomicWrite::new(path, 0o600).unique_temporary().unsynced().write(bytes).map(drop)
}

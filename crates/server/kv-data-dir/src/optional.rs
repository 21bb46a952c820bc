//! Reads the files that a node can run without.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use log::warn;

/// Users filter their logs by this name, so it is independent of the module's path.
const LOG_TARGET: &str = "kv_server::data_dir::optional";

/// Returns the contents of a file, if it exists. An unreadable file counts as missing, after a
/// warning.
pub fn read(path: &Path) -> Option<Vec<u8>> {
    match fs::read(path) {
        Ok(bytes) => Some(bytes),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => {
            warn!(
                target: LOG_TARGET,
                "cannot read {}: {error}; continuing without it",
                path.display()
            );
            None
        }
    }
}

/// Like [`read`], for a text file.
pub fn read_text(path: &Path) -> Option<String> {
    String::from_utf8(read(path)?).ok()
}

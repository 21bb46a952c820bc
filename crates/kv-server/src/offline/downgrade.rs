//! `downgrade`: rewrites the state of a stopped node, so that version 0.1.1 or earlier opens it.

use std::io::Write;
use std::path::Path;

use kv_store::released;
use raft_storage::{META_FILE, Tree};

use super::OfflineError;

/// Rewrites the state in `dir`, and prints the result.
///
/// # Errors
///
/// If `dir` is no data directory or is in use, if its cluster has raised the feature level, or if
/// the disk fails or is too small.
pub fn run(dir: &Path, out: &mut impl Write) -> Result<(), OfflineError> {
    let meta = dir.join(META_FILE);
    meta.metadata().map_err(|error| OfflineError::io("find a data directory at", dir, error))?;

    let tree = Tree::new(dir);
    let _lock = tree.lock_log()?;
    let done = if released::downgrade(dir)? { "now has" } else { "already has" };

    Ok(writeln!(
        out,
        "{} {done} the format of version 0.1.1 and earlier: start that release. This one would \
         convert it again.",
        dir.display()
    )?)
}

//! `snapshot verify`: checks a whole backup file.

use std::io::Write;
use std::path::Path;

use kv_store::snapshot::Summary;

use crate::new_cluster::{OfflineError, backup_file};

/// Checks the snapshot in `file`, and prints a summary.
pub fn verify(file: &Path, out: &mut impl Write) -> Result<(), OfflineError> {
    let (summary, size_bytes) = backup_file::check(file)?;
    writeln!(out, "{} is intact, {size_bytes} bytes: {}", file.display(), describe(&summary))?;
    Ok(())
}

/// Returns a summary of a snapshot in one line.
pub(crate) fn describe(summary: &Summary) -> String {
    let Summary { position, revision, state_digest, records, .. } = summary;
    format!(
        "revision {revision}, index {} of term {}, {records} records, digest {state_digest:016x}",
        position.index, position.term
    )
}

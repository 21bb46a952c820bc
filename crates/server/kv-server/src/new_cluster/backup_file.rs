//! Reads and checks a backup file.
//!
//! A snapshot consists of numbered *pieces*, each with its own checksum.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use kv_store::snapshot::{SnapshotError, Summary, Verifier, is_snapshot, read_piece};

use super::OfflineError;

/// Checks the whole snapshot in `file`. Returns its summary and its size in bytes.
pub(crate) fn check(file: &Path) -> Result<(Summary, u64), OfflineError> {
    let mut verifier = Verifier::default();
    let size_bytes = for_each_piece(file, open(file)?, |piece| verifier.take(piece))?;
    let summary = verifier.finish().map_err(|source| at(file, size_bytes, source))?;

    if summary.is_copying {
        return Err(OfflineError::Rejected(format!(
            "{} is from a standby that was still copying its source, so its keys are incomplete: \
             use another backup",
            file.display()
        )));
    }
    Ok((summary, size_bytes))
}

/// Fails for a pipe, such as that of a decompressor. A second pass would find it truncated.
pub(crate) fn reject_pipe(file: &Path) -> Result<(), OfflineError> {
    if file.metadata().is_ok_and(|it| it.file_type().is_fifo()) {
        return Err(OfflineError::Rejected(format!(
            "{} is a pipe, but a restore reads the snapshot twice: write it to a file first",
            file.display()
        )));
    }
    Ok(())
}

pub(crate) fn open(file: &Path) -> Result<File, OfflineError> {
    File::open(file).map_err(|error| OfflineError::io("read", file, error))
}

/// Passes each piece in `opened`, whose path is `file`, to `take`. Returns the size of all pieces.
pub(crate) fn for_each_piece(
    file: &Path,
    opened: impl Read,
    mut take: impl FnMut(&[u8]) -> Result<(), SnapshotError>,
) -> Result<u64, OfflineError> {
    let mut from = BufReader::new(opened);
    // A read error is reported below.
    reject_other_formats(file, from.fill_buf().unwrap_or_default())?;

    let mut offset_bytes = 0;
    loop {
        let read = read_piece(&mut from).map_err(SnapshotError::Source);
        let Some(piece) = read.map_err(|source| at(file, offset_bytes, source))? else {
            return Ok(offset_bytes);
        };
        take(&piece).map_err(|source| at(file, offset_bytes, source))?;
        offset_bytes += piece.len() as u64;
    }
}

/// Fails if the file has another known format. A good file in another format must not be called
/// damaged: its owner might throw it away.
fn reject_other_formats(file: &Path, start: &[u8]) -> Result<(), OfflineError> {
    if is_snapshot(start) {
        return Ok(());
    }
    flags::check_uncompressed(start)
        .map_err(|why| OfflineError::Rejected(format!("{} {why}", file.display())))?;

    let (what, command) = if etcd_file::is_database(start) {
        ("an etcd snapshot", "kv-cli import --from-snapshot")
    } else if start.starts_with(br#"{"key":"#) {
        ("a file from 'kv-cli export'", "kv-cli import")
    } else {
        return Ok(());
    };

    let file = file.display();
    Err(OfflineError::Rejected(format!(
        "{file} is {what}, not a backup from 'kv-cli snapshot save'; start a new cluster and load \
         it with: {command} {file}"
    )))
}

/// Returns the error for a problem at this offset of a snapshot file.
pub(crate) fn at(file: &Path, offset_bytes: u64, cause: SnapshotError) -> OfflineError {
    OfflineError::Snapshot { file: file.display().to_string(), offset_bytes, cause }
}

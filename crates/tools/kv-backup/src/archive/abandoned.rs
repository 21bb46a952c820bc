//! Removes the temporary files that killed archivers have left in a directory archive.
//!
//! The storage library writes an object as `NAME#N`, and links it to `NAME` when it is complete. It
//! neither lists nor deletes such names, so pruning cannot see them. A bucket has no such files.

use std::fs::{self, DirEntry};
use std::io;
use std::path::Path;
use std::time::Duration;

use log::warn;

use super::Archive;
use super::format::{Name, SeriesId};

/// A younger file may belong to an archiver that is still writing it.
pub(crate) const MIN_AGE: Duration = Duration::from_hours(1);

/// Cleans all series of a timeline. A failure is only a warning, because the files do no harm.
pub(crate) fn remove(archive: &Archive, timeline: u64) {
    let Some(top) = archive.storage.directory() else { return };

    let result = for_each_entry(&top, |entry, name| match name.parse::<SeriesId>() {
        Ok(series) if series.timeline == timeline => clean(entry, name),
        _ => Ok(false),
    });
    if let Err(why) = result {
        warn!("cannot remove old temporary files from {}: {why}", top.display());
    }
}

/// Cleans a file or a directory with this name in the archive. Returns true if it was removed.
fn clean(entry: &DirEntry, name: &str) -> io::Result<bool> {
    let path = entry.path();
    if entry.file_type()?.is_dir() {
        let has_shrunk =
            for_each_entry(&path, |entry, child| clean(entry, &format!("{name}/{child}")))?;
        // The empty directory of a pruned series would still be listed.
        return Ok(has_shrunk && fs::remove_dir(path).is_ok());
    }

    let is_abandoned = is_temporary(name)
        && entry.metadata()?.modified()?.elapsed().is_ok_and(|age| age >= MIN_AGE);
    if is_abandoned {
        fs::remove_file(path)?;
    }
    Ok(is_abandoned)
}

/// Returns true if `visit` has removed any entry of `dir`.
fn for_each_entry(
    dir: &Path,
    visit: impl Fn(&DirEntry, &str) -> io::Result<bool>,
) -> io::Result<bool> {
    let mut has_removed = false;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        match visit(&entry, &entry.file_name().to_string_lossy()) {
            // Archivers write and prune meanwhile.
            Err(why) if why.kind() == io::ErrorKind::NotFound => {}
            result => has_removed |= result?,
        }
    }
    Ok(has_removed)
}

fn is_temporary(name: &str) -> bool {
    name.split_once('#').is_some_and(|(object, number)| {
        Name::of_path(object).is_some() && number.parse::<u64>().is_ok()
    })
}

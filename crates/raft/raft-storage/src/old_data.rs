//! Renames the segments of a log whose `meta` file has version 1, from `.log` to `.raft`.
//!
//! Segments are renamed only under version 2, which [allows both names](crate::names). So a log is
//! complete after a crash at any moment.

use crate::disk::Disk;
use crate::error::OpenError;
use crate::meta::Meta;
use crate::names::{SegmentExtension, SegmentNames, is_segment_file};
use crate::room::is_full;

/// Gives all present and future segments of a locked log the extension `.raft`, and returns its
/// `meta` file as it is then.
///
/// A full disk only postpones this to the next call, because the node must start to free space.
pub(crate) fn rename_segments<D: Disk>(disk: &D, meta: Meta) -> Result<Meta, OpenError> {
    let renamed = Meta { names: SegmentNames::default(), ..meta.clone() };
    if meta == renamed {
        return Ok(meta);
    }

    match rename_all(disk, &meta.names, &renamed) {
        Ok(()) => Ok(renamed),
        Err(OpenError::Io(error)) if is_full(&error.source) => {
            log::warn!("the segments of the Raft log are not renamed to *.raft yet: {error}");
            // Only the directory knows how far the attempt got.
            Meta::read(disk)?.ok_or(OpenError::Io(error))
        }
        Err(error) => Err(error),
    }
}

fn rename_all<D: Disk>(disk: &D, old: &SegmentNames, renamed: &Meta) -> Result<(), OpenError> {
    let failed = |error| OpenError::io("rename the segments in", &disk.directory(), error);

    // Such a file would replace a segment, or become one.
    let files = disk.list().map_err(failed)?;
    let is_foreign = |name: &&String| is_segment_file(name) && old.number_of(name).is_none();
    if let Some(name) = files.iter().find(is_foreign) {
        let file = disk.path(name);
        let sentence = format!("{file} is not part of the log in that directory: move it away");
        return Err(OpenError::BadOption { sentence });
    }

    // Version 2 must be durable before any segment ends in `.raft`. An earlier call may have been
    // killed before its sync.
    renamed.replace(disk)?;

    for name in &files {
        if let Some(number) = SegmentExtension::Log.number_of(name) {
            disk.rename(name, &renamed.names.of(number)).map_err(failed)?;
        }
    }
    disk.sync_directory().map_err(failed)
}

//! The file names of segments, and [`rename_segments`], which changes their extension.
//!
//! Segments end in `.log` by default, and jobs that clean up text logs delete such files. So a log
//! can use `.raft` instead. Earlier releases would miss those segments, and "repair" the log. The
//! version of the `meta` file keeps them out, because they reject any version but 1:
//!
//! - With version 1, every segment ends in `.log`.
//! - With version 2, a new segment ends in `.raft`, and an existing one has either extension.
//!
//! Segments are renamed only under version 2. So a log is complete after a crash at any moment.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::disk::Disk;
use crate::error::OpenError;
use crate::meta::Meta;
use crate::open::lock;

/// The extension of the files that hold a log's entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum SegmentExtension {
    /// `00000001.log`, as in every new log.
    #[default]
    Log,
    /// `00000001.raft`. Versions up to 0.1.5 of this crate reject such a log, and do not change it.
    Raft,
}

impl SegmentExtension {
    fn file_name(self, number: u32) -> String {
        match self {
            Self::Log => format!("{number:08}.log"),
            Self::Raft => format!("{number:08}.raft"),
        }
    }

    fn number_of(self, name: &str) -> Option<u32> {
        let number = name.split_once('.')?.0.parse().ok()?;
        (self.file_name(number) == name && number > 0).then_some(number)
    }

    fn other(self) -> Self {
        match self {
            Self::Log => Self::Raft,
            Self::Raft => Self::Log,
        }
    }
}

/// Returns true for the name of a segment, with either extension.
pub fn is_segment_file(name: &str) -> bool {
    let extensions = [SegmentExtension::Log, SegmentExtension::Raft];
    extensions.iter().any(|extension| extension.number_of(name).is_some())
}

/// The file name of every segment of one log. It does not change while the log is open.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SegmentNames {
    /// The extension that the `meta` file specifies.
    pub(crate) extension: SegmentExtension,
    /// The segments that an interrupted renaming has left with the other extension.
    exceptions: Arc<BTreeSet<u32>>,
}

impl SegmentNames {
    /// Returns the names in a directory with these `files`.
    pub(crate) fn new(extension: SegmentExtension, files: &[String]) -> Self {
        let mut exceptions = BTreeSet::new();
        if extension == SegmentExtension::Raft {
            let numbers = files.iter().filter_map(|name| SegmentExtension::Log.number_of(name));
            exceptions.extend(numbers.filter(|it| !files.contains(&extension.file_name(*it))));
        }
        Self { extension, exceptions: Arc::new(exceptions) }
    }

    /// Returns the name of a segment's file.
    pub(crate) fn of(&self, number: u32) -> String {
        let is_exception = self.exceptions.contains(&number);
        let extension = if is_exception { self.extension.other() } else { self.extension };
        extension.file_name(number)
    }

    /// Returns the numbers of the segments among `files`, in order, from `first` on.
    pub(crate) fn numbers(&self, files: &[String], first: u32) -> Vec<u32> {
        let numbers = files.iter().filter_map(|name| self.number_of(name));
        let mut numbers: Vec<u32> = numbers.filter(|number| *number >= first).collect();
        numbers.sort_unstable();
        numbers
    }

    /// Returns the number of this log's segment with this file name.
    pub(crate) fn number_of(&self, name: &str) -> Option<u32> {
        let number = name.split_once('.')?.0.parse().ok()?;
        (self.of(number) == name && number > 0).then_some(number)
    }

    /// Returns true if all segments have this extension, and new ones get it.
    pub(crate) fn all_have(&self, extension: SegmentExtension) -> bool {
        self.extension == extension && self.exceptions.is_empty()
    }
}

/// Gives all present and future segments of the log in `disk` this extension. Does nothing if there
/// is no log.
///
/// The log can be opened after a failure or a crash at any moment. Call this again to finish.
///
/// # Errors
///
/// If the log is open, its `meta` file is unusable, the directory has segments that are not part of
/// the log, or the disk fails or is full.
pub fn rename_segments<D: Disk>(disk: &D, extension: SegmentExtension) -> Result<(), OpenError> {
    let _lock = lock(disk)?;
    let Some(meta) = Meta::read(disk)? else { return Ok(()) };
    let failed = |error| OpenError::io("rename the segments in", &disk.directory(), error);

    // Such a file would replace a segment, or become one.
    let files = disk.list().map_err(failed)?;
    let is_foreign = |name: &&String| is_segment_file(name) && meta.names.number_of(name).is_none();
    if let Some(name) = files.iter().find(is_foreign) {
        let file = disk.path(name);
        let sentence = format!("{file} is not part of the log in that directory: move it away");
        return Err(OpenError::BadOption { sentence });
    }

    // Version 2 must be durable before any segment ends in `.raft`. An earlier call may have been
    // killed before its sync.
    let renamed = Meta { names: SegmentNames::new(extension, &[]), ..meta };
    if extension == SegmentExtension::Raft {
        renamed.replace(disk)?;
    }

    for name in &files {
        if let Some(number) = extension.other().number_of(name) {
            disk.rename(name, &extension.file_name(number)).map_err(failed)?;
        }
    }
    disk.sync_directory().map_err(failed)?;

    // Version 1 admits earlier releases, so it comes last.
    if extension == SegmentExtension::Log {
        renamed.replace(disk)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_we_make_are_segments() {
        let names = SegmentNames::default();
        assert_eq!(names.number_of("00000012.log"), Some(12));
        assert_eq!(names.number_of(&names.of(u32::MAX)), Some(u32::MAX));
        assert!(is_segment_file("00000012.log") && is_segment_file("00000012.raft"));

        for name in ["12.log", "00000000.log", "+0000012.log", "00000012.log.tmp", "meta"] {
            assert_eq!(names.number_of(name), None, "{name}");
            assert!(!is_segment_file(name) && !is_segment_file(&name.replace("log", "raft")));
        }
    }

    #[test]
    fn only_version_2_has_segments_with_both_extensions() {
        let files = ["00000001.raft", "00000002.log"].map(String::from);

        assert_eq!(SegmentNames::new(SegmentExtension::Log, &files).numbers(&files, 1), [2]);
        assert_eq!(SegmentNames::new(SegmentExtension::Raft, &files).numbers(&files, 1), [1, 2]);
    }
}

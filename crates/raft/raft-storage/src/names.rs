//! The file names of segments.
//!
//! Segments end in `.raft`, because jobs that clean up text logs delete `*.log`. The version of the
//! `meta` file says which names a log may have:
//!
//! - With version 1, every segment ends in `.log`. No new log has this version.
//! - With version 2, a new segment ends in `.raft`, and an existing one has either extension.

use std::collections::BTreeSet;
use std::sync::Arc;

/// The extension of the files that hold a log's entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SegmentExtension {
    /// `00000001.log`, as in version 1.
    Log,
    /// `00000001.raft`.
    #[default]
    Raft,
}

impl SegmentExtension {
    pub(crate) fn file_name(self, number: u32) -> String {
        match self {
            Self::Log => format!("{number:08}.log"),
            Self::Raft => format!("{number:08}.raft"),
        }
    }

    pub(crate) fn number_of(self, name: &str) -> Option<u32> {
        let number = name.split_once('.')?.0.parse().ok()?;
        (self.file_name(number) == name && number > 0).then_some(number)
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
    /// The segments that an interrupted renaming has left with the extension `.log`.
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
        let extension = if is_exception { SegmentExtension::Log } else { self.extension };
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_we_make_are_segments() {
        let names = SegmentNames::default();
        assert_eq!(names.number_of("00000012.raft"), Some(12));
        assert_eq!(names.number_of(&names.of(u32::MAX)), Some(u32::MAX));
        assert!(is_segment_file("00000012.log") && is_segment_file("00000012.raft"));

        for name in ["12.raft", "00000000.raft", "+0000012.raft", "00000012.raft.tmp", "meta"] {
            assert_eq!(names.number_of(name), None, "{name}");
            assert!(!is_segment_file(name) && !is_segment_file(&name.replace("raft", "log")));
        }
    }

    #[test]
    fn only_version_2_has_segments_with_both_extensions() {
        let files = ["00000001.raft", "00000002.log"].map(String::from);

        assert_eq!(SegmentNames::new(SegmentExtension::Log, &files).numbers(&files, 1), [2]);
        assert_eq!(SegmentNames::new(SegmentExtension::Raft, &files).numbers(&files, 1), [1, 2]);
    }
}

//! A takeover by version 0.1.2, which has written no marker into etcd's directory `member/`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

/// What that version has recorded instead: the time of etcd's database, and the record's own inode.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileTime {
    modified_nanos: u128,
    inode: u64,
}

impl FileTime {
    pub(crate) fn parse(time: &str, inode: &str) -> Option<Self> {
        Some(Self { modified_nanos: time.parse().ok()?, inode: inode.parse().ok()? })
    }

    /// Returns true if the database is another file. In a copy of the directory, which has another
    /// record, the times say nothing.
    pub(crate) fn has_changed(self, database: &Path, record: &Path) -> bool {
        let modified = fs::metadata(database).and_then(|it| it.modified()).ok();
        let modified = modified.and_then(|it| it.duration_since(UNIX_EPOCH).ok());

        let is_original = fs::metadata(record).is_ok_and(|it| it.ino() == self.inode);
        is_original && modified.is_none_or(|it| it.as_nanos() != self.modified_nanos)
    }
}

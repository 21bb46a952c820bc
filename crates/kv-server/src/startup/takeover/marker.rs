//! The marker in `member/`, and the [`Record`] of it among the node's own files.
//!
//! Both have the same number, which rises at each start and stop. So a `member/` that was removed
//! has no marker, and a copy that was put back has an old one.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::UNIX_EPOCH;

use raft_core::NodeId;

use crate::offline::etcd::DATABASE;

/// It is beside the database, because some procedures replace only that directory.
pub(super) const MARKER: &str = "member/snap/quorate";

pub(super) const RECORD: &str = "etcd-index";

/// What the node has left in `member/`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    /// That of the database which it has taken over; 0 for the placeholder.
    pub(super) applied_index: u64,
    pub(super) proof: Proof,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Proof {
    Marker(u64),
    /// Version 0.1.2 has written no marker, but the time of the database and the record's inode.
    Released {
        modified_nanos: u128,
        inode: u64,
    },
}

impl Record {
    pub(super) fn read(dir: &Path) -> io::Result<Option<Self>> {
        Ok(first_line(&dir.join(RECORD))?.and_then(|line| {
            let [index, second, third] = line.split(' ').collect::<Vec<_>>()[..] else {
                return None;
            };
            let proof = match second {
                "marker" => Proof::Marker(number(third)?),
                time => Proof::Released {
                    modified_nanos: time.parse().ok()?,
                    inode: third.parse().ok()?,
                },
            };
            Some(Self { applied_index: index.parse().ok()?, proof })
        }))
    }

    pub(super) fn marker(self) -> Option<u64> {
        match self.proof {
            Proof::Marker(marker) => Some(marker),
            Proof::Released { .. } => None,
        }
    }

    /// Returns true if the file of the database is another one than version 0.1.2 has seen. In a
    /// copy of the directory, the times say nothing.
    pub(super) fn has_other_time(self, dir: &Path) -> bool {
        let Proof::Released { modified_nanos, inode } = self.proof else { return false };
        let modified = fs::metadata(dir.join(DATABASE)).and_then(|it| it.modified()).ok();
        let modified = modified.and_then(|it| it.duration_since(UNIX_EPOCH).ok());
        fs::metadata(dir.join(RECORD)).is_ok_and(|it| it.ino() == inode)
            && modified.is_none_or(|it| it.as_nanos() != modified_nanos)
    }
}

/// Returns the number of the marker, which is 0 if that is damaged.
pub(super) fn read(dir: &Path) -> io::Result<Option<u64>> {
    Ok(first_line(&dir.join(MARKER))?.map(|line| number(&line).unwrap_or_default()))
}

/// Writes the next marker for the database with this index, and then its record.
pub(super) fn renew(dir: &Path, applied_index: u64) -> io::Result<()> {
    let last = Record::read(dir)?.and_then(Record::marker);
    // The markers of two nodes must differ.
    let marker = last.map_or_else(|| raft_node::seed(NodeId::new(0)), |it| it.wrapping_add(1));
    let note = "Quorate's data is beside the directory member. If this file is missing, a node \
                moves that data aside.";
    write(&dir.join(MARKER), &format!("{marker:016x}\n{note}\n"))?;
    write(&dir.join(RECORD), &format!("{applied_index:020} marker {marker:016x}\n"))
}

fn number(text: &str) -> Option<u64> {
    u64::from_str_radix(text.trim(), 16).ok()
}

fn first_line(file: &Path) -> io::Result<Option<String>> {
    match fs::read(file) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).lines().take(1).collect())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", file.display()))),
    }
}

/// Writes in place, which works on a full disk. One sector is written atomically.
pub(super) fn write(file: &Path, text: &str) -> io::Result<()> {
    let mut opened =
        File::options().write(true).create(true).truncate(false).mode(0o600).open(file)?;
    opened.write_all(text.as_bytes())?;
    opened.set_len(text.len() as u64)?;
    opened.sync_all()?;
    durable_fs::sync_directory(file.parent().unwrap_or(file))
}

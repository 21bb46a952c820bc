//! The marker in `member/`, and the [`Record`] of it among the node's own files.
//!
//! Both have the same number, which rises at each start and stop. So a `member/` that was removed
//! has no marker, and a copy that was put back has an old one.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use raft_core::NodeId;

/// It is beside the database, because some procedures replace only that directory.
pub(super) const MARKER: &str = "member/snap/quorate";

/// The file with the [`Record`].
pub(super) const RECORD: &str = "etcd-index";

/// What the node has left in `member/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record {
    /// That of the database which it has taken over; 0 for the placeholder.
    pub(super) applied_index: u64,
    /// Version 0.1.2 has written no marker.
    pub(super) marker: Option<u64>,
}

impl Record {
    pub(super) fn read(dir: &Path) -> io::Result<Option<Self>> {
        Ok(first_line(&dir.join(RECORD))?.and_then(|line| {
            let (index, rest) = line.split_once(' ')?;
            let marker = rest.strip_prefix("marker ").and_then(number);
            Some(Self { applied_index: index.parse().ok()?, marker })
        }))
    }

    pub(super) fn write(self, dir: &Path) -> io::Result<()> {
        let marker = self.marker.map_or_else(|| "-".repeat(16), |it| format!("{it:016x}"));
        overwrite(&dir.join(RECORD), &format!("{:020} marker {marker}\n", self.applied_index))
    }

    /// Returns true if `marker` is the one that the node wrote last. A crash may have come between
    /// the marker and its record.
    pub(super) fn matches(self, marker: u64) -> bool {
        self.marker.is_none_or(|recorded| marker.wrapping_sub(recorded) <= 1)
    }
}

/// Returns the number of the marker, which is 0 if that is damaged.
pub(super) fn read(dir: &Path) -> io::Result<Option<u64>> {
    Ok(first_line(&dir.join(MARKER))?.map(|line| number(&line).unwrap_or_default()))
}

/// Writes the next marker for the database with this index, and then its record.
pub(super) fn renew(dir: &Path, applied_index: u64) -> io::Result<()> {
    let last = Record::read(dir)?.and_then(|record| record.marker);
    // The markers of two nodes must differ.
    let marker = last.map_or_else(|| raft_node::seed(NodeId::new(0)), |it| it.wrapping_add(1));
    let note = "Quorate's data is beside the directory member. If this file is missing, a node \
                moves that data aside.";
    let written = overwrite(&dir.join(MARKER), &format!("{marker:016x}\n{note}\n"));
    Record { applied_index, marker: written.is_ok().then_some(marker) }.write(dir)?;
    written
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
fn overwrite(file: &Path, text: &str) -> io::Result<()> {
    let mut opened = File::options().write(true).create(true).truncate(false).open(file)?;
    opened.write_all(text.as_bytes())?;
    opened.set_len(text.len() as u64)?;
    opened.sync_all()?;
    durable_fs::sync_directory(file.parent().unwrap_or(file))
}

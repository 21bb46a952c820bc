//! The marker in `member/`, and the [`Record`] of it among the node's own files.
//!
//! Both have the same number, which rises at each start and stop. So a `member/` that was removed
//! has no marker, and a copy that was put back has an old one.
//!
//! etcd's runbooks assume that `member/` holds all of a member's state, but a node keeps its files
//! beside it. Without a marker, the node therefore sets its own files aside. With an old marker,
//! the node does not start, because that copy holds no data.
//!
//! File times and inodes would not do. Copies, volume snapshots and container runtimes change them,
//! and a restore need not.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use durable_fs::path_error;
use kv_data_dir::names::ETCD_INDEX;
use raft_core::NodeId;
use raft_storage::Tree;

use crate::new_cluster::etcd::{DATABASE, SNAP};
use crate::old_data::takeover::FileTime;

/// The marker is beside the database, because some procedures replace only that directory.
pub(super) const MARKER: &str = "member/snap/quorate";

/// What the node has left in `member/`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    /// The applied index of the database that the node has taken over; 0 for the placeholder.
    pub(super) applied_index: u64,
    pub(super) proof: Proof,
}

/// How the node recognizes the `member/` that it has left.
#[derive(Clone, Copy, Debug)]
pub(super) enum Proof {
    Marker(u64),
    FileTime(FileTime),
}

impl Record {
    pub(super) fn read(dir: &Path) -> io::Result<Option<Self>> {
        let line = first_line(&dir.join(ETCD_INDEX))?;
        Ok(line.as_deref().and_then(Self::parse))
    }

    fn parse(line: &str) -> Option<Self> {
        let words: Vec<_> = line.split(' ').collect();
        let (index, rest) = words.split_first()?;

        let proof = match rest {
            ["marker", marker] => Proof::Marker(number(marker)?),
            [time, inode] => Proof::FileTime(FileTime::parse(time, inode)?),
            _ => return None,
        };
        Some(Self { applied_index: index.parse().ok()?, proof })
    }

    pub(super) fn marker(self) -> Option<u64> {
        match self.proof {
            Proof::Marker(marker) => Some(marker),
            Proof::FileTime(_) => None,
        }
    }

    /// Returns true if the record has the time of the database's file, and that has changed.
    pub(super) fn has_other_time(self, dir: &Path) -> bool {
        let Proof::FileTime(time) = self.proof else { return false };
        time.has_changed(&dir.join(DATABASE), &dir.join(ETCD_INDEX))
    }
}

/// Returns the number of the marker, which is 0 if that is damaged.
pub(super) fn read(dir: &Path) -> io::Result<Option<u64>> {
    Ok(first_line(&dir.join(MARKER))?.map(|line| number(&line).unwrap_or_default()))
}

/// Writes the next marker for the database with this index, and then its record.
pub(super) fn renew(dir: &Tree, applied_index: u64) -> io::Result<()> {
    let last = Record::read(dir.path())?.and_then(Record::marker);
    // The markers of two nodes must differ.
    let marker =
        last.map_or_else(|| raft_driver::lifecycle::seed(NodeId::new(0)), |it| it.wrapping_add(1));
    let note = "Quorate's data is beside the directory member. If this file is missing, a node \
                moves that data aside.";

    // The marker may be one ahead of the durable record, but never two. A killed process may have
    // left the record unsynced.
    if last.is_some() {
        dir.sync_file(ETCD_INDEX)?;
    }

    // Both files are written in place, which works on a full disk.
    dir.overwrite(MARKER, format!("{marker:016x}\n{note}\n").as_bytes())?;
    // The record also describes the database, which a killed process may just have replaced.
    dir.child(SNAP).sync()?;

    dir.overwrite(ETCD_INDEX, format!("{applied_index:020} marker {marker:016x}\n").as_bytes())?;
    if last.is_none() {
        dir.sync()?;
    }
    Ok(())
}

fn number(text: &str) -> Option<u64> {
    u64::from_str_radix(text.trim(), 16).ok()
}

fn first_line(file: &Path) -> io::Result<Option<String>> {
    match fs::read(file) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).lines().take(1).collect())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(path_error("read", file, error)),
    }
}

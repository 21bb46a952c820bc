//! etcd's files in a data directory: whether they are there, and whether a node may ignore them.
//!
//! A node that ignored them by mistake would serve an empty or outdated store, which a client such
//! as Kubernetes takes for the truth.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use log::warn;
use raft_storage::META_FILE;

use crate::offline::etcd::{DATABASE, Database, WAL};

/// The content of [`DATABASE`] where there never was an etcd. k0s and RKE2 look for etcd's files to
/// see whether a member has started before, and etcd stops at this one instead of starting empty.
const PLACEHOLDER: &[u8] = b"This directory belongs to Quorate. etcd cannot use it.\n";

/// The file with a [`Record`].
const RECORD_FILE: &str = "etcd-index";

/// Identifies the database that a node has taken over. The placeholder has the index 0.
pub(super) struct Record {
    applied_index: u64,
    /// When it was written, in nanoseconds. Every restore has the same index.
    modified: u128,
    /// That of the record's own file. With another one the directory is a copy, with other times.
    inode: u64,
}

impl Record {
    pub(super) fn write(dir: &Path, applied_index: u64) -> io::Result<()> {
        let mut file = File::create(dir.join(RECORD_FILE))?;
        let (modified, inode) = (modified(dir), file.metadata()?.ino());
        writeln!(file, "{applied_index} {modified} {inode}")?;
        file.sync_all()
    }

    fn read(dir: &Path) -> Option<Self> {
        let text = fs::read_to_string(dir.join(RECORD_FILE)).ok()?;
        let [index, modified, inode] = text.split_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };
        let (applied_index, modified) = (index.parse().ok()?, modified.parse().ok()?);
        Some(Self { applied_index, modified, inode: inode.parse().ok()? })
    }

    /// Returns false if the database has changed. It may be unreadable: the node does not need it.
    fn matches(&self, dir: &Path) -> bool {
        let is_original =
            fs::metadata(dir.join(RECORD_FILE)).is_ok_and(|it| it.ino() == self.inode);
        Database::open(dir).ok().is_none_or(|database| {
            database.applied_index == self.applied_index
                && (!is_original || modified(dir) == self.modified)
        })
    }
}

fn modified(dir: &Path) -> u128 {
    let time = fs::metadata(dir.join(DATABASE)).and_then(|it| it.modified()).ok();
    time.and_then(|it| it.duration_since(UNIX_EPOCH).ok()).unwrap_or_default().as_nanos()
}

/// Returns true if etcd has stored anything in `dir`, or if its permissions hide that.
pub(crate) fn has_etcd_data(dir: &Path) -> bool {
    let is_there =
        |error: io::Error| !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
    let mut start = Vec::new();
    let read = File::open(dir.join(DATABASE)).and_then(|it| it.take(512).read_to_end(&mut start));
    // A crash may have cut the placeholder short.
    let has_database = read.map_or_else(is_there, |_| !PLACEHOLDER.starts_with(&start));
    let has_wal = fs::read_dir(dir.join(WAL)).map_or_else(is_there, |mut it| it.next().is_some());
    dir.join("member").is_dir() && (has_database || has_wal)
}

/// Creates the files that installers expect, unless etcd's own are there.
pub(crate) fn leave_placeholder(dir: &Path) -> io::Result<()> {
    let database = dir.join(DATABASE);
    if has_etcd_data(dir) || database.exists() {
        return Ok(());
    }
    fs::create_dir_all(dir.join(WAL))?;
    fs::create_dir_all(dir.join("member/snap"))?;
    fs::write(database, PLACEHOLDER)?;
    Record::write(dir, 0)
}

/// Fails if the node would ignore data of etcd. With `takes_over`, it will not.
pub(in crate::startup) fn check(dir: &Path, takes_over: bool) -> Result<(), String> {
    let (shown, has_log) = (dir.display(), dir.join(META_FILE).exists());
    if !has_log && dir.join("snap/db").exists() {
        return Err(format!(
            "{shown} is inside an etcd data directory: use the one that has {DATABASE}"
        ));
    }
    if !has_etcd_data(dir) || takes_over && !has_log {
        return Ok(());
    }
    let database = dir.join(DATABASE);
    let database = database.display();
    if !has_log {
        return Err(format!(
            "{shown} is an etcd data directory. Nothing was changed. To take it over, start \
             'kv-server etcd' with etcd's flags. To copy its data, start the cluster with another \
             --data-dir, and run: kv-cli import --from-snapshot {database}"
        ));
    }
    let Some(record) = Record::read(dir) else {
        // Earlier releases did start here, and may have stored data since.
        warn!("{shown} also contains etcd's data, which this node does not serve: {database}");
        return Ok(());
    };
    if record.matches(dir) {
        return Ok(());
    }
    Err(format!(
        "etcd has run on {shown}, or a snapshot was restored into it, since this node began to use \
         it. To keep this node's data, move {shown}/member away. To take over etcd's data instead, \
         move everything else away, on every member"
    ))
}

//! The directory `member/`: all of etcd's state, which its runbooks remove and replace.
//!
//! A node's own state is beside it, and follows it:
//!
//! | `member/` | the node |
//! | --- | --- |
//! | is as the node left it | resumes |
//! | has lost its [marker], or has another database | sets its state aside, and starts from it |
//! | is a copy of a placeholder, or cannot be read | does not start |
//!
//! A node that ignored it would serve an empty or outdated store, which a client such as Kubernetes
//! takes for the truth. Likewise, etcd's files are [retired](retire) as soon as they are outdated.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use log::{error, warn};
use raft_storage::META_FILE;

use super::marker::{self, MARKER, RECORD, Record};
use crate::offline::etcd::{DATABASE, Database, WAL};
use crate::offline::set_aside;

/// The content of [`DATABASE`] in place of etcd's. k0s and RKE2 look for etcd's files to see
/// whether a member has started before, and etcd stops at this one instead of starting empty.
const PLACEHOLDER: &[u8] = b"This directory belongs to Quorate. etcd cannot use it.\n";

/// The name of `member/` after a takeover, followed by a number.
const RETIRED: &str = "member-before-takeover";

/// A stop may come while etcd's files are being retired.
static WRITING: Mutex<()> = Mutex::new(());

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

/// Returns true if `member/` was removed or replaced, so that the node's own state has ended.
///
/// # Errors
///
/// A sentence, if that cannot be told.
pub(crate) fn is_replaced(dir: &Path) -> Result<bool, String> {
    let (shown, member) = (dir.display(), dir.join("member"));
    if set_aside::is_unfinished(dir) {
        return Ok(true);
    }
    if !dir.is_dir() {
        return Ok(false);
    }
    let to_keep = format!(
        "Nothing was changed. To keep this node's data, move {shown}/member away and remove \
         {shown}/{RECORD}"
    );
    let unreadable = |why: String| {
        format!(
            "cannot read {shown}/member: {why}. If it was restored, its files must belong to this \
             node's user. {to_keep}"
        )
    };
    if member.is_symlink() && !member.exists() {
        return Err(unreadable("it is a link whose target is missing".into()));
    }
    let record = Record::read(dir).map_err(|why| format!("cannot read {why}"))?;
    let has_data = has_etcd_data(dir);
    let Some(record) = record else {
        if dir.join(MARKER).exists() && !has_data && !dir.join(META_FILE).exists() {
            return Err(format!(
                "{shown}/member comes from a Quorate node, but that node's data, which was beside \
                 it, is missing: copy the whole data directory, or restore a snapshot. To start \
                 without data, remove {shown}/member"
            ));
        }
        return Ok(false);
    };
    let marker = marker::read(dir).map_err(|why| unreadable(why.to_string()))?;
    let is_gone = record.marker.is_some() && marker.is_none();
    if has_data {
        let database = Database::open(dir).map_err(unreadable)?;
        let is_same = record.applied_index != 0 && database.applied_index == record.applied_index;
        if is_gone || !is_same {
            let is_restored = database.wal().map_err(unreadable)?.is_restored;
            // Version 0.1.2 has left etcd's files in place for good, so both may have new writes.
            if record.marker.is_none() && !is_restored {
                return Err(format!(
                    "etcd has run on {shown} since this node began to use it. {to_keep}. To take \
                     over etcd's data instead, move everything else away, on every member"
                ));
            }
            return Ok(true);
        }
    }
    if marker.is_some_and(|marker| !record.matches(marker)) {
        return Err(format!(
            "{shown}/member was replaced with a copy, which restores nothing, because Quorate's \
             data is beside it: restore a snapshot, or a copy of the whole data directory. \
             {to_keep}"
        ));
    }
    Ok(is_gone)
}

/// Makes the node follow `member/`, or fails if it would ignore data there. `is_etcd` says that it
/// has etcd's flags.
pub(in crate::startup) fn prepare(dir: &Path, is_etcd: bool) -> Result<(), String> {
    let (shown, has_log, has_data) =
        (dir.display(), dir.join(META_FILE).exists(), has_etcd_data(dir));
    if !has_log && dir.join("snap/db").exists() {
        return Err(format!(
            "{shown} is inside an etcd data directory: use the one that has {DATABASE}"
        ));
    }
    let (is_replaced, database) = (is_replaced(dir)?, dir.join(DATABASE));
    if !is_etcd && has_data && (is_replaced || !has_log) {
        return Err(format!(
            "{shown} is an etcd data directory. Nothing was changed. To take it over, start \
             'kv-server etcd' with etcd's flags. To copy its data, start the cluster with another \
             --data-dir, and run: kv-cli import --from-snapshot {}",
            database.display()
        ));
    }
    if is_replaced && (is_etcd || set_aside::is_unfinished(dir)) {
        let aside = set_aside::run(dir, RECORD).map_err(|why| why.to_string())?;
        let (fate, start) =
            if has_data { ("replaced", "from the new one") } else { ("removed", "without data") };
        warn!(
            "{shown}/member was {fate}, so this node starts {start}. Its previous data is now \
             in {}",
            aside.display()
        );
    } else if is_replaced {
        // A node with native flags has no use for `member/`, and must not miss it later.
        fs::remove_file(dir.join(RECORD))
            .map_err(|why| format!("cannot remove {RECORD}: {why}"))?;
    } else if has_data && has_log && !dir.join(RECORD).exists() {
        // Earlier releases did start here, and may have stored data since.
        warn!("this node does not serve etcd's data in {}", database.display());
    }
    Ok(())
}

/// Marks `member/` as this node's, with etcd's files or with a placeholder for them. A node works
/// without the marker, so a failure is only logged.
pub(crate) fn mark(dir: &Path) {
    let _writing = WRITING.lock().unwrap_or_else(PoisonError::into_inner);
    let marked = if has_etcd_data(dir) {
        Record::read(dir)
            .and_then(|it| it.map_or(Ok(()), |it| marker::renew(dir, it.applied_index)))
    } else {
        leave_placeholder(dir)
    };
    if let Err(why) = marked {
        warn!("cannot mark {}/member, so its removal may go unnoticed: {why}", dir.display());
    }
}

/// Outdates the copies of `member/` that were made while the node ran. An operator may have removed
/// or replaced it already, which the next start must see.
pub(crate) fn mark_stop(dir: &Path) {
    if dir.join(MARKER).exists() && is_replaced(dir) == Ok(false) {
        mark(dir);
    }
}

/// Records that the node takes over the database with this index. [`mark`] follows.
pub(super) fn adopt(dir: &Path, applied_index: u64) -> io::Result<()> {
    Record { applied_index, marker: None }.write(dir)
}

/// Moves etcd's files aside, because a majority has the state now. Neither etcd nor a backup may
/// take them for the current data.
pub(crate) fn retire(dir: &Path) {
    let _writing = WRITING.lock().unwrap_or_else(PoisonError::into_inner);
    if !has_etcd_data(dir) {
        return;
    }
    let (member, retired) = (dir.join("member"), set_aside::numbered(dir, RETIRED));
    let retire = || {
        // After a crash, the node must not take the missing marker for an operator's decision.
        if let Some(record) = Record::read(dir)? {
            Record { marker: None, ..record }.write(dir)?;
        }
        // The directory may be read-only, and then has none.
        let _ = fs::remove_file(dir.join(MARKER));
        durable_fs::rename(&member, &retired)?;
        leave_placeholder(dir)
    };
    match retire() {
        Ok(()) => warn!(
            "etcd's files are outdated from now on, and were moved to {}: remove them when you \
             have a newer snapshot",
            retired.display()
        ),
        Err(why) => error!(
            "cannot replace {} with a placeholder: {why}. Never start etcd on its outdated files",
            member.display()
        ),
    }
}

fn leave_placeholder(dir: &Path) -> io::Result<()> {
    let database = dir.join(DATABASE);
    fs::create_dir_all(dir.join(WAL))?;
    fs::create_dir_all(dir.join("member/snap"))?;
    // etcd would take an empty file for a new database.
    if !fs::metadata(&database).is_ok_and(|it| it.len() > 0) {
        fs::write(&database, PLACEHOLDER)?;
        File::open(&database)?.sync_all()?;
        // The record must not outlast the marker in a power failure.
        durable_fs::sync_directory(dir.join("member"))?;
        durable_fs::sync_directory(dir)?;
    }
    marker::renew(dir, 0)
}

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
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use kv_data_dir::names::{BEFORE_TAKEOVER, ETCD_INDEX, MEMBER};
use kv_data_dir::{Unfinished, next_numbered, set_aside, unfinished};
use log::{error, warn};
use raft_driver::lifecycle::Markers;
use raft_storage::{META_FILE, Tree};

use super::left_behind;
use super::marker::{self, MARKER, Record};
use crate::config::EtcdOptions;
use crate::new_cluster::etcd::{Conversion, DATABASE, Database, SNAP, WAL};
use crate::new_cluster::recover;

/// The content of [`DATABASE`] in place of etcd's. k0s and RKE2 look for etcd's files to see
/// whether a member has started before, and etcd stops at this one instead of starting empty.
const PLACEHOLDER: &str = "This directory belongs to Quorate. etcd cannot use it.\n";

/// Serializes changes of `member/`, because a stop may come while etcd's files are being retired.
static WRITING: Mutex<()> = Mutex::new(());

/// Returns the first bytes of the database.
fn start_of_database(dir: &Path) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    File::open(dir.join(DATABASE))?.take(512).read_to_end(&mut start)?;
    Ok(start)
}

fn has_placeholder(dir: &Path) -> bool {
    start_of_database(dir).is_ok_and(|start| start == PLACEHOLDER.as_bytes())
}

/// Returns true if etcd has stored anything in `dir`, or if its permissions hide that.
pub(crate) fn has_etcd_data(dir: &Path) -> bool {
    let is_there =
        |error: io::Error| !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);

    // A crash of version 0.1.2 may have cut the placeholder short.
    let has_database = start_of_database(dir)
        .map_or_else(is_there, |start| !PLACEHOLDER.as_bytes().starts_with(&start));
    let has_wal = fs::read_dir(dir.join(WAL)).map_or_else(is_there, |mut it| it.next().is_some());

    dir.join(MEMBER).is_dir() && (has_database || (has_wal && !has_placeholder(dir)))
}

/// Returns true if `member/` was removed or replaced, which makes the node's own state obsolete.
/// `wal_dir` is etcd's `--wal-dir`.
///
/// # Errors
///
/// A message for the operator, if the files allow no safe conclusion.
pub(crate) fn is_replaced(dir: &Path, wal_dir: Option<&Path>) -> Result<bool, String> {
    let shown = dir.display();
    let member = dir.join(MEMBER);
    if unfinished(dir) == Some(Unfinished::SetAside) {
        return Ok(true);
    }
    if !dir.is_dir() {
        return Ok(false);
    }

    let to_keep = format!(
        "Nothing was changed. To keep this node's current data, move {shown}/member away and \
         remove {shown}/{ETCD_INDEX}"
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

    // Without a record, this node has never marked `member/`.
    let record = Record::read(dir).map_err(|why| why.to_string())?;
    let has_data = has_etcd_data(dir);
    let Some(record) = record else {
        // A backup of the database alone has no marker, nor has `member/` of version 0.1.2.
        let is_ours = dir.join(MARKER).exists() || has_placeholder(dir);
        if is_ours && !has_data && !dir.join(META_FILE).exists() {
            return Err(format!(
                "{shown}/member comes from a Quorate node, but that node's data, which was beside \
                 it, is missing: copy the whole data directory, or restore a snapshot. To start \
                 without data, remove {shown}/member"
            ));
        }
        return Ok(false);
    };

    let marker = marker::read(dir).map_err(|why| unreadable(why.to_string()))?;
    let is_gone = record.marker().is_some() && marker.is_none();

    // If etcd's files are there, they must be those that this node has taken over.
    if has_data {
        let database = Database::open(dir).map_err(unreadable)?;
        let is_same = record.applied_index != 0 && database.applied_index == record.applied_index;
        if is_gone || !is_same || record.has_other_time(dir) {
            let is_restored = database.with_wal_dir(wal_dir).wal().map_err(unreadable)?.is_restored;
            if record.marker().is_some() || (is_restored && !is_same) {
                return Ok(true);
            }

            // Version 0.1.2 has left etcd's files in place for good, so both sides may have new
            // writes. And all restores have the same index, so only the time tells them apart.
            if !is_same || is_restored {
                return Err(format!(
                    "etcd has run on {shown}, or a snapshot was restored into it, since this node \
                     began to use it. {to_keep}. To take over etcd's data instead, move everything \
                     else away, on every member"
                ));
            }
        }
    }

    let is_copy = match marker.zip(record.marker()) {
        // A crash may have come between the marker and its record.
        Some((marker, last)) => marker.wrapping_sub(last) > 1,
        // Version 0.1.2 has left its placeholder without a marker.
        None => is_gone && has_placeholder(dir),
    };
    if is_copy {
        return Err(format!(
            "{shown}/member was replaced with a copy, which restores nothing, because Quorate's \
             data is beside it: restore a snapshot, or a copy of the whole data directory. \
             {to_keep}. To return to the data from before member/ was last removed or replaced, \
             make the newest {shown}/before-restore-N the data directory, and remove its \
             {ETCD_INDEX}"
        ));
    }
    Ok(is_gone)
}

/// Explains the problem if `member/` is on a volume, and the data directory has none of its own.
/// That suffices for etcd, but a container would lose this node's data.
pub(super) fn misplaced_volume(dir: &Path) -> Option<String> {
    let device = |name: &str| fs::metadata(dir.join(name)).map(|it| it.dev()).ok();
    let own = device(".")?;
    let is_misplaced = device(MEMBER)? != own && device("..")? == own;

    let shown = dir.display();
    is_misplaced.then(|| {
        format!(
            "only {shown}/member is on a volume, but this node keeps its data beside that \
             directory: mount the volume at {shown}, with its present files in a subdirectory \
             member, or mount a second volume there"
        )
    })
}

/// Makes the node follow `member/`, or fails if it would ignore data there.
pub(in crate::startup) fn prepare(
    dir: &Path,
    options: EtcdOptions,
    wal_dir: Option<&Path>,
) -> Result<(), String> {
    prepare_on(&Tree::new(dir), options, wal_dir)
}

/// Like [`prepare`], on a directory whose operations a test can interrupt.
pub(in crate::startup) fn prepare_on(
    tree: &Tree,
    options: EtcdOptions,
    wal_dir: Option<&Path>,
) -> Result<(), String> {
    let dir = tree.path();
    let shown = dir.display();
    let is_etcd = options.etcd_layout;
    let has_log = tree.has(META_FILE);
    let has_data = has_etcd_data(dir);

    if !has_log && dir.join("snap/db").exists() {
        return Err(format!(
            "{shown} is inside an etcd data directory: use the one that has {DATABASE}"
        ));
    }

    let is_replaced = is_replaced(dir, wal_dir)?;
    let database = dir.join(DATABASE);
    if !is_etcd && has_data && (is_replaced || !has_log) {
        return Err(format!(
            "{shown} is an etcd data directory. Nothing was changed. To take it over, start \
             'kv-server etcd' with etcd's flags. To copy its data, start the cluster with another \
             --data-dir, and run: kv-cli import --from-snapshot {}",
            flags::shell_path(&database)
        ));
    }

    if let Some(problem) = misplaced_volume(dir).filter(|_| is_etcd) {
        // An upgrade must not stop a node whose data has survived there so far.
        if !has_log {
            return Err(format!("{problem}. Nothing was changed"));
        }
        warn!("{problem}");
    }

    // Without a log, the takeover cleans up, once it has verified etcd's files.
    if has_log {
        Conversion::clean_up(tree).map_err(|why| why.to_string())?;
    }

    if is_replaced && (is_etcd || unfinished(dir) == Some(Unfinished::SetAside)) {
        let aside = set_aside::move_node(tree).map_err(|why| why.to_string())?;
        let (fate, start) =
            if has_data { ("replaced", "from the new one") } else { ("removed", "without data") };
        warn!(
            "{shown}/member was {fate}, so this node starts {start}. Its previous data is now \
             in {}",
            aside.display()
        );
    } else if is_replaced {
        // A node with native flags has no use for `member/`, and must not miss it later.
        tree.remove_file(ETCD_INDEX).map_err(|why| io::Error::from(why).to_string())?;
    } else if has_data
        && options.force_new_cluster
        && Markers::new(dir).has_joined()
        && recover::has_no_data(dir)
    {
        // The member that has converted its database was lost before it could pass that on.
        set_aside::move_node(tree).map_err(|why| why.to_string())?;
    } else if has_data && has_log && !dir.join(ETCD_INDEX).exists() {
        // Releases before 0.1.2 started beside etcd's data, and may have stored data since.
        warn!("this node does not serve etcd's data in {}", database.display());
    }
    Ok(())
}

/// Marks `member/` as this node's, with etcd's files or with a placeholder for them. A node works
/// without the marker, so a failure is only logged.
pub(crate) fn mark(dir: &Path) {
    let _writing = WRITING.lock().unwrap_or_else(PoisonError::into_inner);
    if let Err(why) = try_to_mark(&Tree::new(dir)) {
        warn!("cannot mark {}/member, so its removal may go unnoticed: {why}", dir.display());
    }
}

pub(in crate::startup) fn try_to_mark(dir: &Tree) -> io::Result<()> {
    if has_etcd_data(dir.path()) {
        let database = Database::open(dir.path()).map_err(io::Error::other)?;
        return marker::renew(dir, database.applied_index);
    }

    let member = dir.create_child(MEMBER)?;
    dir.create_child(WAL)?;
    if !has_placeholder(dir.path()) {
        dir.create_child(SNAP)?;
        // The record must not outlast the marker in a power failure.
        member.sync()?;
        dir.sync()?;
        // etcd would take an empty file for a new database, so the write is atomic.
        dir.replace(DATABASE, PLACEHOLDER)?;
    }

    marker::renew(dir, 0)
}

/// Returns false if an operator has removed or replaced `member/` while the node runs. The next
/// start must see that.
fn is_untouched(dir: &Path) -> bool {
    // etcd's log is needed only to tell in which way the files have changed.
    dir.join(ETCD_INDEX).exists()
        && dir.join(DATABASE).exists()
        && is_replaced(dir, None) == Ok(false)
}

/// Outdates the copies of `member/` that were made while the node ran.
pub(crate) fn mark_stop(dir: &Path) {
    if is_untouched(dir) {
        mark(dir);
    }
}

/// Moves etcd's files aside, because a majority has the state now. Neither etcd nor a backup may
/// take them for the current data.
pub(crate) fn retire(dir: &Path, wal_dir: Option<&Path>) {
    let _writing = WRITING.lock().unwrap_or_else(PoisonError::into_inner);
    if !has_etcd_data(dir) || !is_untouched(dir) {
        return;
    }

    let wal_dir = wal_dir.map_or_else(|| dir.join(WAL), Path::to_owned);
    let warnings = left_behind::warnings(dir, &wal_dir);
    for warning in &warnings {
        warn!("{warning}");
    }

    let also = if warnings.is_empty() { "" } else { ", and have saved what is not taken over" };
    match try_to_retire(&Tree::new(dir)) {
        Ok(retired) => warn!(
            "etcd's files are outdated from now on, and were moved to {}: remove them when you \
             have a newer snapshot{also}",
            retired.display()
        ),
        Err(why) => error!(
            "cannot replace {} with a placeholder: {why}. It is outdated: never start etcd on it",
            dir.join(DATABASE).display()
        ),
    }
}

pub(in crate::startup) fn try_to_retire(dir: &Tree) -> io::Result<PathBuf> {
    // On a full disk, this fails before anything has moved.
    let mut placeholder = dir.atomic_write(DATABASE).begin()?;
    placeholder.write_all(PLACEHOLDER.as_bytes())?;

    let member = dir.child(MEMBER);
    let retired = member.create_child(&next_numbered(&member, BEFORE_TAKEOVER))?;
    let retired_snap = retired.create_child("snap")?;
    // A linked log stays where it is, like that of `--wal-dir`. The undo could not copy a
    // directory over the link.
    let retired_wal =
        if dir.join(WAL).is_symlink() { None } else { Some(retired.create_child("wal")?) };
    member.sync()?;
    retired.sync()?;

    // With a link, there is a database at every moment.
    let snap = dir.child(SNAP);
    snap.link_to("db", &retired_snap).or_else(|_| snap.move_to("db", &retired_snap))?;
    retired_snap.sync()?;
    placeholder.commit()?;

    let staying = [dir.join(DATABASE), dir.join(MARKER)];
    let wal = retired_wal.map(|retired_wal| (dir.child(WAL), retired_wal));
    for (from, to) in [(snap, retired_snap)].into_iter().chain(wal) {
        for name in from.names().unwrap_or_default() {
            if !staying.contains(&from.join(&name)) {
                // The log may be on another disk. Beside the placeholder, it does no harm.
                let _ = from.move_to(&name, &to);
            }
        }
    }

    marker::renew(dir, 0)?;
    Ok(retired.path().to_owned())
}

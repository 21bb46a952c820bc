//! What `kv-server etcd --check-config` reports besides the flags: the obstacles to a takeover.
//!
//! etcd is usually still running, so this writes nothing, takes no lock and opens no port. It does
//! not read the database, whose pages etcd may overwrite at any moment.

use std::path::Path;
use std::{fs, io};

use kv_data_dir::names::MEMBER;
use kv_data_dir::ownership;
use raft_storage::{Disk, FileDisk, META_FILE};
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;
use rustix::process::geteuid;
use units::Size;

use super::{layout, left_behind};
use crate::config::{NodeOptions, Settings};
use crate::new_cluster::etcd::{DATABASE, SNAP, WAL, read_wal};

/// Returns a sentence for each obstacle. A node without etcd's flags has none.
pub fn takeover_warnings(options: &NodeOptions, settings: &Settings) -> Vec<String> {
    if !settings.has_etcd_layout() {
        return Vec::new();
    }

    let mut warnings = options.tls.problems(&settings.client_address, &settings.own_address());
    warnings.extend(examine_files(settings));
    warnings
}

fn examine_files(settings: &Settings) -> Vec<String> {
    let dir = &settings.data_dir;
    let wal_dir = settings.etcd_wal_dir.clone().unwrap_or_else(|| dir.join(WAL));

    // Under `sudo`, the rights of etcd's user count. That user has created this directory.
    let _as_etcd = ownership::act_as_owner(&dir.join(SNAP));
    let mut warnings = Vec::from_iter(missing_permission(dir));
    warnings.extend(layout::misplaced_volume(dir));

    if !layout::has_etcd_data(dir) {
        // A missing permission may hide etcd's files.
        if warnings.is_empty() && !dir.join(META_FILE).exists() {
            warnings.push(format!(
                "{} has no data of etcd, so the node would start empty: for a takeover, check \
                 --data-dir",
                dir.display()
            ));
        }
        return warnings;
    }

    warnings.extend(missing_space(settings));
    // The last file of the log is enough to show that the log is there.
    match read_wal(&wal_dir, u64::MAX) {
        Ok(_) => warnings.extend(left_behind::warnings(dir, &wal_dir)),
        Err(why) => warnings.push(why),
    }
    warnings
}

/// Reports only the outermost path, which usually explains those within it.
fn missing_permission(dir: &Path) -> Option<String> {
    let full = Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK;
    let needs = [
        (dir.to_owned(), full, "write to"),
        (dir.join(MEMBER), full, "write to"),
        (dir.join(SNAP), full, "write to"),
        (dir.join(DATABASE), Access::READ_OK, "read"),
    ];

    needs.into_iter().find_map(|(path, access, verb)| {
        let denial = accessat(CWD, &path, access, AtFlags::EACCESS).err();
        let denial = io::Error::from(denial.filter(|errno| *errno != Errno::NOENT)?);
        Some(format!(
            "user {} cannot {verb} {}: {denial}. Run the node as etcd's user, and give that user \
             the whole data directory",
            geteuid().as_raw(),
            path.display()
        ))
    })
}

fn missing_space(settings: &Settings) -> Option<String> {
    let dir = &settings.data_dir;
    let free_bytes = FileDisk::existing(dir).ok()?.free_bytes()?;

    // etcd's files stay for the undo, so the state and the log need space of their own.
    let database_bytes = fs::metadata(dir.join(DATABASE)).ok()?.len();
    let needed_bytes = database_bytes + settings.log_segment_bytes + settings.log_reserve_bytes;

    (free_bytes < needed_bytes).then(|| {
        const MEBIBYTE: u64 = 1 << 20;
        format!(
            "a takeover needs about {} in {}, but only {} are free: free some space, or compact \
             and defragment etcd",
            Size(needed_bytes.next_multiple_of(MEBIBYTE)),
            dir.display(),
            Size(free_bytes - free_bytes % MEBIBYTE)
        )
    })
}

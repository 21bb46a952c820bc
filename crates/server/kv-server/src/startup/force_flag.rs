//! Records whether a start had `--force-new-cluster`, so that the next one can tell a new request
//! for a recovery from a flag that was left in a manifest.

use std::path::Path;
use std::{fs, io};

use kv_data_dir::names::FORCE_NEW_CLUSTER;
use log::warn;
use raft_lifecycle::PreviousStart;
use raft_storage::Tree;

use crate::config::Settings;
use crate::old_data::recovery::record_of_absence;

const PRESENT: &str = "present\n";

/// Returns what `dir` says about the flag at the previous start.
pub(super) fn previous_start(dir: &Path) -> PreviousStart {
    let record = fs::read_to_string(dir.join(FORCE_NEW_CLUSTER)).ok();
    if record.as_deref() == Some(PRESENT) {
        return PreviousStart::WithFlag;
    }

    match record_of_absence(dir) {
        Some(expected) if record.as_ref() != Some(&expected) => PreviousStart::Unrecorded,
        _ => PreviousStart::WithoutFlag,
    }
}

/// Records the flag of this start. A node must start on a full disk, so a failure is only logged.
pub(super) fn record(settings: &Settings) {
    let dir = &settings.data_dir;
    let record = match (settings.etcd.force_new_cluster, previous_start(dir)) {
        (true, PreviousStart::WithFlag) | (false, PreviousStart::WithoutFlag) => return,
        (true, _) => Some(PRESENT.to_owned()),
        (false, _) => record_of_absence(dir),
    };

    if let Err(error) = store(&Tree::new(dir), record) {
        warn!("cannot record whether this start has --force-new-cluster: {error}");
    }
}

fn store(dir: &Tree, record: Option<String>) -> io::Result<()> {
    let Some(record) = record else {
        dir.remove_file(FORCE_NEW_CLUSTER)?;
        return Ok(dir.sync()?);
    };

    dir.create_directory().map_err(io::Error::other)?;
    Ok(dir.replace(FORCE_NEW_CLUSTER, record)?)
}

/// Warns that the flag is ignored, and names the ways to a second recovery.
pub(super) fn warn_of_leftover(dir: &Path) {
    warn!(
        "ignoring --force-new-cluster as a leftover of an earlier start, because the cluster has \
         other members: remove the flag. If the quorum is lost again, stop this node and run \
         'kv-server recover --data-dir {}', or start it once without the flag and then with it",
        flags::shell_path(dir)
    );
}

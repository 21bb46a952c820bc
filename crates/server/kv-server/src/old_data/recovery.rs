//! A recovery by version 0.2.0, which has not recorded whether a start had `--force-new-cluster`.
//!
//! So the flag counts as a leftover if it may have created the data directory, until a start
//! without the flag is on record.

use std::path::Path;

use kv_node::members::Members;
use raft_storage::FileDisk;

/// Returns the record for a start without the flag. Only a directory that the flag may have made
/// needs one: its log began alone, with the data of another cluster.
pub(crate) fn record_of_absence(dir: &Path) -> Option<String> {
    let disk = FileDisk::existing(dir).ok()?;
    let identity = raft_storage::identity(&disk).ok().flatten()?;
    let first: Members = identity.description.parse().ok()?;
    let is_recovered = first.iter().count() == 1 && first.cluster_id() != identity.cluster_id;

    // That version leaves the file in place during a recovery, but changes the cluster id.
    is_recovered.then(|| format!("absent {:x}\n", identity.cluster_id))
}

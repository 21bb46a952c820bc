//! Opens the state of the node as the content of etcd's snapshot file.

use std::io;
use std::time::Duration;

use etcd_file::StoreContent;
use kv_gateway::OpenSnapshot;
use kv_store::snapshot::Snapshots;

/// Returns the function that waits up to `timeout` for the state file, and takes its snapshot.
pub(super) fn opener(snapshots: Snapshots, timeout: Duration) -> OpenSnapshot {
    Box::new(move |is_wanted| {
        let snapshot = snapshots.take_within(timeout).map_err(io::Error::other)?;
        let late = "the state file is not written in time: the disk is slow or full";
        let snapshot = snapshot.ok_or_else(|| io::Error::new(io::ErrorKind::TimedOut, late))?;

        snapshot.check_complete().map_err(io::Error::other)?;
        Ok(Box::new(StoreContent::new(snapshot, is_wanted)?))
    })
}

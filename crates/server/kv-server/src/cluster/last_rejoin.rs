//! The time at which this node last rejoined its cluster with an empty data directory.
//!
//! A rejoin also hides a volume that was not mounted, so `doctor` and an alert report it. The time
//! is stored in a file, because the mistake outlasts a restart.

use std::fs;
use std::path::Path;

use durable_fs::AtomicWrite;
use kv_data_dir::names::REJOINED;
use log::warn;

use crate::system::unix_millis;

/// Records that the node has just rejoined. A node works without the record, so a failure is only
/// logged.
pub(crate) fn record(dir: &Path) {
    let line = format!("{}\n", unix_millis() / 1000);
    if let Err(error) = AtomicWrite::new(dir.join(REJOINED), 0o600).write(line.as_bytes()) {
        warn!("no alert will report this rejoin: {error}");
    }
}

/// Returns the time in seconds since 1970. An operator dismisses the report by deleting the file.
pub(crate) fn unix_seconds(dir: &Path) -> Option<u64> {
    fs::read_to_string(dir.join(REJOINED)).ok()?.trim_end().parse().ok()
}

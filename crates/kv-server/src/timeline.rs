//! The start of a new timeline: the revision at which a restored or recovered cluster continues.

use std::time::{SystemTime, UNIX_EPOCH};

use kv_proto::{ClusterCommand, Revision};
use kv_store::Store;
use raft_core::NodeId;
use raft_node::seed;

use crate::config::Settings;

/// Returns the command that names the timeline of a restored cluster, if this node is its first
/// leader.
pub(crate) fn begin_timeline(settings: &Settings, store: &Store) -> ClusterCommand {
    // Revisions of the new timeline must be above those of the original cluster and of earlier
    // restores. None of them has made a million revisions a second since it began, so the
    // microseconds since 1970 are above all of theirs. If a wrong clock returns less than the
    // revision in the backup, the new timeline starts at a distance that is worth some days of
    // writes.
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let micros = u64::try_from(since_1970.as_micros()).unwrap_or(0);
    let current = store.revision().get();
    let revision = if micros > current { micros } else { current.saturating_add(1 << 40) };
    ClusterCommand::BeginTimeline {
        id: seed(NodeId::new(settings.node_id)),
        revision: Revision::new(revision),
    }
}

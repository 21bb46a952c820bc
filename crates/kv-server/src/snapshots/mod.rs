//! Snapshots of the store: [`StateFile`] takes them in beside the state, and [`offer`] makes them
//! for other nodes. `raft_node` decides when, and carries them.
//!
//! `outbound` measures the progress of snapshots to other nodes; `members` encodes the members of
//! the cluster, which are stored with the state.

mod members;
mod outbound;

use std::path::PathBuf;
use std::sync::Arc;

use kv_store::snapshot::{self, Restore, Restored, remove_partial};
use kv_store::{Position as StorePosition, Store, StoreError};
use raft_core::{ClusterConfig, Index, Position, SendSnapshot, Snapshot, Term};
use raft_node::{SnapshotError, SnapshotFiles};
use raft_storage::FileDisk;

use crate::config::Members;

pub use members::{read_members, write_members};
pub use outbound::{OutboundSnapshots, Pieces};

/// The files of the store, beside which snapshots of other nodes arrive.
#[derive(Clone, Debug)]
pub struct StateFile {
    /// Their directory.
    pub dir: PathBuf,
    /// The options for opening the store in it.
    pub options: kv_store::Options,
    /// The members of the cluster while the state has none.
    pub bootstrap_members: ClusterConfig,
    /// The members with which this node was started, and their addresses.
    pub started_with: Members,
}

impl StateFile {
    /// Replaces `store`, which has this file, with a snapshot that has arrived.
    ///
    /// # Errors
    ///
    /// If the file cannot be replaced or opened. It is intact, but `store` is gone, so the process
    /// should end.
    pub(crate) fn install(&self, store: &mut Store, received: Received) -> Result<(), StoreError> {
        let Received { restored, members } = received;
        // This waits for its writer, which must not touch the manifest of the new state.
        drop(std::mem::replace(store, Store::new(self.options.limits)));
        restored.put_in_place()?;
        *store = Store::open(&self.dir, &self.options)?;
        // The sender may know the members from its start. A node that joined later does not.
        if store.members().is_empty() && self.bootstrap_members.voters.is_empty() {
            store.adopt_members(&write_members(&members))?;
        }
        Ok(())
    }
}

/// A snapshot of another node that can be installed, and the members of the cluster in it.
#[derive(Debug)]
pub struct Received {
    restored: Restored,
    members: Arc<ClusterConfig>,
}

impl SnapshotFiles for StateFile {
    type Partial = Box<Restore>;
    type Complete = Received;

    fn begin(&self) -> Result<Box<Restore>, SnapshotError> {
        Ok(Box::new(Restore::begin(&self.dir).map_err(why)?))
    }

    fn take(&self, partial: &mut Box<Restore>, piece: &[u8]) -> Result<u64, SnapshotError> {
        partial.take(piece).map_err(why)?;
        Ok(partial.next_piece())
    }

    fn finish(
        &self,
        partial: Box<Restore>,
        announced: &Snapshot,
    ) -> Result<Received, SnapshotError> {
        let restored = partial.finish().map_err(why)?;
        check_arrival(&restored, announced, &self.bootstrap_members)
            .map_err(SnapshotError::Refused)?;
        Ok(Received { restored, members: Arc::clone(&announced.cluster) })
    }

    fn remove_partial(&self) -> Result<(), String> {
        let disk = FileDisk::existing(&self.dir).map_err(|error| error.to_string())?;
        remove_partial(disk).map_err(|error| error.to_string())
    }
}

fn why(error: snapshot::SnapshotError) -> SnapshotError {
    match error {
        snapshot::SnapshotError::NoRoom { file, source } => SnapshotError::NoRoom { file, source },
        other => SnapshotError::Refused(other.to_string()),
    }
}

/// Returns a snapshot for another node: where it ends, and its content. If the state has no
/// members, the snapshot has `bootstrap_members`.
///
/// # Errors
///
/// A sentence, if the store has no file, or its state ends before the position that the core needs.
pub fn offer(
    request: &SendSnapshot,
    store: &Store,
    bootstrap_members: &ClusterConfig,
) -> Result<(Snapshot, snapshot::Snapshot), String> {
    let content = store.snapshot().ok_or("the state is in memory only")?;
    let at = position(content.position());
    if at.index < request.at_least {
        let needed = request.at_least;
        return Err(format!("the state file ends at {at}, but the log starts after {needed}"));
    }
    let cluster = read_members(content.members(), bootstrap_members)?;
    Ok((Snapshot { at, cluster: Arc::new(cluster) }, content))
}

/// Checks that a received snapshot is the one that was announced.
///
/// # Errors
///
/// A sentence with the difference.
pub fn check_arrival(
    restored: &Restored,
    offered: &Snapshot,
    bootstrap_members: &ClusterConfig,
) -> Result<(), String> {
    let at = position(restored.position());
    // A node that joined later has to believe who the members were when the cluster began.
    let must_believe = restored.members().is_empty() && bootstrap_members.voters.is_empty();
    let members = read_members(restored.members(), bootstrap_members)?;
    if at != offered.at || members != *offered.cluster && !must_believe {
        let offered = offered.at;
        return Err(format!("the received snapshot ends at {at}, but was announced as {offered}"));
    }
    Ok(())
}

/// Converts a position of the store into one of the core.
pub fn position(at: StorePosition) -> Position {
    Position::new(Term::new(at.term), Index::new(at.index))
}

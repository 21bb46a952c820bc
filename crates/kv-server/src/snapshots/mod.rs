//! [`StateFile`] receives snapshots beside the state, and `outbound` measures the progress of those
//! to other nodes. `raft_node` decides when, and carries them.

mod outbound;

use std::path::PathBuf;

use kv_node::snapshots::Received;
use kv_store::snapshot::{self, Restore, remove_partial};
use raft_core::{ClusterConfig, Snapshot};
use raft_node::{SnapshotError, SnapshotFiles};
use raft_storage::FileDisk;

pub(crate) use outbound::{OutboundSnapshots, Pieces};

/// The files of the store, beside which snapshots of other nodes arrive.
#[derive(Clone, Debug)]
pub(crate) struct StateFile {
    pub(crate) dir: PathBuf,
    pub(crate) options: kv_store::Options,
    /// The members of the cluster while the state has none.
    pub(crate) bootstrap_members: ClusterConfig,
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
        Received::verify(restored, announced, &self.bootstrap_members)
            .map_err(SnapshotError::Refused)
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

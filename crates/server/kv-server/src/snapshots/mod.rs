//! [`StateFile`] receives snapshots beside the state, and `outbound` limits and measures those to
//! other nodes. `raft-driver` decides when, and carries them.

mod outbound;

use std::path::PathBuf;

use kv_node::snapshots::Received;
use kv_store::snapshot::{self, Restore, remove_partial};
use raft_core::{ClusterConfig, Snapshot};
use raft_driver::{SnapshotError, SnapshotFiles};
use raft_storage::{FileDisk, OpenError};

use crate::config::Settings;

pub(crate) use outbound::{MIN_FLEXIBLE_RATE, OutboundSnapshots, Pieces};

/// The files of the store, beside which snapshots of other nodes arrive.
#[derive(Clone, Debug)]
pub(crate) struct StateFile {
    pub(crate) dir: PathBuf,
    pub(crate) disk: FileDisk,
    pub(crate) options: kv_store::Options,
    /// The members of the cluster while the state has none.
    pub(crate) bootstrap_members: ClusterConfig,
}

impl StateFile {
    pub(crate) fn of(settings: &Settings) -> Result<Self, OpenError> {
        // A running node must not halt for lack of a file descriptor.
        let disk = FileDisk::existing(&settings.data_dir)?;
        disk.wait_for_descriptors();

        Ok(Self {
            dir: settings.data_dir.clone(),
            disk,
            options: kv_store::Options { waits_for_descriptors: true, ..settings.store_options() },
            bootstrap_members: settings.bootstrap_members(),
        })
    }
}

impl SnapshotFiles for StateFile {
    type Partial = Box<Restore>;
    type Complete = Received;

    fn begin(&self) -> Result<Box<Restore>, SnapshotError> {
        Ok(Box::new(Restore::begin_on(self.disk.clone()).map_err(convert_error)?))
    }

    fn take(&self, partial: &mut Box<Restore>, piece: &[u8]) -> Result<u64, SnapshotError> {
        partial.take(piece).map_err(convert_error)?;
        Ok(partial.next_piece())
    }

    fn finish(
        &self,
        partial: Box<Restore>,
        announced: &Snapshot,
    ) -> Result<Received, SnapshotError> {
        let restored = partial.finish().map_err(convert_error)?;
        Received::verify(restored, announced, &self.bootstrap_members)
            .map_err(SnapshotError::Refused)
    }

    fn remove_partial(&self) -> Result<(), String> {
        remove_partial(self.disk.clone()).map_err(|error| error.to_string())
    }
}

fn convert_error(error: snapshot::SnapshotError) -> SnapshotError {
    match error {
        snapshot::SnapshotError::NoSpace { file, source } => SnapshotError::NoRoom { file, source },
        other => SnapshotError::Refused(other.to_string()),
    }
}

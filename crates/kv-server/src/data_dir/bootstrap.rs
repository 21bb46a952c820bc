//! Creates the log for a node of a new cluster that starts with the state of an old one.
//!
//! The log begins at the position of the state, as if all earlier entries had been compacted. All
//! members must begin at the same position, or their logs would not match. So they derive the
//! position, and the id of the cluster, from the same state.

use std::path::Path;

use kv_node::members::Members;
use kv_proto::Revision;
use kv_store::{Position as StorePosition, RESTORED_FEATURE_LEVEL};
use log::warn;
use raft_core::{Entries, HardState, Index, NodeId, PersistId, Position, Term, Write};
use raft_storage::{FileDisk, Log, Options};

use super::OfflineError;
use crate::timeline::{self, Bump};

/// The state with which a new cluster starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClusterOrigin {
    pub(super) at: StorePosition,
    pub(super) state_digest: u64,
    /// The latest known term; at least that of `at`.
    pub(super) term: u64,
}

impl ClusterOrigin {
    /// Returns the id of the new cluster. It differs from that of the old cluster, even with the
    /// same members, so that old nodes cannot connect. `token` distinguishes it from another
    /// cluster with the same state and members.
    pub(super) fn cluster_id(&self, members: &Members, token: &str) -> u64 {
        let Self { at, state_digest, .. } = self;
        // The initial feature level is part of the id. An earlier release may restore other nodes
        // from the same backup, and those could not decode the first entry of this cluster.
        let origin = format!(
            "{members} after {}/{} {state_digest:x} {token} at level {RESTORED_FEATURE_LEVEL}",
            at.term, at.index
        );
        kv_node::members::cluster_id_of(&origin)
    }

    /// Creates an empty log for `node` in `dir`, which begins after the position of the state.
    pub(super) fn create_log(
        &self,
        dir: &Path,
        node: u64,
        members: &Members,
        cluster_id: u64,
    ) -> Result<(), OfflineError> {
        let mut options = Options::new(NodeId::new(node), cluster_id, members.to_string());
        options.background = false;
        let (mut log, _) = Log::open(FileDisk::create(dir)?, &options)?;
        let index = Index::new(self.at.index);
        let start = Position { term: Term::new(self.at.term), index };
        let write = Write {
            id: PersistId::new(1),
            hard_state: HardState { term: Term::new(self.term), ..HardState::default() },
            commit: index,
            reset: (start != Position::ORIGIN).then_some(start),
            entries: Entries::default(),
        };
        Ok(log.append(&[write])?)
    }
}

/// Records in `dir` how far the first revision of the new cluster is above `current`, or warns that
/// this is unknown.
pub(super) fn record_bump(
    dir: &Path,
    bump: Option<Bump>,
    current: Revision,
) -> Result<(), OfflineError> {
    if let (_, Some(warning)) = timeline::first_revision(bump, current) {
        warn!("{warning}");
    }
    let written = bump.map_or(Ok(()), |bump| bump.write(dir));
    written.map_err(|error| OfflineError::io("write to", dir, error))
}

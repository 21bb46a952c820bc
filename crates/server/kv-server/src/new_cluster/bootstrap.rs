//! Creates the log for a node of a new cluster that starts with the state of an old one.
//!
//! The log begins at the position of the state, as if all earlier entries had been compacted. All
//! members must begin at the same position, or their logs would not match. So they derive the
//! position, and the id of the cluster, from the same state.

use kv_node::members::Members;
use kv_proto::Revision;
use kv_store::Position as StorePosition;
use log::warn;
use raft_core::{Entries, HardState, Index, NodeId, PersistId, Position, Term, Write};
use raft_storage::{Log, Options, Tree};

use crate::new_cluster::OfflineError;
use crate::timeline::{self, Bump};

/// The state with which a new cluster starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClusterOrigin {
    pub(crate) at: StorePosition,
    pub(crate) state_digest: u64,
    /// The latest known term; at least that of `at`.
    pub(crate) term: u64,
}

impl ClusterOrigin {
    /// Returns the id of the new cluster. It differs from that of the old cluster, even with the
    /// same members, so that old nodes cannot connect. `token` distinguishes it from another
    /// cluster with the same state and members.
    pub(crate) fn cluster_id(&self, members: &Members, token: &str) -> u64 {
        let Self { at, state_digest, .. } = self;
        // This text is frozen: members may restore the same backup with different releases.
        let origin =
            format!("{members} after {}/{} {state_digest:x} {token} at level 1", at.term, at.index);
        kv_node::members::cluster_id_of(&origin)
    }

    /// Creates an empty log for `node` in `dir`, which begins after the position of the state.
    pub(crate) fn create_log(
        &self,
        dir: &Tree,
        node: u64,
        members: &Members,
        cluster_id: u64,
    ) -> Result<(), OfflineError> {
        let options = log_options(NodeId::new(node), cluster_id, &members.to_string());
        let (mut log, _) = Log::open(dir.clone(), &options)?;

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

/// Returns the options for a log that a procedure opens briefly.
pub(crate) fn log_options(node: NodeId, cluster_id: u64, description: &str) -> Options {
    let options = Options { background: false, ..Options::new(node, cluster_id, description) };
    if cfg!(test) {
        // The crash tests create thousands of logs.
        return Options { segment_bytes: 4096, reserve_bytes: 4096, ..options };
    }
    options
}

/// Records in `dir` how far the first revision of the new cluster is above `current`, or warns that
/// this is unknown.
pub(super) fn record_bump(
    dir: &Tree,
    bump: Option<Bump>,
    current: Revision,
) -> Result<(), OfflineError> {
    if let (_, Some(warning)) = timeline::first_revision(bump, current) {
        warn!("{warning}");
    }

    if let Some(bump) = bump {
        bump.write(dir)?;
    }
    Ok(())
}

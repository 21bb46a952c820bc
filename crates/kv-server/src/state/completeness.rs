//! [`Completeness`]: whether the state of a node may be shown to clients.
//!
//! A stale read may miss the latest writes, but "no keys" from a node that is still being filled
//! makes clients delete their copies. So a node serves stale reads and watches only from a complete
//! state:
//!
//! 1. A node that starts without any state is incomplete until it has caught up with a leader. A
//!    file in the data directory keeps that in mind across restarts.
//! 2. Any other node is complete once it has replayed what its own log knows to be committed. That
//!    needs no quorum.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use kv_store::Store;
use log::warn;
use raft_core::Index;

use crate::replica::{Query, Replica, RequestId};

/// The file that marks a node which has not caught up yet.
const MARKER_FILE: &str = "incomplete";

/// What the state of a node lacks.
#[derive(Debug, Default)]
pub(crate) enum Completeness {
    #[default]
    Complete,
    /// The entries of its own log up to this index.
    Replaying(Index),
    /// What the other nodes have. Contains the data directory.
    CatchingUp(PathBuf),
}

impl Completeness {
    /// Examines a node. If it has to catch up, the replica will send [`Query::CaughtUp`].
    pub(crate) fn at_start(dir: &Path, store: &Store, replica: &mut Replica) -> Self {
        let (raft, applied) = (replica.raft().status(), Index::new(store.applied_index()));
        // Of a damaged log, any part may be left.
        let has_no_state = applied == Index::ZERO && (raft.commit == applied || raft.recovering);
        if has_no_state || dir.join(MARKER_FILE).exists() {
            record(dir, File::create(dir.join(MARKER_FILE)).map(drop));
            replica.query_when_caught_up(RequestId::default(), Query::CaughtUp);
            Self::CatchingUp(dir.to_owned())
        } else if applied < raft.commit {
            Self::Replaying(raft.commit)
        } else {
            Self::Complete
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        matches!(self, Self::Complete)
    }

    /// Returns true if a state that ends at `applied` is all that was missing.
    pub(crate) fn is_replayed(&self, applied: Index) -> bool {
        matches!(self, Self::Replaying(end) if *end <= applied)
    }

    /// Notes that the state is complete from now on.
    pub(crate) fn finish(&mut self) {
        if let Self::CatchingUp(dir) = std::mem::take(self) {
            record(&dir, fs::remove_file(dir.join(MARKER_FILE)));
        }
    }
}

/// Makes a change of the marker durable. A failure matters only after a restart, so the node
/// continues.
fn record(dir: &Path, changed: io::Result<()>) {
    if let Err(error) = changed.and_then(|()| durable_fs::sync_directory(dir)) {
        warn!("cannot update {}: {error}", dir.join(MARKER_FILE).display());
    }
}

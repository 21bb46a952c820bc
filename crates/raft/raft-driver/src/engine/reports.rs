//! [`Reports`]: what the event loop was told of the state.

use raft_core::Index;

use crate::replica::ClusterVersion;

/// Tracks what the event loop has been told about the state. Progress is reported in steps, not for
/// every entry.
#[derive(Clone, Copy, Debug)]
pub struct Reports {
    stored: Index,
    version: ClusterVersion,
}

impl Reports {
    /// Creates a tracker for a state whose version the event loop already knows.
    pub fn new(version: ClusterVersion) -> Self {
        Self { stored: Index::ZERO, version }
    }

    /// Returns the durable index if it has grown by at least `step` since the last returned one.
    pub fn newly_stored(&mut self, stored: Index, step: u64) -> Option<Index> {
        if stored.get() - self.stored.get() < step {
            return None;
        }

        self.stored = stored;
        Some(stored)
    }

    /// Returns the version of the cluster if it differs from the last returned one.
    pub fn changed_version(&mut self, version: ClusterVersion) -> Option<ClusterVersion> {
        if version == self.version {
            return None;
        }

        self.version = version;
        Some(version)
    }

    /// Records that a snapshot replaced the state, and that the event loop knows its last index.
    pub fn replaced(&mut self, stored: Index) {
        self.stored = stored;
    }
}

//! [`MemoryLimit`]: how much memory the state may take, on this node and in its cluster.
//!
//! Every node holds all keys, so the smallest running voter decides. Members announce their limits
//! in the log. A learner or a stopped voter does not count, since the cluster is working without
//! it. The state may therefore outgrow such a member, which then needs more memory to start.
//!
//! A voter's limit is lifted about ten seconds after it stops, or fifteen after it hangs. Each
//! further member that hangs adds ten seconds. The limit applies again about ten seconds after the
//! voter returns.

use kv_store::Store;

use super::running_members::RunningMembers;

/// What a node needs besides its state while it is busy or catching up: buffers for the log, the
/// store and the network.
const OTHER_BYTES: u64 = 128 << 20;

/// A limit enters the log when the state has reached 1/16 of it.
const ANNOUNCED_PART: u64 = 16;

#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryLimit {
    own: u64,
    bytes: u64,
}

/// Returns the limit for the state of a node with this much memory. It leaves enough to delete
/// every key, which takes another quarter.
pub(crate) fn state_memory_bytes(node_bytes: u64) -> u64 {
    (node_bytes.saturating_sub(OTHER_BYTES) / 3 * 2).max(node_bytes / 4)
}

impl MemoryLimit {
    pub(crate) fn new(own: u64, bytes: Option<u64>) -> Self {
        Self { own, bytes: bytes.unwrap_or(u64::MAX) }
    }

    /// Sets this node's limit. Returns whether it has changed.
    pub(crate) fn resize(&mut self, bytes: u64) -> bool {
        std::mem::replace(&mut self.bytes, bytes) != bytes
    }

    /// Returns the running voter with the lowest known limit, and that limit.
    pub(crate) fn of_cluster(
        self,
        store: &Store,
        voters: &[u64],
        running: &RunningMembers,
    ) -> (u64, u64) {
        let mut limits = store.memory_limits();
        limits.retain(|id, _| running.contains(*id));
        limits.insert(self.own, self.bytes);
        limits.retain(|id, _| voters.contains(id));

        limits.into_iter().min_by_key(|(_, bytes)| *bytes).unwrap_or((self.own, u64::MAX))
    }

    /// Returns this node's limit if the cluster has another, or has none and may soon need it.
    pub(crate) fn unannounced(self, store: &Store) -> Option<u64> {
        let is_due = match store.memory_limits().get(&self.own) {
            Some(announced) => *announced != self.bytes,
            None => store.memory_bytes() >= self.bytes / ANNOUNCED_PART,
        };
        is_due.then_some(self.bytes)
    }
}

#[cfg(test)]
mod tests {
    use kv_proto::{ClusterCommand, FEATURE_LEVEL, Limits};
    use kv_store::Position;

    use super::*;

    #[test]
    fn the_smallest_running_voter_counts_and_a_changed_limit_is_announced() {
        let mut store = Store::new(Limits::default());
        let limit = |member, bytes| ClusterCommand::LimitMemory { member, bytes };
        let raise = ClusterCommand::RaiseFeatureLevel(FEATURE_LEVEL);
        for (index, command) in (1..).zip([raise, limit(1, 50), limit(2, 700), limit(4, 100)]) {
            let mut bytes = Vec::new();
            command.encode(&mut bytes).unwrap();
            store.apply(Position { term: 1, index }, &bytes).unwrap().result.unwrap();
        }
        let own = MemoryLimit::new(1, Some(900));
        let running = RunningMembers::default();
        running.observe(raft_core::Time::ZERO, &[(2, true), (3, true), (4, false)].into());
        assert_eq!(own.of_cluster(&store, &[1, 2, 3, 4], &running), (2, 700));
        assert_eq!(own.of_cluster(&store, &[1, 3], &running), (1, 900));
        assert_eq!(own.unannounced(&store), Some(900));
        assert_eq!(MemoryLimit::new(2, Some(700)).unannounced(&store), None);
        assert_eq!(MemoryLimit::new(3, Some(900)).unannounced(&store), None, "it has ample");
    }
}

//! [`RejoinFilter`]: makes a member that has lost its database wait for a snapshot.
//!
//! The log lacks the data with which a database began, so replaying it would leave that data out.
//! But a late founder has the data and needs the log: see `first_state`. So the first entry is
//! compacted only when a member rejoins:
//!
//! 1. The member reports its empty log to the leader, as every recovering node does repeatedly.
//! 2. The leader then compacts its first entry, which makes the core send a snapshot.
//! 3. The member ignores the beginning of the log, which the leader may have sent before that.
//!
//! A leader of a release up to 0.1.3 skips step 2. Its log is accepted, or the member would wait
//! for ever.
//!
//! A leader that has committed nothing cannot compact either. In both cases, the member replays the
//! log, and only compares its first state.
//!
//! Compacting at the bootstrap would be simpler. But every initial member that starts a moment late
//! would need a snapshot, and would have to reject it if equal databases have different bytes.

use std::collections::BTreeSet;

use raft_core::{Body, Index, Message, NodeId, Position, Raft};

use super::levels::{WRITERS, covers};

#[derive(Debug, Default)]
pub(super) struct RejoinFilter {
    /// The peers that run version 0.1.3 of this crate, or an earlier one.
    old_peers: BTreeSet<NodeId>,
    /// Whether a peer has reported that it lost its whole log.
    pub(super) is_snapshot_awaited: bool,
}

impl RejoinFilter {
    pub(super) fn on_introduced(&mut self, peer: NodeId, feature_level: u32) {
        if covers(feature_level, WRITERS) {
            self.old_peers.remove(&peer);
        } else {
            self.old_peers.insert(peer);
        }
    }

    /// Returns false if the core must not see this message.
    pub(super) fn admits(&mut self, message: &Message, raft: &Raft) -> bool {
        match message.body {
            Body::Recover { last: Position::ORIGIN, .. } => {
                self.is_snapshot_awaited = true;
                true
            }
            // A leader that has committed nothing has no snapshot, and may need this node's
            // acknowledgement to get one.
            Body::Append { prev: Position::ORIGIN, commit, .. } if commit > Index::ZERO => {
                let is_rejoining = raft.last() == Position::ORIGIN && raft.status().recovering;
                !is_rejoining || self.old_peers.contains(&message.from)
            }
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Boot, ClusterConfig, Config, Entries, Term, Time};

    use super::*;

    fn admits_first_entries(recovering: bool, leader_level: u32, commit: u64) -> bool {
        let [from, to] = [1, 2].map(NodeId::new);
        let mut boot = Boot::new(ClusterConfig::of_voters([from, to]));
        boot.hard_state.recovering = recovering;
        let raft = Raft::restore(Config::new(to), boot, Time::ZERO).unwrap();

        let mut filter = RejoinFilter::default();
        filter.on_introduced(from, leader_level);
        let commit = Index::new(commit);
        let body = Body::Append { prev: Position::ORIGIN, entries: Entries::empty(), commit };
        filter.admits(&Message { from, to, term: Term::new(1), body }, &raft)
    }

    #[test]
    fn a_rejoining_member_ignores_the_log_only_if_a_snapshot_will_come() {
        assert!(!admits_first_entries(true, WRITERS, 5));
        assert!(admits_first_entries(false, WRITERS, 5), "a late founder");
        assert!(admits_first_entries(true, 7002, 5), "an earlier release leads");
        assert!(admits_first_entries(true, WRITERS, 0), "nothing is committed");
    }
}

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
//! A leader that has committed nothing cannot compact. The member then replays the log, and only
//! compares its first state.
//!
//! Compacting at the bootstrap would be simpler. But every initial member that starts a moment late
//! would need a snapshot, and would have to reject it if equal databases have different bytes.

use raft_core::{Body, Index, Message, Position, Raft};

#[derive(Debug, Default)]
pub(super) struct RejoinFilter {
    /// Whether a peer has reported that it lost its whole log.
    pub(super) is_snapshot_awaited: bool,
}

impl RejoinFilter {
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
                !is_rejoining
            }
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Boot, ClusterConfig, Config, Entries, NodeId, Term, Time};

    use super::*;

    fn admits_first_entries(recovering: bool, commit: u64) -> bool {
        let [from, to] = [1, 2].map(NodeId::new);
        let mut boot = Boot::new(ClusterConfig::of_voters([from, to]));
        boot.hard_state.recovering = recovering;
        let raft = Raft::restore(Config::new(to), boot, Time::ZERO).unwrap();

        let mut filter = RejoinFilter::default();
        let commit = Index::new(commit);
        let body = Body::Append { prev: Position::ORIGIN, entries: Entries::empty(), commit };
        filter.admits(&Message { from, to, term: Term::new(1), body }, &raft)
    }

    #[test]
    fn a_rejoining_member_ignores_the_log_only_if_a_snapshot_will_come() {
        assert!(!admits_first_entries(true, 5));
        assert!(admits_first_entries(false, 5), "a late founder");
        assert!(admits_first_entries(true, 0), "nothing is committed");
    }
}

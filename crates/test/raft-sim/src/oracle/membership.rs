//! What must hold of each change of the members, at the moment when its entry is made (paper §6,
//! thesis §4.1 to §4.3).
//!
//! 1. It is one step: one voter more or less, or into a joint configuration with the old voters
//!    outgoing, or out of that with the same voters. So the majorities before and after overlap.
//! 2. The configuration before it is committed.
//! 3. A node that becomes a voter has every entry that was committed before.
//! 4. An entry of its own term is committed; or it leaves a joint configuration, where all leaders
//!    would make the same one.

use std::sync::Arc;

use raft_core::{ClusterConfig, Index, NodeId, Position};

use super::Oracle;
use crate::node::{Node, index_of};
use crate::violation::{Checked, check};

/// A membership change: the entry at `at` replaces `old`, which is stored at `old_at`, with `new`.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) at: Position,
    pub(super) old_at: Index,
    pub(super) old: Arc<ClusterConfig>,
    pub(super) new: Arc<ClusterConfig>,
}

impl Oracle {
    /// Checks rules 1, 2 and 4. This runs after the leader's step, because a single step may commit
    /// the previous change and append this one.
    pub(super) fn check_change(&self, change: &Change) -> Checked {
        let Change { at, old_at, old, new } = change;
        check(
            is_one_step(old, new),
            "majorities overlap from one configuration to the next",
            || format!("{at} goes from {old:?} to {new:?}"),
        )?;
        check(
            *old_at <= self.commit(),
            "a change waits until the one before is committed",
            || format!("{at} changes what {old_at} says, and {} is committed", self.commit()),
        )?;

        let has_committed = old.outgoing.is_some() || self.ledger.has_committed_in(at.term);
        check(has_committed, "a change waits for a commit in its own term", || {
            format!("{at} is made, and nothing of that term is committed")
        })
    }

    /// Checks rule 3: a node has caught up before it becomes a voter.
    pub(super) fn check_promoted(&self, nodes: &[Node], leader: &Node, change: &Change) -> Checked {
        let Some(committed) = self.committed(leader.seen.commit) else { return Ok(()) };
        let mut promoted = change.new.voters.iter().filter(|id| !change.old.is_voter(**id));
        let has_caught_up = |id: &NodeId| {
            let node = &nodes[index_of(*id)];
            node.has_durably(committed) || node.is_recovering()
        };
        check(promoted.all(has_caught_up), "who is given a vote has caught up", || {
            format!("{change:?} when {committed} was committed")
        })
    }

    /// The members as of the last committed change, and where that is.
    pub(crate) fn cluster(&self) -> (Index, &Arc<ClusterConfig>) {
        (self.cluster.0, &self.cluster.1)
    }

    /// Every configuration that may be in force on some node, now or later: the committed one, and
    /// those that may still be committed. An uncommitted entry whose term is older than that of the
    /// last committed entry never will be.
    pub(crate) fn possible_clusters(&self) -> Vec<&ClusterConfig> {
        let latest = self.ledger.committed().last().copied().unwrap_or_default();
        let open = self.ledger.configs().filter(|(at, _)| *at > latest);
        std::iter::once(&*self.cluster.1).chain(open.map(|(_, cluster)| cluster)).collect()
    }
}

/// Returns whether `is_in` selects a majority of the voters, and of the outgoing voters if any.
pub(crate) fn is_quorum(cluster: &ClusterConfig, is_in: impl Fn(NodeId) -> bool) -> bool {
    let mut voter_sets = std::iter::once(&cluster.voters).chain(&cluster.outgoing);
    voter_sets.all(|voters| {
        let selected = voters.iter().filter(|id| is_in(**id)).count();
        2 * selected > voters.len()
    })
}

fn is_one_step(old: &ClusterConfig, new: &ClusterConfig) -> bool {
    match (&old.outgoing, &new.outgoing) {
        (None, None) => old.voters.symmetric_difference(&new.voters).count() <= 1,
        (None, Some(outgoing)) => *outgoing == old.voters,
        (Some(_), None) => old.voters == new.voters,
        (Some(_), Some(_)) => false,
    }
}

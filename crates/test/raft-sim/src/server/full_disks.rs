//! The one case in which full disks may stop reads (`docs/internals/design/storage.md`, "Nodes
//! survive a full disk").
//!
//! A leader confirms no read until a majority has stored its log up to its own first entry. If the
//! commands of earlier terms before that entry exceed what the full followers accept, reads wait
//! until there is space. No read is wrong because of it.
//!
//! A follower with a full disk still accepts a limited number of bytes of commands: its *budget*.
//! When a simulated cluster does not serve in time, `recovery` asks this module whether the budgets
//! explain the delay. If they do not, the run fails.

use raft_core::{Entries, Index, NodeId, Payload, Position, Raft};

use super::world::World;
use crate::node::index_of;
use crate::oracle::is_quorum;

impl World {
    /// Records the size of the commands that a node writes.
    pub(super) fn note_commands(&mut self, entries: &Entries) {
        let commands = entries.iter().filter(|it| matches!(it.payload, Payload::Command(_)));
        self.command_bytes.extend(commands.map(|entry| (entry.at, entry.size_bytes())));
    }

    /// Whether the leader cannot commit its first entry, because no majority has the space or the
    /// budget for the commands before it.
    pub(super) fn is_leader_beyond_budgets(&self) -> bool {
        let leader = self.leader().and_then(|node_index| self.nodes[node_index].process.as_ref());
        let Some(raft) = leader.map(|process| process.replica.raft()) else { return false };
        let can_store =
            |id: NodeId| id == raft.status().id || self.accepts(id, self.lacking_bytes(raft, id));
        !is_quorum(raft.cluster(), can_store)
    }

    /// The size of the leader's commands of earlier terms that are not in this follower's log.
    ///
    /// This inspects the follower itself. By the leader's record of its progress, a faulty follower
    /// that ignores all appends could seem to lack space, and the bug would go unnoticed.
    fn lacking_bytes(&self, leader: &Raft, id: NodeId) -> usize {
        let Some(process) = &self.nodes[index_of(id)].process else { return 0 };
        let follower = process.replica.raft();
        let committed = follower.status().commit;

        let holds = |raft: &Raft, entry: &Position| raft.term_at(entry.index) == Some(entry.term);
        let earlier = self.command_bytes.range(..Position::new(leader.term(), Index::ZERO));
        let lacking = earlier.filter(|(entry, _)| {
            entry.index > committed && holds(leader, entry) && !holds(follower, entry)
        });
        lacking.map(|(_, bytes)| bytes).sum()
    }

    /// Whether this follower has to accept `bytes` more bytes of commands of earlier terms.
    fn accepts(&self, id: NodeId, bytes: usize) -> bool {
        let process = self.nodes[index_of(id)].process.as_ref();
        let left =
            process.and_then(|it| it.space.earlier_bytes_left(self.plan.sizes.full_disk_budget));
        left.is_none_or(|left| bytes <= left)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kv_proto::LeaseChange;

    use super::*;
    use crate::faults::Faults;
    use crate::network::Links;
    use crate::server::request::{Change, ClientRequest};
    use crate::server::{Plan, Tally};
    use crate::violation::Violation;

    const EXCUSED: &str = "leaders whose log no majority had space for";

    /// A leader accepts `puts` puts while it is cut off, and is elected again. Then all disks are
    /// full, and the cluster has to recover.
    fn recover_with_uncommitted(puts: usize) -> Result<Tally, Violation> {
        let mut plan = Plan { nodes: 3, spares: 0, left_full: 3, ..Plan::draw(0) };
        plan.faults = Faults::NONE;
        plan.levels.clear();
        plan.changes_settings = false;
        plan.sizes.quota_bytes = u64::MAX;
        plan.sizes.segment_bytes = 16 << 10;
        plan.sizes.limits.max_uncommitted_bytes = 512 << 10;

        let mut world = World::new(&plan, false);
        let second = Duration::from_secs(1);
        (0..3).try_for_each(|at| world.start(at))?;
        world.run_for(second)?;
        let leader = world.leader().expect("nothing prevents an election");

        let all = Links::between(|_| true, |_| true);
        world.network.cut(all);
        let put = Change::Put { key: 0, value_bytes: 3000, lease: LeaseChange::Detach };
        for _ in 0..puts {
            world.request_from(leader, ClientRequest::Write(put), second)?;
        }
        while world.leader().is_some() {
            world.handle_next_event()?;
        }

        // The others cannot reach each other, so neither of them is elected.
        world.network.heal(all);
        world.network.cut(Links::between(|from| from != leader, |to| to != leader));
        while world.leader().is_none() {
            world.handle_next_event()?;
        }

        world.begin_recovery()?;
        assert!(!world.is_leader_beyond_budgets(), "the followers still have space");
        while !world.handle_next_event()? {}
        Ok(world.tally)
    }

    #[test]
    fn reads_may_wait_for_space_if_no_majority_can_store_the_log_of_a_new_leader() {
        assert_eq!(recover_with_uncommitted(150).unwrap().count(EXCUSED), 1);
    }

    #[test]
    fn reads_must_succeed_if_that_log_fits() {
        assert_eq!(recover_with_uncommitted(4).unwrap().count(EXCUSED), 0);
    }
}

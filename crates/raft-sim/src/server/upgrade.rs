//! A simulated rolling upgrade: some initial members begin with a release of a lower feature level,
//! and are restarted with the current one, one after the other.
//!
//! The cluster's level must never be above that of a member, and must have risen in the end.

use std::time::Duration;

use kv_proto::FEATURE_LEVEL;

use super::ledger::LevelRise;
use super::node::End;
use super::schedule::ScheduledEvent;
use super::world::World;
use crate::violation::{Checked, check};

impl World {
    /// Upgrades the next node, and schedules the upgrade of the one after it.
    pub(super) fn upgrade_next(&mut self) -> Checked {
        let Some(at) = self.nodes.iter().position(|it| it.level < FEATURE_LEVEL) else {
            return Ok(());
        };

        let pause = self.operator.around(self.plan.span / 6);
        self.schedule_after(pause, ScheduledEvent::Upgrade);
        self.upgrade(at)?;
        self.start(at)
    }

    /// Kills a node of a lower feature level. Its next start has the current level.
    pub(super) fn upgrade(&mut self, node_index: usize) -> Checked {
        if self.nodes[node_index].level == FEATURE_LEVEL {
            return Ok(());
        }

        self.note(|| format!("node {} is upgraded", node_index + 1));
        self.nodes[node_index].level = FEATURE_LEVEL;
        self.end(node_index, End::Kill)
    }

    /// Checks a rise of the level, if there was one since the last call.
    pub(super) fn check_level(&mut self) -> Checked {
        let Some(LevelRise { level, is_bootstrap }) = self.ledger.take_rise() else {
            return Ok(());
        };
        if !is_bootstrap {
            self.tally.reach("feature levels raised");
        }

        let members = self.ledger.members(&self.plan);
        let mut older = self.nodes.iter().filter(|it| members.is_member(it.id) && it.level < level);
        let Some(older) = older.next().map(|node| node.id) else { return Ok(()) };
        // A new cluster does not wait for an initial member that it has not met. That member must
        // then be upgraded.
        check(is_bootstrap, "the feature level is one that every member supports", || {
            format!("it rises to {level} beside {older}")
        })?;

        for at in 0..self.nodes.len() {
            self.upgrade(at)?;
        }
        for at in 0..self.nodes.len() {
            self.schedule_start(at, Duration::ZERO);
        }
        Ok(())
    }
}

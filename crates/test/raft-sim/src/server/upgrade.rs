//! A simulated rolling upgrade: some initial members begin with an older release, and are restarted
//! with the current one, one after the other. There are two kinds:
//!
//! - To the floor. The older release announces the floor, but as a leader it keeps the cluster at a
//!   lower level. The first leader of the current release raises it.
//! - To the next level. No release has a level above the floor, so the plan lowers the floor below
//!   the level of standbys or of quotas. The older release lacks that level.
//!
//! The cluster's level must never be above one that a member announces, or above what a command
//! needs. It must have reached the floor in the end.

use std::time::Duration;

use kv_proto::FEATURE_LEVEL;

use super::ledger::LevelRise;
use super::node::{End, Node};
use super::schedule::ScheduledEvent;
use super::world::World;
use crate::violation::{Checked, check};

impl World {
    /// The handshake admits no peer below the floor, so every release announces at least that.
    pub(super) fn announced_level(&self, node: &Node) -> u32 {
        node.level.max(self.plan.floor)
    }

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
            let rule = "the feature level rises no further than a command needs";
            check(level <= self.plan.floor + 1, rule, || format!("it rises to {level}"))?;
        }

        let members = self.ledger.members(&self.plan);
        let is_older = |it: &&Node| members.is_member(it.id) && self.announced_level(it) < level;
        let Some(older) = self.nodes.iter().find(is_older).map(|it| it.id) else { return Ok(()) };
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

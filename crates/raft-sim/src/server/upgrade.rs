//! A rolling upgrade: some initial members begin with a release of a lower feature level, and are
//! restarted with the current one, one after the other.
//!
//! The cluster's level must never be above that of a member, and must have risen in the end.

use std::time::Duration;

use kv_proto::FEATURE_LEVEL;

use super::node::End;
use super::schedule::ScheduledEvent;
use super::world::World;
use crate::violation::{Checked, check};

impl World {
    /// Upgrades the next node, and comes back for the one after it.
    pub(super) fn upgrade_next(&mut self) -> Checked {
        let Some(at) = self.nodes.iter().position(|it| it.level < FEATURE_LEVEL) else {
            return Ok(());
        };
        let pause = self.operator.around(self.plan.span / 6);
        self.schedule_after(pause, ScheduledEvent::Upgrade);
        self.upgrade(at)?;
        self.start(at)
    }

    /// Ends the process of an older release. The next one is of the current release.
    pub(super) fn upgrade(&mut self, at: usize) -> Checked {
        if self.nodes[at].level == FEATURE_LEVEL {
            return Ok(());
        }
        self.note(|| format!("node {} is upgraded", at + 1));
        self.nodes[at].level = FEATURE_LEVEL;
        self.end(at, End::Kill)
    }

    /// Checks a rise of the level, if there was one since the last call.
    pub(super) fn check_level(&mut self) -> Checked {
        let Some((level, is_bootstrap)) = self.ledger.take_rise() else { return Ok(()) };
        if !is_bootstrap {
            self.tally.reach("feature levels raised");
        }

        let members = self.ledger.members(&self.plan);
        let mut older = self.nodes.iter().filter(|it| members.is_member(it.id) && it.level < level);
        let Some(older) = older.next().map(|node| node.id) else { return Ok(()) };
        // A new cluster does not wait for a founder that it has not met, which must upgrade then.
        check(is_bootstrap, "the feature level is one that every member supports", || {
            format!("it rises to {level} beside {older}")
        })?;

        (0..self.nodes.len()).try_for_each(|at| self.upgrade(at))?;
        for at in 0..self.nodes.len() {
            self.schedule_after(
                Duration::ZERO,
                ScheduledEvent::FaultEnd(super::faults::FaultEnd::Start(at)),
            );
        }
        Ok(())
    }
}

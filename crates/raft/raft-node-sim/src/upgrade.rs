//! A rolling upgrade: nodes restart with the other version of the program, in both directions,
//! until all run the new one.

use std::time::Duration;

use crate::cluster::{Cluster, SimEvent};
use crate::node::{Crash, Duty};
use crate::parts::violation::{Checked, Violation};

/// The indexes of the versions in [`Cluster::programs`].
pub(crate) const OLD: usize = 0;
const NEW: usize = 1;

/// The mean time between two restarts.
const PAUSE: Duration = Duration::from_millis(300);

const ROLLBACKS_PER_MILLE: u64 = 300;

impl Cluster<'_> {
    /// Returns true if a node may run the old one of two versions.
    pub(crate) fn is_upgrading(&self) -> bool {
        self.oldest_program + 1 < self.programs.len()
    }

    /// Schedules the next restart.
    pub(crate) fn schedule_upgrade(&mut self) {
        if self.is_upgrading() {
            let pause = self.rng.around(PAUSE);
            self.schedule_after(pause, SimEvent::Upgrade);
        }
    }

    /// Restarts a node with the other version.
    pub(crate) fn upgrade(&mut self) -> Checked {
        let node_index = self.rng.place(self.nodes.len());
        let rolls_back = !self.is_calm() && self.rng.chance(ROLLBACKS_PER_MILLE);
        let program = if rolls_back { OLD } else { NEW };

        if self.nodes[node_index].program != program {
            let version = self.programs[program].version;
            self.note(|| format!("node {} restarts with version {version}", node_index + 1));
            self.reached.reach(if rolls_back { "nodes rolled back" } else { "nodes upgraded" });
            self.end(node_index, Crash::Kill)?;
            self.nodes[node_index].program = program;
            self.start(node_index)?;
        }

        if self.nodes.iter().all(|node| node.program == NEW || node.duty == Duty::Removed) {
            self.note(|| "the upgrade is complete".to_owned());
            self.oldest_program = NEW;
            self.ledger.retire(OLD);
        }
        self.schedule_upgrade();
        Ok(())
    }

    /// Returns whether a leader would accept this command from a node, as `raft-node` decides it.
    pub(crate) fn accepts(&mut self, node_index: usize, command: &[u8]) -> Result<bool, Violation> {
        if !self.is_upgrading() {
            return Ok(true);
        }

        let program = &self.programs[self.nodes[node_index].program];
        let required_version = (program.required_version)(command).min(program.version);
        if required_version > self.programs[OLD].version {
            self.reached.reach("commands rejected until the upgrade");
            return Ok(false);
        }

        (program.check_readable)(command).map_err(|why| Violation {
            rule: "both versions read all of a command that is accepted during an upgrade",
            detail: format!(
                "the other version cannot apply \"{}\" of node {}: {why}. Increase `VERSION`, \
                 return it from `required_version` for what is new, and keep what is old",
                command.escape_ascii(),
                node_index + 1
            ),
        })?;
        Ok(true)
    }
}

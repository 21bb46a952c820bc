//! The last part of a run: the healed nodes have to make progress on slow hardware.

use std::time::Duration;

use raft_core::{Term, Time};
use raft_node_sim::parts::conditions::{Conditions, SlowCluster};

use crate::coverage::Mark;
use crate::nemesis::Stop;
use crate::queue::Event;
use crate::storage::End;
use crate::violation::{Checked, Violation};
use crate::world::World;

impl World {
    /// Returns the healed node that leads the latest term, even if its process is paused.
    fn healed_leader(&self) -> Option<usize> {
        let healed = (0..self.nodes.len()).filter(|node_index| !self.is_given_up(*node_index));
        let leaders = healed.filter(|node_index| self.nodes[*node_index].seen.leads);
        leaders.max_by_key(|node_index| self.nodes[*node_index].seen.led)
    }
}

impl SlowCluster for World {
    fn now(&self) -> Time {
        self.now
    }

    fn leader_term(&self) -> Option<Term> {
        self.healed_leader().map(|leader| self.nodes[leader].seen.led)
    }

    fn slow_down(&mut self, conditions: Conditions) {
        self.trace.note(self.now, || format!("from now on: {conditions:?}"));
        self.coverage.reach(Mark::SlowHardware);

        self.network.slow_down(conditions);
        for node in &mut self.nodes {
            node.storage.slow_down(conditions);
        }
    }

    fn kill_leader(&mut self, downtime: Duration) -> Checked {
        let Some(leader) = self.healed_leader() else { return Ok(()) };

        // The other nodes learn of a kill immediately, and of a power loss only by their timeouts.
        let end = if self.scenario.seed.is_multiple_of(2) { End::Kill } else { End::PowerLoss };
        self.stop(leader, Stop { end, lasts: downtime })
    }

    fn pause_leader(&mut self, duration: Duration) {
        if let Some(leader) = self.healed_leader() {
            self.pause(leader);
            self.queue.push(self.now + duration, Event::Resume(leader));
        }
    }

    fn start_probe(&mut self) {
        self.probe_again();
    }

    fn advance(&mut self) -> Result<bool, Violation> {
        self.step()?;
        Ok(self.has_recovered())
    }
}

//! The last part of a run: the cluster has to make progress on slow hardware.

use std::time::Duration;

use raft_core::{Term, Time};

use crate::cluster::{Cluster, SimEvent};
use crate::faults::FaultEnd;
use crate::node::Crash;
use crate::parts::conditions::{Conditions, SlowCluster};
use crate::parts::violation::{Checked, Violation};

impl SlowCluster for Cluster<'_> {
    fn now(&self) -> Time {
        self.now
    }

    fn leader_term(&self) -> Option<Term> {
        let process = self.nodes[self.leader()?].process.as_ref()?;
        Some(process.replica.raft().term())
    }

    fn slow_down(&mut self, conditions: Conditions) {
        self.note(|| format!("from now on: {conditions:?}"));
        self.network.slow_down(conditions);
        self.conditions = Some(conditions);
    }

    fn kill_leader(&mut self, downtime: Duration) -> Checked {
        let Some(leader) = self.leader() else { return Ok(()) };
        self.schedule_after(downtime, SimEvent::FaultEnd(FaultEnd::Start(leader)));
        self.end(leader, Crash::Kill)
    }

    fn pause_leader(&mut self, duration: Duration) {
        self.pause = self.leader().map(|leader| (leader, self.now + duration));
    }

    fn start_probe(&mut self) {
        self.served[0] = false;
        self.schedule_request(0);
    }

    fn advance(&mut self) -> Result<bool, Violation> {
        self.step()?;
        Ok(self.is_served(0))
    }
}

//! The last part of a simulation: the servers have to make progress on slow hardware.

use std::time::Duration;

use kv_proto::{Consistency, LeaseChange};
use raft_core::{Term, Time};
use raft_node_sim::parts::conditions::{Conditions, SlowCluster, check_progress};

use super::clients::Fate;
use super::node::End;
use super::read::{Read, Selection};
use super::request::{Change, ClientRequest};
use super::world::World;
use crate::violation::{Checked, Violation};

/// The timeout of a request in etcd, with its default timing.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// The minimum time between two requests.
const RETRY_AFTER: Duration = Duration::from_millis(100);

impl World {
    pub(super) fn run_on_slow_hardware(&mut self) -> Checked {
        let seed = self.plan.seed;
        let mut run = SlowRun {
            next_request_at: self.now,
            world: self,
            stage: ProbeStage::Done,
            request: None,
        };
        check_progress(&mut run, seed)
    }
}

/// A cluster, and the one client that probes it.
struct SlowRun<'a> {
    world: &'a mut World,
    stage: ProbeStage,
    /// The number of the request in flight.
    request: Option<usize>,
    next_request_at: Time,
}

/// A probe is a write at the leader, and then a linearizable read at any node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ProbeStage {
    Write,
    Read,
    Done,
}

impl SlowRun<'_> {
    fn send_request(&mut self) -> Checked {
        let any_node = self.world.rng.place(self.world.nodes.len());
        let (node, what) = match self.stage {
            ProbeStage::Write => {
                let put = Change::Put { key: 0, value_bytes: 100, lease: LeaseChange::Detach };
                (self.world.leader().unwrap_or(any_node), ClientRequest::Write(put))
            }
            ProbeStage::Read => {
                let consistency = Consistency::Linearizable;
                let read = Read { selection: Selection::All, revision: None, consistency };
                (any_node, ClientRequest::Read(read))
            }
            ProbeStage::Done => return Ok(()),
        };

        self.next_request_at = self.world.now + RETRY_AFTER;
        self.request = self.world.request_from(node, what, REQUEST_TIMEOUT)?;
        Ok(())
    }
}

impl SlowCluster for SlowRun<'_> {
    fn now(&self) -> Time {
        self.world.now
    }

    fn leader_term(&self) -> Option<Term> {
        let process = self.world.nodes[self.world.leader()?].process.as_ref()?;
        Some(process.replica.raft().term())
    }

    fn slow_down(&mut self, conditions: Conditions) {
        self.world.note(|| format!("from now on: {conditions:?}"));
        self.world.network.slow_down(conditions);
        self.world.conditions = Some(conditions);
    }

    fn kill_leader(&mut self, downtime: Duration) -> Checked {
        let Some(leader) = self.world.leader() else { return Ok(()) };
        self.world.take_down(leader, End::Kill, downtime)
    }

    fn pause_leader(&mut self, duration: Duration) {
        if let Some(leader) = self.world.leader() {
            self.world.pause(leader, duration);
        }
    }

    fn start_probe(&mut self) {
        self.stage = ProbeStage::Write;
    }

    fn advance(&mut self) -> Result<bool, Violation> {
        self.world.handle_next_event()?;

        match self.request.map(|number| self.world.clients.fate(number)) {
            None if self.world.now >= self.next_request_at => self.send_request()?,
            None | Some(Fate::Open) => {}
            // Only an alarm makes the store reject the put, and that result also needs a commit.
            Some(Fate::Answered | Fate::Failed) => {
                self.request = None;
                self.stage = if self.stage == ProbeStage::Write {
                    ProbeStage::Read
                } else {
                    ProbeStage::Done
                };
            }
            Some(_) => self.request = None,
        }
        Ok(self.stage == ProbeStage::Done)
    }
}

//! [`Recovery`]: the faults stop, and the cluster must be fully healthy within a bounded time.
//!
//! The faults stop in two stages, because some seeds leave disks full at first:
//!
//! 1. Clients continue for some seconds, to provoke any deadlock. Then a write must succeed if most
//!    nodes have disk space, and a linearizable read otherwise. `full_disks` has the one exception.
//! 2. Once all nodes have space: a write succeeds, every node serves a linearizable read, and every
//!    request has its response. All nodes have applied the same log, and report healthy disks.
//!    Every membership change that was begun is finished, and a standby has opened.

use std::time::Duration;

use kv_proto::{Consistency, LeaseChange};
use raft_core::Time;
use raft_storage::Room;

use super::clients::Fate;
use super::node::Node;
use super::read::{Read, Selection};
use super::request::{Change, ClientRequest};
use super::schedule::ScheduledEvent;
use super::world::World;
use crate::violation::{Checked, Violation, check};

/// The time limit of each phase. The longest delay to cover is the minute that a leader with a
/// full disk may wait between two attempts to transfer its leadership.
const LIMIT: Duration = Duration::from_secs(90);

/// How long clients continue while disks stay full.
const LOAD: Duration = Duration::from_secs(4);

const PROBE_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct Recovery {
    since: Time,
    phase: Phase,
    /// The number of the pending probe request.
    pending: Option<usize>,
    tries: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    /// Clients continue while the disks of these nodes are full.
    Loaded(Vec<usize>),
    /// A probe must succeed although the disks of these nodes are full.
    LeftFull(Vec<usize>),
    /// A write to the leader must succeed.
    Write,
    /// A read must succeed on each node, beginning with this one.
    Read(usize),
    /// All nodes must converge and become idle.
    Quiet,
}

#[derive(Clone, Copy, Debug)]
enum ProbeRequest {
    /// A write to the leader.
    Write,
    /// A read from this node, or from any node.
    Read(Option<usize>),
}

impl Recovery {
    /// Whether this node's disk must stay full for now.
    pub(super) fn leaves_full(&self, node_index: usize) -> bool {
        matches!(
            &self.phase,
            Phase::Loaded(full) | Phase::LeftFull(full) if full.contains(&node_index)
        )
    }

    /// Whether the clients still send requests.
    pub(super) fn is_loaded(&self) -> bool {
        matches!(self.phase, Phase::Loaded(_))
    }
}

impl World {
    /// Stops all faults, except for the disks that stay full.
    pub(super) fn begin_recovery(&mut self) -> Checked {
        let first = self.rng.place(self.nodes.len());
        let count = self.plan.left_full;
        let full = (0..count).map(|nth| (first + nth) % self.nodes.len()).collect::<Vec<_>>();
        self.note(|| format!("all trouble is over, but nodes {full:?} (from 0) have no room"));

        self.network.calm_down();
        self.network.lose_nothing();
        for node_index in 0..self.nodes.len() {
            self.upgrade(node_index)?;
            self.nodes[node_index].slow_sync = None;
            let free_bytes =
                if full.contains(&node_index) { Some(0) } else { self.draw_free_space() };
            self.nodes[node_index].set_free_space(free_bytes);

            // A node that is down may need disk space to start.
            if self.nodes[node_index].process.is_none() {
                self.nodes[node_index].set_free_space(None);
                self.start(node_index)?;
            }
        }

        let phase = if full.is_empty() { Phase::Write } else { Phase::Loaded(full) };
        self.recovery = Some(Recovery { since: self.now, phase, pending: None, tries: 0 });
        self.schedule_after(PROBE_INTERVAL, ScheduledEvent::Probe);
        Ok(())
    }

    /// Advances the recovery. Returns true once its last phase is complete.
    pub(super) fn probe(&mut self) -> Result<bool, Violation> {
        self.follow_records()?;
        let Some(mut recovery) = self.recovery.take() else { return Ok(false) };

        let since = recovery.since;
        let phase = recovery.phase.clone();
        let is_overdue = self.now.since(since) >= LIMIT;
        let is_excused =
            is_overdue && matches!(phase, Phase::LeftFull(_)) && self.is_leader_beyond_budgets();
        check(!is_overdue || is_excused, rule(&phase), || self.describe(&phase))?;

        let is_reached = match &phase {
            _ if is_excused => {
                recovery.pending = None;
                true
            }
            Phase::Loaded(_) => self.now.since(since) >= LOAD,
            // A damaged node needs space for its repair, and cannot serve until then.
            Phase::LeftFull(_) if self.damaged().is_some() && recovery.pending.is_none() => true,
            Phase::LeftFull(full) => {
                let has_majority = 2 * full.len() < self.nodes.len();
                let request =
                    if has_majority { ProbeRequest::Write } else { ProbeRequest::Read(None) };
                self.send_probe(&mut recovery, request)?
            }
            Phase::Write if self.ledger.standby().is_closed() => false,
            Phase::Write => self.send_probe(&mut recovery, ProbeRequest::Write)?,
            Phase::Read(node_index) if !self.nodes[*node_index].is_used => true,
            Phase::Read(node_index) => {
                self.send_probe(&mut recovery, ProbeRequest::Read(Some(*node_index)))?
            }
            Phase::Quiet => self.is_quiet(),
        };

        if is_reached {
            recovery.phase = match phase {
                Phase::Loaded(full) => {
                    recovery.since = self.now;
                    Phase::LeftFull(full)
                }
                Phase::LeftFull(full) => {
                    self.tally.reach(if is_excused {
                        "leaders whose log no majority had space for"
                    } else {
                        "what can be done with full disks was done"
                    });
                    for node_index in full {
                        let free_bytes = self.draw_free_space();
                        self.nodes[node_index].set_free_space(free_bytes);
                    }
                    recovery.since = self.now;
                    Phase::Write
                }
                Phase::Write => Phase::Read(0),
                Phase::Read(node_index) if node_index + 1 < self.nodes.len() => {
                    Phase::Read(node_index + 1)
                }
                Phase::Read(_) => Phase::Quiet,
                Phase::Quiet => {
                    self.recovery = Some(recovery);
                    return Ok(true);
                }
            };
            self.note(|| format!("reached; now {:?}", recovery.phase));
        }

        self.recovery = Some(recovery);
        self.schedule_after(PROBE_INTERVAL, ScheduledEvent::Probe);
        Ok(false)
    }

    /// Sends or retries a probe request. Returns true once the request has succeeded.
    fn send_probe(
        &mut self,
        recovery: &mut Recovery,
        request: ProbeRequest,
    ) -> Result<bool, Violation> {
        if let Some(number) = recovery.pending {
            match self.clients.fate(number) {
                Fate::Open => return Ok(false),
                // Only an alarm or a quota rejects a probe, and that also needs a commit.
                Fate::Answered | Fate::Failed => {
                    recovery.pending = None;
                    return Ok(true);
                }
                _ => {}
            }
        }

        recovery.tries += 1;
        let any_node = recovery.tries % self.nodes.len();
        let (at, what) = match request {
            ProbeRequest::Write => {
                let put = Change::Put { key: 0, value_bytes: 100, lease: LeaseChange::Detach };
                (self.leader().unwrap_or(any_node), ClientRequest::Write(put))
            }
            ProbeRequest::Read(at) => {
                let consistency = Consistency::Linearizable;
                let what = ClientRequest::Read(Read {
                    selection: Selection::All,
                    revision: None,
                    consistency,
                });
                (at.unwrap_or(any_node), what)
            }
        };

        recovery.pending = self.request_from(at, what, Duration::from_secs(2))?;
        Ok(false)
    }

    /// Returns whether all nodes have converged, and no request or change is pending.
    fn is_quiet(&self) -> bool {
        let len = self.ledger.len();
        let is_done = |node: &Node| {
            node.serving().is_some_and(|process| {
                let status = process.replica.raft().status();
                process.applier.store().durable().index == len
                    && status.commit.get() == len
                    && status.last.index.get() == len
                    && status.durable.get() == len
                    && process.log.reported_room() == Room::Ample
                    && !process.state_waits
                    && !process.is_full
            })
        };

        let mut used = self.nodes.iter().filter(|node| node.is_used);
        used.all(is_done)
            && self.damaged().is_none()
            && self.clients.open_count() == 0
            && self.ledger.has_wanted_members(&self.plan)
    }

    /// Describes the state of every node, for the report of a stuck recovery.
    fn describe(&self, phase: &Phase) -> String {
        let of_node = |node: &Node| {
            let Some(process) = &node.process else { return format!("{} is down", node.id) };
            let status = process.replica.raft().status();
            format!(
                "{} is {:?} in {}, log {}..{} durable {} committed {} stored {}, log room {:?}, \
                 state waits {}, full {}",
                node.id,
                status.role,
                status.term,
                status.start,
                status.last,
                status.durable,
                status.commit,
                process.applier.store().durable().index,
                process.log.reported_room(),
                process.state_waits,
                process.is_full,
            )
        };

        let nodes: Vec<String> = self.nodes.iter().map(of_node).collect();
        format!("{phase:?}, {} open requests; {}", self.clients.open_count(), nodes.join("; "))
    }
}

/// Returns the rule that is broken if this phase does not finish in time.
fn rule(phase: &Phase) -> &'static str {
    match phase {
        Phase::Loaded(_) | Phase::LeftFull(_) => {
            "full disks do not stop what can be done without them"
        }
        Phase::Write => "writes are accepted once all trouble is over",
        Phase::Read(_) => "every node answers reads once all trouble is over",
        Phase::Quiet => "all nodes come to the same once all trouble is over",
    }
}

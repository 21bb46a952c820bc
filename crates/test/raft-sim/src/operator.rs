//! [`Operator`]: requests membership changes, leadership transfers and elections, at random and
//! without waiting for the outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_core::{ClusterConfig, ConfigChange, Input, NodeId, Position, Ticket};

use crate::asked::{Asker, What};
use crate::faults::Fault;
use crate::node;
use crate::rng::Rng;
use crate::scenario::Scenario;
use crate::violation::{Checked, check};
use crate::world::World;

/// How often the leader is asked, if there is one, in a thousand times; else anybody is.
const LEADER_PER_MILLE: u64 = 850;

/// How many voters there are to be: drawn again for every change.
const WANTED_VOTERS: [usize; 6] = [1, 2, 3, 3, 4, 5];

#[derive(Debug)]
pub(crate) struct Operator {
    rng: Rng,
    /// For elections that are called in the place of a leader that is cut off.
    summons: Rng,
    seats: usize,
    /// What was asked for under each ticket.
    changes: BTreeMap<Ticket, ConfigChange>,
    /// The latest hand-over that each node was asked for.
    transfers: BTreeMap<NodeId, Ticket>,
    /// The ticket of each membership change, by the position of its entry.
    entries: BTreeMap<Position, Ticket>,
}

impl Operator {
    pub(crate) fn new(scenario: &Scenario) -> Self {
        Self {
            rng: Rng::new(scenario.seed, "operator"),
            summons: Rng::new(scenario.seed, "summons"),
            seats: scenario.seats(),
            changes: BTreeMap::new(),
            transfers: BTreeMap::new(),
            entries: BTreeMap::new(),
        }
    }

    fn anybody(&mut self) -> NodeId {
        node::id(self.rng.place(self.seats))
    }

    fn one_of(&mut self, nodes: impl Iterator<Item = NodeId>) -> NodeId {
        let nodes: Vec<_> = nodes.collect();
        if nodes.is_empty() { self.anybody() } else { self.rng.pick(&nodes) }
    }

    /// Draws a change for this cluster. `leader` is the node that will receive the request.
    fn plan(&mut self, cluster: &ClusterConfig, leader: NodeId) -> ConfigChange {
        let is_small = cluster.voters.len() < self.rng.pick(&WANTED_VOTERS);
        match self.rng.below(10) {
            0 => self.arbitrary_change(),
            1 | 2 => self.replacement(cluster),
            _ if is_small && self.rng.coin() => {
                ConfigChange::Promote(self.one_of(cluster.learners.iter().copied()))
            }
            _ if is_small => {
                let outsiders = (0..self.seats).map(node::id);
                let outsiders = outsiders.filter(|id| !cluster.is_member(*id));
                ConfigChange::AddLearner(self.one_of(outsiders))
            }
            _ => {
                let is_leader = self.rng.chance(300);
                let member = self.one_of(cluster.members());
                let target = if is_leader { leader } else { member };
                let demote = self.rng.chance(300);
                if demote { ConfigChange::Demote(target) } else { ConfigChange::Remove(target) }
            }
        }
    }

    /// Draws a change without regard to the current members, so it is often invalid.
    fn arbitrary_change(&mut self) -> ConfigChange {
        let target = self.anybody();
        match self.rng.below(5) {
            0 => ConfigChange::AddLearner(target),
            1 => ConfigChange::Promote(target),
            2 => ConfigChange::Demote(target),
            3 => ConfigChange::Remove(target),
            _ => {
                let learners = BTreeSet::from([target]);
                ConfigChange::Replace { voters: BTreeSet::new(), learners }
            }
        }
    }

    fn replacement(&mut self, cluster: &ClusterConfig) -> ConfigChange {
        let voters: BTreeSet<_> = cluster.members().filter(|_| self.rng.coin()).collect();
        let learners = (0..self.seats).map(node::id).filter(|_| self.rng.chance(200)).collect();
        if voters.is_empty() {
            return ConfigChange::Replace { voters: cluster.voters.clone(), learners };
        }
        ConfigChange::Replace { voters, learners }
    }

    /// Draws the node that campaigns to replace an isolated leader, and its delay.
    pub(crate) fn summon(&mut self, leader: usize, election: Duration) -> (usize, Duration) {
        let others = self.seats.saturating_sub(1).max(1);
        let target = (leader + 1 + self.summons.place(others)) % self.seats;
        (target, self.summons.around(election / 20))
    }

    /// Records the entry that a leader has appended for this change.
    pub(crate) fn change_appended(&mut self, ticket: Ticket, at: Position) {
        self.entries.insert(at, ticket);
    }

    /// Records that a node was asked to transfer its leadership.
    pub(crate) fn transfer_requested(&mut self, node: NodeId, ticket: Ticket) {
        self.transfers.insert(node, ticket);
    }

    /// The latest hand-over that this node was asked for.
    pub(crate) fn transfer_at(&self, node: NodeId) -> Option<Ticket> {
        self.transfers.get(&node).copied()
    }

    /// The ticket of the change whose entry is here, if it is one.
    pub(crate) fn ticket_at(&self, at: Position) -> Option<Ticket> {
        self.entries.get(&at).copied()
    }

    /// Checks that the entry at `at`, which holds `made`, implements the requested change.
    pub(crate) fn check_done(
        &self,
        ticket: Ticket,
        at: Position,
        made: Option<&ClusterConfig>,
    ) -> Checked {
        let rule = "a change is done as it was asked for";
        let asked = self.changes.get(&ticket);
        let is_as_requested = match (asked, made) {
            (Some(change), Some(made)) => self.ticket_at(at) == Some(ticket) && is_in(change, made),
            _ => false,
        };
        check(is_as_requested, rule, || {
            format!("{asked:?} is said to be done at {at}, which has {made:?}")
        })
    }
}

/// Whether a cluster with these members shows what the change asked for.
fn is_in(change: &ConfigChange, made: &ClusterConfig) -> bool {
    match change {
        ConfigChange::AddLearner(id) => made.is_member(*id),
        ConfigChange::Promote(id) => made.voters.contains(id),
        ConfigChange::Demote(id) => !made.voters.contains(id) && made.learners.contains(id),
        ConfigChange::Remove(id) => !made.voters.contains(id) && !made.learners.contains(id),
        ConfigChange::Replace { voters, learners } => {
            made.voters == *voters && learners.difference(voters).eq(&made.learners)
        }
    }
}

impl World {
    pub(crate) fn intervene(&mut self, what: Fault) -> Checked {
        let leader = self.leader().filter(|_| self.operator.rng.chance(LEADER_PER_MILLE));
        let node_index = leader.unwrap_or(self.operator.rng.place(self.nodes.len()));
        if self.nodes[node_index].raft.is_none() {
            return Ok(());
        }

        match what {
            Fault::Changes => self.change_members(node_index),
            Fault::Transfers => self.hand_over(node_index),
            _ => {
                let target = self.operator.rng.place(self.nodes.len());
                self.call_election(target)
            }
        }
    }

    /// This node is told to campaign, unless the faults have ended.
    pub(crate) fn call_election(&mut self, node_index: usize) -> Checked {
        if self.recovery.is_some() { Ok(()) } else { self.input(node_index, Input::Campaign) }
    }

    fn change_members(&mut self, node_index: usize) -> Checked {
        let node = &self.nodes[node_index];
        let change = self.operator.plan(&node.seen.cluster, node.id);
        let ticket = self.clients.note(Asker::Operator, What::Change, self.occasion(node_index));
        self.operator.changes.insert(ticket, change.clone());
        self.input(node_index, Input::ChangeConfig(ticket, change))
    }

    fn hand_over(&mut self, node_index: usize) -> Checked {
        let cluster = &self.nodes[node_index].seen.cluster;
        let is_to_voter = self.operator.rng.chance(900);
        let voters = cluster.voters.iter().filter(|_| is_to_voter);
        let to = self.operator.one_of(voters.copied());
        self.hand_over_to(node_index, to)
    }

    /// If transfers are enabled, often asks a lagging leader to transfer its leadership to the node
    /// that receives its messages last.
    pub(crate) fn hand_over_late(&mut self, node_index: usize, to: usize) -> Checked {
        let is_wanted = self.scenario.faults.has(Fault::Transfers) && self.operator.rng.coin();
        let leads = self.nodes[node_index].runs() && self.nodes[node_index].seen.leads;
        if is_wanted && leads { self.hand_over_to(node_index, node::id(to)) } else { Ok(()) }
    }

    fn hand_over_to(&mut self, node_index: usize, to: NodeId) -> Checked {
        let ticket =
            self.clients.note(Asker::Operator, What::Transfer(to), self.occasion(node_index));
        self.input(node_index, Input::TransferLeadership(ticket, to))
    }
}

//! The cluster as a state machine for stateright: which actions there are, and what they lead to.

use std::sync::Arc;
use std::time::Instant;

use raft_core::{Input, Message, NodeId, Payload, RoleKind, Ticket, Time};
use stateright::{Model, Property};

use crate::drive::{Delivery, Drive};
use crate::mutation::DriverMutation;
use crate::node::{LATE, SOON};
use crate::rules::Rule;
use crate::scenario::{Budget, Scenario, Start};
use crate::start::first_state;
use crate::state::State;

/// Tickets of proposals count from 0, those of changes from here.
const FIRST_CHANGE_TICKET: u64 = 1000;

/// Tickets of reads count from here.
pub(crate) const FIRST_READ_TICKET: u64 = 2000;

#[derive(Clone, Debug)]
pub struct ClusterModel {
    pub(crate) scenario: Scenario,
    pub(crate) mutation: Option<DriverMutation>,
    pub(crate) watched: Vec<Rule>,
    /// A mistake in the core of every node: see [`mutations`].
    pub(crate) core_mutation: Option<&'static str>,
    /// From this moment on, no more states are within the bounds.
    pub(crate) deadline: Option<Instant>,
    /// The fingerprints of the nodes at the start.
    origin: Vec<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// The node's election timeout expires.
    Campaign(NodeId),
    Deliver(Arc<Message>),
    /// The message arrives, and a duplicate stays in flight.
    Repeat(Arc<Message>),
    /// The disk of the node completes its oldest write.
    Persist(NodeId),
    /// The node loses what is not durable, and starts again.
    Crash(NodeId),
    /// Like `Crash`, but only this many entries of the log are intact.
    Damage(NodeId, usize),
    /// The node starts again on an older copy of its disk, which has this many entries.
    RollBack(NodeId, usize),
    /// A heartbeat of this leader is due.
    Heartbeat(NodeId),
    /// This leader has not heard of a quorum for long.
    StepDown(NodeId),
    /// This leader is asked to append the next command.
    Propose(NodeId),
    /// This leader is asked for the next change of the members.
    Change(NodeId),
    /// This node is asked for a linearizable read.
    Read(NodeId),
}

impl ClusterModel {
    /// Creates a model without injected bugs, which checks all rules.
    pub fn new(scenario: Scenario) -> Self {
        Self::with(scenario, None, Rule::ALL.to_vec())
    }

    /// Creates a model with a bug in every driver, which checks only the `watched` rules. Leaving
    /// out the rule that the bug violates directly reveals the bug's consequences.
    pub fn with(
        scenario: Scenario,
        mutation: Option<DriverMutation>,
        mut watched: Vec<Rule>,
    ) -> Self {
        watched.retain(|rule| scenario.start != Start::Forked || rule.outlasts_data_loss());
        let model = Self {
            scenario,
            mutation,
            watched,
            core_mutation: None,
            deadline: None,
            origin: Vec::new(),
        };
        model.with_origin()
    }

    /// Returns the model with a mistake in the core of every node. Only a core with the patches of
    /// [`mutations`] makes it.
    #[must_use]
    pub fn with_core_mutation(self, name: &'static str) -> Self {
        Self { core_mutation: Some(name), ..self }.with_origin()
    }

    /// Records the initial fingerprints of the nodes.
    fn with_origin(mut self) -> Self {
        let nodes = first_state(&self).into_iter().flat_map(|state| state.nodes);
        self.origin = nodes.map(|node| node.fingerprint).collect();
        self
    }

    /// Adds the actions that are enabled for this node, other than message deliveries.
    fn own_actions(&self, state: &State, id: NodeId, actions: &mut Vec<Action>) {
        let node = state.node(id);
        let left = &state.left;
        if node.disk.is_busy() {
            actions.push(Action::Persist(id));
        }
        if left.crashes > 0 {
            actions.push(Action::Crash(id));
        }
        if left.damages > 0 {
            let entries = node.disk.durable.log().len();
            actions.extend((0..entries).map(|keep| Action::Damage(id, keep)));
        }

        if left.rollbacks > 0 {
            let entries = node.disk.durable.log().len();
            actions.extend((0..entries).map(|keep| Action::RollBack(id, keep)));
        }
        if left.reads > 0 && node.status.leader.is_some() {
            actions.push(Action::Read(id));
        }

        let may_campaign = self.scenario.candidate.is_none_or(|candidate| candidate == id)
            && !node.disk.is_outdated;
        if node.status.role == RoleKind::Leader {
            let has_changes = state.changes_begun < self.scenario.changes.len();
            let asked = [
                (left.heartbeats > 0, Action::Heartbeat(id)),
                (left.step_downs > 0, Action::StepDown(id)),
                (left.proposals > 0 && self.scenario.candidate != Some(id), Action::Propose(id)),
                (has_changes, Action::Change(id)),
            ];
            actions.extend(asked.into_iter().filter_map(|(may, action)| may.then_some(action)));
        } else if node.status.term.get() < self.scenario.max_term && may_campaign {
            actions.push(Action::Campaign(id));
        }
    }

    /// Returns the state after an action, or `None` if the node rejects the action.
    fn after(&self, before: &State, action: &Action) -> Option<State> {
        let drive = Drive::new(self, before);
        match action {
            Action::Campaign(id) => drive.input(*id, Time::ZERO, Input::Campaign),
            Action::Deliver(message) => drive.deliver(message, Delivery::Final),
            Action::Repeat(message) => drive.deliver(message, Delivery::Duplicated),
            Action::Persist(id) => drive.persist(*id),
            Action::Crash(id) => drive.crash(*id, None),
            Action::Damage(id, keep) => drive.crash(*id, Some(*keep)),
            Action::RollBack(id, keep) => drive.roll_back(*id, *keep),
            Action::Heartbeat(id) => drive.input(*id, SOON, Input::Wake),
            Action::StepDown(id) => drive.input(*id, LATE, Input::Wake),
            Action::Read(id) => drive.read(*id),
            Action::Propose(id) => {
                let number = self.scenario.budget.proposals - before.left.proposals;
                let ticket = Ticket::new(number.into());
                let command = [number].into();
                drive.input(*id, Time::ZERO, Input::ProposeOne(ticket, command))
            }
            Action::Change(id) => {
                let number = before.changes_begun;
                let change = self.scenario.changes.get(number)?.clone();
                let ticket = Ticket::new(FIRST_CHANGE_TICKET + number as u64);
                drive.input(*id, Time::ZERO, Input::ChangeConfig(ticket, change))
            }
        }
    }

    /// Symmetry reduction: returns whether interchangeable nodes leave their initial state in the
    /// order of their ids. Every other execution equals such a one with the ids permuted.
    fn is_in_order(&self, state: &State) -> bool {
        let is_touched = |at: usize| state.nodes[at].fingerprint != self.origin[at];
        self.scenario.alike.clone().is_sorted_by_key(|at| !is_touched(at))
    }
}

/// Deducts an action from the budget of external events.
fn spend(state: &mut State, action: &Action) {
    let Budget { proposals, reads, crashes, damages, rollbacks, repeats, heartbeats, step_downs } =
        &mut state.left;
    let left = match action {
        Action::Propose(_) => proposals,
        Action::Read(_) => reads,
        Action::Crash(_) => crashes,
        Action::Damage(..) => damages,
        Action::RollBack(..) => rollbacks,
        Action::Repeat(_) => repeats,
        Action::Heartbeat(_) => heartbeats,
        Action::StepDown(_) => step_downs,
        Action::Change(_) => {
            state.changes_begun += 1;
            return;
        }
        Action::Campaign(_) | Action::Deliver(_) | Action::Persist(_) => return,
    };
    *left -= 1;
}

impl Model for ClusterModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        first_state(self).into_iter().collect()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.broken.is_some() {
            return;
        }

        let runs = |id: &NodeId| self.scenario.dead != Some(*id);
        for id in self.scenario.ids().filter(runs) {
            self.own_actions(state, id, actions);
        }

        let messages = || state.network.iter().filter(|it| runs(&it.to)).map(Arc::clone);
        actions.extend(messages().map(Action::Deliver));
        if state.left.repeats > 0 {
            actions.extend(messages().map(Action::Repeat));
        }
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut after = self.after(before, &action)?;
        spend(&mut after, &action);
        self.is_in_order(&after).then_some(after)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = rules();

        // The `sometimes` properties show that the scenario reaches what it is meant to test.
        let led_again = |_: &Self, state: &State| state.history.led_terms() > 1;
        properties.push(Property::sometimes("a leader is followed by another", led_again));
        if self.scenario.start == Start::Forked {
            properties.push(Property::sometimes("two histories are committed", has_forked));
            return properties;
        }

        properties.push(Property::sometimes("all commands are committed", is_all_committed));
        if self.scenario.budget.crashes > 0 {
            properties.push(Property::sometimes(
                "all commands are committed, and all crashes have happened",
                |model, state: &State| state.left.crashes == 0 && is_all_committed(model, state),
            ));
        }
        if self.scenario.budget.reads > 0 {
            let is_served = |_: &Self, state: &State| state.history.has_served_read;
            properties.push(Property::sometimes("a read is served", is_served));
        }
        if self.scenario.loses_entries() {
            properties.push(Property::sometimes("all damaged logs are whole again", has_recovered));
        }
        if !self.scenario.changes.is_empty() {
            properties.push(Property::sometimes("the members have changed", has_changed));
        }
        properties
    }

    fn within_boundary(&self, state: &State) -> bool {
        let is_over = self.deadline.is_some_and(|deadline| Instant::now() >= deadline);
        let mut terms = state.nodes.iter().map(|node| node.status.term.get());
        !is_over && terms.all(|term| term <= self.scenario.max_term)
    }
}

/// Every rule, as something that always holds.
fn rules() -> Vec<Property<ClusterModel>> {
    fn always<const RULE: usize>() -> Property<ClusterModel> {
        Property::always(Rule::ALL[RULE].name(), |_, state: &State| {
            state.broken != Some(Rule::ALL[RULE])
        })
    }

    const { assert!(Rule::ALL.len() == 15, "each rule is listed below") };
    vec![
        always::<0>(),
        always::<1>(),
        always::<2>(),
        always::<3>(),
        always::<4>(),
        always::<5>(),
        always::<6>(),
        always::<7>(),
        always::<8>(),
        always::<9>(),
        always::<10>(),
        always::<11>(),
        always::<12>(),
        always::<13>(),
        always::<14>(),
    ]
}

fn is_all_committed(model: &ClusterModel, state: &State) -> bool {
    let is_command = |payload: &&Payload| matches!(payload, Payload::Command(_));
    let commands = state.history.committed().map(|entry| &entry.payload).filter(is_command);
    commands.count() == usize::from(model.scenario.budget.proposals)
}

fn has_recovered(_: &ClusterModel, state: &State) -> bool {
    let mut disks = state.nodes.iter().map(|node| &node.disk);
    state.left.damages + state.left.rollbacks == 0
        && disks.all(|disk| !disk.durable.hard_state.recovering && !disk.is_outdated)
}

fn has_forked(_: &ClusterModel, state: &State) -> bool {
    let [ahead, other] = [1, 2].map(|id| state.node(NodeId::new(id)));
    let commit = other.status.commit;
    ahead.disk.durable.entry(commit) != other.disk.durable.entry(commit)
}

fn has_changed(model: &ClusterModel, state: &State) -> bool {
    let configs = state.history.committed().filter_map(|entry| match &entry.payload {
        Payload::Config(config) => Some(config),
        Payload::Noop | Payload::Command(_) => None,
    });
    let settled = configs.filter(|config| config.outgoing.is_none());
    settled.count() >= model.scenario.changes.len()
}

//! One transition of the cluster: an input for one node, and its immediate consequences.

use std::collections::VecDeque;
use std::sync::Arc;

use raft_core::{
    Action, Body, Input, LogRead, Message, NodeId, Outcome, PersistId, ReadMode, RoleKind, Term,
    Time, invariants,
};

use crate::disk::Disk;
use crate::history;
use crate::model::{ClusterModel, FIRST_READ_TICKET};
use crate::mutation::DriverMutation;
use crate::network::is_obsolete;
use crate::node::{LATE, Node};
use crate::rules::{Judge, Rule};
use crate::state::State;

/// The oldest write in flight, in the normal form of a node.
const OLDEST_WRITE: PersistId = PersistId::new(1);

/// The maximum number of recovery requests between two starts of a node. Each retry has a new id,
/// so the state space would be infinite without a limit.
const MAX_RECOVERY_REQUESTS: u64 = 2;

/// The bits of a request id that count the requests since the node's start.
const REQUEST_COUNT_MASK: u64 = (1 << 44) - 1;

/// Whether a message can be delivered again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    Final,
    /// A copy stays in flight.
    Duplicated,
}

/// A transition in progress. Its methods return the next state, or `None` if the model excludes
/// the transition.
pub(crate) struct Drive<'a> {
    model: &'a ClusterModel,
    state: State,
    judge: Judge<'a>,
    inputs: VecDeque<(NodeId, Time, Input)>,
    is_rejected: bool,
}

impl<'a> Drive<'a> {
    pub(crate) fn new(model: &'a ClusterModel, state: &State) -> Self {
        mutations::select(model.core_mutation);
        Self {
            model,
            state: state.clone(),
            judge: Judge::new(&model.watched),
            inputs: VecDeque::new(),
            is_rejected: false,
        }
    }

    /// Returns the state after `input`, or `None` if the node rejects the request.
    pub(crate) fn input(mut self, id: NodeId, at: Time, input: Input) -> Option<State> {
        self.inputs.push_back((id, at, input));
        self.finish()
    }

    /// A linearizable read begins at this node.
    pub(crate) fn read(self, id: NodeId) -> Option<State> {
        let ticket = self.state.history.read_ticket();
        self.input(id, Time::ZERO, Input::Read(ticket, ReadMode::Confirmed))
    }

    pub(crate) fn deliver(mut self, message: &Message, delivery: Delivery) -> Option<State> {
        if delivery == Delivery::Final {
            self.state.network.remove(message);
        }

        if self.does(DriverMutation::AcknowledgesOnReceipt)
            && let Body::Append { entries, .. } = &message.body
            && let Some(last) = entries.last_position()
        {
            let body = Body::Appended { matched: last.index };
            let reply = Message { from: message.to, to: message.from, term: message.term, body };
            self.state.network.insert(reply);
        }

        if self.state.node(message.to).disk.is_outdated && !self.reaches_outdated(message) {
            return None;
        }
        self.arrive(message.clone());
        self.finish()
    }

    /// Whether the message may reach a node that does not know of its rollback. Whatever such a
    /// node votes for or acknowledges can lose data, and nothing can prevent that. So it receives
    /// only read indexes and appends that it must reject, until a message shows it the loss.
    fn reaches_outdated(&mut self, message: &Message) -> bool {
        let mut node = Node::clone(self.state.node(message.to));
        let acknowledged = match message.body {
            Body::Append { prev, .. } => return !node.disk.durable.holds(prev),
            Body::ReadIndexReply { .. } => return true,
            Body::Heartbeat { commit, .. } => commit,
            Body::RecoverReply { id: 0, last } => last.index,
            _ => return false,
        };

        let is_shown = message.term >= node.status.term && acknowledged > node.status.last.index;
        node.disk.is_outdated = false;
        self.state.put(message.to, node);
        is_shown
    }

    /// The node starts again on an older copy of its disk, which has `keep` entries.
    pub(crate) fn roll_back(mut self, id: NodeId, keep: usize) -> Option<State> {
        let mut disk = self.state.node(id).disk.clone();
        disk.crash(None);
        disk.roll_back(keep);

        // The core relies on the network not to deliver the responses to an earlier run.
        self.state.network.discard(|message| {
            let is_response = matches!(
                message.body,
                Body::HeartbeatReply { .. }
                    | Body::RecoverReply { id: 1.., .. }
                    | Body::ReadIndexReply { .. }
            );
            let is_read = matches!(message.body, Body::ReadIndex { .. });
            is_response && message.to == id || is_read && message.from == id
        });
        self.restart(id, disk)
    }

    /// The node starts again with this disk.
    pub(crate) fn restart(mut self, id: NodeId, disk: Disk) -> Option<State> {
        let node = self.start_node(id, disk)?;
        self.state.put(id, node);
        self.input(id, Time::ZERO, Input::Wake)
    }

    /// The disk completes its oldest write.
    pub(crate) fn persist(mut self, id: NodeId) -> Option<State> {
        let mut node = Node::clone(self.state.node(id));
        node.disk.sync_one(self.model.mutation);
        node.settle();
        self.state.put(id, node);
        if !self.does(DriverMutation::AnswersBeforeTheSync) {
            self.inputs.push_back((id, Time::ZERO, Input::Persisted(OLDEST_WRITE)));
        }
        self.finish()
    }

    /// Restarts a node after a power loss. With `keep`, the log is damaged after that many entries.
    pub(crate) fn crash(mut self, id: NodeId, keep: Option<usize>) -> Option<State> {
        let node = self.state.node(id);
        let promised = node.disk.durable.clone();
        let mut disk = node.disk.clone();
        disk.crash(self.model.mutation);
        match keep {
            Some(keep) => disk.damage(keep),
            // The number of starts is part of request ids, and has no other use here.
            None if !self.model.scenario.uses_request_ids() => disk.forget_starts(),
            None => {}
        }

        match self.start_node(id, disk) {
            Some(node) => {
                history::observe_start(&mut self.judge, &node, &promised);
                self.state.put(id, node);
                self.inputs.push_back((id, Time::ZERO, Input::Wake));
            }
            None => self.judge.require(false, Rule::NodesStartAgain),
        }
        self.finish()
    }

    /// Nodes with empty disks, each as it is when it has just started.
    pub(crate) fn start(mut self) -> Option<State> {
        for id in self.model.scenario.ids() {
            let node = self.start_node(id, Disk::empty())?;
            self.state.nodes.push(Arc::new(node));
            self.inputs.push_back((id, Time::ZERO, Input::Wake));
        }
        self.finish()
    }

    /// A node that starts with what is on `disk`; none if the core refuses.
    fn start_node(&self, id: NodeId, disk: Disk) -> Option<Node> {
        Node::start(id, disk, &self.model.scenario)
    }

    fn does(&self, mutation: DriverMutation) -> bool {
        self.model.mutation == Some(mutation)
    }

    /// Handles all queued inputs, and drops the messages that cannot matter any more.
    fn finish(mut self) -> Option<State> {
        while let Some((id, at, input)) = self.inputs.pop_front() {
            self.step(id, at, input);
        }

        let Self { mut state, judge, is_rejected, .. } = self;
        state.broken = judge.broken();
        let mut network = std::mem::take(&mut state.network);
        network.discard(|message| {
            is_obsolete(message, state.node(message.from), state.node(message.to))
        });
        state.network = network;
        (!is_rejected).then_some(state)
    }

    /// Lets the node `id` take one step, and does what it asks for.
    fn step(&mut self, id: NodeId, at: Time, input: Input) {
        let before = Arc::clone(self.state.node(id));
        let mut node = Node::clone(&before);
        let mut actions = Vec::new();
        node.raft.step(at, input, &mut actions);

        let invariants_hold = invariants::check(&before.raft, &node.raft).is_ok();
        self.judge.require(invariants_hold, Rule::OwnInvariants);
        let may_be_strangers = !self.model.scenario.changes.is_empty();
        let drops_nothing = may_be_strangers || node.raft.status().dropped_messages == 0;
        self.judge.require(drops_nothing, Rule::NothingIsDropped);

        for action in &actions {
            match action {
                Action::Persist(write) => node.disk.accept(write.clone()),
                Action::ReadLog(request) => {
                    let entries = node.disk.read(request);
                    let read = LogRead { purpose: request.purpose, first: request.first, entries };
                    self.inputs.push_back((id, Time::ZERO, Input::LogRead(read)));
                }
                // A leader change rejects pending reads, and is a valid transition.
                Action::Resolved(ticket, Outcome::Rejected(_)) => {
                    self.is_rejected |= ticket.get() < FIRST_READ_TICKET;
                }
                Action::InstallSnapshot(_) | Action::Compact(_) => {
                    unreachable!("no snapshot arrives, and no running node compacts its log")
                }
                Action::Send(_)
                | Action::SendSnapshot(_)
                | Action::Apply(_)
                | Action::Resolved(..)
                | Action::RoleChanged(_)
                | Action::ConfigChanged(_)
                | Action::Trace(_) => {}
            }
        }

        self.sync_immediately(id, &mut node, &actions);
        node.settle();
        self.state.put(id, node);
        history::observe(&mut self.state, &mut self.judge, &before, id, &actions);

        for action in actions {
            if let Action::Send(message) = action {
                self.send(message);
            }
        }
    }

    /// Completes a step's write immediately, unless the scenario has slow disks.
    fn sync_immediately(&mut self, id: NodeId, node: &mut Node, actions: &[Action]) {
        let is_writing = actions.iter().any(|action| matches!(action, Action::Persist(_)));
        let is_lying = self.does(DriverMutation::AnswersBeforeTheSync);
        if is_writing && (is_lying || !self.model.scenario.has_slow_disks) {
            if !is_lying {
                node.disk.sync_one(self.model.mutation);
            }
            self.inputs.push_front((id, Time::ZERO, Input::Persisted(OLDEST_WRITE)));
        }
    }

    fn send(&mut self, message: Message) {
        if let Body::Recover { id, .. } = message.body {
            // Reads take their ids from the same counter.
            let reads = self.model.scenario.budget.reads - self.state.left.reads;
            self.is_rejected |= id & REQUEST_COUNT_MASK > MAX_RECOVERY_REQUESTS + u64::from(reads);
        }

        let is_pre_vote = match message.body {
            Body::PreVote { .. } | Body::PreVoteReply { .. } => true,
            // The answer of a node that recovers.
            Body::Recover { id: 0, .. } => {
                self.state.node(message.to).status.role == RoleKind::PreCandidate
            }
            _ => false,
        };
        // A query for the term does not change its receiver, so only its response is delayed.
        let is_term_query =
            message.term == Term::ZERO && matches!(message.body, Body::Heartbeat { .. });

        if is_term_query && self.model.scenario.dead == Some(message.to) {
            return;
        }
        if is_term_query || is_pre_vote && !self.model.scenario.has_slow_pre_votes {
            self.arrive(message);
        } else {
            self.state.network.insert(message);
        }
    }

    /// Queues a message as input, at the time at which it has an effect. A vote request arrives
    /// long after the last contact with a leader, since it might as well be lost otherwise. A
    /// heartbeat response arrives so late that the leader considers its earlier appends lost.
    fn arrive(&mut self, message: Message) {
        let at = match message.body {
            // Only a leader takes anything for lost. Any other node would repeat its questions.
            Body::HeartbeatReply { .. } if self.state.node(message.to).status.recovering => {
                Time::ZERO
            }
            Body::PreVote { .. } | Body::Vote { .. } | Body::HeartbeatReply { .. } => LATE,
            _ => Time::ZERO,
        };
        self.inputs.push_back((message.to, at, Input::Message(message)));
    }
}

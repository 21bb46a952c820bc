//! The global history of an execution, and the checks of each step against that history.

use std::sync::Arc;

use raft_core::{
    Action, Body, ClusterConfig, Entry, Index, Message, NodeId, Outcome, Payload, RoleKind, Status,
    Term, Ticket,
};

use crate::disk::Stored;
use crate::model::FIRST_READ_TICKET;
use crate::node::Node;
use crate::rules::{Judge, Rule};
use crate::state::State;

/// What must not be contradicted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct History {
    /// Who led each term, from term 0 on.
    leaders: Vec<Option<NodeId>>,
    /// Every entry that any node ever took for committed, and the term in which the first did.
    committed: Arc<Vec<(Entry, Term)>>,
    /// A bit set of the proposals that were reported as rejected or overwritten.
    rejected: u64,
    pub(crate) has_served_read: bool,
}

impl History {
    pub(crate) fn committed(&self) -> impl Iterator<Item = &Entry> {
        self.committed.iter().map(|(entry, _)| entry)
    }

    /// The ticket for a read that begins now. The ticket holds the index that the read must reach.
    pub(crate) fn read_ticket(&self) -> Ticket {
        Ticket::new(FIRST_READ_TICKET + self.committed.len() as u64)
    }

    /// In how many terms there was a leader.
    pub(crate) fn led_terms(&self) -> usize {
        self.leaders.iter().flatten().count()
    }
}

/// Checks and records a step of the node `id`, which began in `before` and produced `actions`.
pub(crate) fn observe(
    state: &mut State,
    judge: &mut Judge<'_>,
    before: &Node,
    id: NodeId,
    actions: &[Action],
) {
    let node = Arc::clone(state.node(id));
    if node.status.role == RoleKind::Leader {
        observe_leader(&mut state.history, judge, &node);
        observe_change(state, judge, before, node.raft.cluster());
    }
    if before.disk.newest.log() != node.disk.newest.log() {
        let others = state.nodes.iter().filter(|other| !Arc::ptr_eq(other, &node));
        let mut logs = others.flat_map(|other| [&other.disk.newest, &other.disk.durable]);
        judge.require(logs.all(|log| is_matching(&node.disk.newest, log)), Rule::LogsMatch);
    }
    observe_commit(state, judge, before.raft.cluster(), &node);

    for action in actions {
        match action {
            Action::Send(message) => {
                let disk = &node.disk.durable;
                let is_kept = is_kept(disk, message) && is_reserved(state, disk, message);
                judge.require(is_kept, Rule::PromisedIsDurable);
                judge.require(is_stored(state, disk, message), Rule::AcknowledgedIsStored);
            }
            Action::Apply(entries) => {
                let known = |entry: &Entry| state.history.committed().nth(offset(entry.at.index));
                let agree = entries.iter().all(|entry| known(entry) == Some(entry));
                judge.require(agree, Rule::OneHistory);
            }
            Action::Resolved(ticket, outcome) => {
                observe_outcome(&mut state.history, judge, *ticket, *outcome);
            }
            _ => {}
        }
    }
}

/// Looks at a node that has just started again, with what was on its disk before the crash.
pub(crate) fn observe_start(judge: &mut Judge<'_>, node: &Node, before: &Stored) {
    let now = &node.status;
    let promised = before.hard_state;
    let is_same = (now.term, now.vote) == (promised.term, promised.vote);
    judge.require(is_same, Rule::VotesOutliveCrashes);
}

fn observe_leader(history: &mut History, judge: &mut Judge<'_>, node: &Node) {
    let id = node.status.id;
    let term = node.status.term;
    let at = usize::try_from(term.get()).unwrap_or(usize::MAX);
    if history.leaders.len() <= at {
        history.leaders.resize(at + 1, None);
    }
    let leader = history.leaders[at].replace(id);
    judge.require(leader.is_none_or(|leader| leader == id), Rule::OneLeaderATerm);

    if leader.is_none() {
        // A new leader needs only the entries that were committed in earlier terms.
        let mut earlier = history.committed.iter().filter(|(_, committed_in)| *committed_in < term);
        let has_all = earlier.all(|(entry, _)| node.disk.newest.holds(entry.at));
        judge.require(has_all, Rule::LeadersAreComplete);
    }
}

/// Checks the members of a leader against those before its step.
fn observe_change(state: &State, judge: &mut Judge<'_>, before: &Node, new: &ClusterConfig) {
    let old = &before.raft.cluster().voters;
    for id in new.voters.difference(old) {
        let mut committed = state.history.committed().take(offset(before.status.commit.next()));
        let has_all = committed.all(|entry| state.node(*id).disk.vouches_for(entry.at));
        judge.require(has_all, Rule::NewVotersHaveCaughtUp);
    }

    let is_single = new.voters.symmetric_difference(old).count() <= 1;
    judge.require(is_single || new.outgoing.as_ref() == Some(old), Rule::ReplacementsAreJoint);
}

/// Log Matching, for two logs that both begin at the origin.
fn is_matching(one: &Stored, other: &Stored) -> bool {
    let pairs = || one.log().iter().zip(other.log());
    let last_shared = pairs().rposition(|(a, b)| a.at == b.at);
    last_shared.is_none_or(|last| pairs().take(last + 1).all(|(a, b)| a == b))
}

/// `cluster` is the configuration in which the decision was made: the one before the step.
fn observe_commit(state: &mut State, judge: &mut Judge<'_>, cluster: &ClusterConfig, node: &Node) {
    let commit = node.status.commit;
    let term = node.status.term;
    for index in 0..offset(commit.next()) {
        let Some(entry) = node.disk.newest.log().get(index) else {
            return judge.require(false, Rule::OneHistory);
        };
        if let Some((known, _)) = state.history.committed.get(index) {
            judge.require(entry == known, Rule::OneHistory);
            continue;
        }

        // This node is the first to consider the entry committed.
        let has = |id: NodeId| state.node(id).disk.vouches_for(entry.at);
        judge.require(is_quorum(cluster, has), Rule::CommittedIsDurable);
        let is_rejected =
            number(&entry.payload).is_some_and(|at| state.history.rejected >> at & 1 == 1);
        judge.require(!is_rejected, Rule::OutcomesAreTrue);

        let mut later = state.nodes.iter().filter(|other| leads_after(&other.status, term));
        let all_have_it = later.all(|leader| leader.disk.newest.holds(entry.at));
        judge.require(all_have_it, Rule::LeadersAreComplete);
        Arc::make_mut(&mut state.history.committed).push((entry.clone(), term));
    }
}

fn leads_after(status: &Status, term: Term) -> bool {
    status.role == RoleKind::Leader && status.term > term
}

fn is_quorum(cluster: &ClusterConfig, has: impl Fn(NodeId) -> bool) -> bool {
    let mut sets = [Some(&cluster.voters), cluster.outgoing.as_ref()].into_iter().flatten();
    sets.all(|voters| 2 * voters.iter().filter(|id| has(**id)).count() > voters.len())
}

/// Whether what this message promises is on the disk of its sender.
fn is_kept(disk: &Stored, message: &Message) -> bool {
    let Stored { hard_state, .. } = disk;
    let is_of_this_term = hard_state.term == message.term;
    match &message.body {
        // These speak of a term that nobody has entered.
        Body::PreVote { .. } | Body::PreVoteReply { granted: true } => true,
        // The question for the receiver's term.
        Body::Heartbeat { .. } if message.term == Term::ZERO => true,
        Body::Vote { last } | Body::TransferVote { last } => {
            is_of_this_term && hard_state.vote == Some(message.from) && disk.holds(*last)
        }
        Body::VoteReply { granted: true } => is_of_this_term && hard_state.vote == Some(message.to),
        Body::Appended { matched } => is_of_this_term && disk.last().index >= *matched,
        _ => is_of_this_term,
    }
}

/// Whether the sender stores the entry that this message acknowledges, if the leader can commit by
/// it: only an entry of its own term is committed by counting.
fn is_stored(state: &State, disk: &Stored, message: &Message) -> bool {
    let Body::Appended { matched } = message.body else { return true };
    let leader = state.node(message.to);
    let leads = leader.status.role == RoleKind::Leader && leader.status.term == message.term;
    let counted = leader.disk.newest.entry(matched).filter(|entry| entry.at.term == message.term);
    !leads || counted.is_none() || disk.entry(matched) == counted
}

/// Whether the vote that this message reserves, if it does, is on the disk of its sender. To a node
/// that does not campaign yet, it promises nothing.
fn is_reserved(state: &State, disk: &Stored, message: &Message) -> bool {
    let reserves = matches!(message.body, Body::Recover { id: 0, .. });
    let Status { role, term, .. } = state.node(message.to).status;
    let is_counted = reserves && role == RoleKind::Candidate && term == message.term;
    !is_counted || disk.hard_state.vote == Some(message.to)
}

fn observe_outcome(history: &mut History, judge: &mut Judge<'_>, ticket: Ticket, outcome: Outcome) {
    if let Some(required) = ticket.get().checked_sub(FIRST_READ_TICKET)
        && let Outcome::ReadAt(index) = outcome
    {
        history.has_served_read = true;
        return judge.require(index.get() >= required, Rule::ReadsAreCurrent);
    }

    let Some(number) = ticket_number(ticket) else { return };
    let is_proposal = |entry: &Entry| self::number(&entry.payload) == Some(number);
    let is_true = match outcome {
        Outcome::Committed(at) => {
            history.committed().any(|entry| entry.at == at && is_proposal(entry))
        }
        Outcome::Rejected(_) | Outcome::Overwritten => {
            history.rejected |= 1 << number;
            !history.committed().any(is_proposal)
        }
        Outcome::Transferred | Outcome::ReadAt(_) | Outcome::Unknown => false,
    };
    judge.require(is_true, Rule::OutcomesAreTrue);
}

/// Returns the number of the proposal with this ticket, or `None` for a change or a read.
fn ticket_number(ticket: Ticket) -> Option<u8> {
    u8::try_from(ticket.get()).ok()
}

/// The number of the proposal that a command is.
fn number(payload: &Payload) -> Option<u8> {
    match payload {
        Payload::Command(bytes) => bytes.first().copied(),
        Payload::Noop | Payload::Config(_) => None,
    }
}

/// Returns the offset of a log index in a log that begins with index 1.
fn offset(index: Index) -> usize {
    usize::try_from(index.get().saturating_sub(1)).unwrap_or(usize::MAX)
}

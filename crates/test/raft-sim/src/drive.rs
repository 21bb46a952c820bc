//! One step of one node: the real core handles one input, the invariants are checked, and the
//! core's actions are executed.

use std::sync::Arc;

use raft_core::invariants::Before;
use raft_core::{
    Action, Body, DropReason, Entry, Event as CoreEvent, Input, Message, Outcome, Payload, Raft,
    ReadMode, ReadPurpose, RoleKind, Ticket, VoteAnswer, Write,
};

use crate::asked::What;
use crate::coverage::{Coverage, Mark};
use crate::driver_mutations::DriverMutation;
use crate::faults::Fault;
use crate::nemesis::{Moment, Stop};
use crate::node::{Node, Seen};
use crate::queue::Event;
use crate::show;
use crate::storage::{Done, End};
use crate::violation::{Checked, Violation, check};
use crate::world::World;

impl World {
    /// Takes one step of a node whose process runs.
    pub(crate) fn drive(&mut self, node_index: usize, input: Input) -> Checked {
        let node = &mut self.nodes[node_index];
        let Some(raft) = &mut node.raft else { return Ok(()) };
        let now = node.clock.read(self.now);
        let id = node.id;
        self.trace.note(self.now, || format!("{id} {}", show::input(&input)));

        // The step consumes the input, so remember what the checks below need from it.
        let lease_asked = match &input {
            Input::Read(ticket, ReadMode::Lease) => Some(*ticket),
            _ => None,
        };
        let asked_to_lead = match &input {
            Input::Message(Message { body: Body::TimeoutNow { last }, .. }) => Some(*last),
            _ => None,
        };
        let change_asked = match &input {
            Input::ChangeConfig(ticket, _) => Some(*ticket),
            _ => None,
        };
        if let Input::TransferLeadership(ticket, _) = &input {
            self.operator.transfer_requested(id, *ticket);
        }

        node.silent_peers.observe_input(&input);
        let before = Before::of(raft);
        let mut actions = std::mem::take(&mut self.actions);
        raft.step(now, input, &mut actions);
        before.check(raft).map_err(|violation| Violation {
            rule: violation.rule,
            detail: format!("{id} breaks an invariant of its own"),
        })?;

        for action in &actions {
            node.silent_peers.observe_action(action);
        }
        node.silent_peers.end_step(raft)?;

        // Writes go to the storage first, and the oracle observes the node next, so that the other
        // actions are checked against the state after the step.
        for action in &actions {
            if let Action::Persist(write) = action {
                check_replaced(node, write)?;
                self.oracle.written(node, write)?;
                let change = write.entries.iter().rfind(|entry| is_config(entry));
                if let (Some(ticket), Some(entry)) = (change_asked, change) {
                    self.operator.change_appended(ticket, entry.at);
                }
                node.storage.write(write.clone())?;
            }
        }
        self.observe(node_index)?;

        for action in actions.drain(..) {
            self.trace.note(self.now, || format!("{id}    {}", show::action(&action)));
            if let Action::Resolved(ticket, Outcome::ReadAt(_)) = &action
                && lease_asked == Some(*ticket)
            {
                self.check_lease(node_index)?;
            }
            if let Action::Trace(CoreEvent::AskedToLead { by }) = &action {
                let last = self.nodes[node_index].storage.newest.last();
                check(asked_to_lead == Some(last), "who takes over has the leader's log", || {
                    format!("{id} does for {by} at {last}, and was asked at {asked_to_lead:?}")
                })?;
            }
            self.execute(node_index, action)?;
        }
        self.actions = actions;

        self.start_disk(node_index);
        self.set_timer(node_index);
        Ok(())
    }

    /// Shows a node to the oracle after its step, and processes the newly committed entries.
    fn observe(&mut self, node_index: usize) -> Checked {
        let Some(raft) = &self.nodes[node_index].raft else { return Ok(()) };
        let commit = raft.commit();
        let term = raft.term();
        let leads = raft.role() == RoleKind::Leader;

        let known = self.oracle.commit();
        let seen = self.nodes[node_index].seen.commit;
        check(commit >= seen, "the commit index never goes back", || {
            format!("{} goes back from {seen} to {commit}", self.nodes[node_index].id)
        })?;
        self.oracle.observe(&self.nodes, node_index, raft)?;

        let node = &mut self.nodes[node_index];
        let led = if leads { term } else { node.seen.led };
        let cluster = Arc::clone(node.cluster());
        node.seen = Seen { commit, led, leads, cluster };

        for entry in node.storage.newest.entries_after(known) {
            if entry.at.index > commit {
                break;
            }
            self.clients.committed(entry, self.operator.ticket_at(entry.at))?;
            if let Payload::Config(config) = &entry.payload {
                let (_, old) = node.cluster_at(entry.at.index.prev());
                if config.outgoing.is_some() {
                    self.coverage.reach(Mark::JointEntered);
                } else if old.outgoing.is_some() {
                    self.coverage.reach(Mark::JointLeft);
                }
            }
        }
        Ok(())
    }

    fn execute(&mut self, node_index: usize, action: Action) -> Checked {
        match action {
            Action::Send(message) => {
                self.oracle.sent(&self.nodes, node_index, &message)?;
                self.send(message);
                Ok(())
            }
            // `drive` has already passed the writes to the storage.
            Action::Persist(_) | Action::RoleChanged(_) | Action::ConfigChanged(_) => Ok(()),
            Action::Apply(entries) => {
                entries.iter().try_for_each(|entry| self.apply(node_index, entry))
            }
            Action::ReadLog(read) => {
                self.coverage.reach(match read.purpose {
                    ReadPurpose::Apply => Mark::ReadLogToApply,
                    ReadPurpose::Replicate(_) => Mark::ReadLogForPeer,
                });
                self.nodes[node_index].storage.read(read);
                Ok(())
            }
            Action::Resolved(ticket, outcome) => {
                self.check_outcome(node_index, ticket, outcome)?;
                let node = &self.nodes[node_index];
                let resolved =
                    self.clients.resolved(node, ticket, outcome, self.steps, &mut self.coverage)?;
                self.release(resolved);
                Ok(())
            }
            Action::SendSnapshot(request) => self.send_snapshot(node_index, request),
            Action::InstallSnapshot(snapshot) => self.begin_install(node_index, &snapshot),
            Action::Compact(upto) => self.compact(node_index, upto),
            Action::Trace(event) => self.observe_event(node_index, &event),
        }
    }

    /// Counts and checks an event that the core reports.
    fn observe_event(&mut self, node_index: usize, event: &CoreEvent) -> Checked {
        count(event, &mut self.coverage);
        match event {
            CoreEvent::ElectionTimeout { .. } => self.check_election_timeout(node_index)?,
            CoreEvent::Recovered { .. } => self.oracle.recovered(&self.nodes[node_index])?,
            CoreEvent::Elected { .. } => {
                if let Some(fault) = self.at_election.take() {
                    self.queue.push(self.now, Event::StrikeElected(fault, node_index));
                }
            }
            _ => {}
        }

        check(self.is_expected(event), "a correct node sends nothing that makes no sense", || {
            format!("{} drops a message: {event:?}", self.nodes[node_index].id)
        })
    }

    /// Checks that a reported commit, membership change or leadership transfer really happened.
    fn check_outcome(&self, node_index: usize, ticket: Ticket, outcome: Outcome) -> Checked {
        match (outcome, self.clients.what(ticket)) {
            (Outcome::Committed(position), Some(what)) => {
                let is_committed = self.oracle.committed(position.index) == Some(position);
                check(is_committed, "what is told as committed is", || {
                    format!("{} says that {position} is", self.nodes[node_index].id)
                })?;
                if what != What::Change {
                    return Ok(());
                }
                self.operator.check_done(ticket, position, self.oracle.config(position))
            }
            (Outcome::Transferred, Some(What::Transfer(to))) => {
                check(self.oracle.has_led(to), "who was handed the leadership leads", || {
                    format!("{} says that {to} leads", self.nodes[node_index].id)
                })
            }
            _ => Ok(()),
        }
    }

    /// Checks a read that was served immediately, by a leader that is alone or holds a lease.
    fn check_lease(&mut self, node_index: usize) -> Checked {
        let node = &self.nodes[node_index];
        let others = node.cluster().voters.iter().filter(|id| **id != node.id).count();
        if others == 0 {
            return Ok(());
        }

        self.coverage.reach(Mark::LeaseRead);
        let handing_over = self.operator.transfer_at(node.id);
        let is_open = handing_over.is_some_and(|ticket| self.clients.is_open(ticket, node.start));
        check(!is_open, "no read relies on a lease during a hand-over", || {
            format!("{} answers one", self.nodes[node_index].id)
        })
    }

    /// Returns whether a correct cluster can cause this event. A node may drop only messages from
    /// nodes that were removed, or are not known to be members yet.
    fn is_expected(&self, event: &CoreEvent) -> bool {
        match event {
            CoreEvent::MessageDropped { reason: DropReason::UnknownSender, .. } => {
                self.scenario.faults.has(Fault::Changes)
            }
            CoreEvent::MessageDropped { .. } => false,
            _ => true,
        }
    }

    fn apply(&mut self, node_index: usize, entry: &Entry) -> Checked {
        let node = &mut self.nodes[node_index];
        let follows = entry.at.index == node.machine.applied.index.next();
        let is_free = node.installing.is_none();
        check(is_free, "nothing is applied while a snapshot is installed", || {
            format!("{} applies {}", node.id, entry.at)
        })?;
        check(follows, "entries are applied one after the other", || {
            format!("{} applies {} after {}", node.id, entry.at, node.machine.applied)
        })?;

        let skips = self.scenario.has(DriverMutation::SkippedEntry)
            && node_index == 0
            && entry.at.index.get() == 20;
        let applied = if skips {
            node.machine.skip(entry);
            None
        } else {
            node.machine.apply(entry)
        };

        let save_every = self.scenario.workload.save_every;
        if save_every.is_some_and(|every| entry.at.index.get().is_multiple_of(every)) {
            node.saved = node.machine.clone();
            self.schedule_compaction(node_index);
        }

        let node = &self.nodes[node_index];
        if entry.at.index.get() == 1 && node_index >= self.scenario.nodes {
            self.coverage.reach(Mark::Joined);
        }
        self.oracle.applied(node, entry, &node.machine)?;

        let Some((command, replaced)) = applied else { return Ok(()) };
        let done = self.clients.applied(node, command, replaced, self.steps, &mut self.coverage)?;
        self.release(done);
        Ok(())
    }

    /// Starts the next job of a node's disk, if the disk is idle.
    pub(crate) fn start_disk(&mut self, node_index: usize) {
        let node = &mut self.nodes[node_index];
        if let Some(takes) = node.storage.start(&mut self.coverage) {
            let done = Event::DiskDone { node: node_index, start: node.start };
            self.queue.push(self.now + takes, done);
        }
    }

    /// Completes the job of a node's disk. A crash that waits for a write happens here.
    pub(crate) fn disk_done(&mut self, node_index: usize, start: u64) -> Checked {
        let node = &mut self.nodes[node_index];
        if node.start != start || node.raft.is_none() {
            return Ok(());
        }

        let is_writing = node.storage.is_writing();
        let pending_stop = node.pending_stop.take_if(|_| is_writing);
        if let Some((stop, Moment::WhileWriting)) = pending_stop {
            return self.stop(node_index, stop);
        }

        let done = node.storage.finish(&mut self.coverage)?;
        if node.runs() {
            self.start_disk(node_index);
        }
        match done {
            Done::Nothing => Ok(()),
            Done::Persisted(id) => {
                self.input(node_index, Input::Persisted(id))?;
                pending_stop.map_or(Ok(()), |(stop, _)| self.stop(node_index, stop))
            }
            Done::Read(read) => self.input(node_index, Input::LogRead(read)),
            Done::Failed => {
                let lasts = self.scenario.timing.election_min;
                self.stop(node_index, Stop { end: End::Kill, lasts })
            }
        }
    }

    /// Sets the timer of a node whose process runs.
    pub(crate) fn set_timer(&mut self, node_index: usize) {
        let node = &self.nodes[node_index];
        let Some(deadline) = node.raft.as_ref().map(Raft::deadline) else { return };
        self.queue.set_timer(node_index, Some(node.clock.reaches(deadline, self.now)));
    }

    pub(crate) fn timer(&mut self, node_index: usize) -> Checked {
        let node = &mut self.nodes[node_index];
        let Some(deadline) = node.raft.as_ref().map(Raft::deadline) else { return Ok(()) };
        if node.is_paused {
            return Ok(());
        }
        if deadline > node.clock.read(self.now) {
            self.set_timer(node_index);
            return Ok(());
        }

        self.steps += 1;
        self.drive(node_index, Input::Wake)?;

        let node = &mut self.nodes[node_index];
        let now = node.clock.read(self.now);
        let is_over = node.raft.as_ref().is_none_or(|raft| raft.deadline() > now);
        check(is_over, "a node that was woken sleeps again", || {
            format!("{} wants to be woken for ever", node.id)
        })
    }
}

/// Checks that a write replaces no committed entry, and that a leader replaces no entry at all.
fn check_replaced(node: &Node, write: &Write) -> Checked {
    let Some(first) = write.entries.first() else { return Ok(()) };
    let id = node.id;
    let at = first.at;
    let seen = &node.seen;
    check(at.index > seen.commit, "what is committed stays as it is", || {
        format!("{id} replaces {at} and what follows, committed up to {}", seen.commit)
    })?;

    let leads_on = seen.leads && write.hard_state.term == seen.led;
    let last = node.storage.newest.last();
    check(!leads_on || at.index > last.index, "a leader only appends to its log", || {
        format!("{id} replaces {at} of a log up to {last}")
    })
}

fn is_config(entry: &Entry) -> bool {
    matches!(entry.payload, Payload::Config(_))
}

fn count(event: &CoreEvent, coverage: &mut Coverage) {
    let mark = match event {
        CoreEvent::Elected { .. } => Mark::Elected,
        CoreEvent::QuorumLost { .. } => Mark::QuorumLost,
        CoreEvent::Truncated { .. } => Mark::Truncated,
        CoreEvent::Backtracked { .. } => Mark::Backtracked,
        CoreEvent::LeftOut { .. } => Mark::LeaderRemoved,
        CoreEvent::Recovered { .. } => Mark::LogRecovered,
        CoreEvent::AskedToLead { .. } => Mark::AskedToLead,
        CoreEvent::DiskStalled { .. } => Mark::DiskStalled,
        CoreEvent::VoteAsked { answer, .. } => match answer {
            VoteAnswer::AlreadyVoted => Mark::AlreadyVoted,
            VoteAnswer::LogBehind => Mark::LogBehind,
            VoteAnswer::LeaderAlive => Mark::LeaderAlive,
            VoteAnswer::OldTerm => Mark::OldTerm,
            VoteAnswer::Recovering => Mark::VoteWithheld,
            VoteAnswer::Granted => return,
        },
        _ => return,
    };
    coverage.reach(mark);
}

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
    pub(crate) fn drive(&mut self, at: usize, input: Input) -> Checked {
        let node = &mut self.nodes[at];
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

        let before = Before::of(raft);
        let mut actions = std::mem::take(&mut self.actions);
        raft.step(now, input, &mut actions);
        before.check(raft).map_err(|violation| Violation {
            rule: violation.rule,
            detail: format!("{id} breaks an invariant of its own"),
        })?;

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
        self.observe(at)?;

        for action in actions.drain(..) {
            self.trace.note(self.now, || format!("{id}    {}", show::action(&action)));
            if let Action::Resolved(ticket, Outcome::ReadAt(_)) = &action
                && lease_asked == Some(*ticket)
            {
                self.check_lease(at)?;
            }
            if let Action::Trace(CoreEvent::AskedToLead { by }) = &action {
                let last = self.nodes[at].storage.newest.last();
                check(asked_to_lead == Some(last), "who takes over has the leader's log", || {
                    format!("{id} does for {by} at {last}, and was asked at {asked_to_lead:?}")
                })?;
            }
            self.execute(at, action)?;
        }
        self.actions = actions;

        self.start_disk(at);
        self.set_timer(at);
        Ok(())
    }

    /// Shows a node to the oracle after its step, and processes the newly committed entries.
    fn observe(&mut self, at: usize) -> Checked {
        let Some(raft) = &self.nodes[at].raft else { return Ok(()) };
        let commit = raft.commit();
        let term = raft.term();
        let leads = raft.role() == RoleKind::Leader;

        let known = self.oracle.commit();
        let seen = self.nodes[at].seen.commit;
        check(commit >= seen, "the commit index never goes back", || {
            format!("{} goes back from {seen} to {commit}", self.nodes[at].id)
        })?;
        self.oracle.observe(&self.nodes, at, raft)?;

        let node = &mut self.nodes[at];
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

    fn execute(&mut self, at: usize, action: Action) -> Checked {
        match action {
            Action::Send(message) => {
                self.oracle.sent(&self.nodes, at, &message)?;
                self.send(message);
                Ok(())
            }
            // `drive` has already passed the writes to the storage.
            Action::Persist(_) | Action::RoleChanged(_) | Action::ConfigChanged(_) => Ok(()),
            Action::Apply(entries) => entries.iter().try_for_each(|entry| self.apply(at, entry)),
            Action::ReadLog(read) => {
                self.coverage.reach(match read.purpose {
                    ReadPurpose::Apply => Mark::ReadLogToApply,
                    ReadPurpose::Replicate(_) => Mark::ReadLogForPeer,
                });
                self.nodes[at].storage.read(read);
                Ok(())
            }
            Action::Resolved(ticket, outcome) => {
                self.check_outcome(at, ticket, outcome)?;
                let node = &self.nodes[at];
                let resolved =
                    self.clients.resolved(node, ticket, outcome, self.steps, &mut self.coverage)?;
                self.release(resolved);
                Ok(())
            }
            Action::SendSnapshot(request) => self.send_snapshot(at, request),
            Action::InstallSnapshot(snapshot) => self.begin_install(at, &snapshot),
            Action::Compact(upto) => self.compact(at, upto),
            Action::Trace(event) => self.observe_event(at, &event),
        }
    }

    /// Counts and checks an event that the core reports.
    fn observe_event(&mut self, at: usize, event: &CoreEvent) -> Checked {
        count(event, &mut self.coverage);
        match event {
            CoreEvent::ElectionTimeout { .. } => self.check_election_timeout(at)?,
            CoreEvent::Recovered { .. } => self.oracle.recovered(&self.nodes[at])?,
            CoreEvent::Elected { .. } => {
                if let Some(fault) = self.at_election.take() {
                    self.queue.push(self.now, Event::StrikeElected(fault, at));
                }
            }
            _ => {}
        }

        check(self.is_expected(event), "a correct node sends nothing that makes no sense", || {
            format!("{} drops a message: {event:?}", self.nodes[at].id)
        })
    }

    /// Checks that a reported commit, membership change or leadership transfer really happened.
    fn check_outcome(&self, at: usize, ticket: Ticket, outcome: Outcome) -> Checked {
        match (outcome, self.clients.what(ticket)) {
            (Outcome::Committed(position), Some(what)) => {
                let is_committed = self.oracle.committed(position.index) == Some(position);
                check(is_committed, "what is told as committed is", || {
                    format!("{} says that {position} is", self.nodes[at].id)
                })?;
                if what != What::Change {
                    return Ok(());
                }
                self.operator.check_done(ticket, position, self.oracle.config(position))
            }
            (Outcome::Transferred, Some(What::Transfer(to))) => {
                check(self.oracle.has_led(to), "who was handed the leadership leads", || {
                    format!("{} says that {to} leads", self.nodes[at].id)
                })
            }
            _ => Ok(()),
        }
    }

    /// Checks a read that was served immediately, by a leader that is alone or holds a lease.
    fn check_lease(&mut self, at: usize) -> Checked {
        let node = &self.nodes[at];
        let others = node.cluster().voters.iter().filter(|id| **id != node.id).count();
        if others == 0 {
            return Ok(());
        }

        self.coverage.reach(Mark::LeaseRead);
        let handing_over = self.operator.transfer_at(node.id);
        let is_open = handing_over.is_some_and(|ticket| self.clients.is_open(ticket, node.start));
        check(!is_open, "no read relies on a lease during a hand-over", || {
            format!("{} answers one", self.nodes[at].id)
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

    fn apply(&mut self, at: usize, entry: &Entry) -> Checked {
        let node = &mut self.nodes[at];
        let follows = entry.at.index == node.machine.applied.index.next();
        let is_free = node.installing.is_none();
        check(is_free, "nothing is applied while a snapshot is installed", || {
            format!("{} applies {}", node.id, entry.at)
        })?;
        check(follows, "entries are applied one after the other", || {
            format!("{} applies {} after {}", node.id, entry.at, node.machine.applied)
        })?;

        let skips = self.scenario.has(DriverMutation::SkippedEntry)
            && at == 0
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
            self.schedule_compaction(at);
        }

        let node = &self.nodes[at];
        if entry.at.index.get() == 1 && at >= self.scenario.nodes {
            self.coverage.reach(Mark::Joined);
        }
        self.oracle.applied(node, entry, &node.machine)?;

        let Some((command, replaced)) = applied else { return Ok(()) };
        let done = self.clients.applied(node, command, replaced, self.steps, &mut self.coverage)?;
        self.release(done);
        Ok(())
    }

    /// Starts the next job of a node's disk, if the disk is idle.
    pub(crate) fn start_disk(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if let Some(takes) = node.storage.start(&mut self.coverage) {
            let done = Event::DiskDone { node: at, start: node.start };
            self.queue.push(self.now + takes, done);
        }
    }

    /// Completes the job of a node's disk. A crash that waits for a write happens here.
    pub(crate) fn disk_done(&mut self, at: usize, start: u64) -> Checked {
        let node = &mut self.nodes[at];
        if node.start != start || node.raft.is_none() {
            return Ok(());
        }

        let is_writing = node.storage.is_writing();
        let pending_stop = node.pending_stop.take_if(|_| is_writing);
        if let Some((stop, Moment::WhileWriting)) = pending_stop {
            return self.stop(at, stop);
        }

        let done = node.storage.finish(&mut self.coverage)?;
        if node.runs() {
            self.start_disk(at);
        }
        match done {
            Done::Nothing => Ok(()),
            Done::Persisted(id) => {
                self.input(at, Input::Persisted(id))?;
                pending_stop.map_or(Ok(()), |(stop, _)| self.stop(at, stop))
            }
            Done::Read(read) => self.input(at, Input::LogRead(read)),
            Done::Failed => {
                let lasts = self.scenario.timing.election_min;
                self.stop(at, Stop { end: End::Kill, lasts })
            }
        }
    }

    /// Sets the timer of a node whose process runs.
    pub(crate) fn set_timer(&mut self, at: usize) {
        let node = &self.nodes[at];
        let Some(deadline) = node.raft.as_ref().map(Raft::deadline) else { return };
        self.queue.set_timer(at, Some(node.clock.reaches(deadline, self.now)));
    }

    pub(crate) fn timer(&mut self, at: usize) -> Checked {
        let node = &mut self.nodes[at];
        let Some(deadline) = node.raft.as_ref().map(Raft::deadline) else { return Ok(()) };
        if node.is_paused {
            return Ok(());
        }
        if deadline > node.clock.read(self.now) {
            self.set_timer(at);
            return Ok(());
        }

        self.steps += 1;
        self.drive(at, Input::Wake)?;

        let node = &mut self.nodes[at];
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

//! Client requests: accepts or rejects them, and continues them after consensus.

use std::time::Duration;

use raft_core::{
    Command, ConfigChange, Counters, Entries, Input, Outcome as TicketOutcome, Payload, Raft,
    ReadMode, Rejection, Ticket, Time,
};

use super::pending::{PendingRequest, RequestKind};
use super::trace::Waiting;
use super::{
    Application, ApplyWork, Call, Deadline, DiskHealth, Effect, FullPeers, NodeStatus,
    PendingQuery, RemovalCheck, Replica, Request, RequestError,
};

/// The longest timeout that a client can request.
pub(super) const LONGEST_TIMEOUT: Duration = Duration::from_mins(10);

/// How many election timeouts a read waits on a follower that is behind, before the client is sent
/// to the leader.
const FOLLOWER_READ_TIMEOUTS: u32 = 4;

impl<A: Application> Replica<A> {
    pub(super) fn on_request(
        &mut self,
        now: Time,
        request: Request<A>,
        effects: &mut Vec<Effect<A>>,
    ) {
        let Request { waiter, timeout, mut call } = request;
        let timeout = timeout.min(LONGEST_TIMEOUT);

        let admission = if self.stop_by.is_some() {
            Err(self.application.explain(RequestError::ShuttingDown))
        } else if self.pending.is_full(self.committed.len()) {
            Err(self.application.explain(RequestError::Busy))
        } else {
            // The status borrows single fields, because the application is borrowed mutably.
            let counters = (&self.counters, self.leaders_seen, self.leader_lost_at);
            let peers = (self.removals, &self.full_peers);
            self.application
                .check(&mut call, &|| status(&self.raft, counters, &self.disk, peers, now))
        };
        if let Err(error) = admission {
            return effects.push(Effect::Fail(waiter, error));
        }

        match call {
            // Only a leader responds that its disk is full. On a follower, the core rejects the
            // write because another node leads.
            Call::Write(command) if self.was_leader && self.lacks_space() => {
                self.on_write_without_space(now, (waiter, timeout), command, effects);
            }
            Call::Write(_) if self.was_leader && self.backlog.is_overloaded() => {
                self.fail(waiter, RequestError::Busy, effects);
            }
            Call::Write(command) => {
                self.write_queue.on_accepted(&command, self.application.extra_bytes(&waiter));
                let ticket = self.pending.add(waiter, now, timeout, RequestKind::Write);
                self.proposals.push((ticket, command));
            }
            Call::Trace(command, query) => {
                self.on_traced(now, waiter, timeout, (command, query), effects);
            }
            // Lease reads are not enabled: they get the stronger guarantee of a confirmed read.
            Call::Read(query) => {
                let min_wait = FOLLOWER_READ_TIMEOUTS * self.election_timeout_max;
                let wait = self.application.redirect_after(&query, timeout).max(min_wait);

                let ticket = self.pending.add(waiter, now, timeout, RequestKind::Read(query));
                if !self.was_leader {
                    self.pending.redirect_at(ticket, now + wait);
                }
                self.step(now, Input::Read(ticket, ReadMode::Confirmed), effects);
            }
            Call::Local(query) => {
                self.query(now, waiter, query, Deadline::new(now, timeout), effects);
            }
            // The core knows this too, but on a follower the checks below would reject the request
            // for other reasons.
            Call::ChangeMembers(_) | Call::TransferLeadership(..) if !self.was_leader => {
                let leader = self.raft.status().leader;
                let why = RequestError::Rejected(Rejection::NotLeader { leader });
                self.fail(waiter, why, effects);
            }
            Call::ChangeMembers(change) => match change.plan(&self.status(now)) {
                Ok(change) => {
                    let ticket = self.pending.add(waiter, now, timeout, RequestKind::Write);
                    let was_joint = self.raft.cluster().outgoing.is_some();
                    self.step(now, Input::ChangeConfig(ticket, change), effects);
                    if !was_joint && self.raft.cluster().outgoing.is_some() {
                        self.joint_change = Some((ticket, None));
                    }
                }
                Err(why) => self.fail(waiter, why, effects),
            },
            Call::TransferLeadership(to, query) => {
                let ticket = self.pending.add(waiter, now, timeout, RequestKind::Transfer(query));
                self.request_transfer(now, ticket, to, effects);
            }
        }
    }

    /// Proposes a write by itself, so that its index is known from the start.
    #[cold]
    fn on_traced(
        &mut self,
        now: Time,
        waiter: A::Waiter,
        timeout: Duration,
        (command, query): (Command, A::Query),
        effects: &mut Vec<Effect<A>>,
    ) {
        if self.was_leader && self.lacks_space() {
            return self.fail(waiter, self.no_space(), effects);
        }
        if self.traces.is_full() {
            return self.fail(waiter, RequestError::Busy, effects);
        }

        let ticket = self.pending.add(waiter, now, timeout, RequestKind::Trace(query));
        // Earlier writes of this iteration are proposed first, to keep the order.
        self.propose(now, effects);
        let index = self.raft.status().last.index.next();
        self.traces.begin(ticket, index, now);
        self.step(now, Input::ProposeOne(ticket, command), effects);
    }

    /// Queues a query for the apply thread, behind the entries that it must see.
    pub(super) fn query(
        &self,
        now: Time,
        waiter: A::Waiter,
        mut query: A::Query,
        deadline: Deadline,
        effects: &mut Vec<Effect<A>>,
    ) {
        self.application.complete(&mut query, &|| self.status(now));

        let term = self.raft.term().get();
        let query = PendingQuery { waiter, query, term, deadline };
        effects.push(Effect::Apply(ApplyWork::Query(query)));
    }

    /// Continues a request after the core has resolved its ticket.
    pub(super) fn on_resolved(
        &mut self,
        now: Time,
        ticket: Ticket,
        outcome: TicketOutcome,
        effects: &mut Vec<Effect<A>>,
    ) {
        if matches!(outcome, TicketOutcome::Rejected(Rejection::TransferFailed { .. }))
            && self.retry_transfer(now, ticket)
        {
            return;
        }

        // The old voters are needed until the joint configuration has been left.
        if let Some((joint, committed_at)) = &mut self.joint_change
            && *joint == ticket
            && let TicketOutcome::Committed(at) = outcome
        {
            *committed_at = Some(at.index);
            return;
        }

        // A request that has timed out has had its response, and is not pending any more.
        let Some(PendingRequest { waiter, kind, deadline, .. }) = self.pending.take(ticket) else {
            return;
        };
        let error = match (outcome, kind) {
            (TicketOutcome::Committed(_), RequestKind::Trace(query)) => {
                return self.traces.committed(ticket, Waiting { waiter, query, deadline });
            }
            (TicketOutcome::Committed(at), _) => {
                return self.committed.push_back((at.index, waiter));
            }
            (TicketOutcome::ReadAt(_), RequestKind::Read(query))
            | (TicketOutcome::Transferred, RequestKind::Transfer(query)) => {
                return self.query(now, waiter, query, deadline, effects);
            }
            // Only reads get `ReadAt`, and only transfers get `Transferred`.
            (TicketOutcome::ReadAt(_) | TicketOutcome::Transferred, _) => return,
            (TicketOutcome::Overwritten, _) => RequestError::Overwritten,
            (TicketOutcome::Unknown, _) => {
                let waited = now.since(deadline.asked_at);
                RequestError::TimedOut { waited, may_be_applied: true }
            }
            (TicketOutcome::Rejected(why), _) => RequestError::Rejected(why),
        };

        self.traces.forget(ticket);
        self.fail(waiter, error, effects);
    }

    /// Lets the request that has begun a joint configuration succeed with the entry that leaves it,
    /// if that is among these committed ones.
    #[cold]
    pub(super) fn finish_joint_change(&mut self, entries: &Entries) {
        let Some((ticket, Some(joint))) = self.joint_change else { return };
        let mut configs = entries.iter().filter(|it| matches!(it.payload, Payload::Config(_)));
        let Some(left) = configs.find(|it| it.at.index > joint) else { return };

        self.joint_change = None;
        if let Some(request) = self.pending.take(ticket) {
            let place = self.committed.partition_point(|(index, _)| *index < left.at.index);
            self.committed.insert(place, (left.at.index, request.waiter));
        }
    }

    /// Returns true if the change that the application has found due may be made now.
    pub(super) fn may_make(&mut self, change: &ConfigChange) -> bool {
        let ConfigChange::Remove(id) = change else { return true };
        self.removals.allows_recorded(*id, &self.raft.status())
    }

    fn status(&self, now: Time) -> NodeStatus {
        let counters = (&self.counters, self.leaders_seen, self.leader_lost_at);
        status(&self.raft, counters, &self.disk, (self.removals, &self.full_peers), now)
    }

    /// Responds to a request with an error.
    pub(super) fn fail(&self, waiter: A::Waiter, why: RequestError, effects: &mut Vec<Effect<A>>) {
        effects.push(Effect::Fail(waiter, self.application.explain(why)));
    }
}

fn status(
    raft: &Raft,
    (counters, leaders_seen, leader_lost_at): (&Counters, u64, Option<Time>),
    disk: &DiskHealth,
    (removals, full_peers): (RemovalCheck, &FullPeers),
    now: Time,
) -> NodeStatus {
    let own = disk.is_full().then_some(raft.config().id);
    NodeStatus {
        raft: raft.status(),
        counters: counters.clone(),
        leaders_seen,
        leaderless_for: leader_lost_at.map(|at| now.since(at)),
        disk: disk.state(now),
        awaited_members: raft.awaited_members(),
        removals,
        full: full_peers.ids().chain(own).collect(),
    }
}

//! The requests that wait for consensus.

use std::time::Duration;

use raft_core::{NodeId, Ticket, Time};

use super::ticket_map::TicketMap;
use super::{Deadline, RequestError};

/// The maximum number of requests that wait concurrently, over all clients.
const MAX_WAITING: usize = 1 << 17;

/// How often expired requests are looked for.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The requests that wait, by ticket. The map is ordered so that a simulation is reproducible:
/// equal events have equal effects in the same order.
#[derive(Debug)]
pub(crate) struct PendingRequests<W, Q> {
    waiting: TicketMap<PendingRequest<W, Q>>,
    next_check: Time,
}

/// A request that waits.
#[derive(Debug)]
pub(crate) struct PendingRequest<W, Q> {
    /// The client that waits for the response.
    pub(crate) waiter: W,
    pub(crate) kind: RequestKind<Q>,
    pub(crate) deadline: Deadline,
    /// This node led when it accepted the request, and has lost leadership since.
    is_orphan: bool,
    /// The time from which the client should ask the leader instead.
    redirect_at: Option<Time>,
}

/// The event that a request waits for.
#[derive(Debug)]
pub(crate) enum RequestKind<Q> {
    /// The commit of its write, or of its change of the members.
    Write,
    /// The confirmation that its read is linearizable.
    Read(Q),
    /// The commit of a write that is traced.
    Trace(Q),
    /// The leadership of another node.
    Transfer(Q),
}

impl<W, Q> Default for PendingRequests<W, Q> {
    fn default() -> Self {
        Self { waiting: TicketMap::new(), next_check: Time::ZERO }
    }
}

impl<W, Q> PendingRequests<W, Q> {
    pub(crate) fn add(
        &mut self,
        waiter: W,
        now: Time,
        timeout: Duration,
        kind: RequestKind<Q>,
    ) -> Ticket {
        if self.waiting.is_empty() {
            self.next_check = now + CHECK_INTERVAL;
        }

        let deadline = Deadline::new(now, timeout);
        let waiting =
            PendingRequest { waiter, kind, deadline, is_orphan: false, redirect_at: None };
        self.waiting.push(waiting)
    }

    pub(crate) fn take(&mut self, ticket: Ticket) -> Option<PendingRequest<W, Q>> {
        self.waiting.remove(ticket)
    }

    /// Returns since when the oldest write of the present leadership waits.
    pub(crate) fn oldest_write(&self) -> Option<Time> {
        let mut writes = self.waiting.values().filter(|it| matches!(it.kind, RequestKind::Write));
        writes.find(|it| !it.is_orphan).map(|it| it.deadline.asked_at)
    }

    /// Sets the time from which a read is redirected to the leader.
    pub(crate) fn redirect_at(&mut self, ticket: Ticket, at: Time) {
        if let Some(waiting) = self.waiting.get_mut(ticket) {
            waiting.redirect_at = Some(at);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns true if no further request may wait, beside these and `others`.
    pub(crate) fn is_full(&self, others: usize) -> bool {
        self.waiting.len() + others >= MAX_WAITING
    }

    /// Returns the time at which [`PendingRequests::take_expired`] must be called next.
    pub(crate) fn next_check(&self) -> Option<Time> {
        (!self.waiting.is_empty()).then_some(self.next_check)
    }

    /// Marks the pending writes after this node has lost leadership. They have until `by` to find
    /// their outcome.
    pub(crate) fn leadership_lost(&mut self, by: Time) {
        for waiting in self.waiting.values_mut() {
            if matches!(waiting.kind, RequestKind::Write | RequestKind::Trace(_)) {
                waiting.deadline.expires_at = waiting.deadline.expires_at.min(by);
                waiting.is_orphan = true;
            }
        }
    }

    /// Removes and returns the requests that have expired. `elsewhere` returns the leader, if
    /// another node leads.
    pub(crate) fn take_expired(
        &mut self,
        now: Time,
        elsewhere: impl FnOnce() -> Option<NodeId>,
    ) -> Vec<(W, RequestError)> {
        if now < self.next_check {
            return Vec::new();
        }
        self.next_check = now + CHECK_INTERVAL;

        let elsewhere = elsewhere();
        let expired = self.waiting.remove_if(|waiting| {
            let is_redirected = waiting.redirect_at.is_some_and(|at| at <= now);
            waiting.deadline.expires_at <= now || is_redirected && elsewhere.is_some()
        });

        let failures = expired.into_iter().map(|waiting| {
            let error = match elsewhere {
                Some(leader) if now < waiting.deadline.expires_at => {
                    RequestError::Elsewhere(leader)
                }
                _ => waiting.give_up(now),
            };
            (waiting.waiter, error)
        });
        failures.collect()
    }

    /// Removes and returns every request.
    pub(crate) fn take_all(&mut self, now: Time) -> Vec<(W, RequestError)> {
        let all = self.waiting.remove_if(|_| true).into_iter();
        let give_up = |waiting: PendingRequest<W, Q>| {
            let error = waiting.give_up(now);
            (waiting.waiter, error)
        };
        all.map(give_up).collect()
    }
}

impl<W, Q> PendingRequest<W, Q> {
    fn give_up(&self, now: Time) -> RequestError {
        let waited = now.since(self.deadline.asked_at);
        match self.kind {
            RequestKind::Read(_) => RequestError::TimedOut { waited, may_be_applied: false },
            RequestKind::Write | RequestKind::Trace(_) if self.is_orphan => {
                RequestError::LeadershipLost
            }
            RequestKind::Write | RequestKind::Trace(_) | RequestKind::Transfer(_) => {
                RequestError::TimedOut { waited, may_be_applied: true }
            }
        }
    }
}

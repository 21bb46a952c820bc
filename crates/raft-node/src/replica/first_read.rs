//! Finds out when a node has caught up with its cluster.
//!
//! A follower cannot tell from its own commit index, which never exceeds its log. So the node makes
//! a linearizable read of its own, and retries it until a leader confirms it.

use std::time::Duration;

use raft_core::{Input, Outcome, ReadMode, Time};

use super::{Application, Deadline, Effect, FIRST_READ, Replica};

/// The pause after a rejected read, unless a new leader is known earlier.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The query has no client that could leave, but every query has a deadline.
const QUERY_TIMEOUT: Duration = Duration::from_mins(10);

/// A query that waits until the node has caught up.
#[derive(Debug)]
pub(super) struct FirstRead<A: Application> {
    waiter: A::Waiter,
    query: A::Query,
    /// When the next read is due. `None` while one is in progress.
    read_at: Option<Time>,
}

impl<A: Application> FirstRead<A> {
    /// Makes a scheduled retry due immediately, because a leader may be known now.
    pub(super) fn on_role_changed(&mut self) {
        if let Some(read_at) = &mut self.read_at {
            *read_at = Time::ZERO;
        }
    }
}

impl<A: Application> Replica<A> {
    /// Passes `query` to the state machine once, as soon as it has applied every entry that was
    /// committed when this node started. It never times out, and is dropped if the node stops.
    pub fn query_when_caught_up(&mut self, waiter: A::Waiter, query: A::Query) {
        self.first_read = Some(FirstRead { waiter, query, read_at: Some(Time::ZERO) });
    }

    pub(super) fn advance_first_read(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        if let Some(read) = &mut self.first_read
            && read.read_at.take_if(|at| *at <= now).is_some()
        {
            self.step(now, Input::Read(FIRST_READ, ReadMode::Confirmed), effects);
        }
    }

    #[cold]
    pub(super) fn on_first_read_resolved(
        &mut self,
        now: Time,
        outcome: &Outcome,
        effects: &mut Vec<Effect<A>>,
    ) {
        let is_confirmed = matches!(outcome, Outcome::ReadAt(_));
        if let Some(FirstRead { waiter, query, .. }) = self.first_read.take_if(|_| is_confirmed) {
            self.query(now, waiter, query, Deadline::new(now, QUERY_TIMEOUT), effects);
        } else if let Some(read) = &mut self.first_read {
            read.read_at = Some(now + RETRY_PAUSE);
        }
    }
}

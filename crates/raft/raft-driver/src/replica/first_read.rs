//! Finds out when a node has caught up with its cluster.
//!
//! A follower cannot tell from its own commit index, which never exceeds its log. So the node makes
//! a linearizable read of its own, and retries it until a leader confirms it.
//! That never happens without a quorum, so the node can also report that it has no leader.

use std::time::Duration;

use raft_core::{Input, Outcome, ReadMode, RoleChange, Time};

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
    has_leader: bool,
    leader_wait: Option<LeaderWait<A>>,
}

/// A query that waits until the node has been without a leader for too long.
#[derive(Debug)]
struct LeaderWait<A: Application> {
    waiter: A::Waiter,
    query: A::Query,
    limit: Duration,
    leaderless_since: Option<Time>,
}

impl<A: Application> FirstRead<A> {
    pub(super) fn on_role_changed(&mut self, change: RoleChange) {
        self.has_leader = change.leader.is_some();
        if !self.has_leader {
            return;
        }

        if let Some(read_at) = &mut self.read_at {
            *read_at = Time::ZERO;
        }
        if let Some(wait) = &mut self.leader_wait {
            wait.leaderless_since = None;
        }
    }

    /// Notes that there is no leader, and returns the wait if that has lasted too long.
    fn take_expired_wait(&mut self, now: Time) -> Option<LeaderWait<A>> {
        self.leader_wait
            .take_if(|wait| now.since(*wait.leaderless_since.get_or_insert(now)) >= wait.limit)
    }
}

impl<A: Application> Replica<A> {
    /// Passes `query` to the state machine once, as soon as it has applied every entry that was
    /// committed when this node started. It never times out, and is dropped if the node stops.
    pub fn query_when_caught_up(&mut self, waiter: A::Waiter, query: A::Query) {
        self.first_read = Some(FirstRead {
            waiter,
            query,
            read_at: Some(Time::ZERO),
            has_leader: self.raft.status().leader.is_some(),
            leader_wait: None,
        });
    }

    /// Passes `query` to the state machine once, if the node knows no leader for `limit` before it
    /// has caught up. Has an effect only after
    /// [`query_when_caught_up`](Self::query_when_caught_up), whose query stays pending.
    pub fn query_when_leaderless(&mut self, limit: Duration, waiter: A::Waiter, query: A::Query) {
        if let Some(read) = &mut self.first_read {
            read.leader_wait = Some(LeaderWait { waiter, query, limit, leaderless_since: None });
        }
    }

    pub(super) fn advance_first_read(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        let Some(read) = &mut self.first_read else { return };

        // Without a leader, the read would only count as a rejected request in the metrics.
        if read.has_leader {
            if read.read_at.take_if(|at| *at <= now).is_some() {
                self.step(now, Input::Read(FIRST_READ, ReadMode::Confirmed), effects);
            }
        } else if let Some(LeaderWait { waiter, query, .. }) = read.take_expired_wait(now) {
            self.query(now, waiter, query, Deadline::new(now, QUERY_TIMEOUT), effects);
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

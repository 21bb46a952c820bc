//! Finds out when a node has caught up with its cluster.
//!
//! A follower cannot tell from its own commit index, which never exceeds its log. So the node makes
//! a linearizable read of its own, and retries it until a leader confirms it.
//! That never happens without a quorum, so the node can also report that it has no leader.
//!
//! Silence alone does not show that the quorum is lost. A leader sends on a connection that it has
//! opened itself, and may not reach a node at its new IP address for a while. So a node can be told
//! to wait longer while its own connections reach a majority.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_core::{ClusterConfig, Input, NodeId, Outcome, ReadMode, RoleChange, Time};

use super::first_election::reaches_majority;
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
    /// The nodes to which this one has a connection.
    connected: BTreeSet<NodeId>,
    leader_wait: Option<LeaderWait<A>>,
}

/// A query that waits until the node has been without a leader for too long.
#[derive(Debug)]
struct LeaderWait<A: Application> {
    waiter: A::Waiter,
    query: A::Query,
    timer: LeaderTimer,
}

/// Measures the current period without a leader.
#[derive(Debug)]
struct LeaderTimer {
    /// The limit for the time in which the node reaches no majority either.
    limit: Duration,
    /// The limit for the whole period.
    extended_limit: Duration,
    leaderless_since: Option<Time>,
    isolated_since: Option<Time>,
}

impl LeaderTimer {
    fn new(limit: Duration) -> Self {
        Self { limit, extended_limit: limit, leaderless_since: None, isolated_since: None }
    }

    fn reset(&mut self) {
        self.leaderless_since = None;
        self.isolated_since = None;
    }

    /// Notes that there is no leader, and returns true if that has lasted too long.
    fn has_expired(&mut self, now: Time, reaches_majority: bool) -> bool {
        let leaderless_since = *self.leaderless_since.get_or_insert(now);
        self.isolated_since =
            if reaches_majority { None } else { self.isolated_since.or(Some(now)) };

        now.since(leaderless_since) >= self.extended_limit
            || self.isolated_since.is_some_and(|since| now.since(since) >= self.limit)
    }
}

impl<A: Application> FirstRead<A> {
    pub(super) fn on_connected(&mut self, peer: NodeId) {
        self.connected.insert(peer);
    }

    pub(super) fn on_unreachable(&mut self, peer: NodeId) {
        self.connected.remove(&peer);
    }

    pub(super) fn on_role_changed(&mut self, change: RoleChange) {
        self.has_leader = change.leader.is_some();
        if !self.has_leader {
            return;
        }

        if let Some(read_at) = &mut self.read_at {
            *read_at = Time::ZERO;
        }
        if let Some(wait) = &mut self.leader_wait {
            wait.timer.reset();
        }
    }

    fn take_expired_wait(
        &mut self,
        now: Time,
        own: NodeId,
        cluster: &ClusterConfig,
    ) -> Option<LeaderWait<A>> {
        let reaches_majority = reaches_majority(own, &self.connected, cluster);
        self.leader_wait.take_if(|wait| wait.timer.has_expired(now, reaches_majority))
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
            connected: BTreeSet::new(),
            leader_wait: None,
        });
    }

    /// Passes `query` to the state machine once, if the node knows no leader for `limit` before it
    /// has caught up. Has an effect only after
    /// [`query_when_caught_up`](Self::query_when_caught_up), whose query stays pending.
    pub fn query_when_leaderless(&mut self, limit: Duration, waiter: A::Waiter, query: A::Query) {
        if let Some(read) = &mut self.first_read {
            read.leader_wait = Some(LeaderWait { waiter, query, timer: LeaderTimer::new(limit) });
        }
    }

    /// Delays the query of [`query_when_leaderless`](Self::query_when_leaderless) while the node is
    /// connected to a majority of the voters, until it has known no leader for `limit`. Call it
    /// after that method, and before the first event.
    pub fn extend_leader_wait(&mut self, limit: Duration) {
        if let Some(wait) = self.first_read.as_mut().and_then(|read| read.leader_wait.as_mut()) {
            wait.timer.extended_limit = limit.max(wait.timer.limit);
        }
    }

    pub(super) fn advance_first_read(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        let Some(read) = &mut self.first_read else { return };

        // Without a leader, the read would only count as a rejected request in the metrics.
        if read.has_leader {
            if read.read_at.take_if(|at| *at <= now).is_some() {
                self.step(now, Input::Read(FIRST_READ, ReadMode::Confirmed), effects);
            }
        } else if let Some(LeaderWait { waiter, query, .. }) =
            read.take_expired_wait(now, self.raft.config().id, self.raft.cluster())
        {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second at which a wait of 2 seconds, extended to 60, expires.
    fn expiry(reaches_majority: impl Fn(u64) -> bool) -> Option<u64> {
        let mut timer = LeaderTimer::new(Duration::from_secs(2));
        timer.extended_limit = Duration::from_mins(1);
        (0..100).find(|at| {
            timer.has_expired(Time::ZERO + Duration::from_secs(*at), reaches_majority(*at))
        })
    }

    #[test]
    fn connections_to_a_majority_extend_the_wait_for_a_leader_up_to_a_limit() {
        assert_eq!(expiry(|_| false), Some(2));
        assert_eq!(expiry(|_| true), Some(60));
        assert_eq!(expiry(|at| at < 10), Some(12));
        assert_eq!(expiry(|at| at % 2 == 1), Some(60), "a reconnection is no lost quorum");
    }
}

//! Leader leases: optional linearizable reads that rely on clocks (thesis §6.4.1).
//!
//! A node that hears from a leader votes for nobody else during the shortest election timeout
//! after that, across changes of term and role, and across restarts. So a node that has replied to
//! a heartbeat sent at time T elects nobody else before T plus that timeout, provided that the
//! clocks measure the timeout alike to within [`Config::lease_drift`](crate::Config).
//!
//! 1. A lease runs while a quorum *of the configuration in force* is bound by that promise. (One
//!    that was proven in an earlier configuration says nothing about the voters of a later one.)
//! 2. The promise counts from when the heartbeat was *sent*, less the drift.
//! 3. The one exception to the promise is a leadership transfer: the target may be elected
//!    immediately, and the request may arrive late. A leader that has sent such a request has no
//!    lease for the rest of its term.
//! 4. A leader that has no vote any more has no lease. (One that is left as the only voter elects
//!    itself when it starts, whatever it promised.)
//! 5. As for every read, an entry of the leader's own term must be committed.
//!
//! These rules address the known lease bugs of other implementations: promises that were forgotten
//! across a term change or a restart, transfers, and outdated configurations.
//!
//! The promise can delay an election by the shortest timeout after a leader has stepped down. A
//! process can return stale data if it pauses for longer than the drift between reading the clock
//! and responding.

use alloc::collections::VecDeque;

use crate::node::Raft;
use crate::role::Role;
use crate::types::{NodeId, Time};

/// How many of the latest rounds are remembered. A reply to an older round extends no lease.
const MAX_ROUNDS: usize = 64;

/// What a leader knows of its lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Lease {
    /// The latest heartbeat rounds, each with the time at which it was sent.
    rounds: VecDeque<(u64, Time)>,
    /// Whether another node was asked to take over (rule 3).
    is_forfeited: bool,
}

impl Lease {
    fn record_round(&mut self, round: u64, now: Time) {
        if self.rounds.len() == MAX_ROUNDS {
            self.rounds.pop_front();
        }
        self.rounds.push_back((round, now));
    }

    /// Returns when `round` was sent, if it is still remembered.
    fn sent_at(&self, round: u64) -> Option<Time> {
        let found = self.rounds.binary_search_by_key(&round, |(round, _)| *round).ok()?;
        let (_, sent_at) = self.rounds[found];
        Some(sent_at)
    }
}

impl Raft {
    /// Records that the latest heartbeat round is sent now, if leases are enabled.
    pub(crate) fn note_round(&mut self) {
        if let Role::Leader(leader) = &mut self.role
            && self.config.lease_drift.is_some()
        {
            leader.lease.record_round(leader.round, self.now);
        }
    }

    /// Records that the peer in `slot` replied to `round`, and is thereby bound (rule 2).
    pub(crate) fn note_promise(&mut self, slot: usize, round: u64) {
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(sent_at) = leader.lease.sent_at(round) {
            let peer = &mut leader.peers[slot];
            peer.bound_since = peer.bound_since.max(sent_at);
        }
    }

    /// Gives up the lease for the rest of this term (rule 3).
    pub(crate) fn forfeit_lease(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.lease.is_forfeited = true;
        }
    }

    /// Whether this node holds a lease, so that no other leader can have been elected yet.
    pub(crate) fn has_lease(&self) -> bool {
        let (Role::Leader(leader), Some(drift)) = (&self.role, self.config.lease_drift) else {
            return false;
        };

        let bound_since = self.log.voters().reached(|id: NodeId| match leader.peer(id) {
            Some(peer) => peer.bound_since,
            None if id == self.config.id => self.now,
            None => Time::ZERO,
        });

        let is_voter = self.log.cluster().is_voter(self.config.id);
        let lasts = self.config.election_timeout_min.saturating_sub(drift);
        let is_running = bound_since > Time::ZERO && self.now.since(bound_since) < lasts;
        let is_transferring = leader.lease.is_forfeited || self.transfer.is_some();
        is_running && is_voter && !is_transferring
    }
}

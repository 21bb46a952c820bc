//! A faster election after the leader's process has died.
//!
//! A driver often knows more than silence tells: the leader's connection has closed, and its host
//! refuses new ones. That is no proof, because a firewall does the same. So a suspicion has only
//! the effects that the election timeout would have later. A candidate still needs the pre-votes of
//! a majority, and a node that hears from the leader grants none: one suspicion deposes no leader.

use crate::node::Raft;
use crate::types::{NodeId, Time};

impl Raft {
    /// Reports that the process of `peer` has probably died, for example because its host refuses
    /// connections. Report it again for each failed attempt to connect: that retries an election
    /// for which the other nodes were not ready.
    ///
    /// If `peer` leads the current term, this node grants votes from now on, and campaigns within a
    /// few heartbeat intervals, which changes the [deadline](Self::deadline). The next message from
    /// the leader cancels both.
    ///
    /// It has no effect if [`lease_drift`](crate::Config::lease_drift) is set, because a lease
    /// relies on the full election timeout.
    pub fn suspect(&mut self, now: Time, peer: NodeId) {
        self.now = self.now.max(now);
        let own = self.config.id;

        // A pre-candidate no longer names its leader.
        let suspicion = Some((self.term(), peer));
        let is_leader = self.role.leader(own) == Some(peer) || self.suspected == suspicion;
        if !is_leader || peer == own || self.config.lease_drift.is_some() {
            return;
        }

        self.suspected = suspicion;
        self.leader_heard_at = None;

        // All followers notice at nearly the same time. They campaign in the order of their ids, so
        // that they do not split the votes, and the first one lets the others notice.
        let voters = self.log.cluster().voters.iter();
        let earlier = voters.filter(|id| **id < own && **id != peer).count();
        let heartbeat = self.config.heartbeat_interval;
        let turn = heartbeat.saturating_mul(u32::try_from(earlier).unwrap_or(u32::MAX));
        self.election_timer.shorten(self.now + heartbeat / 2 + turn);
    }

    /// Returns the leader for which [`suspect`](Self::suspect) has shortened the running election
    /// timer.
    pub fn suspected_leader(&self) -> Option<NodeId> {
        let (_, leader) = self.suspected?;
        self.election_timer.is_shortened(&self.config).then_some(leader)
    }
}

//! [`FirstElection`]: starts an election soon after the whole cluster has started.
//!
//! When all nodes of a cluster start together, there is no leader, and yet each node would wait for
//! its election timeout. So one node campaigns as soon as a majority is connected.
//!
//! 1. A node does this only until it hears from a leader or takes part in a vote.
//! 2. It campaigns when it is connected to a majority, itself included. If the cluster has a
//!    leader, a majority has heard from it and rejects the pre-votes, so the campaign disturbs
//!    nothing.
//! 3. Nodes campaign in the order of their ids, one heartbeat apart, because simultaneous campaigns
//!    can split the votes. So the first one usually wins, unless it is down or lacks entries.
//! 4. A node does not wait for its turn if a pre-vote shows that its own log is newer. The sender
//!    then withdraws, so the real campaign falls to the newer log.
//! 5. A node with a full disk does not campaign.
//!
//! If no node wins, the usual election timeouts decide.
//!
//! The `debug` and `demo` timing modes of `kv-server` disable this early campaign.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_core::{Body, ClusterConfig, Message, NodeId, Time};

use super::{Application, Replica};

/// The time of a node's first campaign.
#[derive(Debug)]
pub(crate) struct FirstElection {
    own: NodeId,
    heartbeat_interval: Duration,
    /// The nodes to which this one has a connection.
    connected: BTreeSet<NodeId>,
    campaign_at: Option<Time>,
    /// The nodes whose older logs have prompted a campaign. Each does so only once.
    outdated: BTreeSet<NodeId>,
}

impl FirstElection {
    /// Starts without connections.
    pub(crate) fn new(own: NodeId, heartbeat_interval: Duration) -> Self {
        Self {
            own,
            heartbeat_interval,
            connected: BTreeSet::new(),
            campaign_at: None,
            outdated: BTreeSet::new(),
        }
    }

    /// Notes a new connection to `peer`.
    pub(crate) fn on_connected(&mut self, now: Time, peer: NodeId, cluster: &ClusterConfig) {
        self.connected.insert(peer);
        if self.campaign_at.is_none() && reaches_majority(self.own, &self.connected, cluster) {
            // The voter with the lowest id campaigns immediately, and the next one a heartbeat
            // later: by then it has heard from the first one, if that has won.
            let before = cluster.voters.iter().take_while(|id| **id < self.own).count();
            let heartbeats = u32::try_from(before).unwrap_or(u32::MAX);
            self.campaign_at = Some(now + self.heartbeat_interval.saturating_mul(heartbeats));
        }
    }

    /// Notes that the connection to `peer` is lost.
    pub(crate) fn on_unreachable(&mut self, peer: NodeId, cluster: &ClusterConfig) {
        self.connected.remove(&peer);
        if !reaches_majority(self.own, &self.connected, cluster) {
            self.campaign_at = None;
        }
    }

    /// Notes a pre-vote of `peer`, whose log is older than this node's.
    fn on_older_log(&mut self, now: Time, peer: NodeId) {
        if self.outdated.insert(peer) {
            self.campaign_at = Some(now);
        }
    }

    /// Returns the time of the campaign, if it is known.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.campaign_at
    }

    /// Returns true if the campaign is due, and then only once.
    pub(crate) fn take_due(&mut self, now: Time) -> bool {
        self.campaign_at.take_if(|at| *at <= now).is_some()
    }
}

/// Returns true if node `own` and the `connected` ones include a majority of the voters.
fn reaches_majority(own: NodeId, connected: &BTreeSet<NodeId>, cluster: &ClusterConfig) -> bool {
    let voters = &cluster.voters;
    let reached = voters.iter().filter(|id| **id == own || connected.contains(id));
    2 * reached.count() > voters.len()
}

impl<A: Application> Replica<A> {
    /// Notes what a message shows about the first election.
    pub(super) fn observe_first_election(&mut self, now: Time, message: &Message) {
        let Some(election) = &mut self.first_election else { return };
        match message.body {
            Body::PreVote { last } if last < self.raft.last() => {
                election.on_older_log(now, message.from);
            }
            // Another campaign would only disturb this vote.
            Body::Vote { .. } | Body::TransferVote { .. } => self.first_election = None,
            _ => {}
        }
    }
}

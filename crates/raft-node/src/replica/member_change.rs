//! [`MemberChange`]: a change of the members that a client of the leader asks for.

use std::time::Duration;

use raft_core::{ClusterConfig, ConfigChange, NodeId, PeerState, PeerStatus, Rejection, Status};

use super::RequestError;

/// How long a follower may be silent until it counts as down. A leader hears from every running
/// follower in each heartbeat interval.
const SILENCE: Duration = Duration::from_secs(1);

/// A change to one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberChange {
    /// Add this node as a learner, which does not vote. This is the first step for every new node.
    AddLearner(NodeId),
    /// Promote this learner to a voter. It must have caught up.
    Promote(NodeId),
    /// Remove this node from the cluster.
    Remove(NodeId),
    /// Promote a learner and remove another node in one step, so that the number of voters never
    /// changes.
    Replace {
        /// The node to remove.
        old: NodeId,
        /// The learner. It must have caught up.
        new: NodeId,
    },
}

impl MemberChange {
    /// Returns the change for the core of the leader, whose status this is.
    pub(super) fn plan(self, status: &Status) -> Result<ConfigChange, RequestError> {
        let members = &status.cluster;
        match self {
            Self::AddLearner(id) => Ok(ConfigChange::AddLearner(id)),
            Self::Promote(id) => Ok(ConfigChange::Promote(id)),
            Self::Remove(id) => {
                check_majority_without(id, status)?;
                Ok(ConfigChange::Remove(id))
            }
            // After a repetition, the new node has the vote already, and the core answers so.
            Self::Replace { old, new }
                if !members.voters.contains(&old) && !members.voters.contains(&new) =>
            {
                Err(RequestError::Rejected(Rejection::UnknownMember { node: old }))
            }
            Self::Replace { old, new } => Ok(replacement(members, old, new)),
        }
    }
}

/// Returns the change that replaces `old` with `new`. If `old` has already been removed, `new` is
/// simply promoted.
pub fn replacement(members: &ClusterConfig, old: NodeId, new: NodeId) -> ConfigChange {
    let (mut voters, mut learners) = (members.voters.clone(), members.learners.clone());
    voters.remove(&old);
    voters.insert(new);
    learners.remove(&new);
    ConfigChange::Replace { voters, learners }
}

/// Checks that a majority of the voters would be running after one member is removed. `status` is
/// the leader's. Without this check, removing a running member could stop the cluster.
///
/// # Errors
///
/// [`RequestError::NoMajority`]. Or [`Rejection::NotCaughtUp`], which is worth a retry, while the
/// leader does not know yet whether a voter that is needed runs.
pub fn check_majority_without(removed: NodeId, status: &Status) -> Result<(), RequestError> {
    let voters = &status.cluster.voters;
    if !voters.contains(&removed) {
        return Ok(());
    }
    let others = voters.len() - 1;
    let counts = |id: NodeId| id != removed && voters.contains(&id) && is_running(id, status);
    let running = voters.iter().filter(|id| counts(**id)).count();
    if 2 * running <= others {
        return Err(RequestError::NoMajority { without: removed, running, others });
    }
    // After an election or a broken connection, even a dead peer has not been silent for long. It
    // is probed until it responds.
    let is_in_doubt = |peer: &&PeerStatus| counts(peer.id) && peer.state == PeerState::Probing;
    let in_doubt = || status.peers.iter().filter(is_in_doubt);
    match in_doubt().next() {
        Some(peer) if 2 * (running - in_doubt().count()) <= others => {
            Err(RequestError::Rejected(Rejection::NotCaughtUp { node: peer.id, behind: 0 }))
        }
        _ => Ok(()),
    }
}

/// Returns true unless this member counts as down for the leader, whose status this is.
pub fn is_running(id: NodeId, status: &Status) -> bool {
    let peer = status.peers.iter().find(|peer| peer.id == id);
    id == status.id || peer.is_some_and(|peer| status.now.since(peer.heard_at) < SILENCE)
}

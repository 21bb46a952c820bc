//! [`MemberChange`]: a change of the members that a client of the leader asks for.

use raft_core::{ClusterConfig, ConfigChange, NodeId, Rejection};

use super::{NodeStatus, RequestError};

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
    pub(super) fn plan(self, status: &NodeStatus) -> Result<ConfigChange, RequestError> {
        let members = &status.raft.cluster;
        match self {
            Self::AddLearner(id) => Ok(ConfigChange::AddLearner(id)),
            Self::Promote(id) => Ok(ConfigChange::Promote(id)),
            Self::Remove(id) => {
                status.check_removal(id)?;
                Ok(ConfigChange::Remove(id))
            }
            // If `new` votes already, this is a retry, and the core responds to it.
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
    let mut voters = members.voters.clone();
    voters.remove(&old);
    voters.insert(new);

    let mut learners = members.learners.clone();
    learners.remove(&new);
    ConfigChange::Replace { voters, learners }
}

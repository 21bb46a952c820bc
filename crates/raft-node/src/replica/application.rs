//! [`Application`]: the part of a program that runs in the node's event loop.

use std::fmt::{self, Debug};
use std::time::Duration;

use raft_core::{ClusterConfig, Command, ConfigChange, Index, NodeId, Rejection, Time};

use super::{Call, LogRetention, NodeStatus, Stage};

/// The part of a program that runs in the event loop of its node: which requests it refuses, and
/// what it proposes by itself. Every method has a default that does nothing.
///
/// It is pure: it must not wait, and must do the same for the same calls, so that a simulation can
/// run it.
pub trait Application: Debug + Send + 'static {
    /// Identifies the client that waits for the answer to a request: an id, or a channel.
    type Waiter: Debug + Send + 'static;
    /// A request that reads the state.
    type Query: Debug + Send + 'static;
    /// The answer to a request that has failed.
    type Error: Debug + Send + 'static;
    /// News for the application from its own threads.
    type Notice: Debug + Send + 'static;

    /// Returns the answer for a request that has failed.
    fn explain(&self, why: RequestError) -> Self::Error;

    /// Checks whether this node may carry out a request, and may complete its command before that
    /// enters the log. `status` returns what the event loop knows of the node.
    ///
    /// # Errors
    ///
    /// The answer, if the request is refused.
    fn check(
        &mut self,
        _call: &mut Call<Self::Query>,
        _status: &dyn Fn() -> NodeStatus,
    ) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Completes a query with what the event loop knows of this node, when it goes to the state.
    fn complete(&self, _query: &mut Self::Query, _status: &dyn Fn() -> NodeStatus) {}

    /// Completes the query of a [`Call::Trace`] with the index and the stages of its write.
    fn traced(&self, _query: &mut Self::Query, _index: Index, _stages: Vec<Stage>) {}

    /// Returns how much of the log stays for nodes that are behind, if the application has set it
    /// since the start.
    fn log_retention(&self) -> Option<LogRetention> {
        None
    }

    /// Returns true if a node with an empty log must get a snapshot, because the log alone does not
    /// produce the state. The first entry is then cut off as soon as the state is stored.
    fn needs_snapshots(&self) -> bool {
        false
    }

    /// Takes news from the application's own threads.
    fn notice(&mut self, _notice: Self::Notice) {}

    /// A connection to another node was established. `address` is the one at which that node serves
    /// clients, if it sent one.
    fn connected(&mut self, _peer: NodeId, _address: Option<String>) {}

    /// Another node sent the feature level that it knows: 0 if it does not know of levels.
    fn introduced(&mut self, _peer: NodeId, _feature_level: u32) {}

    /// An applied entry has changed the feature level or the timeline of the cluster.
    fn cluster_changed(&mut self, _cluster: ClusterVersion) {}

    /// This node has become the leader of a cluster that is being founded: its log was empty at the
    /// start, and holds no command yet. [`leads`](Self::leads) follows.
    fn founds(&mut self) {}

    /// This node has become the leader.
    fn leads(&mut self) {}

    /// Returns a command that the leader must propose by itself now, in front of the writes of its
    /// clients. It is called in every iteration of the event loop until it returns `None`; the
    /// outcome of the command is not reported.
    fn due_command(&mut self, _now: Time, _members: &ClusterConfig) -> Option<Command> {
        None
    }

    /// Returns the next step in changing the members of the cluster, if this node leads and one is
    /// due. It is called in every iteration of the event loop. The outcome is not reported: a step
    /// that was refused, because the one before is under way or a new member is still behind, has
    /// to be returned again later.
    fn due_change(&mut self, _now: Time, _members: &ClusterConfig) -> Option<ConfigChange> {
        None
    }

    /// Returns true if this node must try now to transfer its leadership, which it has.
    fn must_transfer_leadership(&mut self, _now: Time) -> bool {
        false
    }
}

/// What all members of a cluster must agree on to work together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterVersion {
    /// The feature level: what may be in the log. Nodes that know less are refused.
    pub feature_level: u32,
    /// The name of the cluster's history, once a leader has chosen one. Two foundings of a cluster,
    /// or two restores of a backup, have different names.
    pub timeline: Option<u64>,
}

/// Why a request has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RequestError {
    /// The core has refused it: usually because another node leads.
    Rejected(Rejection),
    /// Another node leads: ask that one.
    Elsewhere(NodeId),
    /// Too many requests wait.
    Busy,
    /// The disk of this node is full.
    NoSpace,
    /// The node stops.
    ShuttingDown,
    /// Without this member, the voters that run would be no majority, and the cluster would stop.
    NoMajority {
        /// The member that was to leave.
        without: NodeId,
        /// How many of the other voters run.
        running: usize,
        /// How many other voters there are.
        others: usize,
    },
    /// A voter has this id, at another address.
    IdInUse(NodeId),
    /// Another leader has replaced the command in the log: it was not applied.
    Overwritten,
    /// This node has lost its leadership before it knew the outcome. The command may be applied
    /// yet.
    LeadershipLost,
    /// It took too long.
    TimedOut {
        /// How long the client has waited.
        waited: Duration,
        /// The command may be applied yet. Otherwise it was not, and never will be.
        may_be_applied: bool,
    },
}

impl RequestError {
    /// Returns true if the command may have been applied, or may be applied yet. Otherwise it was
    /// not, never will be, and can be proposed again.
    pub fn may_be_applied(&self) -> bool {
        match self {
            Self::LeadershipLost => true,
            Self::TimedOut { may_be_applied, .. } => *may_be_applied,
            _ => false,
        }
    }

    /// Returns the node that leads, if another one does: ask that one.
    pub fn leader(&self) -> Option<NodeId> {
        match self {
            Self::Elsewhere(leader) => Some(*leader),
            Self::Rejected(Rejection::NotLeader { leader }) => *leader,
            _ => None,
        }
    }
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rejected(Rejection::NotLeader { leader: None }) => {
                write!(f, "no leader is known: try again")
            }
            Self::Elsewhere(leader)
            | Self::Rejected(Rejection::NotLeader { leader: Some(leader) }) => {
                write!(f, "{leader} leads: ask that node")
            }
            Self::Rejected(why) => write!(f, "refused: {why}"),
            Self::Busy => write!(f, "too many requests wait: try again"),
            Self::NoSpace => write!(f, "the disk of this node is full"),
            Self::ShuttingDown => write!(f, "the node stops"),
            Self::NoMajority { without, others: 0, .. } => {
                write!(f, "{without} is the only voter: a cluster needs one")
            }
            Self::NoMajority { without, running, others } => write!(
                f,
                "without {without}, only {running} of {others} voters run, which is no majority: \
                 start the others first, or replace one of them"
            ),
            Self::IdInUse(id) => {
                write!(f, "{id} is a voter at another address: give the new node an unused id")
            }
            Self::Overwritten => write!(f, "another leader has replaced it: it was not applied"),
            Self::LeadershipLost => {
                write!(f, "the node has lost its leadership: it may have been applied or not")
            }
            Self::TimedOut { waited, may_be_applied: true } => {
                write!(f, "no outcome after {waited:.1?}: it may be applied yet")
            }
            Self::TimedOut { waited, may_be_applied: false } => {
                write!(f, "no answer after {waited:.1?}: it was not carried out")
            }
        }
    }
}

impl std::error::Error for RequestError {}

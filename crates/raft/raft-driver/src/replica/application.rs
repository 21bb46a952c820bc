//! [`Application`]: the part of a program that runs in the node's event loop.

use std::fmt::{self, Debug};
use std::time::Duration;

use raft_core::{ClusterConfig, Command, ConfigChange, Index, NodeId, Rejection, RoleChange, Time};

use super::{Call, LogRetention, NodeStatus, WriteStage};

/// The part of a program that runs in the node's event loop: it decides which requests to reject
/// and which commands to propose on its own. Every method does nothing by default.
///
/// Implementations must be deterministic and must not block, so that a simulator can run them.
///
/// Once the loop runs, it calls every method on its own thread, and drops the application there.
/// The methods may therefore use thread-local state, unless the program has chosen
/// [`Inbox::run_on_senders`](crate::Inbox::run_on_senders).
pub trait Application: Debug + Send + 'static {
    /// Identifies the client waiting for a response, such as an id or a channel.
    type Waiter: Debug + Send + 'static;
    /// A request that reads the state.
    type Query: Debug + Send + 'static;
    /// The response to a failed request.
    type Error: Debug + Send + 'static;
    /// A notification from the application's own threads.
    type Notice: Debug + Send + 'static;

    /// Converts a request error to the application's error type.
    fn explain(&self, why: RequestError) -> Self::Error;

    /// Checks whether this node may execute a request, and may amend its command before it is
    /// appended to the log. `status` returns the node's current status.
    ///
    /// # Errors
    ///
    /// The error response, if the request is rejected.
    fn check(
        &mut self,
        _call: &mut Call<Self::Query>,
        _status: &dyn Fn() -> NodeStatus,
    ) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Returns the flow of a write, such as a hash of its connection. While a leader has a
    /// [backlog](super::ApplyLimits::write_window_bytes), flows take turns by bytes, and the writes
    /// of each keep their order. A write without a flow does not wait.
    fn flow(&self, _waiter: &Self::Waiter, _command: &[u8]) -> Option<u64> {
        None
    }

    /// Returns how many bytes applying a write may store beyond its own, such as those of
    /// values that it copies. They count towards the [backlog](super::ApplyLimits), so that the
    /// leader learns of a full disk before it accepts many such writes.
    ///
    /// Such a write needs a [flow](Self::flow). Otherwise it could starve the writes that have one.
    fn extra_bytes(&self, _waiter: &Self::Waiter) -> u64 {
        0
    }

    /// Adds the node's status to a query before it is passed to the state machine.
    fn complete(&self, _query: &mut Self::Query, _status: &dyn Fn() -> NodeStatus) {}

    /// Adds the index and the stages of its write to the query of a [`Call::Trace`].
    fn traced(&self, _query: &mut Self::Query, _index: Index, _stages: Vec<WriteStage>) {}

    /// Returns how much of the log to retain for lagging nodes, if the application has changed that
    /// since startup.
    fn log_retention(&self) -> Option<LogRetention> {
        None
    }

    /// Returns the size up to which the log is retained even if it has more than
    /// [`LogRetention::entries`]. The size of the state is a good choice, because a longer log
    /// costs more to send than a snapshot. [`LogRetention::bytes`] and a full disk still apply.
    fn extra_log_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns true if a node with an empty log needs a snapshot, because replaying the log does
    /// not reproduce the state. The first entry is then compacted as soon as the state is durable.
    fn needs_snapshots(&self) -> bool {
        false
    }

    /// Inspects a Raft message before the core does. Returns false to drop it.
    fn admits_message(&mut self, _message: &raft_core::Message, _raft: &raft_core::Raft) -> bool {
        true
    }

    /// Handles a notification from the application's own threads.
    fn notice(&mut self, _notice: Self::Notice) {}

    /// Called when a connection to a peer is established. `address` is the peer's client address,
    /// if it sent one.
    fn connected(&mut self, _peer: NodeId, _address: Option<String>) {}

    /// Called when a peer reports its highest feature level, or 0 if its program has none.
    fn introduced(&mut self, _peer: NodeId, _feature_level: u32) {}

    /// Called for every Raft message from a peer, which shows that the peer is running.
    fn heard_from(&mut self, _peer: NodeId) {}

    /// Called when an applied entry has changed the cluster's feature level or timeline.
    fn cluster_changed(&mut self, _cluster: ClusterVersion) {}

    /// Called when this node becomes the leader of a new cluster: its log was empty at startup and
    /// holds no command yet. [`leads`](Self::leads) is called next.
    fn founds(&mut self) {}

    /// Called when this node's role, its term or the known leader has changed.
    fn role_changed(&mut self, _change: RoleChange) {}

    /// Called when this node becomes the leader.
    fn leads(&mut self) {}

    /// Returns a command for the leader to propose on its own, ahead of client writes. Called in
    /// every event loop iteration until it returns `None`. The command's outcome is not reported.
    fn due_command(&mut self, _now: Time, _members: &ClusterConfig) -> Option<Command> {
        None
    }

    /// Called before [`due_command`](Self::due_command) while committed entries have waited for the
    /// state machine for more than a quarter of a second. So do the responses to clients.
    fn lags(&mut self) {}

    /// Called after [`writes_proposed`](Self::writes_proposed) with the index of the last entry
    /// that was passed to the state machine, and whether writes wait for their [turn](Self::flow).
    fn writes_committed(&mut self, _last: Index, _has_queued_writes: bool) {}

    /// Returns how much of its timeout a linearizable read waits on a follower that is behind,
    /// before it fails with [`RequestError::Elsewhere`]. The minimum is four election timeouts.
    fn redirect_after(&self, _query: &Self::Query, _timeout: Duration) -> Duration {
        Duration::ZERO
    }

    /// Called in place of [`due_command`](Self::due_command) while full disks reject ordinary
    /// commands. The command is dropped if it is [ordinary](Self::classify), or does not fit.
    fn due_command_when_full(&mut self, _now: Time, _members: &ClusterConfig) -> Option<Command> {
        None
    }

    /// Returns whether a command is still accepted on a full disk. All nodes should agree on that:
    /// a command that the followers reject delays all later ones.
    fn classify(&self, _command: &[u8]) -> CommandClass {
        CommandClass::Ordinary
    }

    /// Returns a command for the leader to propose just before it tries to transfer leadership, so
    /// that its successor has it. Not called while the disk is full. The outcome is not reported.
    fn command_before_transfer(&mut self, _now: Time) -> Option<Command> {
        None
    }

    /// Called in every event loop iteration, after its writes were proposed. Every write that has
    /// passed [`check`](Self::check) is then either rejected or in the log, which ends at `last`.
    /// The state up to `stored` is applied and durable.
    fn writes_proposed(&mut self, _last: Index, _stored: Index) {}

    /// Returns the next membership change, if this node is the leader and one is due. Called in
    /// every event loop iteration. The outcome is not reported: a change that is rejected, because
    /// the previous one is in progress or a member that it needs is behind, must be returned again.
    fn due_change(&mut self, _now: Time, _members: &ClusterConfig) -> Option<ConfigChange> {
        None
    }

    /// Returns true if this node, as the leader, should try to transfer leadership now.
    fn must_transfer_leadership(&mut self, _now: Time) -> bool {
        false
    }

    /// Returns false if this node's state may be wrong. It is then not copied to a member that is
    /// [fetching](super::Replica::fetching_state) one.
    fn trusts_state(&self) -> bool {
        true
    }
}

/// How a command is treated on a full disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CommandClass {
    /// The command is rejected.
    Ordinary,
    /// The command removes data, and may use the space that is reserved for that.
    Deletion,
    /// The command is small and rare, and needed to regain space, such as a compaction. A part of
    /// the reserved space is kept for it, however many deletions precede it.
    Maintenance,
}

/// What all members of a cluster must agree on to work together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterVersion {
    /// The feature level, which determines what the log may contain. Nodes that do not support it
    /// are rejected.
    pub feature_level: u32,
    /// Identifies the cluster's history, once a leader has chosen an id. Bootstrapping a cluster
    /// twice, or restoring a backup twice, gives different timelines.
    pub timeline: Option<u64>,
}

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RequestError {
    /// The core rejected the request, usually because another node is the leader.
    Rejected(Rejection),
    /// Another node is the leader; send the request there.
    Elsewhere(NodeId),
    /// Too many requests are pending.
    Busy,
    /// This node's disk is full. For a forwarded command: that of the leader, or of a majority.
    NoSpace,
    /// This voter's disk is full, and the other voters with free space are not a majority, or would
    /// not be after a removal.
    PeerHasNoSpace(NodeId),
    /// The node is shutting down.
    ShuttingDown,
    /// Removing this member would leave the running voters without a quorum.
    NoMajority {
        /// The member to be removed.
        without: NodeId,
        /// The number of other voters that are running.
        running: usize,
        /// The total number of other voters.
        others: usize,
    },
    /// A voter at a different address already has this id.
    IdInUse(NodeId),
    /// Another leader overwrote the command in the log. It was not applied.
    Overwritten,
    /// This node lost leadership before it knew the outcome. The command may still be applied.
    LeadershipLost,
    /// This node stopped, or installed a snapshot, before it had the result. The command may have
    /// been applied.
    Interrupted,
    /// The closure of a read panicked. The node continues.
    Panicked,
    /// A typed command or its key is invalid, for this reason.
    InvalidCommand(String),
    /// A command with this idempotency key was applied earlier, and is not recognised as this one.
    /// The command is a different one, unless equal commands are serialised differently: with a
    /// `HashMap` as a list, or with a new field whose default is not zero or empty. A retry fails
    /// in the same way.
    KeyReused,
    /// The recent idempotency keys and their results fill their
    /// space (`TypedState::REMEMBERED_BYTES`), and the program has
    /// chosen rejection (`TypedState::REJECTS_KEYS_WHEN_FULL`). Retry when
    /// some keys have expired.
    TooManyKeys,
    /// The command with this idempotency key was applied earlier, but its result cannot be read,
    /// for this reason. A retry fails in the same way.
    ResultLost(String),
    /// A member may be unable to apply the command. Retry when all members are upgraded and
    /// running.
    UpgradePending {
        /// That member.
        member: NodeId,
        /// What it lacks.
        reason: String,
    },
    /// The request timed out.
    TimedOut {
        /// How long the client waited.
        waited: Duration,
        /// Whether the command may still be applied. If false, it was not and never will be.
        may_be_applied: bool,
    },
    /// The node has no data, and still waits (`Node::waits_for`) for what this text says.
    Waiting(String),
}

impl RequestError {
    /// Returns true if the command may have been applied or may still be. If false, it was not and
    /// never will be, so it is safe to retry.
    pub fn may_be_applied(&self) -> bool {
        match self {
            Self::LeadershipLost | Self::Interrupted | Self::KeyReused | Self::ResultLost(_) => {
                true
            }
            Self::TimedOut { may_be_applied, .. } => *may_be_applied,
            _ => false,
        }
    }

    /// Returns the leader, if it is another node. Send the request there.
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
                write!(f, "{leader} is the leader: send the request there")
            }
            // The core's text is about a promotion, but a removal is rejected in this way too.
            Self::Rejected(Rejection::NotCaughtUp { node, behind: 0 }) => {
                write!(f, "refused: {node} has not responded recently")
            }
            Self::Rejected(Rejection::NotCaughtUp { node, behind }) => {
                write!(f, "refused: {node} lacks {behind} entries: wait until it has caught up")
            }
            Self::Rejected(why) => write!(f, "refused: {why}"),
            Self::Busy => write!(f, "too many pending requests: try again"),
            Self::NoSpace => write!(f, "the disk of the leader or of a majority is full"),
            Self::PeerHasNoSpace(peer) => {
                write!(f, "the disk of {peer} is full, and a majority needs that node")
            }
            Self::ShuttingDown => write!(f, "the node is shutting down"),
            Self::Waiting(why) => write!(f, "the node has no data, and is waiting: {why}"),
            Self::NoMajority { without, others: 0, .. } => {
                write!(f, "{without} is the only voter: a cluster needs at least one")
            }
            Self::NoMajority { without, running, others } => write!(
                f,
                "without {without}, only {running} of {others} voters are running, which is not a \
                 majority: start the others first, or replace one of them"
            ),
            Self::IdInUse(id) => {
                write!(f, "{id} is a voter at another address: give the new node an unused id")
            }
            Self::Overwritten => {
                write!(f, "another leader overwrote the command: it was not applied")
            }
            Self::LeadershipLost => {
                write!(f, "the node lost leadership: the command may or may not have been applied")
            }
            Self::Interrupted => write!(
                f,
                "the node stopped or installed a snapshot before it had the result: the command \
                 may or may not have been applied"
            ),
            Self::Panicked => write!(f, "the closure of the read panicked"),
            Self::InvalidCommand(why) => write!(f, "the command is invalid: {why}"),
            Self::KeyReused => {
                write!(f, "a command with this key was applied earlier, and appears to differ")
            }
            Self::TooManyKeys => write!(
                f,
                "there is no space to remember another key: try again later, or increase \
                 `REMEMBERED_BYTES`"
            ),
            Self::ResultLost(why) => {
                write!(f, "the command was applied earlier, but its result cannot be read: {why}")
            }
            Self::UpgradePending { member, reason } => write!(
                f,
                "{member} may be unable to apply the command ({reason}): try again when all \
                 members are upgraded and running"
            ),
            Self::TimedOut { waited, may_be_applied: true } => {
                write!(f, "timed out after {waited:.1?}: the command may still be applied")
            }
            Self::TimedOut { waited, may_be_applied: false } => {
                write!(f, "timed out after {waited:.1?}: the request was not executed")
            }
        }
    }
}

impl std::error::Error for RequestError {}

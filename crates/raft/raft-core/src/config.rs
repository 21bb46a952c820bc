//! A node's timeouts and limits ([`Config`]), and the cluster's membership ([`ClusterConfig`]).

use alloc::collections::BTreeSet;
use core::fmt;
use core::time::Duration;

use crate::types::NodeId;

/// The configuration of a node. It is the same on every node, except for `id`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Config {
    /// The id of this node.
    pub id: NodeId,
    /// The interval between a leader's heartbeats (paper §5.2). Must be less than half of
    /// `election_timeout_min`.
    pub heartbeat_interval: Duration,
    /// The minimum time without a leader before a node campaigns (paper §5.2). A node that heard
    /// from a leader more recently denies all votes (thesis §4.2.3).
    pub election_timeout_min: Duration,
    /// The maximum election timeout; each timeout is drawn at random between the two. A leader
    /// steps down if it has not heard from a majority (check-quorum, thesis §6.2) or its disk has
    /// not finished a write for this long.
    ///
    /// Both timeouts are starting values. Nodes wait longer for the result of a vote if their syncs
    /// are slow, and back off while elections follow each other. A leader also tolerates a slow
    /// disk if the majority's disks are as slow.
    pub election_timeout_max: Duration,
    /// An extra delay before this node campaigns: zero for preferred leaders, and perhaps a second
    /// for a node that should lead only as a last resort (see thesis §3.10 for reasons). It does
    /// not affect safety.
    pub campaign_delay: Duration,
    /// Enables [`ReadMode::Lease`](crate::ReadMode::Lease) (thesis §6.4.1): the maximum clock drift
    /// between two nodes within `election_timeout_min`, including the delay between reading the
    /// clock and [`Raft::step`](crate::Raft::step). Must be less than `election_timeout_min` and
    /// the same on every node. With `None`, no read relies on a clock. Clocks must keep running
    /// while a machine is suspended.
    pub lease_drift: Option<Duration>,
    /// The seed for the randomised timeouts (paper §5.2). The node's `id` and the time are mixed
    /// in, so every node of every group may use the same seed.
    pub seed: u64,
    /// Limits on memory use and in-flight data.
    pub limits: Limits,
}

/// Limits on memory use and in-flight data. Sizes are counted as in
/// [`Entry::size_bytes`](crate::Entry::size_bytes). Only `max_cached_bytes` may be 0.
///
/// The network must be able to carry a message whose entries total the larger of `max_append_bytes`
/// and `max_proposal_bytes`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Limits {
    /// The maximum size of an append message, although one entry is always sent. Every entry counts
    /// as at least 32 bytes, so this also limits their number. Default: 1 MiB.
    pub max_append_bytes: usize,
    /// The maximum size of a proposal. Larger ones are rejected with
    /// [`TooLarge`](crate::Rejection::TooLarge). Default: 2 MiB.
    pub max_proposal_bytes: usize,
    /// The maximum number of unacknowledged, non-empty append messages per follower (pipelining,
    /// thesis §10.2.2). Default: 128.
    pub max_inflight_messages: usize,
    /// The maximum total size of those messages, although one is always allowed. Default: 8 MiB.
    pub max_inflight_bytes: usize,
    /// The maximum size of a leader's uncommitted entries, although one proposal is always
    /// accepted. Further ones are rejected with [`Busy`](crate::Rejection::Busy). Default: 64 MiB.
    pub max_uncommitted_bytes: usize,
    /// The maximum number of pending reads. Further ones are rejected with
    /// [`Busy`](crate::Rejection::Busy). Default: 65,536.
    pub max_pending_reads: usize,
    /// How much of the log's tail is cached for lagging followers. Entries that are not yet durable
    /// or not yet committed are always kept; of those that neither a follower nor the state machine
    /// needs, at most the last 64 KiB are. Default: 8 MiB.
    pub max_cached_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_append_bytes: 1 << 20,
            max_proposal_bytes: 2 << 20,
            max_inflight_messages: 128,
            max_inflight_bytes: 8 << 20,
            max_uncommitted_bytes: 64 << 20,
            max_pending_reads: 1 << 16,
            max_cached_bytes: 8 << 20,
        }
    }
}

impl Config {
    /// Returns the `fast` preset: heartbeats every 50 ms, an election timeout of 150 to 300 ms.
    pub fn new(id: NodeId) -> Self {
        Self {
            id,
            heartbeat_interval: Duration::from_millis(50),
            election_timeout_min: Duration::from_millis(150),
            election_timeout_max: Duration::from_millis(300),
            campaign_delay: Duration::ZERO,
            lease_drift: None,
            seed: id.get(),
            limits: Limits::default(),
        }
    }

    /// Checks that the values are consistent.
    ///
    /// # Errors
    ///
    /// The violated constraint, with the offending values.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let min = self.election_timeout_min;
        let max = self.election_timeout_max;

        if self.heartbeat_interval.is_zero() {
            return Err(ConfigError::ZeroHeartbeat);
        }
        if self.heartbeat_interval >= min / 2 {
            let heartbeat = self.heartbeat_interval;
            return Err(ConfigError::HeartbeatTooSlow { heartbeat, election_timeout_min: min });
        }
        if min >= max {
            return Err(ConfigError::EmptyElectionRange { min, max });
        }
        if let Some(drift) = self.lease_drift.filter(|drift| *drift >= min) {
            return Err(ConfigError::NoLease { drift, election_timeout_min: min });
        }

        let limits = &self.limits;
        let sizes = [
            ("max_append_bytes", limits.max_append_bytes),
            ("max_proposal_bytes", limits.max_proposal_bytes),
            ("max_inflight_messages", limits.max_inflight_messages),
            ("max_inflight_bytes", limits.max_inflight_bytes),
            ("max_uncommitted_bytes", limits.max_uncommitted_bytes),
            ("max_pending_reads", limits.max_pending_reads),
        ];
        match sizes.iter().find(|(_, size)| *size == 0) {
            Some((name, _)) => Err(ConfigError::ZeroLimit { name }),
            None => Ok(()),
        }
    }
}

/// The reason why a [`Config`] is invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigError {
    /// The heartbeat interval is zero.
    ZeroHeartbeat,
    /// Heartbeats are so infrequent that followers would campaign against a live leader.
    HeartbeatTooSlow {
        /// The configured interval.
        heartbeat: Duration,
        /// The configured timeout; the interval must be less than half of it.
        election_timeout_min: Duration,
    },
    /// The range of election timeouts is empty.
    EmptyElectionRange {
        /// The configured minimum.
        min: Duration,
        /// The configured maximum; it must be greater than the minimum.
        max: Duration,
    },
    /// The drift is so large that a lease would expire immediately.
    NoLease {
        /// The configured drift.
        drift: Duration,
        /// The configured timeout; the drift must be less than it.
        election_timeout_min: Duration,
    },
    /// A limit is zero, which would stop all work.
    ZeroLimit {
        /// The name of the field in [`Limits`].
        name: &'static str,
    },
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ZeroHeartbeat => write!(f, "the heartbeat interval must be greater than zero"),
            Self::HeartbeatTooSlow { heartbeat, election_timeout_min } => write!(
                f,
                "the heartbeat interval ({heartbeat:?}) must be less than half of the minimum \
                 election timeout ({election_timeout_min:?}), or followers will start elections \
                 while the leader is healthy"
            ),
            Self::EmptyElectionRange { min, max } => write!(
                f,
                "the minimum election timeout ({min:?}) must be less than the maximum ({max:?}), \
                 so that nodes do not all campaign at the same moment"
            ),
            Self::NoLease { drift, election_timeout_min } => write!(
                f,
                "the clock drift ({drift:?}) must be less than the minimum election timeout \
                 ({election_timeout_min:?}), or leases would expire immediately"
            ),
            Self::ZeroLimit { name } => write!(f, "the limit {name} must be greater than zero"),
        }
    }
}

impl core::error::Error for ConfigError {}

/// The members of a cluster. While `outgoing` is set, the cluster is between two configurations,
/// and every decision needs a majority of both (joint consensus, paper §6).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ClusterConfig {
    /// The voting members.
    pub voters: BTreeSet<NodeId>,
    /// The previous voters, while a change is in progress.
    pub outgoing: Option<BTreeSet<NodeId>>,
    /// The members that receive the log but do not vote.
    pub learners: BTreeSet<NodeId>,
}

impl ClusterConfig {
    /// Creates a configuration with these voters and no change in progress.
    pub fn of_voters(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self { voters: voters.into_iter().collect(), outgoing: None, learners: BTreeSet::new() }
    }

    /// Returns true if the node is a voter.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.voters.contains(&id) || self.outgoing.as_ref().is_some_and(|old| old.contains(&id))
    }

    /// Returns true if the node is a member of the cluster.
    pub fn is_member(&self, id: NodeId) -> bool {
        self.is_voter(id) || self.learners.contains(&id)
    }

    /// Returns the size that counts against byte limits.
    pub(crate) fn size_bytes(&self) -> usize {
        8 * self.members().count()
    }

    /// Returns each member once: the voters, the outgoing voters, and then the learners.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        let old = self.outgoing.iter().flatten().filter(|id| !self.voters.contains(id));
        let learners = self.learners.iter().filter(|id| !self.is_voter(**id));
        self.voters.iter().chain(old).chain(learners).copied()
    }
}

/// A membership change. See [`Input::ChangeConfig`](crate::Input::ChangeConfig).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum ConfigChange {
    /// Add a learner, which receives the log but does not vote (thesis §4.2.1). This is the first
    /// step for every new node.
    AddLearner(NodeId),
    /// Promote this learner to a voter. It must have caught up.
    Promote(NodeId),
    /// Demote this voter to a learner. A demoted leader steps down once this is committed.
    Demote(NodeId),
    /// Remove this node. It is not notified, and may be stopped once this is committed. A removed
    /// leader steps down at that point (thesis §4.2.2).
    Remove(NodeId),
    /// Replace the whole membership. New voters must be learners that have caught up. If more than
    /// one voter is added or removed, the cluster passes through a joint configuration (thesis
    /// §4.3).
    Replace {
        /// The voters. Must not be empty.
        voters: BTreeSet<NodeId>,
        /// The learners. Ids that are also voters are ignored.
        learners: BTreeSet<NodeId>,
    },
}

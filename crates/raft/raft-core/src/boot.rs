//! [`Boot`]: the durable state from which a node starts, and its validation.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use crate::api::HardState;
use crate::config::{ClusterConfig, ConfigError};
use crate::types::{Index, NodeId, Position, Term};

/// The state recovered from disk at startup (paper figure 2, "persistent state"; thesis §3.8). A
/// new node starts with [`Boot::new`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Boot {
    /// The membership as of `applied`: the last one passed to the state machine
    /// ([`Payload::Config`](crate::Payload::Config), [`Snapshot`](crate::Snapshot)), or else the
    /// initial members; empty on a node that joined later. An earlier configuration is sufficient
    /// if the log holds all later ones.
    pub cluster: ClusterConfig,
    /// The latest durable term and vote, which must never be lost. If the log is corrupt, set
    /// [`recovering`](HardState::recovering) and describe its intact prefix in the fields below. A
    /// cluster's only voter would then wait forever, as no other node has the lost entries. The
    /// prefix cannot show whether members have joined since, but the driver may know.
    pub hard_state: HardState,
    /// The position before the first retained entry: [`Position::ORIGIN`], or the last compacted
    /// position.
    pub start: Position,
    /// The first position of every term in the retained log, in order.
    pub term_starts: Vec<Position>,
    /// The last position of the log; `start` if it is empty.
    pub last: Position,
    /// Configurations in the retained log, in order.
    pub configs: Vec<(Index, Arc<ClusterConfig>)>,
    /// An index known to be committed ([`Write::commit`](crate::Write)); at least `start`.
    pub commit: Index,
    /// The last position that the state machine has durably applied; at least `start`. If it is not
    /// in the log, a snapshot was installed just before the node stopped, and replaces the log.
    pub applied: Position,
}

impl Boot {
    /// Returns the state of an empty node that joins a running cluster. It waits, without voting,
    /// until the leader adds it. It learns the membership from the leader, so its
    /// [`cluster`](Boot::cluster) stays empty when it restarts.
    pub fn joining() -> Self {
        Self::new(ClusterConfig::default())
    }

    /// Returns the state of an empty node in a new cluster with these initial members.
    pub fn new(cluster: ClusterConfig) -> Self {
        Self {
            cluster,
            hard_state: HardState::default(),
            start: Position::ORIGIN,
            term_starts: Vec::new(),
            last: Position::ORIGIN,
            configs: Vec::new(),
            commit: Index::ZERO,
            applied: Position::ORIGIN,
        }
    }
}

/// The validation that [`Raft::restore`](crate::Raft::restore) begins with.
impl Boot {
    /// Checks that this state is consistent, and that node `id` can start from it.
    pub(crate) fn check(&self, id: NodeId) -> Result<(), BootError> {
        let cluster = self.configs.last().map_or(&self.cluster, |(_, cluster)| cluster);

        // A joining node may hold a prefix of the log that has no configuration yet.
        let is_joining = cluster.members().next().is_none();
        if cluster.voters.is_empty() && !is_joining {
            return Err(BootError::NoVoters);
        }

        // A node that was removed may start again: the change may yet be undone.
        let is_new = self.last == Position::ORIGIN && self.applied == Position::ORIGIN;
        if is_new && !is_joining && !cluster.is_member(id) {
            return Err(BootError::NotAMember { id });
        }

        let log_end = self.term_starts.last().unwrap_or(&self.start);
        let rules = [
            (self.terms_grow(), "terms must increase along the log"),
            (self.entries_have_terms(), "every entry must have a term"),
            (self.last.term == log_end.term, "the last entry must be in the last term"),
            (self.last.index >= log_end.index, "the log must end after the start of its last term"),
            (self.hard_state.term >= self.last.term, "entry terms must not exceed the node's"),
            (self.start <= self.applied, "the state must cover the compacted part of the log"),
            (
                self.hard_state.term >= self.applied.term,
                "the applied term must not exceed the node's",
            ),
            (
                self.applied.index.is_far_from_overflow(),
                "the applied index must not be near overflow",
            ),
            (self.commit <= self.last.index, "the commit index must be within the log"),
            (self.configs_lie_in_the_log(), "configurations must be in order and within the log"),
            (self.last.index.is_far_from_overflow(), "the last index must not be near overflow"),
        ];

        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, rule)) => Err(BootError::Inconsistent { rule }),
            None => Ok(()),
        }
    }

    /// Whether `term_starts` continues from `start`, and increases in both term and index.
    fn terms_grow(&self) -> bool {
        let follows_start = |first: &Position| {
            if first.term == self.start.term {
                first.index == self.start.index.next()
            } else {
                first.term > self.start.term && first.index > self.start.index
            }
        };

        self.term_starts.is_sorted_by(|a, b| a.term < b.term && a.index < b.index)
            && self.term_starts.first().is_none_or(follows_start)
    }

    /// Whether no entry has term 0. Entries before the first of `term_starts` inherit the term of
    /// `start`, which is 0 at the origin.
    fn entries_have_terms(&self) -> bool {
        let covers_first_entry =
            |first: &Position| first.term > Term::ZERO && first.index == self.start.index.next();

        self.start.term > Term::ZERO
            || self.last == self.start
            || self.term_starts.first().is_some_and(covers_first_entry)
    }

    fn configs_lie_in_the_log(&self) -> bool {
        let is_inside = |index: Index| self.start.index < index && index <= self.last.index;
        self.configs.is_sorted_by(|a, b| a.0 < b.0)
            && self.configs.iter().all(|(index, _)| is_inside(*index))
    }
}

/// The reason why [`Raft::restore`](crate::Raft::restore) failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootError {
    /// The configuration is invalid.
    Config(ConfigError),
    /// This node has an empty disk and is not one of the initial members.
    NotAMember {
        /// This node.
        id: NodeId,
    },
    /// The cluster has members but no voters.
    NoVoters,
    /// The parts of [`Boot`] contradict each other: they do not come from one log.
    Inconsistent {
        /// The violated rule.
        rule: &'static str,
    },
}

impl From<ConfigError> for BootError {
    fn from(error: ConfigError) -> Self {
        Self::Config(error)
    }
}

impl fmt::Display for BootError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Config(error) => error.fmt(f),
            Self::NotAMember { id } => {
                write!(
                    f,
                    "node {id} is not an initial member of the cluster: add it to them, or start \
                     it as a joining node"
                )
            }
            Self::NoVoters => write!(f, "the cluster has no voters"),
            Self::Inconsistent { rule } => {
                write!(f, "the recovered log is inconsistent: {rule}")
            }
        }
    }
}

impl core::error::Error for BootError {}

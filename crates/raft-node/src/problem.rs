//! [`Problem`]: what an operator has to know, and what ends the process.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use raft_core::NodeId;
use raft_storage::thread::LogFailure;

/// Something that an operator has to know. Its text is a sentence.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Problem {
    /// The log of the leader contradicts what this node knows to be committed: committed entries
    /// are lost on some node.
    Contradiction {
        /// The leader.
        leader: NodeId,
    },
    /// The log cannot be written or read. Its content is unknown from here on.
    LogFailed(LogFailure),
    /// The state cannot be stored or read.
    StateFailed(String),
    /// This file was removed, moved or replaced while it was in use.
    FileMissing(String),
    /// Other nodes know this one with another data directory, so it may have lost what it
    /// acknowledged there.
    RefusedByMajority {
        /// The node that refused this one last.
        peer: NodeId,
    },
    /// This node has lost its data directory, and has founded a second cluster with the same id.
    /// Its directory is [`Superseded`](crate::Superseded).
    EarlierFounding {
        /// A member of the first cluster.
        peer: NodeId,
    },
    /// This node was removed from the cluster.
    Removed {
        /// The node that refused this one last.
        peer: NodeId,
    },
    /// One node knows this one with another data directory; a majority knows this one.
    RefusedByOne {
        /// The node that refuses this one.
        peer: NodeId,
    },
    /// This node is new, and another one belongs to another cluster.
    OtherCluster {
        /// The other node.
        peer: NodeId,
    },
    /// A round trip to another node is so long that elections may never succeed.
    DistantPeer {
        /// The other node.
        peer: NodeId,
        /// The round trip that was measured.
        round_trip: Duration,
        /// The longest one for which the timeouts of this node are suitable.
        longest: Duration,
    },
}

impl Problem {
    /// Returns true if the process ends: after this, every answer could be wrong.
    pub fn is_fatal(&self) -> bool {
        match self {
            Self::Contradiction { .. }
            | Self::LogFailed(_)
            | Self::StateFailed(_)
            | Self::FileMissing(_)
            | Self::RefusedByMajority { .. }
            | Self::EarlierFounding { .. }
            | Self::Removed { .. } => true,
            Self::RefusedByOne { .. } | Self::OtherCluster { .. } | Self::DistantPeer { .. } => {
                false
            }
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Contradiction { leader } => write!(
                f,
                "the log of the leader, {leader}, contradicts what this node knows to be \
                 committed: some node was started on lost or older data"
            ),
            Self::LogFailed(failure) => write!(f, "the log failed: {failure}"),
            Self::StateFailed(why) => write!(f, "the state cannot be kept: {why}"),
            Self::FileMissing(file) => {
                write!(f, "{file} was removed, moved or replaced while this node ran")
            }
            Self::RefusedByMajority { peer } => write!(
                f,
                "{peer} refuses this node, because it met it with another data directory: this \
                 node may have acknowledged there what is missing here"
            ),
            Self::EarlierFounding { peer } => write!(
                f,
                "{peer} knows this node from an earlier founding of the cluster: this node has \
                 lost its data directory, and founded a second cluster. Start it again to rejoin \
                 the first one"
            ),
            Self::Removed { peer } => {
                write!(f, "this node is no member any more, {peer} says")
            }
            Self::RefusedByOne { peer } => write!(
                f,
                "{peer} refuses this node, because it met it with another data directory; a \
                 majority knows this one"
            ),
            Self::OtherCluster { peer } => {
                write!(f, "{peer} belongs to another cluster than this new node")
            }
            Self::DistantPeer { peer, round_trip, longest } => write!(
                f,
                "the round trip to {peer} takes up to {round_trip:?}, but the timeouts of this \
                 node are suitable for {longest:?}: elections may never succeed"
            ),
        }
    }
}

/// Tells the operator of problems, and ends the process after a fatal one.
#[derive(Clone)]
pub struct ProblemHandler(Arc<dyn Fn(&Problem) + Send + Sync>);

impl ProblemHandler {
    /// Creates a handler that passes every problem to `tell`.
    pub fn new(tell: impl Fn(&Problem) + Send + Sync + 'static) -> Self {
        Self(Arc::new(tell))
    }

    /// Reports a problem. Does not return if it is fatal.
    pub(crate) fn report(&self, problem: &Problem) {
        (self.0)(problem);
        if problem.is_fatal() {
            std::process::exit(1);
        }
    }

    /// Reports a fatal problem, and ends the process. No message and no answer may leave it after
    /// that, not even for an orderly stop.
    pub(crate) fn halt(&self, problem: &Problem) -> ! {
        (self.0)(problem);
        std::process::exit(1)
    }

    /// Returns the value, or ends the process.
    pub(crate) fn or_halt<T>(&self, outcome: Result<T, Problem>) -> T {
        outcome.unwrap_or_else(|problem| self.halt(&problem))
    }
}

/// Writes problems to the log of the process.
impl Default for ProblemHandler {
    fn default() -> Self {
        Self::new(|problem| {
            if problem.is_fatal() {
                log::error!("{problem}; this process ends at once");
                // Without a logger, the process would end without a word.
                if !log::log_enabled!(log::Level::Error) {
                    eprintln!("{problem}; this process ends at once");
                }
            } else {
                log::warn!("{problem}");
            }
        })
    }
}

impl fmt::Debug for ProblemHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProblemHandler").finish_non_exhaustive()
    }
}

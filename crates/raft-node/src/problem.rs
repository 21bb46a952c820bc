//! [`Problem`]: what an operator has to know, and what ends the process.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use raft_core::NodeId;
use raft_storage::thread::LogFailure;

/// A condition that the operator must know about. It displays as a full sentence.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Problem {
    /// The leader's log conflicts with entries that this node knows to be committed, so some node
    /// has lost committed entries.
    Contradiction {
        /// The leader.
        leader: NodeId,
    },
    /// The log cannot be written or read. Its contents are now unknown.
    LogFailed(LogFailure),
    /// The state cannot be stored or read.
    StateFailed(String),
    /// This file was removed, moved or replaced while it was in use.
    FileMissing(String),
    /// Other nodes know this node by a different data directory, so it may have lost writes that it
    /// acknowledged.
    RefusedByMajority {
        /// The last node to reject this one.
        peer: NodeId,
    },
    /// This node lost its data directory and bootstrapped a second cluster with the same id. Its
    /// directory is [`Superseded`](crate::Superseded).
    EarlierFounding {
        /// A member of the first cluster.
        peer: NodeId,
    },
    /// This node was removed from the cluster.
    Removed {
        /// The last node to reject this one.
        peer: NodeId,
    },
    /// One node knows this node by a different data directory, but a majority accepts it.
    RefusedByOne {
        /// The node that rejects this one.
        peer: NodeId,
    },
    /// This node is new, and a peer belongs to a different cluster.
    OtherCluster {
        /// The other node.
        peer: NodeId,
    },
    /// The round-trip time to a peer is so long that elections may never succeed.
    DistantPeer {
        /// The other node.
        peer: NodeId,
        /// The measured round-trip time.
        round_trip: Duration,
        /// The maximum that this node's timeouts allow for.
        longest: Duration,
    },
}

impl Problem {
    /// Returns true if the process must exit, because any further response could be wrong.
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
                "the log of the leader, {leader}, conflicts with entries that this node knows to \
                 be committed: some node was started with lost or outdated data"
            ),
            Self::LogFailed(failure) => write!(f, "the log failed: {failure}"),
            Self::StateFailed(why) => write!(f, "the state cannot be stored: {why}"),
            Self::FileMissing(file) => {
                write!(f, "{file} was removed, moved or replaced while this node was running")
            }
            Self::RefusedByMajority { peer } => write!(
                f,
                "{peer} rejects this node, because it knows it with another data directory: this \
                 node may have lost writes that it acknowledged"
            ),
            Self::EarlierFounding { peer } => write!(
                f,
                "{peer} knows this node from an earlier cluster: this node lost its data directory \
                 and bootstrapped a second cluster. Restart it to rejoin the first one"
            ),
            Self::Removed { peer } => {
                write!(f, "this node is no longer a member, according to {peer}")
            }
            Self::RefusedByOne { peer } => write!(
                f,
                "{peer} rejects this node, because it knows it with another data directory; a \
                 majority accepts this one"
            ),
            Self::OtherCluster { peer } => {
                write!(f, "{peer} belongs to a different cluster than this new node")
            }
            Self::DistantPeer { peer, round_trip, longest } => write!(
                f,
                "the round trip to {peer} takes up to {round_trip:?}, but this node's timeouts \
                 allow for only {longest:?}: elections may never succeed"
            ),
        }
    }
}

/// Reports problems to the operator, and terminates the process after a fatal one.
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
                log::error!("{problem}; exiting immediately");
                // Without a logger, the process would end without a word.
                if !log::log_enabled!(log::Level::Error) {
                    eprintln!("{problem}; exiting immediately");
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

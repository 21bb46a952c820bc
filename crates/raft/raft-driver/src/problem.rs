//! [`Problem`]: what an operator has to know, and what ends a node.

use std::error::Error;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use raft_core::NodeId;
use raft_storage::thread::LogFailure;

use crate::callbacks;
use crate::lifecycle::superseded::Superseded;

/// A condition that the operator must know about. It displays as a full sentence.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Problem {
    /// The leader's log conflicts with entries that this node knows to be committed, so some node
    /// has lost committed entries. The directory is [`Superseded`], because it
    /// may hold the only copy.
    Contradiction {
        /// The leader.
        leader: NodeId,
    },
    /// The log cannot be written or read. Its contents are now unknown.
    LogFailed(LogFailure),
    /// The state cannot be stored or read.
    StateFailed(String),
    /// This version of the program cannot read all of a committed command. Nothing of the command
    /// was applied, so a later version can continue with the same data directory.
    Incompatible(String),
    /// This node was started with another initial state than the cluster's first leader, and
    /// cannot adopt that one, because it is large or in a database.
    OtherFirstState,
    /// Like [`OtherFirstState`](Self::OtherFirstState), but only the digests differ clearly, which
    /// they also do for equal states that are saved as different bytes. The node continues.
    FirstStateInDoubt,
    /// This file was removed, moved or replaced while it was in use.
    FileMissing(String),
    /// Other nodes know this node by a different data directory, so it may have lost writes that it
    /// acknowledged.
    RefusedByMajority {
        /// The last node to reject this one.
        peer: NodeId,
    },
    /// A separately bootstrapped cluster with the same id claims this node. Either cluster may be
    /// the original. This node's directory is [`Superseded`].
    EarlierFounding {
        /// A member of the other cluster.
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
    /// The state machine rejected a snapshot from the leader. Its state is unchanged, and the
    /// leader sends a snapshot again.
    SnapshotRejected(String),
    /// The round-trip time to a peer is so long that the leader may change often.
    DistantPeer {
        /// The other node.
        peer: NodeId,
        /// The measured round-trip time.
        round_trip: Duration,
        /// The maximum that this node's timeouts allow for.
        longest: Duration,
    },
    /// The program cannot restore the state that it has just saved. The node discards that save,
    /// and continues. Its log grows until a later save can be restored.
    SaveUnreadable(String),
    /// A save or a backup is restored as another state than the one that was saved. The node uses
    /// it nevertheless, and continues.
    SaveDiffers,
    /// A voter was recovered as a new cluster, which replaces this node's cluster. The directory is
    /// [`Superseded`].
    SupersededByRecovery {
        /// The recovered voter.
        peer: NodeId,
    },
    /// A thread without which the node cannot continue has panicked, such as the event loop. A
    /// panic of the state machine is [`StateFailed`](Self::StateFailed).
    Panicked(String),
    /// A snapshot transfer, a digest or another task has panicked. Only that task has failed.
    TaskPanicked(String),
    /// The node had to wait for its cluster, and its start has failed afterwards. In `raft-node`,
    /// the error is a `StartError`.
    StartFailed(Arc<dyn Error + Send + Sync>),
}

impl Problem {
    /// Returns true if the node must stop immediately, because any further response could be wrong.
    pub fn is_fatal(&self) -> bool {
        match self {
            Self::Contradiction { .. }
            | Self::LogFailed(_)
            | Self::StateFailed(_)
            | Self::Incompatible(_)
            | Self::OtherFirstState
            | Self::FileMissing(_)
            | Self::RefusedByMajority { .. }
            | Self::EarlierFounding { .. }
            | Self::SupersededByRecovery { .. }
            | Self::Panicked(_)
            | Self::StartFailed(_)
            | Self::Removed { .. } => true,
            Self::RefusedByOne { .. }
            | Self::FirstStateInDoubt
            | Self::SaveUnreadable(_)
            | Self::SaveDiffers
            | Self::OtherCluster { .. }
            | Self::DistantPeer { .. }
            | Self::TaskPanicked(_)
            | Self::SnapshotRejected(_) => false,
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
            Self::Panicked(what) | Self::TaskPanicked(what) => f.write_str(what),
            Self::StartFailed(why) => write!(f, "{why}"),
            Self::Incompatible(why) => write!(
                f,
                "this node cannot apply {why}. Restart it with the version of the program that \
                 wrote it, or a later one"
            ),
            Self::OtherFirstState => write!(
                f,
                "this node was started with another first state than the cluster's first leader. \
                 Move its data away and start it with the same first state, or found the cluster \
                 again"
            ),
            Self::FirstStateInDoubt => write!(
                f,
                "this node's first state has another digest than that of the cluster's first \
                 leader. If the states differ, so do the replicas: move this node's data away, and \
                 start it with the leader's first state. If they are equal, implement \
                 `content_digest`"
            ),
            Self::SaveUnreadable(why) => write!(
                f,
                "the saved state cannot be read back: {why}. This node keeps its previous save, \
                 and its log grows until the program can restore its state"
            ),
            Self::SaveDiffers => write!(
                f,
                "the saved state reads back differently, so a node that restarts may diverge. Look \
                 for a field that is not restored, or a `Some` around a null, which becomes \
                 `None`. If the states are equal, implement `content_digest`"
            ),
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
                "{peer} belongs to a second cluster with the same id, which knows this node with \
                 another data directory. Either cluster may be the original. After a restart, this \
                 node can rejoin that cluster only if it has no client data"
            ),
            Self::SupersededByRecovery { peer } => {
                write!(f, "{peer} was recovered as a new cluster, which replaces that of this node")
            }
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
            Self::SnapshotRejected(why) => {
                write!(f, "cannot restore the leader's snapshot, and waiting for another: {why}")
            }
            Self::DistantPeer { peer, round_trip, longest } => write!(
                f,
                "the round trip to {peer} takes up to {round_trip:?}, but this node's timeouts \
                 allow for only {longest:?}: the leader may change often"
            ),
        }
    }
}

impl std::error::Error for Problem {}

/// Reports problems to the program, and decides whether a [fatal](Problem::is_fatal) one ends the
/// process or only the node. One handler may serve several nodes.
#[derive(Clone)]
pub struct ProblemHandler {
    tell: Arc<dyn Fn(&Problem) + Send + Sync>,
    exits: bool,
    node: Arc<NodeState>,
}

/// How the node of a handler has ended.
#[derive(Default)]
struct NodeState {
    /// Whether no fatal problem may be reported any more. It is locked while one is reported.
    is_over: Mutex<bool>,
    /// The problem that has halted the node, in a process that continues.
    fatal: OnceLock<Problem>,
    /// The data directory, if the node has one.
    dir: Option<PathBuf>,
}

impl ProblemHandler {
    /// Creates a handler that passes every problem to `tell`, and exits the process with code 1
    /// after a fatal one.
    pub fn new(tell: impl Fn(&Problem) + Send + Sync + 'static) -> Self {
        Self { tell: Arc::new(tell), exits: true, node: Arc::default() }
    }

    /// Creates a handler that passes every problem to `tell`, and never exits the process. A fatal
    /// problem halts the node as if it had crashed: it sends no further message, and fails its
    /// requests. `tell` runs on one of the node's threads, and gets at most one fatal problem.
    pub fn without_exit(tell: impl Fn(&Problem) + Send + Sync + 'static) -> Self {
        Self { exits: false, ..Self::new(tell) }
    }

    /// Returns the handler for a node that starts. A node that has its own already keeps it.
    #[doc(hidden)]
    #[must_use]
    pub fn for_new_node(&self, dir: Option<PathBuf>) -> Self {
        if self.node.dir.is_some() {
            return self.clone();
        }
        Self { node: Arc::new(NodeState { dir, ..NodeState::default() }), ..self.clone() }
    }

    /// Reports a problem, and halts the node if it is fatal.
    #[doc(hidden)]
    pub fn report(&self, problem: &Problem) {
        if problem.is_fatal() {
            self.halt(problem);
        } else {
            callbacks::run(|| (self.tell)(problem));
        }
    }

    /// Reports a fatal problem, and ends the process or the node. No message and no response may
    /// leave the node after that, not even for a graceful shutdown.
    #[doc(hidden)]
    pub fn halt(&self, problem: &Problem) {
        self.halt_after(problem, || {});
    }

    /// Like [`halt`](Self::halt), but first marks the data directory as [`Superseded`], so that no
    /// restart serves from it. `contact` is the address of a node of the other history, or empty.
    pub(crate) fn halt_as_superseded(&self, problem: &Problem, contact: &str) {
        self.halt_marking(problem, |dir| Superseded::mark(dir, contact));
    }

    /// Like [`halt_as_superseded`](Self::halt_as_superseded), with a function that writes the mark.
    pub(crate) fn halt_marking(
        &self,
        problem: &Problem,
        mark: impl FnOnce(&Path) -> io::Result<()>,
    ) {
        // Several threads may get here at the same time, and only one writes the marker.
        self.halt_after(problem, || {
            if let Some(Err(error)) = self.node.dir.as_deref().map(mark) {
                log::error!("cannot mark the data directory as superseded: {error}");
            }
        });
    }

    /// Runs `prepare`, and halts the node. Does nothing if the node has halted or stopped before.
    fn halt_after(&self, problem: &Problem, prepare: impl FnOnce()) {
        let mut is_over = self.node.is_over.lock().unwrap_or_else(PoisonError::into_inner);
        if std::mem::replace(&mut *is_over, true) {
            return;
        }

        prepare();
        // Before an exit, the threads keep running: a node that stopped could end the process
        // first, with another exit code.
        if !self.exits {
            self.node.fatal.get_or_init(|| problem.clone());
        }

        callbacks::run(|| (self.tell)(problem));
        if self.exits {
            std::process::exit(1);
        }
    }

    /// Returns the problem that has halted the node. Its threads must then end.
    #[doc(hidden)]
    pub fn fatal(&self) -> Option<&Problem> {
        self.node.fatal.get()
    }

    /// Ignores fatal problems from now on, because the node has stopped.
    #[doc(hidden)]
    pub fn close(&self) {
        *self.node.is_over.lock().unwrap_or_else(PoisonError::into_inner) = true;
    }
}

/// Writes problems to the log of the process, and exits after a fatal one.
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

//! [`Changes`]: notifications of leadership, membership and the end of a node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::{Poll, Waker};

use raft_core::{NodeId, RoleKind, Term};
use raft_driver::{Problem, callbacks};

use super::lock;
use super::member::Member;

/// A cluster, as one of its nodes sees it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClusterState {
    /// The role of this node. A leader may have been replaced without knowing it yet, and a new one
    /// may still be applying earlier commands: only requests are linearizable.
    pub role: RoleKind,
    /// The term of this node.
    pub term: Term,
    /// The leader, if it is known.
    pub leader: Option<NodeId>,
    /// The members with their addresses and contexts, as of the last applied entry.
    pub members: BTreeMap<NodeId, Member>,
    /// The members that vote.
    pub voters: BTreeSet<NodeId>,
    /// Whether the node has stopped or halted. This is its last change.
    pub is_stopped: bool,
    /// The fatal problem that has halted it.
    pub problem: Option<Problem>,
}

/// The latest [`ClusterState`], shared by a node and its subscribers.
#[derive(Debug)]
pub(super) struct Published {
    latest: Mutex<Latest>,
    changed: Condvar,
}

#[derive(Debug)]
struct Latest {
    cluster: ClusterState,
    /// Counts the updates, so that a subscriber can tell whether it has seen this state.
    version: u64,
    /// The waiting tasks, by the number of their subscription.
    wakers: BTreeMap<u64, Waker>,
    subscriptions: u64,
}

impl Published {
    pub(super) fn new(term: Term) -> Arc<Self> {
        let cluster = ClusterState {
            role: RoleKind::Follower,
            term,
            leader: None,
            members: BTreeMap::new(),
            voters: BTreeSet::new(),
            is_stopped: false,
            problem: None,
        };
        let latest = Latest { cluster, version: 1, wakers: BTreeMap::new(), subscriptions: 0 };
        Arc::new(Self { latest: Mutex::new(latest), changed: Condvar::new() })
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut ClusterState)) {
        let mut latest = lock(&self.latest);
        if latest.cluster.is_stopped {
            return;
        }

        change(&mut latest.cluster);
        latest.version += 1;
        let wakers = std::mem::take(&mut latest.wakers);
        drop(latest);

        self.changed.notify_all();
        for waker in wakers.into_values() {
            callbacks::run(|| waker.wake());
        }
    }

    pub(super) fn current(&self) -> ClusterState {
        lock(&self.latest).cluster.clone()
    }

    /// Returns the leader and its term.
    pub(super) fn leader(&self) -> Option<(NodeId, Term)> {
        let cluster = &lock(&self.latest).cluster;
        Some((cluster.leader?, cluster.term))
    }

    pub(super) fn subscribe(self: &Arc<Self>) -> Changes {
        let mut latest = lock(&self.latest);
        latest.subscriptions += 1;
        Changes { published: Arc::clone(self), number: latest.subscriptions, seen: 0 }
    }
}

/// A subscription to the [`ClusterState`] of a node: a blocking iterator, or
/// [`changed`](Self::changed) for a task. It returns the current state first, and ends after the
/// node has stopped.
///
/// A slow subscriber skips to the latest state, so it never delays the node. A new term shows that
/// leadership may have been elsewhere in between.
#[derive(Debug)]
pub struct Changes {
    published: Arc<Published>,
    number: u64,
    seen: u64,
}

impl Changes {
    /// Waits for the next state, on any async runtime. Cancelling it loses nothing.
    pub async fn changed(&mut self) -> Option<ClusterState> {
        std::future::poll_fn(|context| {
            let mut latest = lock(&self.published.latest);
            let next = latest.after(&mut self.seen);
            if next.is_pending() {
                latest.wakers.insert(self.number, context.waker().clone());
            }
            next
        })
        .await
    }
}

impl Latest {
    /// Returns the state if it is newer than version `seen`, and advances `seen`.
    fn after(&self, seen: &mut u64) -> Poll<Option<ClusterState>> {
        if std::mem::replace(seen, self.version) < self.version {
            Poll::Ready(Some(self.cluster.clone()))
        } else if self.cluster.is_stopped {
            Poll::Ready(None)
        } else {
            Poll::Pending
        }
    }
}

impl Iterator for Changes {
    type Item = ClusterState;

    fn next(&mut self) -> Option<ClusterState> {
        let mut latest = lock(&self.published.latest);
        loop {
            if let Poll::Ready(next) = latest.after(&mut self.seen) {
                return next;
            }
            latest = self.published.changed.wait(latest).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

impl Drop for Changes {
    fn drop(&mut self) {
        // The waker is the program's code, so it is dropped after the lock is released.
        let waker = lock(&self.published.latest).wakers.remove(&self.number);
        drop(waker);
    }
}

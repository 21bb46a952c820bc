//! [`RemovalCheck`]: a leader removes a voter only if the others can commit without it.
//!
//! Raft itself allows any removal. But once it is in the log, only the remaining voters can commit
//! anything, including a change that would undo it. So a voter counts only if it
//!
//! 1. has responded recently,
//! 2. has stored an entry of this term, and has responded since its connection last broke,
//! 3. keeps storing new entries. A node with a full or stalled disk still responds to heartbeats,
//! 4. and has space for more, unless the cluster already rejects writes for lack of it. Then the
//!    removal may be a step towards larger disks.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_core::{Index, NodeId, PeerState, PeerStatus, Rejection, Status, Time};

use super::RequestError;

/// How long a follower may be silent until it counts as down. A leader hears from every running
/// follower in each heartbeat interval.
const SILENCE: Duration = Duration::from_secs(1);

/// How much a leader can rely on a running voter, from most to least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    Ready,
    /// A moment will tell.
    Unproven,
    Full,
    Lagging {
        behind: u64,
    },
}

/// What a leader expects of the remaining voters.
#[derive(Clone, Copy, Debug)]
pub(super) struct RemovalCheck {
    /// How long a voter may take to respond, and to store a committed entry.
    patience: Duration,
    /// The first entry of this leader's term.
    first: Index,
    /// This leader has committed up to here at least `patience` ago. The commit index itself would
    /// not do: under load, the slower followers never have it.
    overdue: Index,
    /// The commit index that is overdue next, and when.
    next: (Index, Time),
}

impl RemovalCheck {
    pub(super) fn new(heartbeat_interval: Duration) -> Self {
        let patience = SILENCE.max(2 * heartbeat_interval);
        Self { patience, first: Index::ZERO, overdue: Index::ZERO, next: (Index::ZERO, Time::ZERO) }
    }

    /// A new leader does not know yet what its followers have.
    pub(super) fn on_role_changed(&mut self, last: Index) {
        self.first = last;
        (self.overdue, self.next) = (Index::ZERO, (Index::ZERO, Time::ZERO));
    }

    pub(super) fn observe(&mut self, now: Time, commit: Index) {
        let (index, due_at) = self.next;
        if now >= due_at {
            (self.overdue, self.next) = (index, (commit, now + self.patience));
        }
    }

    /// `full` are the members whose disks are full.
    pub(super) fn check(
        &self,
        removed: NodeId,
        status: &Status,
        full: &BTreeSet<NodeId>,
    ) -> Result<(), RequestError> {
        let voters = &status.cluster.voters;
        if !voters.contains(&removed) {
            return Ok(());
        }
        let mut running: Vec<(Condition, NodeId)> = voters
            .iter()
            .filter_map(|id| Some((self.condition(*id, status, full)?, *id)))
            .collect();
        let with_space = running.iter().filter(|(_, id)| !full.contains(id)).count();
        if 2 * with_space <= voters.len() {
            let full = running.iter_mut().filter(|(it, _)| *it == Condition::Full);
            full.for_each(|(it, _)| *it = Condition::Ready);
        }
        let unproven = running.iter().find(|(it, _)| *it == Condition::Unproven).map(|it| it.1);
        running.retain(|(_, id)| *id != removed);
        running.sort_unstable();
        // The last one that the best majority needs.
        let others = voters.len() - 1;
        let (node, behind) = match running.get(others / 2).copied() {
            Some((Condition::Ready, _)) => return Ok(()),
            Some((Condition::Unproven, node)) => (node, 0),
            // If a voter turns out to be down, no majority may have space even now.
            Some((Condition::Full, node)) => {
                (unproven.ok_or(RequestError::PeerHasNoSpace(node))?, 0)
            }
            Some((Condition::Lagging { behind }, node)) => (node, behind),
            None => {
                let running = running.len();
                return Err(RequestError::NoMajority { without: removed, running, others });
            }
        };
        Err(RequestError::Rejected(Rejection::NotCaughtUp { node, behind }))
    }

    /// Returns `None` for a voter that is down.
    fn condition(&self, id: NodeId, status: &Status, full: &BTreeSet<NodeId>) -> Option<Condition> {
        if id != status.id {
            let responds = |it: &&PeerStatus| status.now.since(it.heard_at) < self.patience;
            let peer = status.peers.iter().find(|peer| peer.id == id).filter(responds)?;
            if peer.matched < self.overdue {
                return Some(Condition::Lagging { behind: status.commit.since(peer.matched) });
            }
            // After an election or a broken connection, even a dead peer has not been silent long.
            if peer.matched < self.first || peer.state == PeerState::Probing {
                return Some(Condition::Unproven);
            }
        }
        Some(if full.contains(&id) { Condition::Full } else { Condition::Ready })
    }
}

/// Checks that a majority of the voters would be running after one member is removed. `status` is
/// the leader's. [`NodeStatus::check_removal`](super::NodeStatus::check_removal) also checks that
/// they store new entries.
///
/// # Errors
///
/// [`RequestError::NoMajority`]. Or [`Rejection::NotCaughtUp`], which is worth a retry, while the
/// leader does not know yet whether a voter that is needed runs.
pub fn check_majority_without(removed: NodeId, status: &Status) -> Result<(), RequestError> {
    RemovalCheck::new(Duration::ZERO).check(removed, status, &BTreeSet::new())
}

/// Returns true unless this member counts as down for the leader, whose status this is.
pub fn is_running(id: NodeId, status: &Status) -> bool {
    let peer = status.peers.iter().find(|peer| peer.id == id);
    id == status.id || peer.is_some_and(|peer| status.now.since(peer.heard_at) < SILENCE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_heartbeat_gives_the_voters_more_time() {
        let overdue_after = |heartbeat_millis, millis| {
            let mut check = RemovalCheck::new(Duration::from_millis(heartbeat_millis));
            check.observe(Time::ZERO, Index::new(7));
            check.observe(Time::ZERO + Duration::from_millis(millis), Index::new(9));
            check.overdue.get()
        };
        assert_eq!([overdue_after(50, 999), overdue_after(50, 1000)], [0, 7]);
        assert_eq!([overdue_after(2000, 3999), overdue_after(2000, 4000)], [0, 7]);
    }
}

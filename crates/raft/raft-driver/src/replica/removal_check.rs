//! [`RemovalCheck`]: a leader removes a voter only if the others can commit without it.
//!
//! Raft itself allows any removal. But once it is in the log, only the remaining voters can commit
//! anything, including a change that would undo it. So a voter counts only if it
//!
//! 1. has responded recently,
//! 2. has stored an entry of this term, and has responded since its connection last broke,
//! 3. keeps storing new entries. A node with a full or stalled disk still responds to heartbeats,
//! 4. and has space for more. That is not required if the removed voter is down or full itself,
//!    because the cluster then loses none that has space.
//!
//! An application that records a removal first is checked again when the configuration changes.
//! Only that second check notices a disk that has stalled while nothing was written.
//!
//! `Node::remove` has no such record. No check notices a voter that fails silently just before the
//! change, or that fails just after it.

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
    /// The voter has not shown yet that it stores this leader's entries.
    Unproven,
    Full,
    Lagging {
        behind: u64,
    },
}

/// What a leader expects of the remaining voters.
#[derive(Clone, Copy, Debug)]
pub(super) struct RemovalCheck {
    /// How long a voter may take to respond, and to store an entry.
    patience: Duration,
    /// The first entry of this leader's term.
    first: Index,
    /// This leader's log ended here at least `patience` ago. Its present end would not do: under
    /// load, the followers never have that.
    overdue: Index,
    /// The index that is overdue next, and when.
    next: (Index, Time),
    /// The voter whose recorded removal is due, and the commit index when it first was.
    recorded: Option<(NodeId, Index)>,
}

impl RemovalCheck {
    pub(super) fn new(heartbeat_interval: Duration) -> Self {
        let patience = SILENCE.max(2 * heartbeat_interval);
        Self {
            patience,
            first: Index::ZERO,
            overdue: Index::ZERO,
            next: (Index::ZERO, Time::ZERO),
            recorded: None,
        }
    }

    /// Restarts the check at `last`. A new leader does not know yet what its followers have.
    pub(super) fn on_role_changed(&mut self, last: Index) {
        self.first = last;
        self.overdue = Index::ZERO;
        self.next = (Index::ZERO, Time::ZERO);
        self.recorded = None;
    }

    /// Samples the end of the log, which becomes overdue after `patience`.
    pub(super) fn observe(&mut self, now: Time, last: Index) {
        let (index, due_at) = self.next;
        if now >= due_at {
            self.overdue = index;
            self.next = (last, now + self.patience);
        }
    }

    /// Returns true if a removal that the application has recorded may change the configuration
    /// now: a majority of the remaining voters runs, and has stored that record. The change could
    /// not be committed any earlier, and until then the cluster may need the removed voter.
    pub(super) fn allows_recorded(&mut self, removed: NodeId, status: &Status) -> bool {
        let voters = &status.cluster.voters;
        if !voters.contains(&removed) {
            return true;
        }

        self.recorded.take_if(|(id, _)| !voters.contains(id));
        let (_, record) = *self.recorded.get_or_insert((removed, status.commit));
        let stricter = Self { first: self.first.max(record), ..*self };
        stricter.check(removed, status, &BTreeSet::new()).is_ok()
    }

    /// Checks that the other voters can commit without `removed`. The disks of `full` are full.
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

        // Full disks do not count if the removed voter is down or full itself (rule 4).
        let leaving = self.condition(removed, status, full);
        let nobody = BTreeSet::new();
        let full = if leaving.is_none() || full.contains(&removed) { &nobody } else { full };

        let mut running: Vec<(Condition, NodeId)> = voters
            .iter()
            .filter(|id| **id != removed)
            .filter_map(|id| Some((self.condition(*id, status, full)?, *id)))
            .collect();
        running.sort_unstable();

        // The result depends on the least reliable voter that the best majority needs.
        let others = voters.len() - 1;
        let (node, behind) = match running.get(others / 2).copied() {
            Some((Condition::Ready, _)) => return Ok(()),
            Some((Condition::Unproven, node)) => (node, 0),
            // The removed voter may turn out to be down, and then full disks do not count.
            Some((Condition::Full, _)) if leaving == Some(Condition::Unproven) => (removed, 0),
            Some((Condition::Full, node)) => return Err(RequestError::PeerHasNoSpace(node)),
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
        let (stored, is_probed) = if id == status.id {
            (status.durable, false)
        } else {
            let responds = |it: &&PeerStatus| status.now.since(it.heard_at) < self.patience;
            let peer = status.peers.iter().find(|peer| peer.id == id).filter(responds)?;
            (peer.matched, peer.state == PeerState::Probing)
        };

        Some(if stored < self.overdue {
            Condition::Lagging { behind: status.last.index.since(stored) }
        } else if stored < self.first || is_probed {
            // After an election or a broken connection, even a dead peer has not been silent long.
            Condition::Unproven
        } else if full.contains(&id) {
            Condition::Full
        } else {
            Condition::Ready
        })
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

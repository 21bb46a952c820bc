//! [`RemovalCheck`]: a leader removes a voter only if the others can commit without it.
//!
//! Raft itself allows any removal. But once it is in the log, only the remaining voters can commit
//! anything, including a change that would undo it. So a voter counts only if it
//!
//! 1. has responded recently,
//! 2. has done so since the election and since its connection last broke, and
//! 3. stores new entries. A node with a full or stalled disk still responds to heartbeats.

use std::time::Duration;

use raft_core::{Index, NodeId, PeerState, PeerStatus, Rejection, Status, Time};

use super::RequestError;

/// How long a follower may be silent until it counts as down. A leader hears from every running
/// follower in each heartbeat interval.
const SILENCE: Duration = Duration::from_secs(1);

/// What a leader expects of the remaining voters.
#[derive(Clone, Copy, Debug)]
pub(super) struct RemovalCheck {
    /// How long a voter may take to respond, and to store a committed entry.
    patience: Duration,
    /// This leader has committed up to here at least `patience` ago. The commit index itself would
    /// not do: under load, the slower followers never have it.
    overdue: Index,
    /// The commit index that is overdue next, and when.
    next: (Index, Time),
}

impl RemovalCheck {
    pub(super) fn new(heartbeat_interval: Duration) -> Self {
        let patience = SILENCE.max(2 * heartbeat_interval);
        Self { patience, overdue: Index::ZERO, next: (Index::ZERO, Time::ZERO) }
    }

    /// A new leader does not know yet what its followers have.
    pub(super) fn on_role_changed(&mut self) {
        (self.overdue, self.next) = (Index::ZERO, (Index::ZERO, Time::ZERO));
    }

    pub(super) fn observe(&mut self, now: Time, commit: Index) {
        let (index, due_at) = self.next;
        if now >= due_at {
            (self.overdue, self.next) = (index, (commit, now + self.patience));
        }
    }

    pub(super) fn check(&self, removed: NodeId, status: &Status) -> Result<(), RequestError> {
        let voters = &status.cluster.voters;
        if !voters.contains(&removed) {
            return Ok(());
        }
        let remains = |id: NodeId| id != removed && voters.contains(&id);
        let responds = |peer: &&PeerStatus| {
            remains(peer.id) && status.now.since(peer.heard_at) < self.patience
        };
        let peers = || status.peers.iter().filter(responds);
        let (running, others) =
            (usize::from(remains(status.id)) + peers().count(), voters.len() - 1);
        let Some(spare) = running.checked_sub(others / 2 + 1) else {
            return Err(RequestError::NoMajority { without: removed, running, others });
        };
        let lags = |peer: &&PeerStatus| peer.matched < self.overdue;
        let lagging = peers().filter(lags).map(|it| (it.id, status.commit.since(it.matched)));
        // After an election or a broken connection, even a dead peer has not been silent for long.
        // It is probed until it responds.
        let unproven = peers().filter(|it| it.state == PeerState::Probing && !lags(it));
        match lagging.chain(unproven.map(|it| (it.id, 0))).nth(spare) {
            Some((node, behind)) => {
                Err(RequestError::Rejected(Rejection::NotCaughtUp { node, behind }))
            }
            None => Ok(()),
        }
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
    RemovalCheck::new(Duration::ZERO).check(removed, status)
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

//! [`CommitRecord`]: writes the commit index to the log when writes pause.
//!
//! Each log write records that earlier entries are committed, so a busy node needs nothing else.
//! No write follows the last entries before a pause. After a crash, a node without a quorum could
//! not apply those entries, however old they are.

use std::time::Duration;

use raft_core::Time;

use super::{Application, Effect, Replica};

/// The timer for a log write that has only the commit index.
#[derive(Debug, Default)]
pub(super) struct CommitRecord {
    /// `None` if the replica makes no such writes.
    delay: Option<Duration>,
    due_at: Option<Time>,
}

impl CommitRecord {
    /// Notes that the core has returned committed entries.
    pub(super) fn on_apply(&mut self, now: Time) {
        if self.due_at.is_none() {
            self.due_at = self.delay.map(|delay| now + delay);
        }
    }

    /// Notes an ordinary log write, which includes the commit index.
    pub(super) fn on_persist(&mut self) {
        self.due_at = None;
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.due_at
    }
}

impl<A: Application> Replica<A> {
    /// Writes the commit index to the log if no other write follows a commit within `delay`. After
    /// a crash, the node can then apply all older commits without a leader. Each such write costs
    /// a sync.
    ///
    /// A cluster's only voter makes no such writes, because that node elects itself.
    #[must_use]
    pub fn recording_commits_after(mut self, delay: Duration) -> Self {
        self.commit_record.delay = Some(delay);
        self
    }

    /// Writes the commit index, if that write is due and a restart would need it.
    pub(super) fn record_commit(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        if self.commit_record.due_at.take_if(|at| *at <= now).is_none() {
            return;
        }

        let cluster = self.raft.cluster();
        let own = self.raft.config().id;
        let is_only_voter = cluster.voters.iter().eq([&own]) && cluster.outgoing.is_none();
        let is_in_state = self.stored >= self.raft.handed_out();
        // The rest of a full disk is reserved for the commands that free space.
        if is_only_voter || is_in_state || self.disk.is_full() {
            return;
        }

        // No request waits for this write, so it does not count towards the disk's health.
        if let Some(write) = self.raft.persist_commit() {
            self.counters.writes += 1;
            effects.push(Effect::Persist(write));
        }
    }
}

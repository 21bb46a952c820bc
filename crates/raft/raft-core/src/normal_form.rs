//! The normal form of a node, by which a model checker recognises a state that it has seen.
//!
//! Two nodes may behave identically from now on, and still differ in their timestamps, random
//! numbers or write ids. Even the smallest cluster would then have infinitely many states.
//! [`Raft::normalise`] gives each of these a fixed value:
//! 1. Everything happened just now, at [`Time::ZERO`], and every timer was set then. To let time
//!    pass, the checker passes a later time to the next step, and normalises again.
//! 2. The election timer has been set, whatever random numbers were drawn before. Nothing is
//!    backed off.
//! 3. The writes in flight are numbered from 1, in order, and nothing waits for a durable write.
//!    Duplicates of a held message are removed, as a network might lose them anyway.
//! 4. The log's cache is one chunk, however the entries arrived. Diagnostic counters are zero.
//!
//! A field that this module overlooks keeps its value. That can only tell equivalent states apart,
//! and never merges different ones.

use crate::apply::ApplyRead;
use crate::backoff::Backoff;
use crate::commit_time::CommitTime;
use crate::node::Raft;
use crate::role::{OwnDisk, Role};
use crate::types::Time;

impl Raft {
    /// For model checkers: makes nodes equal that differ only in timestamps or sequence numbers. It
    /// resets the clock and all stored times to [`Time::ZERO`], and renumbers in-flight writes from
    /// 1.
    ///
    /// Never call this with a real clock: the node would treat old contacts as recent.
    pub fn normalise(&mut self) {
        self.forget_times();

        let durable = self.writes.count_from_durable();
        if let Role::Candidate(candidate) = &mut self.role {
            candidate.vote_write = candidate.vote_write.counted_from(durable);
        }
        self.held.normalise(durable);
        self.log.normalise(durable);

        self.dropped_messages = 0;
    }

    fn forget_times(&mut self) {
        let origin = Time::ZERO;
        let heartbeat = self.config.heartbeat_interval;
        let timeout = self.config.election_timeout_max;

        // A pending snapshot keeps its remaining time, which needs the old clock.
        for pending in self.sending_snapshots.values_mut() {
            pending.normalise(self.now);
        }
        self.now = origin;

        self.election_timer.normalise();
        self.backoff = Backoff::default();
        self.has_timed_out = false;
        self.term_write_since = None;
        self.leader_heard_at = self.leader_heard_at.map(|_| origin);

        self.recovery.forget_times();
        self.inquiry.forget_times();
        self.transfer = self.transfer.map(|transfer| transfer.begun_at_origin(timeout));
        if let ApplyRead::RetryAt(at) = &mut self.apply_read {
            *at = origin + heartbeat;
        }

        match &mut self.role {
            Role::Follower(follower) => follower.reads.forget_times(),
            Role::PreCandidate(_) | Role::Candidate(_) => {}
            Role::Leader(leader) => {
                leader.heartbeat_at = origin + heartbeat;
                leader.own_disk = OwnDisk::new(origin);
                leader.commit_time = CommitTime::default();
                for peer in &mut leader.peers {
                    peer.heard_at = origin;
                    peer.sent_at = origin;
                }
            }
        }
    }
}

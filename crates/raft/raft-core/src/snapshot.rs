//! Log compaction and snapshots (paper §7, thesis §5).
//!
//! The core never sees a snapshot's content. It knows where a snapshot ends, and which members the
//! cluster has there ([`Snapshot`]). The rules:
//!
//! 1. Only entries that the state machine has received and durably stored are compacted.
//! 2. A follower that needs compacted entries is sent a snapshot instead. Until the outcome is
//!    known, or the follower turns out to have caught up, it is sent no entries, and nothing is
//!    compacted, so that it can continue from the snapshot. If no outcome comes for a long time,
//!    compaction resumes, and the snapshot is requested again ([`PendingSnapshot`]).
//! 3. A snapshot is installed only if the log lacks its last position. A log that holds that
//!    position holds all earlier entries too, and only needs to learn that they are committed.
//! 4. During an installation, the node stores, commits and applies nothing, and does not campaign.
//!    So there is one moment at which the log is replaced.
//! 5. That moment is when the state machine has been replaced durably. If power fails before the
//!    log is emptied on disk, the node starts with a state machine that its log does not reach, and
//!    [`Log::restore`](crate::log::Log::restore) empties it then.
//! 6. The configuration travels with the snapshot, joint or not.
//! 7. A failed snapshot is requested again only when the follower responds. So a dead follower
//!    costs one snapshot, and a live one gets the next with its reply to the next heartbeat.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{Action, DropReason, Event};
use crate::config::ClusterConfig;
use crate::message::{Body, Message};
use crate::node::Raft;
use crate::role::Role;
use crate::types::{Index, NodeId, Position, Term, Time};

/// The metadata of a state machine snapshot (paper §7). The driver manages the contents.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Snapshot {
    /// The last entry that was applied to it.
    pub at: Position,
    /// The membership as of that entry: the latest [`Payload::Config`](crate::Payload::Config)
    /// applied, or the initial members.
    pub cluster: Arc<ClusterConfig>,
}

/// A request to send a snapshot (paper §7, InstallSnapshot).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct SendSnapshot {
    /// This node, the leader.
    pub from: NodeId,
    /// The follower that needs it.
    pub to: NodeId,
    /// The leader's term.
    pub term: Term,
    /// The snapshot must include at least this index to be useful.
    pub at_least: Index,
}

impl SendSnapshot {
    /// Returns the message to send along with the contents of `snapshot`.
    pub fn message(&self, snapshot: Snapshot) -> Message {
        let Self { from, to, term, .. } = *self;
        Message { from, to, term, body: Body::Snapshot(snapshot) }
    }
}

/// How many election timeouts the leader waits for the outcome of a snapshot: half an hour, if one
/// is 300 ms.
const OUTCOME_TIMEOUTS: u32 = 6000;

/// A snapshot that the driver was asked to send, and whose outcome is not known.
///
/// The outcome may never come, for example if the transport was shut down. So the core requests
/// another snapshot after a timeout. A driver that is still sending the first one cancels it, and
/// reports a failure. That report must not count as the outcome of the second request, or every
/// snapshot would be cancelled for the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PendingSnapshot {
    /// The deadline for the outcome.
    until: Time,
    /// How many earlier attempts had no outcome. Each retry doubles the timeout, because the
    /// snapshot may simply be very large.
    repeats: u32,
    /// Whether the next outcome may belong to the previous attempt.
    may_hear_of_earlier: bool,
}

impl PendingSnapshot {
    fn begin(earlier: Option<Self>, now: Time, timeout: Duration) -> Self {
        let repeats = earlier.map_or(0, |earlier| earlier.repeats + 1);
        let until = now + timeout.saturating_mul(1 << repeats.min(16));
        Self { until, repeats, may_hear_of_earlier: earlier.is_some() }
    }

    fn is_awaited(&self, now: Time) -> bool {
        now < self.until
    }

    /// The next snapshot for this follower need not wait for the outcome of this one.
    pub(crate) fn stop_waiting(&mut self, now: Time) {
        self.until = now;
        self.repeats = 0;
    }

    /// Makes the deadline relative to `now`: see [`normal_form`](crate::normal_form).
    pub(crate) fn normalise(&mut self, now: Time) {
        self.until = Time::ZERO + self.until.since(now);
    }
}

/// At every node.
impl Raft {
    pub(crate) fn on_compact(&mut self, upto: Index, keep: u64, out: &mut Vec<Action>) {
        if self.keeps_log_for_follower() {
            return;
        }

        let kept_from = Index::new(self.commit.get().saturating_sub(keep));
        // Whatever the driver says, entries stay until they were passed to the state machine.
        let upto = upto.min(self.applying).min(kept_from);
        if upto > self.log.start().index {
            self.log.compact(upto);
            out.push(Action::Compact(upto));
        }
    }

    /// Whether a follower will need the entries after a snapshot that is in flight (rule 2).
    fn keeps_log_for_follower(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let is_awaited = |sending: &PendingSnapshot| sending.is_awaited(self.now);
        let mut waiting = leader.peers.iter().filter(|peer| peer.awaits_snapshot());
        waiting.any(|peer| self.sending_snapshots.get(&peer.id).is_some_and(is_awaited))
    }
}

/// At the leader.
impl Raft {
    /// Requests a snapshot for the peer in `slot`, unless one is already in flight.
    pub(crate) fn need_snapshot(&mut self, slot: usize, out: &mut Vec<Action>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let peer = &mut leader.peers[slot];
        peer.await_snapshot();
        let to = peer.id;
        let next = peer.next;

        let now = self.now;
        let earlier = self.sending_snapshots.get(&to).copied();
        if earlier.is_some_and(|earlier| earlier.is_awaited(now)) {
            return;
        }

        let timeout = OUTCOME_TIMEOUTS * self.config.election_timeout_max;
        self.sending_snapshots.insert(to, PendingSnapshot::begin(earlier, now, timeout));

        out.push(Action::Trace(Event::SnapshotNeeded { peer: to, next }));
        out.push(Action::SendSnapshot(SendSnapshot {
            from: self.config.id,
            to,
            term: self.term(),
            at_least: self.log.start().index,
        }));
    }

    /// Handles the outcome of a snapshot transfer. After a success, the leader probes at the end of
    /// the snapshot. After a failure, the follower's next response leads to another (rule 7).
    pub(crate) fn on_snapshot_sent(
        &mut self,
        to: NodeId,
        arrived: Option<Position>,
        out: &mut Vec<Action>,
    ) {
        let Some(sending) = self.sending_snapshots.get_mut(&to) else { return };
        let may_be_earlier = core::mem::take(&mut sending.may_hear_of_earlier);
        if !may_be_earlier {
            self.sending_snapshots.remove(&to);
        } else if arrived.is_some() {
            // Whichever attempt succeeded, the follower has a snapshot.
            sending.stop_waiting(self.now);
        } else {
            // The driver has probably cancelled the previous attempt. Keep waiting for this one.
            return;
        }

        let Some(slot) = self.peer_slot(to) else { return };
        let arrived = arrived.filter(|at| self.log.holds(*at));
        let Role::Leader(leader) = &mut self.role else { return };
        let peer = &mut leader.peers[slot];
        if !peer.awaits_snapshot() {
            return;
        }

        peer.probe_at(arrived.map_or(peer.next, |at| at.index.next()));
        if arrived.is_some() {
            self.probe(slot, out);
        } else {
            peer.is_paused = true;
        }
    }
}

/// At a follower.
impl Raft {
    /// Asks the driver to install the leader's snapshot, if it is valid and needed (rule 3).
    pub(crate) fn on_snapshot(&mut self, from: NodeId, snapshot: Snapshot, out: &mut Vec<Action>) {
        if !self.follow(from, out) {
            return;
        }

        let at = snapshot.at;
        let is_possible = at.index.is_far_from_overflow() && at.term > Term::ZERO;
        if !is_possible || at.term > self.term() || snapshot.cluster.voters.is_empty() {
            return self.drop_message(from, DropReason::MalformedSnapshot, out);
        }

        if self.installing.is_some() {
            return;
        }
        if self.contradicts_committed(at) {
            return self.drop_message(from, DropReason::ConflictsWithCommitted, out);
        }

        // This log already holds everything up to there, and may hold more after it.
        if at.index <= self.commit || self.log.holds(at) {
            self.advance_commit(at.index, out);
            return self.acknowledge(from, at.index, out);
        }

        self.installing = Some(snapshot.clone());
        out.push(Action::InstallSnapshot(snapshot));
    }

    /// Ends an installation. If it succeeded, the log restarts after the snapshot (rule 5).
    pub(crate) fn on_snapshot_installed(&mut self, is_done: bool, out: &mut Vec<Action>) {
        let Some(Snapshot { at, cluster }) = self.installing.take() else { return };
        if !is_done {
            return;
        }
        out.push(Action::Trace(Event::SnapshotInstalled { at }));

        self.proposals.displace(Index::ZERO);
        self.log.reset(at, cluster);
        self.held.forget_acknowledged(at.index.next());
        self.applying = at.index;
        self.advance_commit(at.index, out);

        if let Role::Follower(follower) = &self.role
            && let Some(leader) = follower.leader
        {
            self.acknowledge(leader, at.index, out);
        }
    }
}

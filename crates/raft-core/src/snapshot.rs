//! Snapshots in the place of the log's beginning (paper §7, thesis §5).
//!
//! The core never sees a snapshot's content. It knows where a snapshot ends, and which members the
//! cluster has there ([`Snapshot`]). The rules:
//!
//! 1. The log is cut only where the state machine durably holds what is cut off, and has been
//!    handed all of it.
//! 2. A follower that needs what was cut off is sent a snapshot instead. Until the outcome is
//!    known, or the follower turns out to have caught up, nothing else is sent to it, and nothing
//!    is cut, so that it can go on from there. If the outcome does not come for a long time, the
//!    log may be cut, and the snapshot is asked for again ([`Sending`]).
//! 3. A snapshot is installed only where it brings news: what it covers is committed, so a log
//!    that holds its last position holds all of it, and needs nothing but that knowledge.
//! 4. From the order to install until the answer, the node stores and hands out nothing, commits
//!    nothing and does not campaign. So there is one moment at which the log is replaced.
//! 5. That moment is when the state machine has been replaced durably. If power fails before the
//!    log is emptied on disk, the node starts with a state machine that its log does not reach, and
//!    [`Log::restore`](crate::log::Log::restore) empties it then.
//! 6. The configuration travels with the snapshot, joint or not.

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
/// It may never be: the network that carried the snapshot was shut down. So another is asked for
/// after a while. A driver that still had the first one under way gives it up then, and says so.
/// That must not be taken for the outcome of the second, or each would be given up for the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Sending {
    /// Until when the outcome is waited for.
    until: Time,
    /// How many before this one had no outcome. Each has twice the time of the one before it,
    /// because a snapshot may be that large.
    repeats: u32,
    /// Whether the next outcome may be that of the one before.
    may_hear_of_earlier: bool,
}

impl Sending {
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
        (self.until, self.repeats) = (now, 0);
    }

    /// Counts time from `now` on.
    pub(crate) fn normalise(&mut self, now: Time) {
        self.until = Time::ZERO + self.until.since(now);
    }
}

/// At whoever has a log: cutting it.
impl Raft {
    pub(crate) fn on_compact(&mut self, upto: Index, keep: u64, out: &mut Vec<Action>) {
        if self.keeps_log_for_follower() {
            return;
        }
        let kept_from = Index::new(self.commit.get().saturating_sub(keep));
        // Whatever the driver says, entries stay until they were given out to be applied.
        let upto = upto.min(self.applying).min(kept_from);
        if upto > self.log.start().index {
            self.log.compact(upto);
            out.push(Action::Compact(upto));
        }
    }

    /// Whether a follower that is sent a snapshot is to go on from its end.
    fn keeps_log_for_follower(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let is_awaited = |sending: &Sending| sending.is_awaited(self.now);
        let mut waiting = leader.peers.iter().filter(|peer| peer.awaits_snapshot());
        waiting.any(|peer| self.sending_snapshots.get(&peer.id).is_some_and(is_awaited))
    }
}

/// At the leader.
impl Raft {
    /// The peer with this number needs what the log no longer holds.
    pub(crate) fn need_snapshot(&mut self, at: usize, out: &mut Vec<Action>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let peer = &mut leader.peers[at];
        peer.await_snapshot();
        let (to, next, now) = (peer.id, peer.next, self.now);
        let earlier = self.sending_snapshots.get(&to).copied();
        if earlier.is_some_and(|earlier| earlier.is_awaited(now)) {
            return;
        }
        let timeout = OUTCOME_TIMEOUTS * self.config.election_timeout_max;
        self.sending_snapshots.insert(to, Sending::begin(earlier, now, timeout));
        out.push(Action::Trace(Event::SnapshotNeeded { peer: to, next }));
        let (from, term, at_least) = (self.config.id, self.term(), self.log.start().index);
        out.push(Action::SendSnapshot(SendSnapshot { from, to, term, at_least }));
    }

    /// A snapshot arrived at a follower or did not. What arrived is tried out with an append right
    /// behind it; what did not is asked for again after the next heartbeat.
    pub(crate) fn on_snapshot_sent(
        &mut self,
        to: NodeId,
        arrived: Option<Position>,
        out: &mut Vec<Action>,
    ) {
        let Some(sending) = self.sending_snapshots.get_mut(&to) else { return };
        if !core::mem::take(&mut sending.may_hear_of_earlier) {
            self.sending_snapshots.remove(&to);
        } else if arrived.is_some() {
            sending.stop_waiting(self.now);
        } else {
            return;
        }
        let Some(at) = self.peer_number(to) else { return };
        let arrived = arrived.filter(|at| self.log.holds(*at));
        let Role::Leader(leader) = &mut self.role else { return };
        let peer = &mut leader.peers[at];
        if !peer.awaits_snapshot() {
            return;
        }
        peer.probe_at(arrived.map_or(peer.next, |at| at.index.next()));
        if arrived.is_some() {
            self.probe(at, out);
        }
    }
}

/// At a follower.
impl Raft {
    pub(crate) fn on_snapshot(&mut self, from: NodeId, snapshot: Snapshot, out: &mut Vec<Action>) {
        if !self.follow(from, out) {
            return;
        }
        let at = snapshot.at;
        let is_possible = at.index.leaves_room() && at.term > Term::ZERO;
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

    pub(crate) fn on_snapshot_installed(&mut self, is_done: bool, out: &mut Vec<Action>) {
        let Some(Snapshot { at, cluster }) = self.installing.take().filter(|_| is_done) else {
            return;
        };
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

//! A node whose state is damaged fetches a copy from another member.
//!
//! Its log and its vote are intact, so it remains a voter and accepts entries. It applies nothing,
//! sends no snapshot, and leads only to pass on entries that nobody else has.
//!
//! 1. Every state is committed, so any member can give one, also without a leader. It only has to
//!    reach the start of this node's log. But if the log has lost its end too, the damaged state
//!    may be the only copy of those entries: it stays until a leader has sent them again.
//! 2. The copy bypasses the core, whose own installation would empty the log. The node restarts
//!    with it, and keeps every later entry.
//! 3. The node asks one member again and again, for as long as that *promises* a snapshot. After a
//!    failed transfer, a member promises nothing for a while, so that the next one is asked.
//!
//! The protocol has no messages for this. Requests and promises are read index replies, and the
//! copy is a snapshot, all of term 0. No leader has that term.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{Body, Index, Message, NodeId, Position, SendSnapshot, Term, Time};

use super::{Application, ApplyWork, Effect, Replica};

/// The ids in place of that of a read. The index is the least that the snapshot must include.
const REQUEST_ID: u64 = 1;
const PROMISE_ID: u64 = 2;

/// How many election timeouts a promise counts. A member gets one before its first promise.
const PROMISE_TIMEOUTS: u32 = 8;

/// How many election timeouts a member ignores requests after a transfer.
const PAUSE_TIMEOUTS: u32 = 2 * PROMISE_TIMEOUTS;

#[derive(Debug, Default)]
pub(super) struct StateRepair {
    /// `None` on a node with an intact state.
    fetch: Option<Fetch>,
    /// The members that have asked for this node's state.
    copies: BTreeMap<NodeId, Transfer>,
}

#[derive(Debug, Default)]
struct Fetch {
    /// The nodes that were connected at some time. The members may be unknown without the state.
    peers: BTreeSet<NodeId>,
    /// The node that is asked, and until when.
    donor: Option<(NodeId, Time)>,
    next_request: Time,
    /// Whether a snapshot is being installed, or has been.
    has_state: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transfer {
    Sending,
    PausedUntil(Time),
}

impl StateRepair {
    pub(super) fn is_message(message: &Message) -> bool {
        message.term == Term::ZERO
            && matches!(message.body, Body::ReadIndexReply { .. } | Body::Snapshot(_))
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.fetch.as_ref().map(|fetch| fetch.next_request)
    }

    pub(super) fn on_connected(&mut self, peer: NodeId) {
        if let Some(fetch) = &mut self.fetch {
            fetch.peers.insert(peer);
        }
    }

    pub(super) fn on_installed(&mut self, is_done: bool) {
        if let Some(fetch) = &mut self.fetch {
            fetch.has_state = is_done;
        }
    }

    /// Returns true if the core must not send this member a snapshot now.
    pub(super) fn forbids_snapshot(&self, to: NodeId) -> bool {
        self.fetch.is_some() || self.copies.get(&to) == Some(&Transfer::Sending)
    }
}

impl<A: Application> Replica<A> {
    /// Makes this a node without a usable state. It votes and accepts entries, but applies none,
    /// and must be given no requests. It asks the other members for a snapshot: after the first
    /// [`ApplyWork::InstallSnapshot`], stop it, and restore a new replica from that state.
    #[must_use]
    pub fn fetching_state(mut self) -> Self {
        self.repair.fetch = Some(Fetch::default());
        self.raft.pause_apply(true);
        self.never_leading()
    }

    /// Repeats the request for a snapshot if that is due.
    pub(super) fn request_state(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        let Some(fetch) = self.repair.fetch.as_mut().filter(|it| now >= it.next_request) else {
            return;
        };
        fetch.next_request = now + self.election_timeout_max;

        // When the donor's time is up, the peer with the next id takes its turn.
        if fetch.donor.is_none_or(|(_, until)| now >= until) {
            let last = fetch.donor.map(|(donor, _)| donor);
            let next = fetch.peers.iter().find(|id| Some(**id) > last).or(fetch.peers.first());
            fetch.donor = next.map(|id| (*id, now + 2 * self.election_timeout_max));
        }

        let log = self.raft.status();
        if let Some((donor, _)) = fetch.donor.filter(|_| !fetch.has_state && !log.recovering) {
            effects.push(self.repair_message(donor, REQUEST_ID, log.start.index));
        }
    }

    #[cold]
    pub(super) fn on_repair_message(
        &mut self,
        now: Time,
        message: &Message,
        effects: &mut Vec<Effect<A>>,
    ) {
        let Body::ReadIndexReply { id, index } = message.body else { return };
        let from = message.from;
        match (&mut self.repair.fetch, id) {
            (None, REQUEST_ID) => self.on_state_request(now, from, index, effects),
            (Some(Fetch { donor: Some((donor, until)), .. }), PROMISE_ID) if *donor == from => {
                *until = now + self.election_timeout_max * PROMISE_TIMEOUTS;
            }
            _ => {}
        }
    }

    /// Promises a copy of the state to `to` if this node can give one, and begins to send it.
    fn on_state_request(
        &mut self,
        now: Time,
        to: NodeId,
        at_least: Index,
        effects: &mut Vec<Effect<A>>,
    ) {
        let copy = self.repair.copies.get(&to).copied();
        if matches!(copy, Some(Transfer::PausedUntil(end)) if now < end)
            || !self.raft.cluster().is_member(to)
            || self.raft.handed_out() < at_least
            || !self.application.trusts_state()
        {
            return;
        }

        effects.push(self.repair_message(to, PROMISE_ID, at_least));
        if copy != Some(Transfer::Sending) && self.catch_up.receivers().all(|id| id != to) {
            self.repair.copies.insert(to, Transfer::Sending);
            let from = self.raft.config().id;
            let request = SendSnapshot { from, to, term: Term::ZERO, at_least };
            effects.push(Effect::Apply(ApplyWork::SendSnapshot(request)));
        }
    }

    /// Notes the end of a transfer. Returns false if it was one that the core had asked for.
    pub(super) fn end_copy(&mut self, now: Time, to: NodeId) -> bool {
        let Some(copy @ Transfer::Sending) = self.repair.copies.get_mut(&to) else { return false };

        *copy = Transfer::PausedUntil(now + self.election_timeout_max * PAUSE_TIMEOUTS);
        true
    }

    /// Installs a copy that has arrived, if this node needs it and the log can follow it.
    pub(super) fn on_copy_arrived(&mut self, message: Message, effects: &mut Vec<Effect<A>>) {
        let fits = |at: Position| {
            !self.raft.status().recovering
                && (at.index > self.raft.commit() || self.raft.term_at(at.index) == Some(at.term))
        };

        match (message.body, &mut self.repair.fetch) {
            (Body::Snapshot(snapshot), Some(fetch)) if !fetch.has_state && fits(snapshot.at) => {
                fetch.has_state = true;
                effects.push(Effect::Apply(ApplyWork::InstallSnapshot(snapshot)));
            }
            _ => effects.push(Effect::DiscardSnapshot),
        }
    }

    fn repair_message(&self, to: NodeId, id: u64, index: Index) -> Effect<A> {
        let body = Body::ReadIndexReply { id, index };
        Effect::Send(Message { from: self.raft.config().id, to, term: Term::ZERO, body })
    }
}

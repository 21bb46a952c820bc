//! Linearizable reads without writing to the log (thesis §6.4, ReadIndex).
//!
//! A leader may serve a read from its state as of commit index C if it was still the leader
//! *after* the read arrived, and C covers every write acknowledged before. So:
//! 1. The read waits until an entry of the leader's own term is committed: before that, C may lag.
//! 2. C is noted when the read arrives (or when 1 came true).
//! 3. A quorum replies to a heartbeat round that *starts after* the read arrived. Rounds are
//!    numbered by the leader itself, and no number is used twice in a term: a late reply proves
//!    nothing that its round did not.
//! 4. The read resolves when everything up to C has been passed to this node's state machine.
//!
//! All reads that arrive while a round is in flight share the next one.
//!
//! A follower asks the leader for C and then does step 4 itself. Each request has a fresh id, and
//! its response covers exactly the reads that arrived before the request was sent. A response still
//! counts after a retry, so a network slower than the read timeout delays reads without starving
//! them.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::api::ReadMode;
use crate::types::{Index, NodeId, Ticket, Time};

/// Who wants to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Reader {
    /// The caller of this node.
    Local(Ticket),
    /// A follower, by the id of its request.
    Remote(NodeId, u64),
}

/// The reads that wait at a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct LeaderReads {
    /// The reads that arrived before the first commit of the term (step 1).
    early: Vec<Reader>,
    /// The reads that wait for their round (step 3), in the order of the rounds.
    unproven: VecDeque<Unproven>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Unproven {
    round: u64,
    index: Index,
    reader: Reader,
}

impl LeaderReads {
    pub(crate) fn len(&self) -> usize {
        self.early.len() + self.unproven.len()
    }

    /// Queues a read that must wait for the first commit of the term.
    pub(crate) fn push_early(&mut self, reader: Reader) {
        self.early.push(reader);
    }

    pub(crate) fn has_early(&self) -> bool {
        !self.early.is_empty()
    }

    /// The reads that waited for the first commit of the term.
    pub(crate) fn take_early(&mut self) -> Vec<Reader> {
        core::mem::take(&mut self.early)
    }

    /// Queues a read at `index`, which is proven once a quorum has replied to `round`.
    pub(crate) fn push(&mut self, reader: Reader, index: Index, round: u64) {
        self.unproven.push_back(Unproven { round, index, reader });
    }

    /// The next read that is proven by `round`.
    pub(crate) fn pop_proven(&mut self, round: u64) -> Option<(Reader, Index)> {
        let read = self.unproven.pop_front_if(|read| read.round <= round)?;
        Some((read.reader, read.index))
    }

    /// Whether some read needs a round that has not started at `round`.
    pub(crate) fn needs_round_after(&self, round: u64) -> bool {
        self.unproven.back().is_some_and(|read| read.round > round)
    }

    /// Returns the tickets of all pending local reads.
    pub(crate) fn into_local_tickets(self) -> impl Iterator<Item = Ticket> {
        let unproven = self.unproven.into_iter().map(|read| read.reader);
        self.early.into_iter().chain(unproven).filter_map(|reader| match reader {
            Reader::Local(ticket) => Some(ticket),
            Reader::Remote(..) => None,
        })
    }
}

/// The reads that wait at a follower for the leader's read index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct FollowerReads {
    /// The reads that arrived after the latest request, and wait for the next.
    waiting: Vec<(ReadMode, Ticket)>,
    /// The requested reads, each with the id of the first request that covers it. Ids increase.
    asked: VecDeque<(u64, Ticket)>,
    /// Whether some read that was asked for must not rely on a lease.
    needs_proof: bool,
    latest: ReadRequest,
    /// This node's commit index before any of the open requests was sent.
    floor: Index,
}

/// A request to the leader, on behalf of all pending reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct ReadRequest {
    id: u64,
    sent_at: Time,
}

impl FollowerReads {
    pub(crate) fn len(&self) -> usize {
        self.waiting.len() + self.asked.len()
    }

    pub(crate) fn push(&mut self, ticket: Ticket, mode: ReadMode) {
        self.waiting.push((mode, ticket));
    }

    /// Whether a request should go out: some read waits and no request is open.
    pub(crate) fn should_ask(&self) -> bool {
        self.asked.is_empty() && !self.waiting.is_empty()
    }

    /// When the latest request was sent, if one is open.
    pub(crate) fn asked_at(&self) -> Option<Time> {
        if self.asked.is_empty() { None } else { Some(self.latest.sent_at) }
    }

    /// Records that request `id`, which is higher than all earlier ids, is sent now. Returns the
    /// strictest mode that any of its reads needs.
    pub(crate) fn ask(&mut self, id: u64, commit: Index, now: Time) -> ReadMode {
        if self.asked.is_empty() {
            self.floor = commit;
            self.needs_proof = false;
        }

        self.needs_proof |= self.waiting.iter().any(|(mode, _)| *mode == ReadMode::Confirmed);
        self.asked.extend(self.waiting.drain(..).map(|(_, ticket)| (id, ticket)));
        self.latest = ReadRequest { id, sent_at: now };

        if self.needs_proof { ReadMode::Confirmed } else { ReadMode::Lease }
    }

    /// Whether `id` is an open request, and more than `index` was committed before it was sent.
    pub(crate) fn is_below_floor(&self, id: u64, index: Index) -> bool {
        let is_open = self.asked.front().is_some_and(|(first, _)| *first <= id);
        is_open && id <= self.latest.id && index < self.floor
    }

    /// Removes the next read that the response to request `id` covers: one that arrived before that
    /// request was sent, even if it was retried since. Returns `None` if `id` was never sent.
    pub(crate) fn pop_answered(&mut self, id: u64) -> Option<Ticket> {
        if id > self.latest.id {
            return None;
        }

        let (_, ticket) = self.asked.pop_front_if(|(first, _)| *first <= id)?;
        Some(ticket)
    }

    /// Resets the time of the latest request: see [`normal_form`](crate::normal_form).
    pub(crate) fn forget_times(&mut self) {
        self.latest.sent_at = Time::ZERO;
    }

    /// Returns the tickets of all pending reads.
    pub(crate) fn into_tickets(self) -> impl Iterator<Item = Ticket> {
        let waiting = self.waiting.into_iter().map(|(_, ticket)| ticket);
        self.asked.into_iter().map(|(_, ticket)| ticket).chain(waiting)
    }
}

//! The handlers for linearizable reads (thesis §6.4).
//!
//! A leader notes its commit index, confirms its leadership with a heartbeat round, and resolves
//! the read once that index is applied. A follower requests the index from its leader.
//! [`reads`](crate::reads) has the queues, and explains why these steps are safe.
//!
//! The leader sends the round even if it and the requesting follower are a quorum. Counting the
//! request as a confirmation would save a round trip, but a rollback could then cause a stale read:
//!
//! 1. Node 1 leads, and is cut off. Nodes 2 and 3 elect node 2, and commit a write.
//! 2. Node 3 is reverted to a copy from the term of node 1, and asks node 1 for a read index.
//! 3. Node 1 counts the request, and returns an index that lacks the write.
//!
//! A heartbeat shows node 3 its loss, provided that it lacks a committed entry that it had
//! acknowledged to node 1. Node 3 then does not confirm the round. One round after each start would
//! not be enough: a virtual machine that is reverted with its memory does not restart the process.

use alloc::vec::Vec;

use crate::api::{Action, DropReason, Outcome, ReadMode, Rejection};
use crate::message::Body;
use crate::node::Raft;
use crate::reads::Reader;
use crate::role::Role;
use crate::types::{Index, NodeId, Ticket};

impl Raft {
    pub(crate) fn on_read(&mut self, ticket: Ticket, mode: ReadMode, out: &mut Vec<Action>) {
        let has_capacity = self.pending_reads() < self.config.limits.max_pending_reads;
        let why = match self.role.leader(self.config.id) {
            None => Rejection::NotLeader { leader: None },
            Some(_) if !has_capacity => Rejection::Busy,
            Some(_) => return self.admit_read(ticket, mode, out),
        };
        out.push(Action::Resolved(ticket, Outcome::Rejected(why)));
    }

    /// Returns the number of reads that wait at this node, at any stage.
    pub(crate) fn pending_reads(&self) -> usize {
        let asking = match &self.role {
            Role::Leader(leader) => leader.reads.len(),
            Role::Follower(follower) => follower.reads.len(),
            Role::PreCandidate(_) | Role::Candidate(_) => 0,
        };
        asking + self.ready_reads.len()
    }

    fn admit_read(&mut self, ticket: Ticket, mode: ReadMode, out: &mut Vec<Action>) {
        match &mut self.role {
            Role::Leader(_) => self.read_as_leader(Reader::Local(ticket), mode, out),
            Role::Follower(follower) => {
                follower.reads.push(ticket, mode);
                if follower.reads.should_ask() {
                    self.ask_leader(out);
                }
            }
            Role::PreCandidate(_) | Role::Candidate(_) => {}
        }
    }

    /// Gives `reader` its read index now if leadership is already proven, or else queues the read.
    fn read_as_leader(&mut self, reader: Reader, mode: ReadMode, out: &mut Vec<Action>) {
        let has_committed = self.log.term_at(self.commit) == Some(self.term());
        let is_proven = mode == ReadMode::Lease && self.has_lease();
        if has_committed && is_proven {
            return self.grant_read_index(reader, self.commit, out);
        }

        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        if !has_committed {
            return leader.reads.push_early(reader);
        }

        // Only a round that starts after the read has arrived proves anything about it.
        leader.reads.push(reader, self.commit, leader.round + 1);
        self.start_round_unless_one_is_open(out);
    }

    /// Queues the reads that waited for the first commit of this term for the next round.
    pub(crate) fn admit_early_reads(&mut self, out: &mut Vec<Action>) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        if !leader.reads.has_early() {
            return;
        }

        for reader in leader.reads.take_early() {
            leader.reads.push(reader, self.commit, leader.round + 1);
        }
        self.start_round_unless_one_is_open(out);
    }

    fn start_round_unless_one_is_open(&mut self, out: &mut Vec<Action>) {
        if let Role::Leader(leader) = &self.role
            && leader.proven_round == leader.round
            && leader.reads.needs_round_after(leader.round)
        {
            self.start_round(out);
        }
    }

    /// Starts a heartbeat round, to confirm that this node still leads. The only voter of a cluster
    /// is confirmed immediately.
    pub(crate) fn start_round(&mut self, out: &mut Vec<Action>) {
        self.broadcast_heartbeat(out);
        self.prove_reads(out);
    }

    /// Releases the reads whose round a quorum has confirmed, and starts a round for the others.
    pub(crate) fn prove_reads(&mut self, out: &mut Vec<Action>) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };

        let proven = self.log.voters().reached(|id| match leader.peer(id) {
            Some(peer) => peer.round,
            None if id == self.config.id => leader.round,
            None => 0,
        });
        leader.proven_round = leader.proven_round.max(proven);
        let needs_round = proven >= leader.round && leader.reads.needs_round_after(leader.round);

        while let Role::Leader(leader) = &mut self.role
            && let Some((reader, index)) = leader.reads.pop_proven(proven)
        {
            self.grant_read_index(reader, index, out);
        }

        if needs_round {
            self.start_round(out);
        }
    }

    /// Gives a proven read its read index.
    fn grant_read_index(&mut self, reader: Reader, index: Index, out: &mut Vec<Action>) {
        match reader {
            Reader::Local(ticket) => self.answer_when_applied(index, ticket),
            Reader::Remote(peer, id) => self.send(peer, Body::ReadIndexReply { id, index }, out),
        }
    }

    /// Handles a follower's request for a read index. If too many reads are pending, the request is
    /// ignored, and the follower retries.
    pub(crate) fn on_read_index(
        &mut self,
        from: NodeId,
        id: u64,
        mode: ReadMode,
        out: &mut Vec<Action>,
    ) {
        let is_member = self.log.cluster().is_member(from);
        if !is_member {
            return self.drop_message(from, DropReason::UnknownSender, out);
        }

        if self.pending_reads() < self.config.limits.max_pending_reads {
            self.read_as_leader(Reader::Remote(from, id), mode, out);
        }
    }

    pub(crate) fn on_read_index_reply(
        &mut self,
        from: NodeId,
        id: u64,
        index: Index,
        out: &mut Vec<Action>,
    ) {
        if let Role::Follower(follower) = &self.role
            && follower.leader == Some(from)
            && follower.reads.is_below_floor(id, index)
        {
            // A leader's read index covers everything that was committed before the request. So the
            // state here belongs to another history, and lacks the writes of this leader.
            self.drop_message(from, DropReason::ConflictsWithCommitted, out);
            return self.become_follower(self.term(), None, out);
        }

        while let Some(ticket) = self.pop_answered_read(from, id) {
            self.answer_when_applied(index, ticket);
        }

        // The reads that came after the request are next.
        self.ask_for_read_again(out);
    }

    fn pop_answered_read(&mut self, from: NodeId, id: u64) -> Option<Ticket> {
        match &mut self.role {
            Role::Follower(follower) if follower.leader == Some(from) => {
                follower.reads.pop_answered(id)
            }
            _ => None,
        }
    }

    /// Queues a proven read. It resolves at the end of the step in which `index` is applied.
    fn answer_when_applied(&mut self, index: Index, ticket: Ticket) {
        let at = self.ready_reads.partition_point(|(other, _)| *other <= index);
        self.ready_reads.insert(at, (index, ticket));
    }

    /// Requests one read index for all waiting reads, with a fresh request id.
    fn ask_leader(&mut self, out: &mut Vec<Action>) {
        let id = self.next_request_id();
        let Role::Follower(follower) = &mut self.role else { return };
        let Some(leader) = follower.leader else { return };
        let mode = follower.reads.ask(id, self.commit, self.now);
        self.send(leader, Body::ReadIndex { id, mode }, out);
    }

    /// Sends another request if the last one has timed out, or if newer reads wait for theirs.
    pub(crate) fn ask_for_read_again(&mut self, out: &mut Vec<Action>) {
        let Role::Follower(follower) = &self.role else {
            return;
        };

        let is_late = follower
            .reads
            .asked_at()
            .is_some_and(|asked_at| self.now >= asked_at + self.read_timeout());
        if is_late || follower.reads.should_ask() {
            self.ask_leader(out);
        }
    }
}

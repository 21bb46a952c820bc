//! Log replication (paper §5.3) and the commit rule (§5.4.2), from both ends.
//!
//! The leader sends each follower appends that name the position before their entries. A follower
//! that holds this position stores the entries, and acknowledges them once they are durable. Any
//! other follower rejects the append, with a hint at where the logs may agree. The leader commits
//! an entry of its own term once a quorum holds it, and all earlier entries with it.
//!
//! A *slot* is the offset of a follower's [`Progress`](crate::progress::Progress) in the leader's
//! list of peers. It is valid until the membership or the role changes.

use alloc::vec::Vec;

use crate::api::{Action, DropReason, Event, ReadLog, ReadPurpose};
use crate::entry::Entries;
use crate::message::{Body, Message};
use crate::node::Raft;
use crate::role::Role;
use crate::rollback::NO_ROUND;
use crate::types::{Index, NodeId, Position, Term};

/// At the leader.
impl Raft {
    /// Sends every peer the entries that fit into its window.
    pub(crate) fn replicate(&mut self, out: &mut Vec<Action>) {
        for slot in 0..self.peer_count() {
            self.replicate_to(slot, out);
        }
    }

    fn peer_count(&self) -> usize {
        match &self.role {
            Role::Leader(leader) => leader.peers.len(),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => 0,
        }
    }

    /// Sends the peer in `slot` the entries that fit into its window.
    #[inline]
    pub(crate) fn replicate_to(&mut self, slot: usize, out: &mut Vec<Action>) {
        while let Some((id, first)) = self.next_to_send(slot) {
            self.send_next(slot, id, first, out);
        }
    }

    /// Returns the id of the peer in `slot` and the index to send it next. Returns nothing
    /// if it has been sent everything, if its window is full, or if it must wait.
    #[inline]
    fn next_to_send(&self, slot: usize) -> Option<(NodeId, Index)> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        let peer = &leader.peers[slot];
        if peer.next > self.log.last().index || !peer.may_send(&self.config.limits) {
            return None;
        }

        // A learner must not be the only survivor with an entry of this term: see `membership`.
        if self.committed().term < self.term() && !self.log.voters().contains(peer.id) {
            return None;
        }

        // Entries that are being read back for this peer come first, or they would arrive after
        // later ones.
        let is_reading = !self.reading_for.is_empty() && self.reading_for.contains(&peer.id);
        (!is_reading).then_some((peer.id, peer.next))
    }

    /// Sends the peer in `slot` the entries from `first` on. If they are not in memory, asks
    /// the driver to read them back or to send a snapshot. Until that is done,
    /// [`Raft::next_to_send`] returns nothing for this peer.
    fn send_next(&mut self, slot: usize, id: NodeId, first: Index, out: &mut Vec<Action>) {
        if first <= self.log.start().index {
            // The log no longer holds this entry.
            return self.need_snapshot(slot, out);
        }

        let max_bytes = self.config.limits.max_append_bytes;
        if let Some(entries) = self.log.cached(first, max_bytes) {
            return self.send_append(slot, entries, out);
        }

        self.reading_for.insert(id);
        let purpose = ReadPurpose::Replicate(id);
        let last = self.log.first_cached().prev();
        out.push(Action::ReadLog(ReadLog { purpose, first, last, max_bytes }));
    }

    /// Sends entries that begin at the peer's next index.
    #[expect(clippy::inline_always, reason = "every entry comes this way; the other two are rare")]
    #[inline(always)]
    fn send_append(&mut self, slot: usize, entries: Entries, out: &mut Vec<Action>) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        let round = leader.round;
        let peer = &mut leader.peers[slot];

        let prev = peer.next.prev();
        let Some(term) = self.log.term_at(prev) else {
            // Without the term of the entry before, the follower could not compare the logs.
            return self.need_snapshot(slot, out);
        };

        if let Some(last) = entries.last_position() {
            peer.sent(last.index, entries.size_bytes(), round, self.now);
            peer.announced = self.commit.min(last.index);
        }

        let to = peer.id;
        let prev = Position::new(term, prev);
        self.send(to, Body::Append { prev, entries, commit: self.commit }, out);
    }

    /// Sends an append without entries, to find out whether the peer's log agrees right before the
    /// next entry to send.
    #[cold]
    pub(crate) fn probe(&mut self, slot: usize, out: &mut Vec<Action>) {
        self.send_append(slot, Entries::empty(), out);
    }

    /// Sends a peer the entries that were read back for it. There are none if the read failed.
    pub(crate) fn on_read_for_peer(
        &mut self,
        id: NodeId,
        first: Index,
        entries: Entries,
        out: &mut Vec<Action>,
    ) {
        let Some(slot) = self.peer_slot(id) else {
            return;
        };
        let Some(entry) = entries.first() else {
            // An immediate retry would probably fail again. The next heartbeat reply causes one.
            if let Role::Leader(leader) = &mut self.role {
                leader.peers[slot].is_paused = true;
            }
            return;
        };

        // While the disk was read, the peer may have rejected an earlier append and gone back.
        if entry.at.index == first && self.next_to_send(slot) == Some((id, first)) {
            self.send_append(slot, entries, out);
        }
        self.replicate_to(slot, out);
    }

    pub(crate) fn peer_slot(&self, id: NodeId) -> Option<usize> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        leader.peers.iter().position(|peer| peer.id == id)
    }

    /// Returns the slot of the peer that sent a response, and records that it is alive. Drops
    /// messages of nodes that are not members.
    pub(crate) fn responding_peer(&mut self, from: NodeId, out: &mut Vec<Action>) -> Option<usize> {
        let now = self.now;
        let Role::Leader(leader) = &mut self.role else {
            return None;
        };
        let Some(slot) = leader.peers.iter().position(|peer| peer.id == from) else {
            self.drop_message(from, DropReason::UnknownSender, out);
            return None;
        };

        leader.peers[slot].is_paused = false;
        if !leader.peers[slot].doubts_term {
            leader.peers[slot].heard_at = now;
        }
        Some(slot)
    }

    /// Handles a follower's acknowledgement, which may commit entries and open its window.
    pub(crate) fn on_appended(&mut self, from: NodeId, matched: Index, out: &mut Vec<Action>) {
        let Some(slot) = self.responding_peer(from, out) else {
            return;
        };

        // A leader never shortens its log, so no follower can match beyond its end.
        if matched > self.log.last().index {
            return self.drop_message(from, DropReason::ImpossibleMatch, out);
        }

        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        let has_advanced = leader.peers[slot].acknowledged(matched);
        if has_advanced && matched > self.commit {
            self.try_commit(out);
        }

        self.replicate_to(slot, out);
        if self.is_transfer_to(from) {
            // The target of the transfer may have the whole log by now.
            self.send_timeout_now(out);
        }
    }

    /// Backtracks, because the follower's log does not match at `prev`.
    pub(crate) fn on_append_rejected(
        &mut self,
        from: NodeId,
        prev: Index,
        hint: Position,
        out: &mut Vec<Action>,
    ) {
        let Some(slot) = self.responding_peer(from, out) else {
            return;
        };
        let Role::Leader(leader) = &mut self.role else {
            return;
        };

        let peer = &mut leader.peers[slot];
        // A late response to an earlier append would move `next` back for nothing.
        if !peer.is_rejection_current(prev) {
            return;
        }

        // The hint is the last place at which the follower's log can agree with this one, by index
        // and term. This log may differ there too, so the leader searches its own log in the same
        // way. Each round trip skips at least one whole term of conflicting entries (§5.3).
        let agreed = self.log.last_at_or_before(hint).index;

        // The entry at `prev` did not match, so the next attempt must begin before it. A wrong hint
        // could otherwise repeat the same append for ever.
        peer.rejected(prev, agreed.min(prev.prev()));
        let event = Event::Backtracked { peer: from, next: peer.next };
        out.push(Action::Trace(event));

        // Report any loss first, because the resent entries would hide it from the follower.
        self.report_loss(slot, out);
        self.replicate_to(slot, out);
    }

    /// Counts a heartbeat reply towards reads and the lease, and restarts stalled replication.
    pub(crate) fn on_heartbeat_reply(&mut self, from: NodeId, round: u64, out: &mut Vec<Action>) {
        let Some(slot) = self.responding_peer(from, out) else {
            return;
        };
        let Role::Leader(leader) = &mut self.role else {
            return;
        };

        // No such heartbeat was sent yet. Counting the reply would prove reads too early.
        if round > leader.round {
            return self.drop_message(from, DropReason::ImpossibleMatch, out);
        }

        let peer = &mut leader.peers[slot];
        peer.round = peer.round.max(round);
        // A recovering peer sends `NO_ROUND` while it doubts its term. Any other peer does so only
        // in response to a message of an earlier term.
        peer.doubts_term = round == NO_ROUND && peer.intact_from.is_some();
        if !peer.doubts_term {
            peer.heard_at = self.now;
        }
        self.note_promise(slot, round);

        let Role::Leader(leader) = &self.role else { return };
        let peer = &leader.peers[slot];
        if peer.awaits_snapshot() {
            // The peer's snapshot may have been lost without a report to this node.
            self.need_snapshot(slot, out);
            return self.prove_reads(out);
        }

        let now = self.now;
        let timeout = self.config.heartbeat_interval;
        // The peer is still being probed, but there are no entries to probe with.
        let is_silent = peer.needs_probe() && peer.next > self.log.last().index;
        // A peer that doubts its term names no round, so only a timeout reveals a lost append.
        let is_stuck = round == NO_ROUND && peer.is_overdue(now, timeout);
        if is_silent || is_stuck || peer.may_have_lost_an_append(now, timeout) {
            self.probe(slot, out);
        }

        self.replicate_to(slot, out);
        self.prove_reads(out);
    }

    /// Treats the appends in flight to a follower as lost, because the connection broke.
    pub(crate) fn on_unreachable(&mut self, id: NodeId) {
        let Some(slot) = self.peer_slot(id) else {
            return;
        };
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        leader.peers[slot].unreachable();
    }

    /// Commits the entries that a quorum holds durably, if the last of them is of this term. The
    /// leader's own disk counts like any other.
    pub(crate) fn try_commit(&mut self, out: &mut Vec<Action>) {
        let Role::Leader(leader) = &self.role else {
            return;
        };

        let own = self.config.id;
        let durable = self.log.durable();
        let matched_by = |id| leader.peer(id).map_or(Index::ZERO, |peer| peer.matched);
        let durable_at = |id| if id == own { durable } else { matched_by(id) };
        let reached = self.log.voters().reached(durable_at);
        if reached <= self.commit {
            return;
        }

        // A later leader can still replace an entry of an earlier term, even if a majority holds
        // it. It is safe once a majority also holds an entry of this term after it (§5.4.2, Figure
        // 8).
        if self.log.term_at(reached) == Some(self.term()) {
            let learners_waited = self.committed().term < self.term();
            self.advance_commit(reached, out);
            self.admit_early_reads(out);
            if learners_waited {
                self.replicate(out);
            }
        }
    }

    /// Returns true if this node leads, and a follower holds entries without knowing that they are
    /// committed. It learns that with the next append or heartbeat.
    pub fn has_unannounced_commit(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        leader.peers.iter().any(|peer| peer.announced < self.commit.min(peer.matched))
    }

    /// Makes a leader's next heartbeat due now, which changes the [deadline](Self::deadline). With
    /// that, followers apply the last entries of a burst without waiting for the heartbeat
    /// interval.
    pub fn hasten_heartbeat(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.heartbeat_at = leader.heartbeat_at.min(self.now);
        }
    }

    /// Returns a message to send to a follower that [lacks a commit](Self::has_unannounced_commit).
    /// Call it until it returns `None`. This is optional, and may change the
    /// [deadline](Self::deadline).
    ///
    /// The message is a heartbeat of a round that the follower has confirmed already. So it begins
    /// no round, and its reply is not needed.
    pub fn announce_commit(&mut self) -> Option<Message> {
        let term = self.term();
        let Role::Leader(leader) = &mut self.role else { return None };
        let (commit, peer) = leader.peers.iter_mut().find_map(|peer| {
            // As in any heartbeat, the follower may commit only what is known to match.
            let known = self.commit.min(peer.matched);
            (peer.announced < known).then_some((known, peer))
        })?;

        // There may be no round to repeat, and only a step can hold a message back for the disk.
        if peer.round == NO_ROUND || self.writes.hard_state_pending().is_some() {
            self.hasten_heartbeat();
            return None;
        }

        peer.announced = commit;
        let body = Body::Heartbeat { commit, round: peer.round };
        Some(Message { from: self.config.id, to: peer.id, term, body })
    }

    /// Sends heartbeats to all peers, as a new round.
    pub(crate) fn broadcast_heartbeat(&mut self, out: &mut Vec<Action>) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };

        leader.round += 1;
        leader.heartbeat_at = self.now + self.config.heartbeat_interval;
        let round = leader.round;
        let commit = self.commit;
        for peer in &mut leader.peers {
            peer.announced = peer.announced.max(commit.min(peer.matched));
        }
        self.note_round();

        let Role::Leader(leader) = &self.role else { return };
        let targets: Vec<_> = leader.peers.iter().map(|peer| (peer.id, peer.matched)).collect();

        // Report losses first, so that a follower knows of its loss before it confirms the round.
        for slot in 0..targets.len() {
            self.report_loss(slot, out);
        }

        for (to, matched) in targets {
            // Beyond `matched`, the follower may hold entries of an earlier leader, and would
            // commit those.
            let commit = commit.min(matched);
            self.send(to, Body::Heartbeat { commit, round }, out);
        }
    }
}

/// At a follower.
impl Raft {
    /// Accepts `from` as the leader of this term. Returns `false` if the term has another one.
    #[inline]
    pub(crate) fn follow(&mut self, from: NodeId, out: &mut Vec<Action>) -> bool {
        match &self.role {
            Role::Follower(follower) if follower.leader == Some(from) => {
                let previous = self.leader_heard_at.unwrap_or(self.now);
                self.backoff.on_contact(self.now, previous, &self.config);
                self.leader_heard_at = Some(self.now);
                self.reset_election_timer();
                true
            }
            _ => self.follow_new_leader(from, out),
        }
    }

    /// The slow path of [`Raft::follow`], for a leader that this node did not follow before.
    #[cold]
    fn follow_new_leader(&mut self, from: NodeId, out: &mut Vec<Action>) -> bool {
        // The timeout was a false alarm. It has deposed nobody, but has failed this node's reads.
        if self.has_timed_out && self.leader_heard_at.is_some() {
            self.backoff.on_election(self.now, &self.config);
        }
        self.has_timed_out = false;

        match &mut self.role {
            Role::Follower(follower) if follower.leader.is_none() => {
                follower.leader = Some(from);
                self.leader_heard_at = Some(self.now);
                self.has_role_changed = true;
            }
            Role::Leader(_) | Role::Follower(_) => {
                // Raft elects one leader a term, so this is the message of a faulty member.
                self.drop_message(from, DropReason::SecondLeader, out);
                return false;
            }
            Role::PreCandidate(_) | Role::Candidate(_) => {
                self.become_follower(self.term(), Some(from), out);
            }
        }
        self.reset_election_timer();
        true
    }

    /// Stores and acknowledges the leader's `entries` if this log holds `prev` (paper figure 2,
    /// AppendEntries).
    pub(crate) fn on_append(
        &mut self,
        from: NodeId,
        mut prev: Position,
        mut entries: Entries,
        commit: Index,
        out: &mut Vec<Action>,
    ) {
        if !self.follow(from, out) {
            return;
        }

        // Everything is checked before the log is touched. What fails here was not sent by a
        // correct leader: a gap, an entry without a term, or one of a later term than the leader's.
        let run = &entries[..];
        let end = run.last().map_or(prev, |last| last.at);
        let has_terms = run.first().is_none_or(|first| first.at.term > Term::ZERO);
        let is_possible = end.term <= self.term() && end.index.is_far_from_overflow();
        if !entries.follows(prev) || !has_terms || !is_possible {
            return self.drop_message(from, DropReason::MalformedEntries, out);
        }

        if self.installing.is_some() {
            // A snapshot is about to replace the log. The leader sends the entries again later.
            return;
        }

        // Committed entries never change, so they are only compared, and then skipped.
        let proven = end.index;
        if prev.index <= self.commit && !self.skip_committed(&mut prev, &mut entries) {
            return self.drop_message(from, DropReason::ConflictsWithCommitted, out);
        }
        if proven < self.commit && commit < self.commit && self.committed().term == self.term() {
            // Only this leader can have committed an entry of this term, and here it knows less.
            // So the append is late, or its sender was rolled back and uses the term a second time,
            // for other entries at the same positions.
            return;
        }

        // The consistency check: logs that share `prev` are equal up to it (Log Matching).
        if !self.log.holds(prev) {
            if self.contradicts_committed(prev) {
                return self.drop_message(from, DropReason::ConflictsWithCommitted, out);
            }
            // With the hint, the leader need not go back entry by entry.
            let hint = self.log.last_at_or_before(prev);
            return self.send(from, Body::AppendRejected { prev: prev.index, hint }, out);
        }

        let end = if entries.is_empty() { prev } else { end };
        self.store(entries, out);

        // The log may go on after `end`, with entries of an earlier leader. This message has proven
        // only the part up to `end`, so nothing beyond that is committed or acknowledged.
        self.advance_commit(commit.min(end.index), out);
        self.acknowledge(from, proven.min(end.index), out);
    }

    /// Removes from an append the entries that are already committed here. Such an append is a
    /// duplicate, or the first of a leader that does not know how far this log goes. Every
    /// leader has the committed entries (Leader Completeness), so the two logs must agree there.
    /// Returns whether they do.
    #[cold]
    fn skip_committed(&self, prev: &mut Position, entries: &mut Entries) -> bool {
        let positions = entries.iter().map(|entry| entry.at);
        let mut committed =
            core::iter::once(*prev).chain(positions).take_while(|at| at.index <= self.commit);
        let agree = !committed.any(|at| self.contradicts_committed(at));

        *prev = self.committed();
        *entries = entries.starting_at(self.commit.next());
        agree
    }

    /// Whether no log can have both an entry at `at` and the entries that are committed here. Where
    /// this log has nothing to compare with, the order of terms decides: they never decrease.
    pub(crate) fn contradicts_committed(&self, at: Position) -> bool {
        if at.index > self.commit {
            return at.term < self.committed().term;
        }

        match self.log.term_at(at.index) {
            Some(term) => at.term != term,
            None => at.term > self.log.start().term,
        }
    }

    /// Stores entries whose predecessor matched.
    #[inline]
    fn store(&mut self, entries: Entries, out: &mut Vec<Action>) {
        match entries.first() {
            Some(first) if first.at.index > self.log.last().index => self.log.append(entries),
            Some(_) => self.store_overlapping(&entries, out),
            None => {}
        }
    }

    /// Stores entries that overlap the log. Entries that are already here stay, and so does the
    /// rest of the log after them: a delayed append must not remove what a later one brought.
    #[cold]
    fn store_overlapping(&mut self, entries: &Entries, out: &mut Vec<Action>) {
        let here = entries.iter().take_while(|entry| self.log.holds(entry.at)).count();
        let new = entries.slice(here..entries.len());
        let Some(first) = new.first() else { return };

        // This is the first entry that differs. Only from here on may the log be cut.
        if first.at.index <= self.log.last().index {
            self.truncate(first.at.index, out);
        }
        self.log.append(new);
    }

    /// Removes entries that conflict with the leader's.
    fn truncate(&mut self, from: Index, out: &mut Vec<Action>) {
        debug_assert!(from > self.commit, "what is committed is never removed");
        out.push(Action::Trace(Event::Truncated { from }));
        self.log.truncate(from);
        self.held.forget_acknowledged(from);
        self.proposals.displace(from);
    }

    /// Adopts the leader's commit index where that is safe, and confirms the round.
    pub(crate) fn on_heartbeat(
        &mut self,
        from: NodeId,
        commit: Index,
        round: u64,
        out: &mut Vec<Action>,
    ) {
        if !self.follow(from, out) {
            return;
        }

        // The leader limits the commit index to what this node has acknowledged.
        self.check_for_rollback(Position::new(Term::ZERO, commit));

        // A damaged or rolled-back log may have other entries there now, unless it ends in the
        // leader's term. If it does not, appends are still to come, and those commit.
        let last = self.log.last();
        let is_leaders_log = last.term == self.term() && !self.hard_state.recovering;
        if self.installing.is_none() && is_leaders_log {
            self.advance_commit(commit.min(last.index), out);
        }

        // A deposed leader must not serve reads on the word of a node that forgot the election.
        let round = if self.doubts_term() { NO_ROUND } else { round };
        self.send(from, Body::HeartbeatReply { round }, out);
    }
}

impl Raft {
    /// Records that everything up to `commit` is committed, and resolves the proposals in it.
    #[inline]
    pub(crate) fn advance_commit(&mut self, commit: Index, out: &mut Vec<Action>) {
        if commit <= self.commit {
            return;
        }

        self.commit = commit;
        if let Role::Leader(leader) = &mut self.role {
            leader.uncommitted.committed(commit);
        }
        if !self.proposals.is_empty() {
            self.settle_proposals(out);
        }
    }

    fn settle_proposals(&mut self, out: &mut Vec<Action>) {
        let committed = self.committed();
        while let Some((ticket, outcome)) = self.proposals.pop_settled(committed, &self.log) {
            out.push(Action::Resolved(ticket, outcome));
        }
    }
}

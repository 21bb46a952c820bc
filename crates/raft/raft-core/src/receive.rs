//! The path of every incoming message: validation, the rule of terms (paper §5.1), and dispatch.
//!
//! Filter, then assert: whatever a peer may send is tolerated here, counted and dropped if it
//! makes no sense. Assertions elsewhere guard our own mistakes only.

use alloc::vec::Vec;

use crate::api::{Action, DropReason, Event, VoteAnswer};
use crate::election::CampaignKind;
use crate::message::{Body, Message};
use crate::node::Raft;
use crate::recovery::RESERVED;
use crate::role::Role;
use crate::rollback::{NO_ROUND, UNASKED};
use crate::types::Term;

/// How far a message's term may be ahead of this node's: more elections than any node can miss.
/// Without a bound, one forged message could move a cluster to the maximum term, in which no
/// further election is possible.
const MAX_TERM_LEAP: u64 = 1 << 32;

impl Raft {
    pub(crate) fn on_message(&mut self, message: Message, out: &mut Vec<Action>) {
        let from = message.from;
        if message.to != self.config.id || from == self.config.id {
            return self.drop_message(from, DropReason::WrongAddress, out);
        }
        if message.term.get() > self.term().get().saturating_add(MAX_TERM_LEAP) {
            return self.drop_message(from, DropReason::ImpossibleTerm, out);
        }

        match message.body {
            // These two name a term that their sender has not entered.
            Body::PreVote { last } => self.on_pre_vote(from, message.term, last, out),
            Body::PreVoteReply { granted: true } => {
                self.on_pre_vote_granted(from, message.term, out);
            }
            _ => {
                // A node that was rolled back collects these replies, whatever their term.
                if matches!(message.body, Body::HeartbeatReply { round: NO_ROUND }) {
                    self.on_term_given(from);
                }
                if self.enter_term_of(&message, out) {
                    self.on_message_of_this_term(message, out);
                }
            }
        }
    }

    /// Applies the rule of terms: a higher term is entered, and a lower one is stale. Returns
    /// whether the message belongs to the current term afterwards.
    fn enter_term_of(&mut self, message: &Message, out: &mut Vec<Action>) -> bool {
        let Message { from, term, .. } = *message;
        if term < self.term() {
            self.on_stale_message(message, out);
            return false;
        }

        if term > self.term() {
            if self.would_depose(message) && self.hears_from_leader() {
                // The higher term is ignored as well. To enter it would already depose the leader.
                trace_vote(message, VoteAnswer::LeaderAlive, out);
                return false;
            }

            if matches!(message.body, Body::Vote { .. }) {
                self.backoff.on_election(self.now, &self.config);
            }

            let is_leader = message.body.is_of_leader();
            self.become_follower(term, is_leader.then_some(from), out);
        }
        true
    }

    /// Whether `message` requests a vote without the leader's consent. A `TransferVote` claims that
    /// consent, which only a voter can have.
    fn would_depose(&self, message: &Message) -> bool {
        match message.body {
            Body::Vote { .. } => true,
            Body::TransferVote { .. } => !self.log.cluster().is_voter(message.from),
            _ => false,
        }
    }

    /// Tells a node whose term is over about this one, if it may be waiting: a leader must step
    /// down, a candidate must try in a higher term. Otherwise a node that once campaigned alone
    /// could never be led again.
    fn on_stale_message(&mut self, message: &Message, out: &mut Vec<Action>) {
        match message.body {
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot(_) => {
                self.send(message.from, Body::HeartbeatReply { round: NO_ROUND }, out);
            }
            Body::Vote { .. } | Body::TransferVote { .. } => {
                trace_vote(message, VoteAnswer::OldTerm, out);
                self.send(message.from, Body::VoteReply { granted: false }, out);
            }
            // A pre-vote is denied in the voter's own term, which may be lower than this node's.
            Body::PreVoteReply { granted: false } => self.on_pre_vote_denied(message.from, out),
            // The same holds for a reserved pre-vote. A real vote counts only in its own term.
            Body::Recover { id: RESERVED, .. } if matches!(self.role, Role::PreCandidate(_)) => {
                self.on_reserved_vote(message.from, out);
            }
            _ => {}
        }
    }

    fn on_message_of_this_term(&mut self, message: Message, out: &mut Vec<Action>) {
        let from = message.from;
        match message.body {
            // `on_message` handles these two before it compares the terms.
            Body::PreVote { .. } | Body::PreVoteReply { granted: true } => {}
            Body::PreVoteReply { granted: false } => self.on_pre_vote_denied(from, out),
            Body::Vote { last } => self.on_vote(from, last, CampaignKind::Election, out),
            Body::TransferVote { last } => self.on_vote(from, last, CampaignKind::Transfer, out),
            Body::TimeoutNow { last } => self.on_timeout_now(from, last, out),
            Body::VoteReply { granted: false } if self.is_declining(from) => {
                self.on_transfer_declined();
            }
            Body::VoteReply { granted } => self.on_vote_reply(from, granted, out),

            Body::Append { prev, entries, commit } => {
                self.on_append(from, prev, entries, commit, out);
            }
            Body::Appended { matched } => self.on_appended(from, matched, out),
            Body::AppendRejected { prev, hint } => self.on_append_rejected(from, prev, hint, out),
            Body::Heartbeat { commit, round } => self.on_heartbeat(from, commit, round, out),
            Body::HeartbeatReply { round } => self.on_heartbeat_reply(from, round, out),

            Body::ReadIndex { id, mode } => self.on_read_index(from, id, mode, out),
            Body::ReadIndexReply { id, index } => {
                self.on_read_index_reply(from, id, index, out);
            }

            Body::Snapshot(snapshot) => self.on_snapshot(from, snapshot, out),
            Body::Recover { id, last } => self.on_recover(from, id, last, out),
            Body::RecoverReply { id: UNASKED, last } => {
                if self.follow(from, out) {
                    self.check_for_rollback(last);
                }
            }
            Body::RecoverReply { id, last } => self.on_recover_reply(from, id, last),
        }
    }

    /// Whether this node leads, or heard from a leader within the shortest election timeout. Such
    /// a node votes for nobody else, so that a node that was cut off or removed cannot depose a
    /// leader that works (thesis §4.2.3).
    pub(crate) fn hears_from_leader(&self) -> bool {
        let is_recent = |at| self.now.since(at) < self.config.election_timeout_min;
        matches!(self.role, Role::Leader(_)) || self.leader_heard_at.is_some_and(is_recent)
    }

    /// Whether `term` is the term in which this node would campaign.
    pub(crate) fn is_next_term(&self, term: Term) -> bool {
        term == self.term().next()
    }
}

fn trace_vote(message: &Message, answer: VoteAnswer, out: &mut Vec<Action>) {
    let Message { from: candidate, term, .. } = *message;
    out.push(Action::Trace(Event::VoteAsked { candidate, term, pre: false, answer }));
}

//! A node that runs on an older copy of its disk, such as a snapshot of its volume.
//!
//! Nothing on such a disk shows what is missing. But a leader knows what the node has acknowledged:
//! its heartbeats commit no more than that, and if the node rejects an append at a position that it
//! had matched, the leader names that position. The node compares it with its own log, so a late
//! message raises no false alarm.
//!
//! A node that is shown such a loss keeps its log and [recovers](crate::recovery). That alone is
//! not enough, because recovery relies on the term and the vote, and the copy may be older than
//! those too. The node may have elected a later leader than the one that it follows now. So:
//!
//! 1. It records on disk that its term may be lost, until it has recovered.
//! 2. It asks every other member for its term, with a heartbeat of term 0, and enters the highest.
//! 3. While a response is missing, nothing that it says counts towards a quorum. It reserves no
//!    vote, confirms no heartbeat, and acknowledges only what is committed already. Its leader
//!    counts it as down.
//! 4. With the last response, it votes for itself, so that it cannot vote twice in that term.
//!
//! `docs/internals/design/recovery.md#a-node-that-was-rolled-back-asks-all-members-for-their-terms`
//! has the safety argument for step 2, and the rollbacks that go unnoticed.
//!
//! The members in the copy may be outdated as well. That is why the node goes on receiving the log
//! in 3, and why it checks after every step whether it has asked all members that its log lists.
//! When it acknowledges an entry, it has every configuration before that entry; and a candidate
//! with a later configuration has the entry.
//!
//! A learner matters only if it has a promotion in its log that this log lacks. If an earlier
//! leader wrote that, the learner cannot win once an entry of the current term is committed. From
//! then on learners are not awaited, so one that never ran blocks nothing.
//!
//! # What it does not do
//!
//! The node cannot tell a response to its question from one that was sent before the rollback. A
//! network of connections delivers nothing to a process that was meant for an earlier one.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::api::{Action, HardState};
use crate::message::{Body, Message};
use crate::node::Raft;
use crate::role::Role;
use crate::types::{Index, NodeId, Position, Term, Time};

/// The round of a heartbeat reply that gives its sender's term, and confirms nothing. A leader's
/// rounds begin at 1.
pub(crate) const NO_ROUND: u64 = 0;

/// Takes the place of a request id in a [`Body::RecoverReply`]: the message names a position that
/// the receiver has acknowledged. Request ids are never 0.
pub(crate) const UNASKED: u64 = 0;

/// Added to [`HardState::boots`] when a rollback is found, and again when the node has recovered.
/// Every released driver stores that number, and accepts any value that does not decrease.
const ROLLBACK_STEP: u64 = 1 << 32;

impl HardState {
    /// Returns the number of times the node has started.
    pub const fn starts(&self) -> u64 {
        self.boots % ROLLBACK_STEP
    }

    /// Returns true if the node recovers from a rollback of its disk, so that it may have been in a
    /// later term than this one.
    pub const fn is_rolled_back(&self) -> bool {
        self.recovering && self.boots & ROLLBACK_STEP != 0
    }

    pub(crate) fn set_rolled_back(&mut self, is_rolled_back: bool) {
        if (self.boots & ROLLBACK_STEP != 0) != is_rolled_back {
            self.boots = self.boots.saturating_add(ROLLBACK_STEP);
        }
    }
}

/// What a node that was rolled back has found out about its term since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct TermInquiry {
    /// The members that have given their terms.
    responded: BTreeSet<NodeId>,
    /// When the others were last asked.
    asked_at: Option<Time>,
    /// Whether no response was missing at the end of the last step.
    is_complete: bool,
}

impl TermInquiry {
    /// Resets the time of the latest request: see [`normal_form`](crate::normal_form).
    pub(crate) fn forget_times(&mut self) {
        self.asked_at = self.asked_at.map(|_| Time::ZERO);
    }
}

/// At the node that was rolled back.
impl Raft {
    /// Returns true if a leader has shown that this node lost entries that it had acknowledged, and
    /// it has not recovered yet. It is [recovering](crate::Status::recovering) meanwhile.
    pub fn is_rolled_back(&self) -> bool {
        self.hard_state.is_rolled_back()
    }

    /// Returns the members whose terms a node that [was rolled back](Self::is_rolled_back) still
    /// needs. It counts towards no quorum until they have responded or are removed.
    pub fn awaited_members(&self) -> BTreeSet<NodeId> {
        let mut awaited = BTreeSet::new();
        if self.is_rolled_back() {
            let needs_learners = self.committed().term < self.term();
            for cluster in self.log.configs_from(self.commit) {
                let needed = cluster.members().filter(|id| needs_learners || cluster.is_voter(*id));
                awaited.extend(needed);
            }
            awaited.retain(|id| *id != self.config.id && !self.inquiry.responded.contains(id));
        }
        awaited
    }

    /// Whether this node may have been in a later term than its current one.
    #[inline]
    pub(crate) fn doubts_term(&self) -> bool {
        self.is_rolled_back() && !self.awaited_members().is_empty()
    }

    /// Checks that the log reaches `acknowledged`, as the leader of this term believes. A term of 0
    /// stands for any.
    pub(crate) fn check_for_rollback(&mut self, acknowledged: Position) {
        let last = self.log.last();
        let is_lost = last.index < acknowledged.index || last.term < acknowledged.term;

        // A node that recovers knows of its loss. One that installs a snapshot is about to have
        // another log, and is told again if that does not reach far enough.
        if is_lost && !self.hard_state.recovering && self.installing.is_none() {
            self.begin_recovery_from_rollback();
            self.held.forget_acknowledged(self.commit.next());
        }
    }

    /// Notes that a member has given its term. The rule of terms enters it, if it is higher.
    pub(crate) fn on_term_given(&mut self, from: NodeId) {
        if self.is_rolled_back()
            && self.log.configs_from(self.commit).any(|cluster| cluster.is_member(from))
        {
            self.inquiry.responded.insert(from);
        }
    }

    /// Runs at the end of each step of a node that was rolled back: asks the members that have not
    /// responded, or finds that all have.
    #[cold]
    pub(crate) fn settle_inquiry(&mut self, out: &mut Vec<Action>) {
        let awaited = self.awaited_members();
        let was_complete = core::mem::replace(&mut self.inquiry.is_complete, awaited.is_empty());

        if awaited.is_empty() {
            self.inquiry.asked_at = None;
            if !was_complete {
                self.take_term_as_used();
            }
        } else if self.inquiry.asked_at.is_none_or(|at| self.now.since(at) >= self.read_timeout()) {
            self.inquiry.asked_at = Some(self.now);

            // The request promises nothing, so it does not wait for the disk.
            let from = self.config.id;
            out.extend(awaited.into_iter().map(|to| {
                let body = Body::Heartbeat { commit: Index::ZERO, round: NO_ROUND };
                Action::Send(Message { from, to, term: Term::ZERO, body })
            }));
        }
    }

    /// Uses up this term's vote (rule 4). Before the rollback, this node may have voted and
    /// acknowledged entries in the current term.
    fn take_term_as_used(&mut self) {
        let term = self.term();
        if self.hard_state.vote.is_none() {
            self.set_hard_state(term, Some(self.config.id));
        }
        self.recovery.took_part_in(term);
    }
}

/// At the leader.
impl Raft {
    /// Tells the peer in `slot` which position it has acknowledged, if it seems to have lost that.
    pub(crate) fn report_loss(&mut self, slot: usize, out: &mut Vec<Action>) {
        let Role::Leader(leader) = &self.role else { return };
        let peer = &leader.peers[slot];
        if let Some(index) = peer.missing {
            let last = Position::new(self.log.term_at(index).unwrap_or(Term::ZERO), index);
            self.send(peer.id, Body::RecoverReply { id: UNASKED, last }, out);
        }
    }
}

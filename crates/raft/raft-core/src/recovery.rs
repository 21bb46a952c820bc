//! Recovery from a damaged log.
//!
//! A log in which acknowledged entries are damaged is cut where the damage begins. Such a node has
//! forgotten what others rely on: if it voted, it could help to elect a leader that lacks a
//! committed entry. So it starts as *recovering*:
//!
//! 1. It neither votes nor campaigns, and remembers that on disk.
//! 2. It follows leaders, and acknowledges what it durably holds, as every node does. That is as
//!    safe as before, because every leader that is elected meanwhile wins without its vote.
//! 3. It asks the leader where the leader's log ends. The request has a new id, so any response to
//!    it was sent after this node started.
//! 4. When its own log durably holds that position, it votes again.
//! 5. Until then it ignores the commit index in heartbeats, and commits only what an append has
//!    proven. What is left may be an *older* log, with entries that had been replaced; and the
//!    heartbeat's index is based on what the node held before the damage.
//!
//! `docs/internals/design/recovery.md#a-damaged-node-follows-but-does-not-vote` proves that step 4
//! is enough. The proof needs a storage that protects the term and the vote from the damage. If
//! they may be lost too, see `rollback`.
//!
//! The leader lowers its match index for this node, or it would never resend the lost entries.
//! Entries that were committed with this node's acknowledgement stay committed: see 2.
//!
//! # One of two voters
//!
//! Two voters could elect no leader while one of them recovers. But every quorum of two has both,
//! so the other has all that is committed, unless the recovering node went on without it. An
//! election lacks only a promise to vote for no other node in that term, which the recovering
//! node can give. It *reserves* its vote: [`Body::Recover`] with [`RESERVED`] as the request
//! id.
//!
//! The lost end of the log may have held membership changes, so a reservation counts only under the
//! three rules in `docs/internals/design/recovery.md#recovery-with-two-voters`.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::api::{Action, DropReason, Event, HardState};
use crate::config::ClusterConfig;
use crate::message::Body;
use crate::node::Raft;
use crate::role::{Ballot, Role, Votes};
use crate::types::{NodeId, Position, Term, Time};

/// Takes the place of a request id: the message is no request, but reserves a vote for the
/// receiver. Request ids are never 0.
pub(crate) const RESERVED: u64 = 0;

/// What a recovering node knows of the leader's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Recovery {
    /// The id of the latest request, and the term and the time in which it was sent.
    asked: Option<(u64, Term, Time)>,
    /// The term of the leader's response, and the position that this log must reach in that term.
    target: Option<(Term, Position)>,
    /// The latest term in which this node may have acknowledged anything, and the node that it
    /// voted for or followed in that term.
    latest: (Term, Option<NodeId>),
}

impl Recovery {
    /// Returns the state of a node that starts with this term and vote.
    pub(crate) fn begin(hard_state: &HardState) -> Self {
        let latest = if hard_state.recovering {
            (hard_state.term, hard_state.vote)
        } else {
            (Term::ZERO, None)
        };
        Self { latest, ..Self::default() }
    }

    /// Notes that this node may have acknowledged entries in `term`.
    pub(crate) fn took_part_in(&mut self, term: Term) {
        if self.latest.0 < term {
            self.latest = (term, None);
        }
    }

    /// Resets the time of the latest request: see [`normal_form`](crate::normal_form).
    pub(crate) fn forget_times(&mut self) {
        self.asked = self.asked.map(|(id, term, _)| (id, term, Time::ZERO));
    }
}

/// At the recovering node.
impl Raft {
    /// Runs at the end of each step: asks the leader, or finds that the log is intact again.
    pub(crate) fn settle_recovery(&mut self, out: &mut Vec<Action>) {
        if !self.hard_state.recovering {
            return;
        }

        let term = self.term();
        if let Some(leader) = self.role.leader(self.config.id) {
            self.recovery.latest = (term, Some(leader));
        }

        if self.is_rolled_back() {
            self.settle_inquiry(out);
        }
        if self.doubts_term() {
            // This leader may be deposed, so its log is not enough. The request still tells it
            // where to continue.
            return self.ask_to_recover(out);
        }

        // A response counts only while its term lasts: a later leader may have replaced the entry
        // that it names, and this node would wait for that for ever.
        match self.recovery.target.filter(|(asked_in, _)| *asked_in == term) {
            Some((_, last)) if self.holds_durably(last) => {
                self.recovery = Recovery::default();
                self.end_recovery();
                out.push(Action::Trace(Event::Recovered { last }));
            }
            // An acknowledgement from before the damage may reach the leader after the first
            // request, and make it believe again that this node has everything. So the request is
            // repeated until the log is intact.
            Some(_) | None => self.ask_to_recover(out),
        }
    }

    fn holds_durably(&self, at: Position) -> bool {
        let is_covered = at.index < self.log.start().index || self.log.holds(at);
        is_covered && at.index <= self.log.durable()
    }

    /// Asks the leader where its log ends, unless a recent request is still pending.
    fn ask_to_recover(&mut self, out: &mut Vec<Action>) {
        let now = self.now;
        let term = self.term();
        let timeout = self.read_timeout();
        let Some(leader) = self.role.leader(self.config.id) else { return };

        if let Some((_, asked_in, asked_at)) = self.recovery.asked
            && asked_in == term
            && now.since(asked_at) < timeout
        {
            return;
        }

        let id = self.next_request_id();
        let last = self.log.last();
        self.recovery.asked = Some((id, term, now));
        self.send(leader, Body::Recover { id, last }, out);
    }

    /// Whether the candidate, whose log ends at `last`, took part in the latest term of this node.
    /// Then this node cannot have gone on without it (rule 1 for two voters).
    pub(crate) fn may_reserve_for(&self, candidate: NodeId, last: Position) -> bool {
        if self.doubts_term() {
            return false;
        }

        let (term, node) = self.recovery.latest;
        last.term >= term || node == Some(candidate)
    }

    /// Tells a candidate that this node votes for no other in this term; or, in response to a
    /// pre-vote, that it would do so in the next.
    pub(crate) fn reserve_vote(&mut self, candidate: NodeId, out: &mut Vec<Action>) {
        let last = self.log.last();
        self.send(candidate, Body::Recover { id: RESERVED, last }, out);
    }

    /// Takes the end of the leader's log, `last`, as the position to reach. (A response to an
    /// earlier request of this term would do as well, but this node keeps only the latest id.)
    pub(crate) fn on_recover_reply(&mut self, from: NodeId, id: u64, last: Position) {
        let is_from_leader = self.role.leader(self.config.id) == Some(from);
        let is_response = self.recovery.asked.is_some_and(|(asked, ..)| asked == id);

        // The first response of a term is enough. The leader's log grows, and later responses would
        // only move the target away.
        if is_from_leader
            && is_response
            && self.recovery.target.is_none_or(|(term, _)| term < self.term())
        {
            self.recovery.target = Some((self.term(), last));
        }
    }
}

/// At a candidate.
impl Raft {
    /// Counts a vote that a recovering node has reserved for this one, or would reserve. It counts
    /// only together with the votes of all learners, so those are asked now.
    pub(crate) fn on_reserved_vote(&mut self, from: NodeId, out: &mut Vec<Action>) {
        let last = self.log.last();
        match self.role {
            Role::PreCandidate(_) => {
                let next_term = self.term().next();
                for learner in self.learners_to_ask() {
                    self.send_in_term(next_term, learner, Body::PreVote { last }, out);
                }
                self.record_pre_vote(from, Ballot::Reserved, out);
            }
            Role::Candidate(_) => {
                for learner in self.learners_to_ask() {
                    self.send(learner, Body::Vote { last }, out);
                }
                self.record_vote(from, Ballot::Reserved, out);
            }
            Role::Follower(_) | Role::Leader(_) => {}
        }
    }

    /// The learners that must vote for this node as well, if a reserved vote is to count.
    fn learners_to_ask(&self) -> BTreeSet<NodeId> {
        // With more voters, a reserved vote never counts (rule 3), and the learners need not be
        // asked.
        let mut majorities = self.clusters_in_force().flat_map(majorities_of);
        if majorities.any(|voters| voters.len() > 2) {
            return BTreeSet::new();
        }

        let learners = self.clusters_in_force().flat_map(|cluster| &cluster.learners);
        learners.copied().filter(|id| *id != self.config.id).collect()
    }

    /// Whether a reserved vote counts, given the other `votes` (rules 2 and 3 for two voters).
    pub(crate) fn counts_reserved(&self, votes: &Votes) -> bool {
        let is_intact = |id: &NodeId| votes.get(id) == Some(&Ballot::Granted);
        let has_all = |cluster: &ClusterConfig| {
            let mut majorities = majorities_of(cluster);
            majorities.all(|voters| voters.len() <= 2 && voters.iter().any(is_intact))
                && cluster.learners.iter().all(is_intact)
        };
        self.clusters_in_force().all(has_all)
    }

    /// The configurations that may be in force, as far as this log tells.
    fn clusters_in_force(&self) -> impl Iterator<Item = &ClusterConfig> {
        self.log.configs_from(self.commit)
    }
}

/// The sets of voters that each need a majority.
fn majorities_of(cluster: &ClusterConfig) -> impl Iterator<Item = &BTreeSet<NodeId>> {
    [Some(&cluster.voters), cluster.outgoing.as_ref()].into_iter().flatten()
}

/// At the leader.
impl Raft {
    /// Responds to a follower that has lost its entries after `last`, and resends them.
    pub(crate) fn on_recover(
        &mut self,
        from: NodeId,
        id: u64,
        last: Position,
        out: &mut Vec<Action>,
    ) {
        if !self.log.cluster().is_member(from) {
            return self.drop_message(from, DropReason::UnknownSender, out);
        }
        if id == RESERVED {
            return self.on_reserved_vote(from, out);
        }

        let Some(slot) = self.responding_peer(from, out) else { return };
        // The search in this log ends where the log was cut. A follower with less than that agrees
        // only up to its own end.
        let agreed = self.log.last_at_or_before(last).index.min(last.index);
        let own_last = self.log.last();

        let Role::Leader(leader) = &mut self.role else { return };
        let peer = &mut leader.peers[slot];
        // The follower knows of its loss, and need not be told.
        peer.missing = None;
        peer.intact_from = Some(own_last.index);

        // `matched` goes down in this case only. Otherwise the leader would never send the lost
        // entries again.
        if peer.matched > agreed {
            peer.lost_its_log(agreed);
        }

        self.send(from, Body::RecoverReply { id, last: own_last }, out);
        self.replicate_to(slot, out);
    }
}

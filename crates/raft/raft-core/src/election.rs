//! Leader election (paper §5.2, §5.4.1), with pre-votes (thesis §9.6) and check-quorum (§6.2).
//!
//! A node that has not heard from a leader for an election timeout first asks the other voters
//! whether they *would* vote for it (a pre-vote). It enters a new term only if a majority agrees.
//! So a node that is cut off keeps its term, and does not depose a working leader when it returns.
//!
//! The candidate's own vote counts like any other: once it is durable. Its requests for votes wait
//! for the same write, because they name the end of its log. If a crash removed that end after the
//! others had voted, the candidate could win without entries that it claimed to have.
//!
//! An election therefore takes two syncs in a row, which may be longer than the election timeout.
//! A node starts no election while it stores a new term or vote, and then allows the other nodes a
//! similar time. If elections still fail, the nodes [back off](crate::backoff).

use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{Action, DropReason, Event, VoteAnswer};
use crate::commit_time::CommitTime;
use crate::entry::{Entry, Payload};
use crate::lease::Lease;
use crate::message::Body;
use crate::node::Raft;
use crate::progress::Progress;
use crate::quorum::Tally;
use crate::reads::LeaderReads;
use crate::role::{Ballot, Candidate, Leader, OwnDisk, Role, Uncommitted, Votes};
use crate::types::{NodeId, Position, Term, Time};

/// For how many of its timeouts a leader's disk may lag behind the commit index. A disk with the
/// same load as the others may also lag for a while.
const BEHIND_TIMEOUTS: u32 = 4;

/// A longer write is probably a single stall, which says nothing about the other disks.
const SLOWEST_EXPECTED_SYNC: Duration = Duration::from_secs(2);

/// Why a candidate requests a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CampaignKind {
    /// The candidate started the election by itself.
    Election,
    /// The leader asked the candidate to take over.
    Transfer,
}

impl Raft {
    /// Does what has fallen due: heartbeats at a leader, an election at any other node.
    pub(crate) fn on_wake(&mut self, out: &mut Vec<Action>) {
        match &self.role {
            Role::Leader(leader) if self.now >= leader.heartbeat_at => self.on_heartbeat_due(out),
            // The caller may wake a node too early.
            Role::Leader(_) => {}
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                if self.now >= self.election_at() {
                    self.on_election_timeout(out);
                } else {
                    // A request for a read index may have been lost.
                    self.ask_for_read_again(out);
                }
            }
        }
    }

    /// Sends heartbeats, unless this node should no longer lead.
    fn on_heartbeat_due(&mut self, out: &mut Vec<Action>) {
        let term = self.term();
        let Role::Leader(leader) = &mut self.role else { return };
        leader.commit_time.observe(self.now, self.commit, self.log.last().index);
        let disk_allowance = leader.commit_time.own_disk_allowance();
        let disk_lag = leader.own_disk.lag(self.now, self.log.durable(), self.commit);

        // Check-quorum: the other nodes may have elected another leader by now.
        let quorum_heard_at = self.quorum_heard_at();
        if self.now.since(quorum_heard_at) > self.silence_timeout().max(self.congestion_timeout()) {
            self.backoff.on_election(self.now, &self.config);
            out.push(Action::Trace(Event::QuorumLost { term }));
            return self.become_follower(term, None, out);
        }
        self.backoff.on_contact(self.now, quorum_heard_at, &self.config);

        // The followers do not notice a disk that fails to keep up, because heartbeats need no
        // disk. They can commit without it, but the leader's clients wait for it. So the leader
        // steps down by itself, unless there is no other voter to take over.
        let timeout = self.silence_timeout().saturating_add(disk_allowance);
        let is_disk_hung = self.disk_standstill() > timeout;
        let is_disk_behind = disk_lag > timeout.saturating_mul(BEHIND_TIMEOUTS);
        if (is_disk_hung || is_disk_behind) && !self.is_only_voter() {
            self.backoff.on_election(self.now, &self.config);
            return self.step_down(Event::DiskStalled { term }, out);
        }

        self.start_round(out);
        // During a transfer of leadership, the request to the target may have been lost.
        self.send_timeout_now(out);
    }

    /// Returns how long the disk has made no progress although writes are pending.
    ///
    /// The age of a write does not count. A long queue at a disk that works is no reason to elect
    /// another leader, whose disk would have the same queue.
    fn disk_standstill(&self) -> Duration {
        self.log.disk_stands_since().map_or(Duration::ZERO, |since| self.now.since(since))
    }

    /// Whether a campaign should wait, because the vote would queue behind a very slow write.
    fn is_disk_stalled(&self) -> bool {
        self.disk_standstill() > self.config.election_timeout_max
    }

    /// Returns the latest time since which a majority has responded to this leader.
    fn quorum_heard_at(&self) -> Time {
        let Role::Leader(leader) = &self.role else {
            return Time::ZERO;
        };

        self.log.voters().reached(|id| match leader.peer(id) {
            Some(peer) => peer.heard_at,
            None if id == self.config.id => self.now,
            None => Time::ZERO,
        })
    }

    /// Starts an election, because this node has not heard from a leader for an election timeout.
    fn on_election_timeout(&mut self, out: &mut Vec<Action>) {
        self.reset_election_timer();

        // The current election cannot have failed while this node's part in it awaits the disk.
        let is_storing_term = self.term_write_since.is_some();
        self.has_timed_out |= !is_storing_term;

        if self.is_fit_to_campaign() && !is_storing_term {
            self.ask_for_pre_votes(out);
        } else if !matches!(self.role, Role::Candidate(_)) {
            // A pre-candidate that is no longer fit gives up. A candidate does not: its vote for
            // itself may still be on its way to the disk, and counts when it arrives there.
            self.become_follower(self.term(), None, out);
        }
    }

    /// Gives the election of this term time to finish. The node's own term or vote has just become
    /// durable, after `sync_time`.
    #[cold]
    pub(crate) fn await_election_result(&mut self, sync_time: Duration) {
        if self.role.leader(self.config.id).is_some() {
            return;
        }

        // The other voters probably have similar disks. Allowing for them saves failed campaigns.
        let delay = 2 * sync_time.min(SLOWEST_EXPECTED_SYNC);
        self.election_timer.extend(delay, self.backoff.vote_extension(&self.config));
    }

    /// Starts an election because the caller asks for one.
    pub(crate) fn on_campaign(&mut self, out: &mut Vec<Action>) {
        // Where leases are in use, a leader may rely on this node not to vote for another for a
        // while. A vote for itself would break that promise too.
        let is_bound = self.config.lease_drift.is_some() && self.hears_from_leader();
        if !matches!(self.role, Role::Leader(_)) && !is_bound && self.is_fit_to_campaign() {
            self.reset_election_timer();
            self.ask_for_pre_votes(out);
        }
    }

    /// Whether this node has a vote, and a log and a disk that it could lead with.
    pub(crate) fn is_fit_to_campaign(&self) -> bool {
        // A damaged log may lack committed entries. During an installation, a snapshot is about to
        // replace the log.
        let is_intact = !self.hard_state.recovering && self.installing.is_none();

        // The last term has no successor. A campaign in the same term would be a second vote.
        let is_last_term = self.term().next() == self.term();

        is_intact && self.may_campaign() && !self.is_disk_stalled() && !is_last_term
    }

    /// Asks the other voters whether they would vote for this node. Neither term nor vote changes,
    /// here or there, so an attempt that fails has no effect on the cluster.
    fn ask_for_pre_votes(&mut self, out: &mut Vec<Action>) {
        let next_term = self.term().next();
        out.push(Action::Trace(Event::ElectionTimeout { next_term }));

        let votes = Votes::from([(self.config.id, Ballot::Granted)]);
        self.change_role(Role::PreCandidate(votes), None, out);

        let last = self.log.last();
        for peer in self.other_voters() {
            self.send_in_term(next_term, peer, Body::PreVote { last }, out);
        }

        // An only voter has its majority already.
        self.count_pre_votes(out);
    }

    fn other_voters(&self) -> Vec<NodeId> {
        let cluster = self.log.cluster();
        let others = cluster.members().filter(|id| *id != self.config.id);
        others.filter(|id| cluster.is_voter(*id)).collect()
    }

    /// Tells a pre-candidate, whose log ends at `last`, whether it would get this vote in `term`.
    pub(crate) fn on_pre_vote(
        &mut self,
        from: NodeId,
        term: Term,
        last: Position,
        out: &mut Vec<Action>,
    ) {
        let answer = if term <= self.term() {
            // This node has entered that term already, and may have voted in it.
            VoteAnswer::OldTerm
        } else if self.hears_from_leader() {
            // The leader works. Only the link between it and the sender may be broken.
            VoteAnswer::LeaderAlive
        } else {
            self.compare_logs(last)
        };
        out.push(Action::Trace(Event::VoteAsked { candidate: from, term, pre: true, answer }));

        if answer == VoteAnswer::Recovering && self.may_reserve_for(from, last) {
            // A damaged log gives no full vote, but one of two voters can promise not to vote for
            // another node: see `recovery`.
            return self.reserve_vote(from, out);
        }

        let granted = answer == VoteAnswer::Granted;
        // A denial carries this node's own term, so that a sender that is behind learns of it.
        let term = if granted { term } else { self.term() };
        self.send_in_term(term, from, Body::PreVoteReply { granted }, out);

        // On a slow network, the pre-votes of two nodes often cross. Both would succeed, and split
        // the real vote. So the node with the older log, or else the higher id, withdraws. It does
        // so once per term, because a sender that cannot hear the replies would ask for ever.
        let has_priority = last > self.log.last() || from < self.config.id;
        let may_withdraw = matches!(self.role, Role::PreCandidate(_)) && !self.has_withdrawn;
        if granted && has_priority && may_withdraw {
            self.has_withdrawn = true;
            self.become_follower(self.term(), None, out);
        }
    }

    pub(crate) fn on_pre_vote_granted(&mut self, from: NodeId, term: Term, out: &mut Vec<Action>) {
        if self.is_next_term(term) {
            self.record_pre_vote(from, Ballot::Granted, out);
        }
    }

    pub(crate) fn on_pre_vote_denied(&mut self, from: NodeId, out: &mut Vec<Action>) {
        self.record_pre_vote(from, Ballot::Denied, out);
    }

    pub(crate) fn record_pre_vote(&mut self, from: NodeId, ballot: Ballot, out: &mut Vec<Action>) {
        if !self.log.cluster().is_member(from) {
            return self.drop_message(from, DropReason::UnknownSender, out);
        }

        if let Role::PreCandidate(votes) = &mut self.role {
            votes.insert(from, ballot);
            self.count_pre_votes(out);
        }
    }

    fn count_pre_votes(&mut self, out: &mut Vec<Action>) {
        let Role::PreCandidate(votes) = &self.role else {
            return;
        };

        match self.tally(votes) {
            Tally::Won => {
                self.backoff.on_election(self.now, &self.config);
                self.campaign(|last| Body::Vote { last }, out);
            }
            Tally::Lost => self.become_follower(self.term(), None, out),
            Tally::Open => {}
        }
    }

    /// Enters the next term as a candidate. The requests leave once term and vote are durable:
    /// [`Raft::send`] holds them back.
    fn campaign(&mut self, request: fn(Position) -> Body, out: &mut Vec<Action>) {
        let term = self.term().next();
        self.reset_election_timer();
        self.set_hard_state(term, Some(self.config.id));

        // The node's own vote joins the others when this write is durable.
        let candidate = Candidate { votes: Votes::new(), vote_write: self.writes.upcoming() };
        self.change_role(Role::Candidate(candidate), None, out);
        out.push(Action::Trace(Event::Campaign { term }));

        let last = self.log.last();
        for peer in self.other_voters() {
            self.send(peer, request(last), out);
        }
    }

    /// Campaigns because the leader asked for it. Pre-votes are not needed: they protect a leader
    /// that works, and this one wants to be replaced.
    pub(crate) fn campaign_for_leader(&mut self, out: &mut Vec<Action>) {
        self.campaign(|last| Body::TransferVote { last }, out);
    }

    /// Enters a new term as the only voter that is left: see [`recovery`](crate::recovery).
    pub(crate) fn campaign_alone(&mut self, out: &mut Vec<Action>) {
        self.campaign(|last| Body::Vote { last }, out);
    }

    /// Counts the candidate's own vote, which has become durable.
    pub(crate) fn count_own_vote(&mut self, out: &mut Vec<Action>) {
        self.record_vote(self.config.id, Ballot::Granted, out);
    }

    /// Responds to the vote request of a candidate whose log ends at `last`.
    pub(crate) fn on_vote(
        &mut self,
        from: NodeId,
        last: Position,
        kind: CampaignKind,
        out: &mut Vec<Action>,
    ) {
        // A node stays loyal to a live leader, unless that leader asked for this election.
        let is_loyal = kind == CampaignKind::Election && self.hears_from_leader();
        let has_voted = self.hard_state.vote.is_some_and(|vote| vote != from);
        let answer = if has_voted {
            // With two votes from one node, two candidates could both win this term (§5.2).
            VoteAnswer::AlreadyVoted
        } else if is_loyal || self.role.leader(self.config.id).is_some() {
            // This term may have a leader already. Then the candidate cannot win, and a vote would
            // only restart the election timer here.
            VoteAnswer::LeaderAlive
        } else {
            self.compare_logs(last)
        };

        let term = self.term();
        out.push(Action::Trace(Event::VoteAsked { candidate: from, term, pre: false, answer }));

        let reserves = answer == VoteAnswer::Recovering && self.may_reserve_for(from, last);
        let granted = answer == VoteAnswer::Granted;
        if granted || reserves {
            // A reserved vote binds this node like a full one, so it is written to disk as well.
            self.vote_for(from, out);
        }

        if reserves {
            self.reserve_vote(from, out);
        } else {
            self.send(from, Body::VoteReply { granted }, out);
        }
    }

    /// Decides by the logs alone whether a candidate, whose log ends at `last`, may have this vote.
    fn compare_logs(&self, last: Position) -> VoteAnswer {
        let is_recovering = self.hard_state.recovering;
        // The end of a damaged log is unknown or may have been replaced. Only its committed part is
        // certain to be in the log of every later leader, so only that can rule a candidate out.
        let is_behind = if is_recovering { last < self.committed() } else { self.is_behind(last) };
        match (is_behind, is_recovering) {
            (true, _) => VoteAnswer::LogBehind,
            (false, true) => VoteAnswer::Recovering,
            (false, false) => VoteAnswer::Granted,
        }
    }

    /// Whether the log that ends at `last` lacks entries that this one has (paper §5.4.1).
    fn is_behind(&self, last: Position) -> bool {
        last < self.log.last()
    }

    /// Votes for this candidate and gives it time to win.
    fn vote_for(&mut self, candidate: NodeId, out: &mut Vec<Action>) {
        let term = self.term();

        // A duplicate request finds the vote already recorded.
        if self.hard_state.vote.is_none() {
            self.set_hard_state(term, Some(candidate));
        }

        if matches!(self.role, Role::PreCandidate(_)) {
            // Continuing the pre-vote would lead to a higher term, and depose this candidate.
            self.become_follower(term, None, out);
        }

        self.reset_election_timer();
    }

    pub(crate) fn on_vote_reply(&mut self, from: NodeId, granted: bool, out: &mut Vec<Action>) {
        self.record_vote(from, Ballot::of(granted), out);
    }

    pub(crate) fn record_vote(&mut self, from: NodeId, ballot: Ballot, out: &mut Vec<Action>) {
        // This node itself may campaign although the latest configuration leaves it out: see
        // `may_campaign`.
        if from != self.config.id && !self.log.cluster().is_member(from) {
            return self.drop_message(from, DropReason::UnknownSender, out);
        }

        let Role::Candidate(candidate) = &mut self.role else {
            return;
        };
        candidate.votes.insert(from, ballot);

        let Role::Candidate(Candidate { votes, .. }) = &self.role else { return };
        match self.tally(votes) {
            Tally::Won => self.become_leader(out),
            Tally::Lost => self.become_follower(self.term(), None, out),
            Tally::Open => {}
        }
    }

    fn tally(&self, votes: &Votes) -> Tally {
        self.log.voters().tally(|id| match votes.get(&id)? {
            Ballot::Granted => Some(true),
            Ballot::Denied => Some(false),
            // A reserved vote is never a denial: later votes may still make it count.
            Ballot::Reserved => self.counts_reserved(votes).then_some(true),
        })
    }

    fn become_leader(&mut self, out: &mut Vec<Action>) {
        let term = self.term();
        let last = self.log.last().index;
        out.push(Action::Trace(Event::Elected { term }));

        // What earlier leaders left uncommitted counts towards the limit of this one.
        let mut uncommitted = Uncommitted::default();
        uncommitted.push(last, self.log.cached_bytes_after(self.commit));

        let others = self.log.cluster().members().filter(|id| *id != self.config.id);
        let leader = Leader {
            peers: others.map(|id| Progress::new(id, last, self.now)).collect(),
            heartbeat_at: self.now + self.config.heartbeat_interval,
            round: 0,
            proven_round: 0,
            lease: Lease::default(),
            reads: LeaderReads::default(),
            uncommitted,
            own_disk: OwnDisk::new(self.now),
            commit_time: CommitTime::default(),
        };
        self.change_role(Role::Leader(leader), Some(self.config.id), out);

        // Entries of earlier terms are committed only together with one of this term (§5.4.2). So
        // the leader appends a no-op immediately, and does not wait for a proposal.
        let at = Position::new(term, last.next());
        self.append_as_leader(Entry { at, payload: Payload::Noop }, out);
    }
}

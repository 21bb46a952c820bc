//! The invariants of a node's state, and of the transition from one state to the next.
//!
//! Tests and simulations run [`check`] after every step. It checks the properties of paper figure 3
//! that a single node can observe, and the bookkeeping that they rely on:
//!
//! 1. The term, the commit index, the applied index and the number of writes never decrease.
//! 2. A vote never changes within its term (Election Safety).
//! 3. A leader only appends to its log (Leader Append-Only).
//! 4. Committed entries never change (State Machine Safety).
//! 5. Only entries that are committed and locally durable are applied.
//! 6. A leader voted for itself, and its log ends in its own term.
//! 7. No held message belongs to a past term or acknowledges entries that the log lacks.
//! 8. Pending proposals are uncommitted, and are in the log in order unless they were displaced.
//! 9. The invariants of the log and of each follower's progress hold.
//! 10. A leader tracks the progress of exactly the other members. It changes the membership one
//!     step at a time, and only after the previous step is committed.
//! 11. No leader remains in a committed configuration that is joint, or in which it is not a voter.
//! 12. Only voters campaign; a voter that is being removed continues until its removal is final.
//! 13. A node that is installing a snapshot or recovering from a corrupt log neither leads nor
//!     campaigns. During an installation, its log does not change and nothing is applied.
//! 14. Compacted entries were passed to the state machine.
//! 15. A leadership transfer targets another voter and lasts at most its term. No proposal is
//!     accepted during a transfer, or by a leader that is not a voter.

use alloc::sync::Arc;
use core::fmt;

use crate::config::ClusterConfig;
use crate::log::Log;
use crate::membership::is_one_step;
use crate::node::Raft;
use crate::role::{Leader, Role};
use crate::types::{Index, NodeId, PersistId, Position, Term};

/// A violated invariant, which indicates a bug in this crate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant that does not hold.
    pub rule: &'static str,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "this does not hold: {}", self.rule)
    }
}

impl core::error::Error for Violation {}

/// Checks all invariants for a node that took one step, from `before` to `after`.
///
/// # Errors
///
/// The first violated invariant.
pub fn check(before: &Raft, after: &Raft) -> Result<(), Violation> {
    after.log.check().map_err(|rule| Violation { rule })?;
    if let Role::Leader(leader) = &after.role {
        check_peers(after, leader).map_err(|rule| Violation { rule })?;
    }

    Before::of(before).check(after)
}

/// The part of a node's state that the transition invariants need; much smaller than a clone.
#[derive(Clone, Debug)]
pub struct Before {
    term: Term,
    vote: Option<NodeId>,
    recovering: bool,
    /// The number of peers, if the node leads.
    peers: Option<usize>,
    commit: Index,
    commit_term: Option<Term>,
    applying: Index,
    upcoming: PersistId,
    installing: Option<Position>,
    accepts_proposals: bool,
    open_proposals: usize,
    config_index: Index,
    cluster: Arc<ClusterConfig>,
    log: LogSummary,
}

/// A cheap summary of a log, which shows whether the log has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LogSummary {
    start: Position,
    last: Position,
    durable: Index,
    written: Index,
    first_cached: Index,
    cached_bytes: usize,
}

impl LogSummary {
    fn of(log: &Log) -> Self {
        Self {
            start: log.start(),
            last: log.last(),
            durable: log.durable(),
            written: log.written(),
            first_cached: log.first_cached(),
            cached_bytes: log.cached_bytes(),
        }
    }
}

impl Before {
    /// Captures the state of a node that is about to take a step.
    pub fn of(raft: &Raft) -> Self {
        let peers = match &raft.role {
            Role::Leader(leader) => Some(leader.peers.len()),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        };
        let accepts_proposals =
            peers.is_some() && raft.transfer.is_none() && raft.cluster().is_voter(raft.config.id);

        Self {
            term: raft.term(),
            vote: raft.hard_state.vote,
            recovering: raft.hard_state.recovering,
            peers,
            commit: raft.commit,
            commit_term: raft.log.term_at(raft.commit),
            applying: raft.applying,
            upcoming: raft.writes.upcoming(),
            installing: raft.installing.as_ref().map(|snapshot| snapshot.at),
            accepts_proposals,
            open_proposals: raft.proposals.len(),
            config_index: raft.log.config_index(),
            cluster: Arc::clone(raft.log.cluster()),
            log: LogSummary::of(&raft.log),
        }
    }

    /// Checks all invariants for the node after the step. The log and the leader's set of followers
    /// are skipped if they have not changed since the previous check.
    ///
    /// # Errors
    ///
    /// The first violated invariant.
    pub fn check(&self, after: &Raft) -> Result<(), Violation> {
        self.check_rules(after).map_err(|rule| Violation { rule })
    }

    fn check_rules(&self, after: &Raft) -> Result<(), &'static str> {
        if self.log != LogSummary::of(&after.log) {
            after.log.check()?;
        }

        check_state(after)?;
        self.check_peers(after)?;
        self.check_step(after)
    }

    fn check_peers(&self, after: &Raft) -> Result<(), &'static str> {
        let Role::Leader(leader) = &after.role else { return Ok(()) };
        let is_same_cluster = Arc::ptr_eq(&self.cluster, after.log.cluster());
        if is_same_cluster && self.peers == Some(leader.peers.len()) {
            return Ok(());
        }

        check_peers(after, leader)
    }

    /// Checks the invariants that compare the states before and after a step.
    fn check_step(&self, after: &Raft) -> Result<(), &'static str> {
        rule(after.term() >= self.term, "the term never goes down")?;
        rule(after.commit >= self.commit, "the commit index never goes down")?;
        rule(after.applying >= self.applying, "nothing is handed out twice")?;
        rule(after.writes.upcoming() >= self.upcoming, "writes are numbered upwards")?;

        let is_same_term = after.term() == self.term;
        let vote_stays = self.vote.is_none() || after.hard_state.vote == self.vote;
        rule(!is_same_term || vote_stays, "a vote is not changed within its term")?;

        let still_leads = self.peers.is_some() && matches!(after.role, Role::Leader(_));
        let appends = after.log.holds(self.log.last);
        rule(!still_leads || !is_same_term || appends, "a leader only appends to its log")?;
        if still_leads && is_same_term {
            self.check_leader_step(after)?;
        }

        let installing = after.installing.as_ref().map(|snapshot| snapshot.at);
        let still_installs = self.installing.is_some() && self.installing == installing;
        let is_untouched = self.log.last == after.log.last() && self.applying == after.applying;
        rule(!still_installs || is_untouched, "nothing moves while a snapshot is being installed")?;

        let recovers = !self.recovering && after.hard_state.recovering;
        rule(!recovers || after.is_rolled_back(), "a step finds no damage but a rollback")?;

        // A compacted entry has no term left to compare.
        let is_retained = self.commit >= after.log.start().index;
        let stays = self.commit_term == after.log.term_at(self.commit);
        rule(!is_retained || stays, "what is committed stays as it is")
    }

    fn check_leader_step(&self, after: &Raft) -> Result<(), &'static str> {
        let old = self.config_index;
        let new = after.log.config_index();
        if new > old {
            rule(is_one_step(&self.cluster, after.cluster()), "members change step by step")?;
            rule(old <= after.commit, "a change begins when the one before is committed")?;
        }

        let has_new = after.proposals.len() > self.open_proposals;
        rule(self.accepts_proposals || !has_new, "nothing is taken in by a leader that goes")
    }
}

/// Returns the text of `rule` as an error unless the rule holds.
pub(crate) fn rule(holds: bool, rule: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(rule) }
}

/// Checks the invariants of a single state.
fn check_state(raft: &Raft) -> Result<(), &'static str> {
    let last = raft.log.last();
    rule(raft.commit <= last.index, "what is committed is in the log")?;
    rule(raft.applying <= raft.commit, "what is handed out is committed")?;
    rule(raft.applying <= raft.log.durable(), "what is handed out is durable here")?;
    rule(last.term <= raft.term(), "no entry is of a later term than the node")?;
    rule(raft.log.start().index <= raft.applying, "what is cut off was handed out")?;

    let is_intact = raft.installing.is_none() && !raft.hard_state.recovering;
    let is_follower = matches!(raft.role, Role::Follower(_));
    rule(is_intact || is_follower, "a node without a whole log only follows")?;

    rule(raft.held.is_all_of(raft.term()), "no held message is of another term")?;
    rule(
        raft.held.acknowledges_at_most(last.index),
        "no held message vouches for what the log lacks",
    )?;

    raft.proposals.check(raft.committed(), &raft.log)?;
    rule(raft.ready_reads.iter().is_sorted_by_key(|(index, _)| *index), "reads are in order")?;
    rule(raft.has_announced_all(), "every change of role, leader and members is announced")?;

    let transfer_fits = raft
        .transfer
        .is_none_or(|transfer| transfer.to != raft.config.id && transfer.term <= raft.term());
    rule(transfer_fits, "leadership is handed to another, in this term or one that is over")?;

    match &raft.role {
        Role::Leader(leader) => check_leader(raft, leader),
        Role::PreCandidate(_) | Role::Candidate(_) => {
            rule(raft.may_campaign(), "only a node with a vote campaigns")
        }
        Role::Follower(_) => Ok(()),
    }
}

fn check_leader(raft: &Raft, leader: &Leader) -> Result<(), &'static str> {
    let last = raft.log.last();
    rule(raft.hard_state.vote == Some(raft.config.id), "a leader voted for itself")?;
    rule(last.term == raft.term(), "a leader's log ends in its own term")?;
    rule(leader.proven_round <= leader.round, "no round is answered before it was sent")?;

    let cluster = raft.cluster();
    let is_settled = cluster.outgoing.is_none() && cluster.is_voter(raft.config.id);
    let is_open = raft.log.config_index() > raft.commit;
    rule(is_settled || is_open, "a committed configuration is not joint, and has its leader")?;

    let is_own_term = raft
        .transfer
        .is_none_or(|transfer| transfer.term == raft.term() && cluster.is_voter(transfer.to));
    rule(is_own_term, "a leader hands over in its own term, to a voter")?;

    for peer in &leader.peers {
        peer.check()?;
        rule(peer.matched <= last.index, "nobody holds what the leader does not")?;
        rule(peer.next <= last.index.next(), "nothing beyond the log is sent")?;
    }
    Ok(())
}

fn check_peers(raft: &Raft, leader: &Leader) -> Result<(), &'static str> {
    let others = || raft.cluster().members().filter(|id| *id != raft.config.id);
    let is_tracked = others().all(|id| leader.peer(id).is_some());
    rule(
        is_tracked && others().count() == leader.peers.len(),
        "a leader follows the logs of exactly the other members",
    )
}

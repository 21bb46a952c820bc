//! Leadership transfer (thesis §3.10).
//!
//! The leader stops accepting proposals, waits until the target has the whole log, and tells it to
//! campaign immediately. The target's vote requests carry the leader's consent, so even nodes that
//! hear from the leader consider them. If the target is not elected within the
//! [progress timeout](Raft::progress_timeout), the leader resumes.
//!
//! 1. There is one transfer at a time, and it belongs to the term in which it was requested. Its
//!    ticket resolves at the end of the first step in which the outcome is known, or on timeout.
//! 2. Nothing is proposed meanwhile; only a joint configuration may still be left.
//! 3. The target obeys only a leader whose log ends where its own does. So it has the entry that
//!    made it a voter, and a request that arrives after further entries has no effect.
//! 4. The target's driver may decline, by denying the leader its vote in the leader's own term. The
//!    leader then resumes immediately.
//!
//! A leader that steps down by itself chooses a successor, asks it to take over in the same way,
//! and does not wait for the outcome.

use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{Action, Event, Outcome, Rejection};
use crate::message::Body;
use crate::node::Raft;
use crate::role::{Leader, Role};
use crate::types::{NodeId, Position, Term, Ticket, Time};

/// A transfer in progress. It outlives the leadership, until the outcome is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Transfer {
    ticket: Ticket,
    pub(crate) to: NodeId,
    /// The term of the leader that hands over.
    pub(crate) term: Term,
    give_up_at: Time,
}

impl Transfer {
    /// Returns this transfer as if begun at time zero: see [`normal_form`](crate::normal_form).
    pub(crate) fn begun_at_origin(self, timeout: Duration) -> Self {
        Self { give_up_at: Time::ZERO + timeout, ..self }
    }
}

/// At the leader.
impl Raft {
    pub(crate) fn on_transfer(&mut self, ticket: Ticket, to: NodeId, out: &mut Vec<Action>) {
        let outcome = match self.check_transfer(to) {
            Err(why) => Outcome::Rejected(why),
            Ok(()) if to == self.config.id => Outcome::Transferred,
            Ok(()) => {
                let term = self.term();
                let give_up_at = self.now + self.progress_timeout();
                self.transfer = Some(Transfer { ticket, to, term, give_up_at });
                return self.send_timeout_now(out);
            }
        };
        out.push(Action::Resolved(ticket, outcome));
    }

    fn check_transfer(&self, to: NodeId) -> Result<(), Rejection> {
        self.check_takes_proposals()?;
        let is_voter = self.log.cluster().is_voter(to);
        if is_voter { Ok(()) } else { Err(Rejection::UnknownMember { node: to }) }
    }

    /// Returns the leader's state, or a rejection that names the leader if this node does not lead.
    pub(crate) fn check_leads(&self) -> Result<&Leader, Rejection> {
        match &self.role {
            Role::Leader(leader) => Ok(leader),
            role => Err(Rejection::NotLeader { leader: role.leader(self.config.id) }),
        }
    }

    pub(crate) fn check_no_transfer(&self) -> Result<(), Rejection> {
        match &self.transfer {
            Some(transfer) => Err(Rejection::TransferUnderWay { to: transfer.to }),
            None => Ok(()),
        }
    }

    /// Returns the leader's state if this node accepts proposals. A leader that is about to leave
    /// accepts none, because it would not learn their outcomes.
    pub(crate) fn check_takes_proposals(&self) -> Result<&Leader, Rejection> {
        let leader = self.check_leads()?;
        self.check_no_transfer()?;

        let stays = self.log.voters().contains(self.config.id);
        if stays { Ok(leader) } else { Err(Rejection::Leaving) }
    }

    pub(crate) fn is_transfer_to(&self, id: NodeId) -> bool {
        self.transfer.is_some_and(|transfer| transfer.to == id)
    }

    /// Asks the target of the transfer to campaign, once it has the whole log. This is repeated
    /// with every heartbeat, in case a message is lost.
    pub(crate) fn send_timeout_now(&mut self, out: &mut Vec<Action>) {
        let (Role::Leader(leader), Some(transfer)) = (&self.role, &self.transfer) else { return };
        let to = transfer.to;
        let last = self.log.last();

        if leader.peer(to).is_some_and(|peer| peer.matched == last.index) {
            // From now on the target may be elected at any moment, and reads by lease would be
            // stale.
            self.forfeit_lease();
            self.send(to, Body::TimeoutNow { last }, out);
        }
    }

    /// Gives up leadership without a request from outside. Asks a voter that has the whole log to
    /// take over, so that the cluster need not wait for an election timeout.
    pub(crate) fn step_down(&mut self, why: Event, out: &mut Vec<Action>) {
        out.push(Action::Trace(why));

        let last = self.log.last();
        if let Some(target) = self.transfer_target() {
            self.send(target, Body::TimeoutNow { last }, out);
        }

        self.become_follower(self.term(), None, out);
    }

    /// Chooses the next leader among the voters that have the whole log: the target of a transfer
    /// in progress, or else the one that was heard from last.
    fn transfer_target(&self) -> Option<NodeId> {
        let Role::Leader(leader) = &self.role else { return None };
        let voters = &self.log.cluster().voters;
        let last = self.log.last().index;

        leader
            .peers
            .iter()
            .filter(|peer| peer.matched == last && voters.contains(&peer.id))
            .max_by_key(|peer| (self.is_transfer_to(peer.id), peer.heard_at))
            .map(|peer| peer.id)
    }

    /// Runs at the end of each step: resolves a transfer that has succeeded, failed or timed out.
    pub(crate) fn settle_transfer(&mut self, out: &mut Vec<Action>) {
        let Some(Transfer { ticket, to, term, give_up_at }) = self.transfer else { return };
        let leader = self.role.leader(self.config.id);

        let is_possible = match leader {
            // If this node leads in a later term, another election came between, and the transfer
            // belongs to the leadership that it ended.
            Some(id) if id == self.config.id => {
                self.term() == term && self.log.cluster().is_voter(to)
            }
            Some(_) => false,
            None => true,
        };

        let outcome = if leader == Some(to) {
            Outcome::Transferred
        } else if is_possible && self.now < give_up_at {
            return;
        } else {
            Outcome::Rejected(Rejection::TransferFailed { leader })
        };

        self.transfer = None;
        out.push(Action::Resolved(ticket, outcome));
    }

    /// Whether a vote denied by `from` declines the transfer (rule 4). A late reply from the
    /// election looks the same, which at worst fails one transfer.
    pub(crate) fn is_declining(&self, from: NodeId) -> bool {
        matches!(self.role, Role::Leader(_)) && self.is_transfer_to(from)
    }

    /// Makes the transfer time out at the end of this step.
    pub(crate) fn on_transfer_declined(&mut self) {
        if let Some(transfer) = &mut self.transfer {
            transfer.give_up_at = self.now;
        }
    }

    /// Returns when the transfer in progress times out.
    pub(crate) fn transfer_deadline(&self) -> Option<Time> {
        self.transfer.map(|transfer| transfer.give_up_at)
    }
}

/// At the target.
impl Raft {
    /// Campaigns at the request of the leader, whose log ends at `last` (rule 3).
    pub(crate) fn on_timeout_now(&mut self, from: NodeId, last: Position, out: &mut Vec<Action>) {
        let is_from_leader = self.follow(from, out);
        let is_able = last == self.log.last() && self.is_fit_to_campaign();
        if is_from_leader && is_able && self.log.cluster().is_voter(self.config.id) {
            out.push(Action::Trace(Event::AskedToLead { by: from }));
            self.campaign_for_leader(out);
        }
    }
}

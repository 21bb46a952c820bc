//! Transfers of leadership. The core rejects writes while one is in progress, so a transfer that
//! cannot succeed must not begin, or must end quickly:
//!
//! 1. A requested transfer begins when its target responds and has caught up. Writes continue until
//!    then. If that takes the core's progress timeout, the request fails.
//! 2. A target that does not want to lead declines, which ends the transfer. If the request named
//!    no target, the next voter is asked.
//! 3. A leader that stops, or that its application wants replaced, tries one voter after the other.

use raft_core::{
    Body, Index, Input, Message, NodeId, Outcome, Rejection, RoleKind, Status, Ticket, Time,
};

use super::{
    Application, Effect, OWN_COMMAND, Replica, TRANSFER_OF_APPLICATION, TRANSFER_OF_STOPPING,
};

/// A target responds if it was heard from within this fraction of the longest election timeout.
pub(super) const RESPONSIVE_PARTS: u32 = 4;

/// The transfers of this node.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    requested: Option<Requested>,
    /// The latest request that named no target, and the voters that were chosen for it.
    untargeted: Option<(Ticket, Vec<NodeId>)>,
    /// When the latest transfer times out. An earlier failure means that its target has declined.
    times_out_at: Time,
    /// The voters that this leader has asked without a request.
    asked: Vec<NodeId>,
    of_stop: StopTransfer,
}

/// A requested transfer that waits for its target.
#[derive(Clone, Copy, Debug)]
struct Requested {
    ticket: Ticket,
    to: NodeId,
    /// The commit index at the time of the request.
    commit: Index,
    give_up_at: Time,
}

/// The transfer by a node that stops.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum StopTransfer {
    #[default]
    NotStopping,
    Due,
    InProgress,
    Over,
}

impl Transfers {
    /// Returns true if a stopping node must still wait for its successor.
    pub(super) fn delays_stop(&self) -> bool {
        matches!(self.of_stop, StopTransfer::Due | StopTransfer::InProgress)
    }

    pub(super) fn on_stop(&mut self) {
        if self.of_stop == StopTransfer::NotStopping {
            self.of_stop = StopTransfer::Due;
            self.asked.clear();
        }
    }

    pub(super) fn on_stop_transfer_resolved(&mut self, outcome: &Outcome) {
        let has_failed = matches!(outcome, Outcome::Rejected(Rejection::TransferFailed { .. }));
        self.of_stop = if has_failed { StopTransfer::Due } else { StopTransfer::Over };
    }

    pub(super) fn on_role_changed(&mut self) {
        self.asked.clear();
    }
}

impl<A: Application> Replica<A> {
    /// Accepts the request for a transfer at the leader.
    pub(super) fn request_transfer(
        &mut self,
        now: Time,
        ticket: Ticket,
        to: Option<NodeId>,
        effects: &mut Vec<Effect<A>>,
    ) {
        if let Some(Requested { to, .. }) = self.transfers.requested {
            let outcome = Outcome::Rejected(Rejection::TransferUnderWay { to });
            return self.on_resolved(now, ticket, outcome, effects);
        }

        let status = self.raft.status();
        let target = to.or_else(|| successor(&status, &[])).unwrap_or(status.id);
        if to.is_none() && status.transfer_to.is_none() {
            self.transfers.untargeted = Some((ticket, vec![target]));
        }
        self.await_target(now, ticket, target);
    }

    fn await_target(&mut self, now: Time, ticket: Ticket, to: NodeId) {
        let commit = self.raft.commit();
        let give_up_at = now + self.raft.progress_timeout();
        self.transfers.requested = Some(Requested { ticket, to, commit, give_up_at });
    }

    /// Chooses the next target after one has declined, if the request named none. Returns false if
    /// the request has failed.
    #[cold]
    pub(super) fn retry_transfer(&mut self, now: Time, ticket: Ticket) -> bool {
        let Transfers { requested, untargeted, times_out_at, .. } = &mut self.transfers;
        let Some((_, chosen)) = untargeted.as_mut().filter(|(it, _)| *it == ticket) else {
            return false;
        };
        let may_retry = now < *times_out_at && requested.is_none();
        let Some(next) = successor(&self.raft.status(), chosen).filter(|_| may_retry) else {
            return false;
        };

        chosen.push(next);
        self.await_target(now, ticket, next);
        true
    }

    /// Begins the transfer that is due. Must follow the proposals of an iteration, which the core
    /// would reject afterwards.
    pub(super) fn advance_transfers(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        if let Some(requested) = self.transfers.requested {
            self.advance_requested(now, requested, effects);
        }

        if self.transfers.of_stop == StopTransfer::Due {
            self.transfers.of_stop = StopTransfer::InProgress;
            if !self.ask_next_voter(now, TRANSFER_OF_STOPPING, effects) {
                self.transfers.of_stop = StopTransfer::Over;
            }
        } else if self.was_leader
            && self.application.must_transfer_leadership(now)
            && !self.ask_next_voter(now, TRANSFER_OF_APPLICATION, effects)
        {
            // Every voter was asked, so the next round begins.
            self.transfers.asked.clear();
            self.ask_next_voter(now, TRANSFER_OF_APPLICATION, effects);
        }
    }

    #[cold]
    fn advance_requested(&mut self, now: Time, requested: Requested, effects: &mut Vec<Effect<A>>) {
        let Requested { ticket, to, commit, give_up_at } = requested;
        let status = self.raft.status();
        let is_voter = status.cluster.is_voter(to);
        // Without such a peer, the core resolves the request immediately.
        let target = status.peers.iter().find(|peer| peer.id == to && is_voter);
        let is_ready = target.is_none_or(|peer| {
            let silence = now.since(peer.heard_at);
            peer.matched >= commit && silence <= self.election_timeout_max / RESPONSIVE_PARTS
        });

        if is_ready {
            self.transfers.requested = None;
            self.transfer(now, ticket, to, effects);
        } else if now >= give_up_at {
            self.transfers.requested = None;
            let outcome = Outcome::Rejected(Rejection::TransferFailed { leader: status.leader });
            self.on_resolved(now, ticket, outcome, effects);
        }
    }

    /// Transfers leadership to the best voter that was not asked yet. Returns false if there is
    /// none, or if this node does not lead.
    fn ask_next_voter(&mut self, now: Time, ticket: Ticket, effects: &mut Vec<Effect<A>>) -> bool {
        let Some(target) = successor(&self.raft.status(), &self.transfers.asked) else {
            return false;
        };
        self.transfers.asked.push(target);
        self.transfer(now, ticket, target, effects);
        true
    }

    pub(super) fn transfer(
        &mut self,
        now: Time,
        ticket: Ticket,
        to: NodeId,
        effects: &mut Vec<Effect<A>>,
    ) {
        // The core waits until the target has the whole log, so this command is not lost.
        if self.was_leader
            && !self.disk.is_full()
            && let Some(command) = self.application.command_before_transfer(now)
        {
            self.step(now, Input::ProposeOne(OWN_COMMAND, command), effects);
        }

        self.transfers.times_out_at = now + self.raft.progress_timeout();
        self.step(now, Input::TransferLeadership(ticket, to), effects);
    }

    /// Returns true if the message asks this node to take over, and it must not.
    pub(super) fn declines(&self, now: Time, message: &Message) -> bool {
        matches!(message.body, Body::TimeoutNow { .. })
            && (self.disk.declines(now, message) || self.avoids_leadership())
    }

    /// Declines the leader's request to take over. The protocol has no message for that, so this
    /// denies a vote.
    #[cold]
    pub(super) fn decline_transfer(&self, request: &Message, effects: &mut Vec<Effect<A>>) {
        if request.term == self.raft.term() && self.raft.role() == RoleKind::Follower {
            let body = Body::VoteReply { granted: false };
            let reply = Message { from: request.to, to: request.from, term: request.term, body };
            effects.push(Effect::Send(reply));
        }
    }
}

/// Returns the node to which a leader should transfer its leadership: the voter that has most of
/// the log can take over soonest. Passes over those that were `asked` before.
pub(super) fn successor(status: &Status, asked: &[NodeId]) -> Option<NodeId> {
    let voters = &status.cluster.voters;
    let is_candidate = |id: &NodeId| voters.contains(id) && !asked.contains(id);
    let others = status.peers.iter().filter(|peer| is_candidate(&peer.id));
    others.max_by_key(|peer| (peer.matched, peer.heard_at)).map(|peer| peer.id)
}

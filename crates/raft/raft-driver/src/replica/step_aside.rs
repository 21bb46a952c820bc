//! A node that should not lead: one that is configured so, or whose state machine lags.
//!
//! 1. It declines requests to take over, and campaigns several election timeouts later than the
//!    others.
//! 2. It must still campaign in the end. It may be the only running node that has a committed
//!    entry, and then no other node can get its vote.
//! 3. If it leads, it transfers leadership as soon as another voter has caught up. Until then it
//!    serves clients, because no other node can.
//!
//! Rule 2 is also why there are no witnesses: a voter without the data could not pass on the entry.

use raft_core::{NodeId, Time};

use super::transfer::RESPONSIVE_PARTS;
use super::{Application, Effect, Replica, TRANSFER_OF_APPLICATION};

/// How many election timeouts later than the others the node campaigns.
const DELAY_TIMEOUTS: u32 = 4;

/// How many election timeouts pass before voters that did not take over are asked again.
const PAUSE_TIMEOUTS: u32 = 4;

/// The attempts of a leader to find a successor.
#[derive(Debug, Default)]
pub(super) struct StepAside {
    never_leads: bool,
    /// The voters that were asked in this round.
    asked: Vec<NodeId>,
    next_round: Time,
}

impl StepAside {
    pub(super) fn on_role_changed(&mut self) {
        *self = Self { never_leads: self.never_leads, ..Self::default() };
    }
}

impl<A: Application> Replica<A> {
    /// Makes this node a voter that leaves leadership to the others. It is elected only if they
    /// elect nobody, usually because they lack entries that it has. Then it sends them those
    /// entries, and transfers leadership.
    #[must_use]
    pub fn never_leading(mut self) -> Self {
        self.step_aside.never_leads = true;
        self.update_campaign_delay();
        self
    }

    pub(super) fn avoids_leadership(&self) -> bool {
        self.step_aside.never_leads || self.backlog.is_slow()
    }

    pub(super) fn must_step_aside(&self) -> bool {
        self.is_active_leader() && (self.step_aside.never_leads || self.backlog.is_stalled())
    }

    pub(super) fn update_campaign_delay(&mut self) {
        let timeouts = if self.avoids_leadership() { DELAY_TIMEOUTS } else { 0 };
        self.raft.set_campaign_delay(self.campaign_delay + self.election_timeout_max * timeouts);
    }

    /// Asks the next voter that can take over immediately. Writes are rejected during a transfer,
    /// so none begins for a voter that is down or behind.
    #[cold]
    pub(super) fn step_aside(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        if now < self.step_aside.next_round {
            return;
        }
        let status = self.raft.status();
        if status.transfer_to.is_some() {
            return;
        }

        let asked = &mut self.step_aside.asked;
        let ready = status.peers.iter().filter(|peer| {
            status.cluster.voters.contains(&peer.id)
                && !asked.contains(&peer.id)
                && peer.matched >= status.commit.max(raft_core::Index::new(1))
                && now.since(peer.heard_at) <= self.election_timeout_max / RESPONSIVE_PARTS
        });

        if let Some(target) = ready.max_by_key(|peer| peer.matched).map(|peer| peer.id) {
            asked.push(target);
            self.transfer(now, TRANSFER_OF_APPLICATION, target, effects);
        } else if !asked.is_empty() {
            asked.clear();
            self.step_aside.next_round = now + self.election_timeout_max * PAUSE_TIMEOUTS;
        }
    }
}

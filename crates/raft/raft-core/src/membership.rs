//! Changes of membership (paper §6, thesis chapter 4).
//!
//! A change is an entry of the log. Three rules carry the whole safety argument:
//! 1. A configuration is in force from the moment it is in the log, committed or not, and out of
//!    force the moment it is removed again.
//! 2. One step changes at most one voter; anything more goes through a joint configuration, in
//!    which both the old and the new majority must agree. So the majorities of two configurations
//!    that follow each other always overlap.
//! 3. A leader begins a change only when the one before is committed, and an entry of its own term
//!    too. (Without the latter, two leaders of different terms could each make a one-voter change
//!    to the same configuration, and their majorities would not overlap.)
//!
//! The leader that finds a joint configuration committed leaves it, and exactly once: it appends
//! the entry that does so in the same step, and from then on the latest configuration is no longer
//! joint.
//!
//! A node gets a vote only when its log has caught up: it joins as a learner first. A voter cannot
//! leave if too many of the remaining ones are recovering from damage, and do not vote yet.
//!
//! A new leader sends learners no entries until one of its term is committed. A deposed leader may
//! still hold the promotion of a learner, and then needs its vote. If only that learner had an
//! entry of the later term, it would deny its vote without campaigning, and nobody could win.
//!
//! A leader that is no voter in the latest configuration continues until that is committed, without
//! counting itself, and then steps down (thesis §4.2.2). A follower in that position may campaign
//! for just as long: if one of two nodes leaves, the leaving node may be the only one that holds
//! the change. A leaving leader accepts no proposals, so that when it steps down, everything in its
//! log is committed, and every ticket resolved.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::api::{Action, Event, Outcome, Rejection};
use crate::config::{ClusterConfig, ConfigChange};
use crate::entry::{Entry, Payload};
use crate::node::Raft;
use crate::progress::Progress;
use crate::role::Role;
use crate::types::{NodeId, Position, Ticket};

impl Raft {
    pub(crate) fn on_change_config(
        &mut self,
        ticket: Ticket,
        change: &ConfigChange,
        out: &mut Vec<Action>,
    ) {
        match self.plan_change(change) {
            Ok(entry) => {
                self.proposals.push(entry.at, ticket);
                self.append_config(entry, out);
            }
            Err(why) => out.push(Action::Resolved(ticket, Outcome::Rejected(why))),
        }
    }

    /// Returns the entry to append next for this change, or the reason to reject it.
    fn plan_change(&self, change: &ConfigChange) -> Result<Entry, Rejection> {
        self.check_leads()?;
        self.check_no_transfer()?;
        let current = self.log.cluster();

        // Rule 3, first half. A change to several voters is open until its joint configuration has
        // been left.
        let is_open = current.outgoing.is_some() || self.log.config_index() > self.commit;
        if is_open {
            return Err(Rejection::ChangeUnderWay);
        }

        // Rule 3, second half: the first entry of this term must be committed.
        let has_committed = self.log.term_at(self.commit) == Some(self.term());
        if !has_committed {
            return Err(Rejection::NotReady);
        }

        let target = change.target(current)?;
        for id in target.voters.difference(&current.voters) {
            self.check_caught_up(*id)?;
        }
        self.check_intact_quorum(&target)?;

        let entry = self.config_entry(step_towards(current, target));
        let size_bytes = entry.size_bytes();
        let limit_bytes = self.config.limits.max_proposal_bytes;
        if size_bytes > limit_bytes {
            return Err(Rejection::TooLarge { size_bytes, limit_bytes });
        }
        Ok(entry)
    }

    /// Checks that a future voter has every entry except those in flight. Otherwise commits might
    /// have to wait until it has caught up, as soon as one other voter fails.
    fn check_caught_up(&self, node: NodeId) -> Result<(), Rejection> {
        let last = self.log.last().index;
        let peer = match &self.role {
            Role::Leader(leader) if node != self.config.id => leader.peer(node),
            // The leader has its own log. No other role gets here.
            _ => return Ok(()),
        };

        let timeout = self.silence_timeout();
        match peer {
            Some(peer) if !peer.is_probing() && peer.next > last && peer.matched >= self.commit => {
                // Where little is written, a node that is down looks caught up for a long time.
                let is_alive = self.now.since(peer.heard_at) <= timeout && !peer.doubts_term;
                if is_alive { Ok(()) } else { Err(Rejection::NotCaughtUp { node, behind: 0 }) }
            }
            Some(peer) => Err(Rejection::NotCaughtUp { node, behind: last.since(peer.matched) }),
            None => Err(Rejection::NotCaughtUp { node, behind: last.get() }),
        }
    }

    /// Checks that the voters with intact logs are a majority of the new configuration. The others
    /// are recovering and do not vote. For example, if one of two voters recovers, the other one
    /// must not leave.
    fn check_intact_quorum(&self, target: &ClusterConfig) -> Result<(), Rejection> {
        let Role::Leader(leader) = &self.role else { return Ok(()) };
        let voters = target.voters.iter().filter_map(|id| leader.peer(*id));
        let mut recovering = voters.filter(|peer| peer.is_recovering());
        let Some(first) = recovering.next() else { return Ok(()) };

        // `recovering` no longer yields the first one.
        let intact = target.voters.len() - 1 - recovering.count();
        if 2 * intact > target.voters.len() {
            return Ok(());
        }

        let behind = self.log.last().index.since(first.matched);
        Err(Rejection::NotCaughtUp { node: first.id, behind })
    }

    /// Returns the next log entry, with `config` as its payload.
    fn config_entry(&self, config: ClusterConfig) -> Entry {
        let at = Position::new(self.term(), self.log.last().index.next());
        Entry { at, payload: Payload::Config(Arc::new(config)) }
    }

    /// Appends a configuration, which is in force from here on.
    fn append_config(&mut self, entry: Entry, out: &mut Vec<Action>) {
        // Whether voters may be left behind that do not know of this change. After a joint
        // configuration there are none that matter: a majority of each half knows it.
        let has_others = !self.is_only_voter() && self.log.cluster().outgoing.is_none();

        if let Payload::Config(config) = &entry.payload {
            // Before the entry is appended, so that it is the first one sent to a new member.
            self.set_peers(config);
        }
        self.append_own(entry.into());

        if has_others && self.is_only_voter() {
            // The voters that were removed may not know that. If this log is damaged one day, the
            // new term shows that their logs lack something: see `recovery`.
            self.campaign_alone(out);
        } else {
            self.replicate(out);
        }
    }

    /// Makes the leader's peers those of this configuration.
    fn set_peers(&mut self, cluster: &ClusterConfig) {
        let own = self.config.id;
        let last = self.log.last().index;
        let now = self.now;

        let Role::Leader(leader) = &mut self.role else { return };
        leader.peers.retain(|peer| cluster.is_member(peer.id));

        // A node that is added again later must not wait for the outcome of an old snapshot.
        for (id, pending) in &mut self.sending_snapshots {
            if !cluster.is_member(*id) {
                pending.stop_waiting(now);
            }
        }

        for id in cluster.members().filter(|id| *id != own) {
            if leader.peer(id).is_none() {
                leader.peers.push(Progress::new(id, last, now));
            }
        }
    }

    /// Whether this node may be needed as a leader: it votes in the latest configuration, or in
    /// one that comes back in force if those after it turn out not to be committed.
    pub(crate) fn may_campaign(&self) -> bool {
        self.log.configs_from(self.commit).any(|cluster| cluster.is_voter(self.config.id))
    }

    /// Does what is due once the latest configuration is committed: leaves a joint one, and steps
    /// down if this leader is no longer a voter.
    pub(crate) fn settle_config(&mut self, out: &mut Vec<Action>) {
        if !matches!(self.role, Role::Leader(_)) || self.log.config_index() > self.commit {
            return;
        }

        let cluster = self.log.cluster();
        if cluster.outgoing.is_some() {
            let left = ClusterConfig { outgoing: None, ..ClusterConfig::clone(cluster) };
            self.append_config(self.config_entry(left), out);
        } else if !self.log.voters().contains(self.config.id) {
            // Announce the commit first, so that no other node waits for this one.
            self.broadcast_heartbeat(out);
            self.step_down(Event::LeftOut { term: self.term() }, out);
        }
    }
}

/// Returns the next configuration on the way from `current`, which is not joint, to `target`.
fn step_towards(current: &ClusterConfig, target: ClusterConfig) -> ClusterConfig {
    // Rule 2: with one voter more or less, every old majority overlaps every new one.
    let changed = current.voters.symmetric_difference(&target.voters).count();
    let outgoing = (changed > 1).then(|| current.voters.clone());
    ClusterConfig { outgoing, ..target }
}

/// Whether `to` may directly follow `from`, because their majorities overlap (rule 2).
pub(crate) fn is_one_step(from: &ClusterConfig, to: &ClusterConfig) -> bool {
    match (&from.outgoing, &to.outgoing) {
        (None, None) => from.voters.symmetric_difference(&to.voters).count() <= 1,
        // The old voters must go on agreeing until the joint configuration is left.
        (None, Some(outgoing)) => *outgoing == from.voters,
        (Some(_), None) => to.voters == from.voters && to.learners == from.learners,
        (Some(_), Some(_)) => false,
    }
}

impl ConfigChange {
    /// The configuration that this change leads to.
    fn target(&self, current: &ClusterConfig) -> Result<ClusterConfig, Rejection> {
        let mut target = current.clone();
        let check_member = |id: &NodeId| {
            if current.is_member(*id) {
                Ok(())
            } else {
                Err(Rejection::UnknownMember { node: *id })
            }
        };

        match self {
            Self::AddLearner(id) => {
                if !current.is_voter(*id) {
                    target.learners.insert(*id);
                }
            }
            Self::Promote(id) => {
                check_member(id)?;
                target.learners.remove(id);
                target.voters.insert(*id);
            }
            Self::Demote(id) => {
                check_member(id)?;
                target.voters.remove(id);
                target.learners.insert(*id);
            }
            Self::Remove(id) => {
                check_member(id)?;
                target.voters.remove(id);
                target.learners.remove(id);
            }
            Self::Replace { voters, learners } => {
                let learners: BTreeSet<_> = learners.difference(voters).copied().collect();
                target = ClusterConfig { voters: voters.clone(), outgoing: None, learners };
            }
        }

        if target.voters.is_empty() {
            return Err(Rejection::NoVoters);
        }
        if target == *current {
            return Err(Rejection::NoChange);
        }
        Ok(target)
    }
}

//! Two competing mirrors, which make the cluster a standby of the model [source](super::source),
//! and later switch to it or promote it. `ledger::standby` checks what their commands do.
//!
//! A mirror reads the standby, plans a few commands, and sends one after the other. It never yields
//! to the other mirror, sends old commands again, and survives the opening.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use kv_proto::standby::{Phase, Problem, SourceCluster, Standby, StandbyCommand, Step};
use kv_proto::{ImportedChange, LeaseId, Revision};
use raft_core::Time;

use super::clients::Fate;
use super::ledger::Ledger;
use super::plan::{Plan, StandbyPlan};
use super::request::ClientRequest;
use super::schedule::ScheduledEvent;
use super::source::{TTL_MILLIS, differences};
use super::world::World;
use crate::rng::Rng;
use crate::violation::Checked;

/// The mean time between two turns of each mirror. The slow one is often outdated.
const PAUSES: [Duration; 2] = [Duration::from_millis(12), Duration::from_millis(50)];

const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Mirrors {
    rng: Rng,
    all: [Mirror; PAUSES.len()],
    /// The commands to which [`ClientRequest::Standby`] refers.
    pub(super) sent: Vec<StandbyCommand>,
}

#[derive(Debug, Default)]
struct Mirror {
    planned: VecDeque<StandbyCommand>,
    /// The number of the request in flight.
    pending: Option<usize>,
}

impl Mirrors {
    pub(super) fn new(plan: &Plan) -> Self {
        Self { rng: Rng::new(plan.seed, "mirrors"), all: Default::default(), sent: Vec::new() }
    }
}

impl World {
    /// Runs until the cluster is a standby. A client's write would prevent that.
    pub(super) fn attach(&mut self, plan: StandbyPlan) -> Checked {
        for _ in 0..plan.earlier_writes {
            self.ledger.source_mut().write(&self.plan.workload, &mut self.mirrors.rng);
        }
        for mirror in 0..PAUSES.len() {
            self.mirror(mirror)?;
        }

        self.schedule_after(self.plan.span / 6, ScheduledEvent::Upgrade);
        self.wait_for("a new cluster can become a standby", Duration::from_mins(2), |world| {
            world.ledger.copy().standby().is_some()
        })
    }

    /// Gives the source and one mirror a turn.
    pub(super) fn mirror(&mut self, index: usize) -> Checked {
        let Some(plan) = self.plan.standby else { return Ok(()) };
        let phase = self.ledger.standby().phase();
        if phase == Phase::Open && self.recovery.is_some() {
            return Ok(());
        }

        let pause = self.mirrors.rng.around(PAUSES[index]);
        self.schedule_after(pause, ScheduledEvent::Mirror(index));
        // A switch freezes the source.
        if phase == Phase::Mirroring && self.recovery.is_none() {
            self.use_source();
        }

        let Mirrors { rng, all, sent } = &mut self.mirrors;
        let mirror = &mut all[index];
        match mirror.pending.map(|number| self.clients.fate(number)) {
            Some(Fate::Open) => return Ok(()),
            None | Some(Fate::Answered) => {}
            Some(_) => mirror.planned.clear(),
        }
        mirror.pending = None;

        let Some(command) = mirror.planned.pop_front() else {
            let may_open = self.recovery.is_some() || self.now >= Time::ZERO + plan.opens_after;
            let planner = Planner { ledger: &self.ledger, rng, plan, may_open, steps: Vec::new() };
            mirror.planned = planner.commands(index as u64);
            return Ok(());
        };

        let newest = sent.len();
        sent.push(command);
        let duplicate = rng.chance(100).then(|| newest.saturating_sub(rng.place(20)));

        let Some(leader) = self.leader() else {
            self.mirrors.all[index].planned.clear();
            return Ok(());
        };
        let pending = self.request_from(leader, ClientRequest::Standby(newest), TIMEOUT)?;
        self.mirrors.all[index].pending = pending;
        if pending.is_none() {
            self.mirrors.all[index].planned.clear();
        }

        if let Some(duplicate) = duplicate {
            let any_node = self.mirrors.rng.place(self.plan.nodes);
            self.request_from(any_node, ClientRequest::Standby(duplicate), TIMEOUT)?;
        }
        Ok(())
    }

    fn use_source(&mut self) {
        let rng = &mut self.mirrors.rng;
        let source = self.ledger.source_mut();
        if rng.chance(250) {
            source.write(&self.plan.workload, rng);
        }
        if self.plan.has_users && rng.chance(10) {
            source.change_users();
        }
    }
}

/// Chooses a mirror's next steps from the committed state of the standby.
struct Planner<'a> {
    ledger: &'a Ledger,
    rng: &'a mut Rng,
    plan: StandbyPlan,
    may_open: bool,
    /// The steps so far, each with its encoded changes.
    steps: Vec<(Step, Vec<u8>)>,
}

impl Planner<'_> {
    fn commands(mut self, writer: u64) -> VecDeque<StandbyCommand> {
        let standby = self.ledger.copy().standby();
        match standby {
            Some(standby) => self.choose(standby),
            None => self.push(Step::Attach(SourceCluster::default())),
        }

        let positions = standby.map_or(0, |standby| standby.position)..;
        let command = |(position, (step, changes))| {
            StandbyCommand::new(position, writer, step).with_changes(changes)
        };
        positions.zip(self.steps).map(command).collect()
    }

    fn push(&mut self, step: Step) {
        self.steps.push((step, Vec::new()));
    }

    fn choose(&mut self, standby: &Standby) {
        let model = self.ledger.standby();
        let source = &model.source;
        let store = self.ledger.copy();
        let revision = source.revision();
        let promotion = Step::Promote { revision: Revision::new(revision.get() + 1_000_000) };

        // An alarm stops the mirror, so no switch could drain.
        let promotes = self.may_open && (self.plan.promotes || !store.alarms().is_empty());
        let step = match (standby.phase, self.rng.below(40)) {
            (Phase::Open | Phase::Mirroring, 0) => Step::Switch,
            (_, 1) => Step::Attach(SourceCluster::default()),
            (_, 2) => Step::Progress { source_revision: revision, lag_millis: Some(0) },
            (_, 3) => Step::Problem(Problem::Unreachable),
            (_, 4) => Step::Compared { revision, differences: 0 },
            (Phase::Open, 5) => promotion,
            (Phase::Open, 6) => Step::Cancel,
            (Phase::Open, 7) => self.lease_step(),
            (Phase::Open, _) => return,
            _ if promotes => promotion,

            // The standby must reject these two, because they come too early.
            (Phase::Mirroring | Phase::Switching, 5) => Step::Open,
            (Phase::Switching, 6..12) if !model.is_current() => Step::Drain { revision },

            (Phase::Mirroring, _) if self.may_open => Step::Switch,
            (Phase::Drained, 20..) if self.may_open => Step::Open,
            (Phase::Drained, _) | (Phase::Switching, 12..16) => Step::Cancel,

            _ if standby.source_auth != source.auth => {
                Step::Users { commands: source.user_commands.clone(), source: source.auth }
            }
            // The standby may still have keys of a lease that has ended.
            (_, 16..20) => self.lease_step(),
            _ if standby.is_copying || store.revision() < source.compacted => return self.copy(),
            _ if store.revision() < revision => return self.follow(),
            _ if model.leases != source.leases => self.lease_step(),
            (Phase::Switching, _) => Step::Drain { revision },
            (Phase::Mirroring, _) => return,
        };
        self.push(step);
    }

    fn lease_step(&self) -> Step {
        let model = self.ledger.standby();
        let ended = model.leases.difference(&model.source.leases).copied().collect();
        Step::Leases { granted: self.missing_leases(&model.source.leases), ended }
    }

    fn missing_leases(&self, needed: &BTreeSet<LeaseId>) -> Vec<(LeaseId, u64)> {
        needed.difference(&self.ledger.standby().leases).map(|id| (*id, TTL_MILLIS)).collect()
    }

    /// Plans all differences, or only the first ones, which may end inside a revision.
    fn copy(&mut self) {
        let model = self.ledger.standby();
        let mut revision = model.source.revision();
        let mut changes = differences(&model.pairs, model.source.current(), revision);

        let is_last = changes.is_empty() || self.rng.coin();
        if !is_last {
            changes.truncate(1 + self.rng.place(changes.len()));
            revision = changes[changes.len() - 1].revision;
        }
        self.transfer(&changes, |part| Step::Copy { part, revision, is_last });
    }

    fn follow(&mut self) {
        let source = &self.ledger.standby().source;
        let reached = self.ledger.copy().revision();
        let last = Revision::new(reached.get() + self.rng.pick(&[1, 4, 8])).min(source.revision());

        let mut changes = source.changes(reached, last);
        if self.plan.loses_changes {
            changes.retain(|change| change.sub == 0);
        }
        self.transfer(&changes, |part| Step::Follow { part });
    }

    /// Plans the leases that the changes need, and then the changes, cut at random bytes.
    fn transfer(&mut self, changes: &[ImportedChange<'_>], last: impl Fn(u32) -> Step) {
        let needed = changes.iter().filter_map(|change| change.put?.lease).collect();
        let granted = self.missing_leases(&needed);
        if !granted.is_empty() {
            self.push(Step::Leases { granted, ended: Vec::new() });
        }

        let mut bytes = Vec::new();
        for change in changes {
            change.encode(&mut bytes);
        }

        let staged = self.rng.pick(&[0, 0, 1, 3]);
        for part in 0..staged {
            let length = self.rng.place(bytes.len() + 1);
            self.steps.push((Step::Stage { part }, bytes.drain(..length).collect()));
        }
        self.steps.push((last(staged), bytes));
    }
}

//! The rules of a standby, checked against the model of its source.
//!
//! 1. A step applies if, and only if, it names the position and suits the phase. So none applies
//!    after the opening. Only a denial or an alarm may reject a step that is due.
//! 2. Every complete revision of a closed standby equals that revision of the source.
//! 3. Nothing but a step changes the keys or leases of a closed standby.
//! 4. A switch opens the standby with all revisions and leases of the source.

use std::collections::BTreeSet;

use kv_proto::standby::{Phase, StandbyCommand, Step};
use kv_proto::{KeyValue, LeaseId, LeaseQuery, LeaseReply, Revision, RpcError};
use kv_store::{Applied, Store};

use super::broken;
use crate::server::Tally;
use crate::server::read::Selection;
use crate::server::request::LEASES;
use crate::server::source::Source;
use crate::violation::{Checked, Violation, check};

#[derive(Debug)]
pub(in crate::server) struct StandbyModel {
    pub(in crate::server) source: Source,
    position: u64,
    phase: Phase,
    is_copying: bool,
    /// The revision, pairs and leases after the last step.
    revision: Revision,
    pub(in crate::server) pairs: Vec<KeyValue>,
    pub(in crate::server) leases: BTreeSet<LeaseId>,
    /// The revisions that the standby has reached without their history.
    jumps: BTreeSet<Revision>,
    /// The revisions at which a copy was in progress.
    incomplete: BTreeSet<Revision>,
}

impl StandbyModel {
    pub(super) fn new() -> Self {
        Self {
            source: Source::new(),
            position: 0,
            phase: Phase::Mirroring,
            is_copying: false,
            revision: Revision::FRESH,
            pairs: Vec::new(),
            leases: BTreeSet::new(),
            jumps: BTreeSet::new(),
            incomplete: BTreeSet::new(),
        }
    }

    pub(in crate::server) fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns false for a cluster that has never been a standby.
    pub(in crate::server) fn is_closed(&self) -> bool {
        self.position > 0 && self.phase != Phase::Open
    }

    pub(in crate::server) fn is_current(&self) -> bool {
        !self.is_copying && self.revision == self.source.revision()
    }

    /// Returns the revisions from this one on that no watch can report.
    pub(in crate::server) fn jumps_from(
        &self,
        revision: Revision,
    ) -> impl DoubleEndedIterator<Item = Revision> {
        self.jumps.range(revision..).copied()
    }

    /// Returns the first revision from this one on at which a copy was in progress.
    pub(in crate::server) fn incomplete_from(&self, revision: Revision) -> Option<Revision> {
        self.incomplete.range(revision..).next().copied()
    }

    /// Checks the response to a step, and follows the step if it has succeeded.
    pub(super) fn observe(
        &mut self,
        command: &StandbyCommand,
        response: &Applied,
        store: &Store,
        tally: &mut Tally,
    ) -> Checked {
        let StandbyCommand { position, step, .. } = command;
        let is_due = self.is_due(command);
        let Self { position: reached, phase, .. } = *self;
        let detail =
            || format!("{step:?} for {position} gets {response:?} at {reached}, {phase:?}");

        if let Err(error) = &response.result {
            let is_open = self.phase == Phase::Open;
            tally.reach(if is_open { "steps after the opening" } else { "steps rejected" });
            let is_excused = error.is_denial() || matches!(error, RpcError::Alarm(_));
            return check(!is_due || is_excused, "a standby applies a step that is due", detail);
        }
        check(is_due, "a step applies only at its position and in its phase", detail)?;

        self.take_step(step, store, tally)?;
        self.position += 1;
        if self.is_copying {
            self.incomplete.insert(self.revision);
        }
        Ok(())
    }

    fn is_due(&self, command: &StandbyCommand) -> bool {
        match (&command.step, self.phase) {
            (step, _) if self.position == 0 => matches!(step, Step::Attach(_)),
            (_, Phase::Open) => false,
            (Step::Cancel, _) | (Step::Switch, Phase::Mirroring | Phase::Switching) => true,
            _ if command.position != self.position => false,
            (Step::Promote { .. }, _) => true,
            (Step::Open, phase) => phase == Phase::Drained,
            (Step::Drain { .. }, phase) => phase == Phase::Switching && self.is_current(),
            (_, phase) => phase != Phase::Drained,
        }
    }

    fn take_step(&mut self, step: &Step, store: &Store, tally: &mut Tally) -> Checked {
        match *step {
            Step::Attach(_) => self.is_copying |= self.position == 0,
            Step::Follow { part } => {
                tally.reach(if part > 0 { "staged revisions" } else { "revisions followed" });
                while self.revision < store.revision() {
                    self.reach(self.revision.next(), store)?;
                }
            }
            Step::Copy { revision, is_last, .. } => {
                tally.reach(if self.is_copying { "copies continued" } else { "copies repeated" });
                self.is_copying = !is_last;
                self.jumps.extend(Some(revision).filter(|it| *it > Revision::FRESH));
                self.reach(revision, store)?;
            }
            Step::Leases { ref granted, ref ended } => {
                tally.reach("leases mirrored");
                let has_keys = |id| self.pairs.iter().any(|pair| pair.lease == Some(id));
                self.leases.retain(|id| !ended.contains(id) || has_keys(*id));
                self.leases.extend(granted.iter().map(|(id, _)| id));
            }
            Step::Users { .. } => tally.reach("users mirrored"),
            Step::Switch => self.phase = Phase::Switching,
            Step::Drain { .. } => self.phase = Phase::Drained,
            Step::Cancel => {
                if self.phase == Phase::Drained {
                    tally.reach("drains cancelled");
                }
                self.phase = Phase::Mirroring;
            }
            Step::Open => {
                tally.reach("standbys opened");
                self.phase = Phase::Open;
                let is_complete = self.is_current() && self.leases == self.source.leases;
                check(is_complete, "a switch loses nothing", || format!("at {}", self.revision))?;
            }
            Step::Promote { revision } => {
                tally.reach("standbys promoted");
                self.phase = Phase::Open;
                self.is_copying = false;
                self.revision = revision;
                self.jumps.insert(revision);
            }
            Step::Stage { .. }
            | Step::Progress { .. }
            | Step::Problem(_)
            | Step::Compared { .. } => {}
        }
        Ok(())
    }

    /// Adopts the standby's pairs at a revision, and compares them with those of the source.
    fn reach(&mut self, revision: Revision, store: &Store) -> Checked {
        self.revision = revision;
        self.pairs = pairs_at(store, revision)?;

        let expected = self.source.at(revision);
        let is_equal = self.is_copying || expected == Some(&self.pairs);
        check(is_equal, "a standby equals its source", || {
            format!("it has {:?} at {revision}, not {expected:?}", self.pairs)
        })
    }

    /// Checks that the store has exactly what the steps so far have given it.
    pub(super) fn check_content(&self, store: &Store) -> Checked {
        let exists = |&id: &LeaseId| {
            let reply = store.find_lease(&LeaseQuery::TimeToLive { id, keys: false }, 0);
            matches!(reply, LeaseReply::Remaining { .. })
        };
        let leases = (1..=LEASES).map(LeaseId::new).filter(exists).collect();
        let pairs = pairs_at(store, store.revision())?;

        let found = (store.revision(), &leases, &pairs);
        let expected = (self.revision, &self.leases, &self.pairs);
        check(found == expected, "only its mirror changes a standby", || {
            format!("it has {found:?}, not {expected:?}")
        })
    }
}

fn pairs_at(store: &Store, revision: Revision) -> Result<Vec<KeyValue>, Violation> {
    Ok(store.range(&Selection::All.range(Some(revision))).map_err(broken)?.kvs)
}

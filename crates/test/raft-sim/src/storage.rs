//! [`Storage`]: a node's log thread. It serves one queue in order, with simulated latency, and
//! syncs consecutive writes as one batch.
//!
//! Beside the log, which may be a real one, stand two models: `newest`, what the node has handed
//! over, and `durable`, what has been promised to survive. A real log is measured by the second one
//! at every restart.

use std::collections::VecDeque;
use std::time::Duration;

use raft_core::{Boot, Entry, HardState, Index, LogRead, PersistId, Position, ReadLog, Write};
use raft_node_sim::parts::conditions::Conditions;

use crate::coverage::{Coverage, Mark};
use crate::disk_log::DiskLog;
use crate::driver_mutations::{DriverMutation, Mistake};
use crate::faults::Fault;
use crate::machine::Machine;
use crate::model::Model;
use crate::rng::Rng;
use crate::scenario::{DiskTraits, MediumKind, Scenario};
use crate::violation::{Checked, Violation, check};

/// The log thread of one node, and what it keeps.
#[derive(Debug)]
pub(crate) struct Storage {
    /// The log with all writes that were acknowledged as durable.
    pub(crate) durable: Model,
    /// The log with all writes that the core has issued.
    pub(crate) newest: Model,
    /// What was durable before the log was damaged, and may have been acknowledged.
    lost: Vec<Position>,
    queue: VecDeque<Request>,
    job: Job,
    /// The number of the latest write of this start.
    last_write: PersistId,
    /// The real log. `None` if the run uses only the models.
    log: Option<Box<DiskLog>>,
    rng: Rng,
    traits: DiskTraits,
    slowness: Duration,
    longest_read: Duration,
    mistake: Option<Mistake>,
}

#[derive(Debug)]
enum Request {
    Compact(Index),
    Write(Write),
    Read(ReadLog),
}

#[derive(Debug)]
enum Job {
    Nothing,
    Writing { batch: Vec<Write>, fails: bool },
    Reading(ReadLog),
    Compacting(Index),
}

#[derive(Debug)]
pub(crate) enum Done {
    Nothing,
    Persisted(PersistId),
    Read(LogRead),
    /// The write has failed, so the process has to exit.
    Failed,
}

/// How a process crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Unsynced data may be lost.
    PowerLoss,
    /// The operating system keeps all data that was written.
    Kill,
}

impl Storage {
    pub(crate) fn new(scenario: &Scenario, node: usize) -> Self {
        let if_on = |fault, per_mille| if scenario.faults.has(fault) { per_mille } else { 0 };
        let traits = DiskTraits {
            slow_per_mille: if_on(Fault::SlowDisks, scenario.disk.slow_per_mille),
            fail_per_mille: if_on(Fault::BadDisks, scenario.disk.fail_per_mille),
            ..scenario.disk
        };
        let log = || Box::new(DiskLog::new(scenario, node));

        Self {
            durable: Model::default(),
            newest: Model::default(),
            lost: Vec::new(),
            queue: VecDeque::new(),
            job: Job::Nothing,
            last_write: PersistId::ZERO,
            log: (scenario.medium == MediumKind::Disk).then(log),
            rng: Rng::new(scenario.seed, &format!("disk {node}")),
            traits,
            slowness: 10 * scenario.timing.election_max,
            longest_read: traits.sync_min,
            mistake: scenario.mistake,
        }
    }

    /// Nothing fails any more, and everything takes its usual time.
    pub(crate) fn calm_down(&mut self) {
        self.traits.slow_per_mille = 0;
        self.traits.fail_per_mille = 0;
    }

    /// Every sync is slow from now on.
    pub(crate) fn slow_down(&mut self, conditions: Conditions) {
        self.traits.sync_min = conditions.sync / 2;
        self.traits.sync_max = conditions.sync;
    }

    pub(crate) fn write(&mut self, write: Write) -> Checked {
        let is_next = write.id.get() == self.last_write.get() + 1;
        check(is_next, "writes are numbered one by one", || {
            format!("write {} after {}", write.id.get(), self.last_write.get())
        })?;

        self.last_write = write.id;
        self.newest.apply(&write)?;
        self.queue.push_back(Request::Write(write));
        Ok(())
    }

    /// The log may forget the entries up to `upto`, when there is time.
    pub(crate) fn compact(&mut self, upto: Index) {
        self.newest.compact(upto);
        self.queue.push_back(Request::Compact(upto));
    }

    pub(crate) fn read(&mut self, request: ReadLog) {
        self.queue.push_back(Request::Read(request));
    }

    /// Whether this entry was durable until the log was damaged, and the node is still recovering.
    pub(crate) fn has_lost(&self, at: Position) -> bool {
        self.durable.hard_state.recovering && self.lost.contains(&at)
    }

    /// What was durable before the log was damaged, since the node was last whole.
    pub(crate) fn lost(&self) -> &[Position] {
        &self.lost
    }

    /// Whether a write is in progress.
    pub(crate) fn is_writing(&self) -> bool {
        matches!(self.job, Job::Writing { .. })
    }

    /// Begins the next job, if one waits and none is under way; returns how long it takes.
    pub(crate) fn start(&mut self, coverage: &mut Coverage) -> Option<Duration> {
        if !matches!(self.job, Job::Nothing) {
            return None;
        }
        match self.queue.pop_front()? {
            Request::Compact(upto) => {
                self.job = Job::Compacting(upto);
                Some(self.rng.between(self.traits.sync_min, self.traits.sync_max))
            }
            Request::Read(read) => {
                self.job = Job::Reading(read);
                Some(self.rng.between(Duration::ZERO, self.longest_read))
            }
            Request::Write(first) => Some(self.start_batch(first, coverage)),
        }
    }

    /// All writes up to the next read are synced together.
    fn start_batch(&mut self, first: Write, coverage: &mut Coverage) -> Duration {
        let mut batch = vec![first];
        let is_write = |request: &mut Request| matches!(request, Request::Write(_));
        while let Some(Request::Write(write)) = self.queue.pop_front_if(is_write) {
            batch.push(write);
        }

        let fails = self.rng.chance(self.traits.fail_per_mille);
        self.job = Job::Writing { batch, fails };

        let mut takes = self.rng.between(self.traits.sync_min, self.traits.sync_max);
        if self.rng.chance(self.traits.slow_per_mille) {
            coverage.reach(Mark::SlowSync);
            takes += self.slowness / 10 + self.rng.between(Duration::ZERO, self.slowness);
        }
        takes
    }

    /// Ends the job that is under way.
    pub(crate) fn finish(&mut self, coverage: &mut Coverage) -> Result<Done, Violation> {
        match std::mem::replace(&mut self.job, Job::Nothing) {
            Job::Nothing => Ok(Done::Nothing),
            Job::Reading(request) => self.answer(&request),
            Job::Compacting(upto) => {
                let cut = self.log.as_mut().map(|log| log.compact(upto)).transpose()?;
                self.durable.compact(cut.unwrap_or(upto));
                Ok(Done::Nothing)
            }
            Job::Writing { batch, fails: true } if self.has(DriverMutation::IgnoredSyncError) => {
                Ok(batch.last().map_or(Done::Nothing, |write| Done::Persisted(write.id)))
            }
            Job::Writing { batch, fails: true } => {
                coverage.reach(Mark::WriteFailed);
                self.job = Job::Writing { batch, fails: true };
                Ok(Done::Failed)
            }
            Job::Writing { batch, fails: false } => {
                if let Some(log) = &mut self.log {
                    log.append(&batch, coverage)?;
                }

                let is_early = self.has(DriverMutation::EarlyPersisted);
                let last =
                    batch.last().map(|write| if is_early { self.last_write } else { write.id });
                batch.iter().try_for_each(|write| self.durable.apply(write))?;
                if !self.durable.hard_state.recovering {
                    self.lost.clear();
                }
                Ok(last.map_or(Done::Nothing, Done::Persisted))
            }
        }
    }

    fn answer(&mut self, request: &ReadLog) -> Result<Done, Violation> {
        if self.has(DriverMutation::UnansweredRead) {
            return Ok(Done::Nothing);
        }

        // The queue is worked off in order: everything that was handed over before is durable.
        let entries = self.durable.read(request);
        if let Some(log) = &mut self.log {
            log.read(request, &entries)?;
        }
        let ReadLog { purpose, first, .. } = *request;
        Ok(Done::Read(LogRead { purpose, first, entries }))
    }

    /// Crashes the process. Any prefix of the batch in progress may survive.
    pub(crate) fn stop(&mut self, end: End) -> Checked {
        self.queue.clear();
        self.last_write = PersistId::ZERO;
        let batch = match std::mem::replace(&mut self.job, Job::Nothing) {
            Job::Writing { batch, .. } => batch,
            Job::Nothing | Job::Reading(_) | Job::Compacting(_) => Vec::new(),
        };

        if self.has(DriverMutation::SplitWrite)
            && let Some(write) = batch.first()
        {
            self.durable.apply_half(write);
            return Ok(());
        }
        if let Some(log) = &mut self.log {
            log.stop(batch, end, &mut self.rng);
            return Ok(());
        }

        let survive = self.rng.place(batch.len() + 1);
        batch[..survive].iter().try_for_each(|write| self.durable.apply(write))
    }

    /// Damages the log, and returns whether there was anything to damage. A model loses a suffix,
    /// and a real log has its files corrupted.
    pub(crate) fn damage(&mut self, coverage: &mut Coverage) -> bool {
        if let Some(log) = &mut self.log {
            return log.damage(&self.durable, &mut self.rng, coverage);
        }

        let entries = self.durable.entries().len();
        // Favor the last entries, which are the least likely to be on all other nodes.
        let lost = if self.rng.coin() { entries.min(8) } else { entries };
        let kept = entries - self.rng.place(lost + 1);

        let before = self.durable.entries().to_vec();
        self.durable.damage(self.durable.start().index.plus(kept as u64));
        self.record_lost(&before);

        if self.has(DriverMutation::DamagedRecordKept)
            && let Some(first) = before.get(kept)
        {
            self.durable.keep_damaged(first);
        }
        true
    }

    /// Records which of the formerly durable entries are missing now.
    fn record_lost(&mut self, before: &[Entry]) {
        let is_missing = |at: &Position| !self.durable.holds(*at);
        let start = self.durable.start().index;
        let after = before.iter().map(|entry| entry.at).filter(|at| at.index > start);
        self.lost.extend(after.filter(is_missing));
    }

    /// Whether its files were damaged, and nobody has found out yet.
    pub(crate) fn is_damaged(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.is_damaged())
    }

    /// Whether its files are damaged so that nobody can start the node again.
    pub(crate) fn is_lost(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.is_lost())
    }

    /// Reopens the log. Returns what the core boots from, or `None` if the start fails.
    pub(crate) fn restart(
        &mut self,
        state: &Machine,
        may_fail: bool,
        coverage: &mut Coverage,
    ) -> Result<Option<Boot>, Violation> {
        if let Some(log) = &mut self.log {
            let before = log.is_damaged().then(|| self.durable.entries().to_vec());
            if !log.open(&mut self.durable, may_fail, &mut self.rng, coverage)? {
                return Ok(None);
            }
            self.record_lost(&before.unwrap_or_default());
        }

        if let Some(Mistake::Driver(mutation)) = self.mistake {
            self.forget(mutation, state.applied.index);
        }
        self.newest = self.durable.clone();

        let mut boot = self.durable.boot(state);
        if self.has(DriverMutation::CommittedOnRestart) {
            boot.commit = boot.last.index;
        }
        if self.has(DriverMutation::ForgottenMembers) {
            boot.configs.clear();
        }
        Ok(Some(boot))
    }

    fn has(&self, mutation: DriverMutation) -> bool {
        self.mistake == Some(Mistake::Driver(mutation))
    }

    /// Injects the bugs that lose durable state in a restart.
    fn forget(&mut self, mutation: DriverMutation, applied: Index) {
        let last = self.durable.last();
        let HardState { term, vote, boots, recovering } = &mut self.durable.hard_state;
        match mutation {
            DriverMutation::ForgottenVote => *vote = None,
            DriverMutation::VoteDamaged if *recovering => *vote = None,
            DriverMutation::DamageUnmarked => *recovering = false,
            DriverMutation::ForgottenTerm => {
                *term = last.term;
                *vote = None;
            }
            DriverMutation::ForgottenStarts => *boots = 0,
            DriverMutation::LostTail => self.durable.forget_last_entry(applied),
            _ => {}
        }
    }
}

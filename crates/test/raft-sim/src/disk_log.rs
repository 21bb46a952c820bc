//! [`DiskLog`]: a real log on a simulated disk, which has to agree with the model at every restart.
//!
//! What it is held to when a process starts:
//!
//! 1. Everything that was acknowledged is there, and of the batch that was under way a prefix.
//! 2. A crash is not damage. Where `damage` was done, the log may say that it is damaged; then it
//!    is repaired, and what is left is what it held at some earlier time, with its latest term and
//!    vote, and with the mark of one that recovers.
//! 3. Damage that the log does not report has taken nothing away: rule 1 holds.
//! 4. A log that is damaged beyond repair fails to open with the matching error, and is left
//!    unchanged: if the missing file is restored, rule 1 holds.

use raft_core::{Entries, HardState, Index, NodeId, ReadLog, Write};
use raft_storage::{Log, META_FILE, OpenError, Options, ReadError, Recovered, RepairError, repair};

use crate::coverage::{Coverage, Mark};
use crate::damage::{self, Damage};
use crate::disk::{Extent, SimDisk};
use crate::driver_mutations::DriverMutation;
use crate::fatal_damage::{self, FatalDamage};
use crate::model::Model;
use crate::rng::Rng;
use crate::scenario::Scenario;
use crate::storage::End;
use crate::violation::{Checked, Violation, check};

/// With which change to the disk a process ends that is writing: before the first one, with the
/// write, with the sync, or with some step on the way to the next segment. Two changes come before
/// that where term or vote is new.
const LAST_CHANGES: [u64; 8] = [0, 1, 1, 2, 3, 3, 4, 5];

/// The same for a process that opens its log, and for one that repairs it first.
const CHANGES_OF_AN_OPENING: u64 = 5;
const CHANGES_OF_A_REPAIR: u64 = 25;

/// How often opening the log is cut short, in a thousand times, if it may be.
const CUT_SHORT_PER_MILLE: u64 = 100;

/// How often damage cannot be repaired, in a thousand times.
const FATAL_PER_MILLE: u64 = 150;

/// Replaces [`CUT_SHORT_PER_MILLE`] if the log was damaged.
const REPAIR_CUT_SHORT_PER_MILLE: u64 = 400;

#[derive(Debug)]
pub(crate) struct DiskLog {
    disk: SimDisk,
    options: Options,
    /// None while the process is down.
    log: Option<Log<SimDisk>>,
    /// Every batch that is durable, since the log was made.
    history: Vec<Write>,
    /// The batch that was being written when the process ended.
    interrupted_batch: Vec<Write>,
    /// The last hard state that was acknowledged, and every one that was written since. They have a
    /// file of their own, which may get further than the log, and may come to nothing after all.
    hard_states: Vec<HardState>,
    /// What was written since the last batch but one was acknowledged: no later one proves it.
    fresh: Vec<Extent>,
    /// What was written when entries were last replaced by others.
    replacing: Vec<Extent>,
    /// The last entry that was written.
    last: Index,
    /// Up to here the log was found to hold what it should, and no sector of that has been written
    /// since. Nothing but damage changes a sector that is not written.
    seen: Index,
    /// What comes after this was in the last batch, which an opening writes again.
    before_last: Index,
    /// Damage was done to the files, and no process has got through since.
    is_damaged: bool,
    /// The damage that cannot be repaired, if any was done.
    fatal_damage: Option<FatalDamage>,
    /// Decides whether damage is fatal, and how.
    fatal_damage_rng: Rng,
    /// The node has refused to start, and will always do.
    is_lost: bool,
}

impl DiskLog {
    pub(crate) fn new(scenario: &Scenario, node: usize) -> Self {
        let id = NodeId::new(node as u64 + 1);
        let options = Options {
            segment_bytes: scenario.disk.segment_bytes,
            reserve_bytes: 0,
            background: false,
            ..Options::new(id, scenario.seed, "simulated")
        };
        let disk = SimDisk::new(scenario.seed ^ (id.get() << 32));
        disk.omit_syncs(
            scenario.has(DriverMutation::NoFileSync),
            scenario.has(DriverMutation::NoDirectorySync),
        );

        Self {
            disk,
            options,
            log: None,
            history: Vec::new(),
            interrupted_batch: Vec::new(),
            hard_states: vec![HardState::default()],
            fresh: Vec::new(),
            replacing: Vec::new(),
            last: Index::ZERO,
            seen: Index::ZERO,
            before_last: Index::ZERO,
            is_damaged: false,
            fatal_damage: None,
            fatal_damage_rng: Rng::new(scenario.seed, &format!("ruin {node}")),
            is_lost: false,
        }
    }

    /// Whether nobody can start this node again.
    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Whether damage was done that no start has found yet.
    pub(crate) fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    pub(crate) fn append(&mut self, batch: &[Write], coverage: &mut Coverage) -> Checked {
        let Some(log) = &mut self.log else { return Ok(()) };
        let files = self.disk.file_count();
        log.append(batch).map_err(|error| Violation {
            rule: "a sound log takes every write",
            detail: error.to_string(),
        })?;
        if self.disk.file_count() > files {
            coverage.reach(Mark::SegmentRolled);
        }

        if let Some(last) = batch.last() {
            self.hard_states.clear();
            self.hard_states.push(last.hard_state);
        }
        self.note(batch);
        self.history.extend_from_slice(batch);
        self.fresh = self.disk.take_written();
        if self.replaces(batch) {
            self.replacing.clone_from(&self.fresh);
        }
        Ok(())
    }

    /// Whether this batch writes entries in the place of others.
    fn replaces(&mut self, batch: &[Write]) -> bool {
        let mut replaces = false;
        for write in batch {
            if let (Some(first), Some(last)) =
                (write.entries.first(), write.entries.last_position())
            {
                replaces |= first.at.index <= self.last;
                self.last = last.index;
            }
        }
        replaces
    }

    /// Lowers `seen`, so that the next start verifies the entries that this batch touches.
    fn note(&mut self, batch: &[Write]) {
        let firsts = batch.iter().filter_map(|write| write.entries.first());
        let starts = batch.iter().filter_map(|write| write.reset);
        let before = firsts.map(|entry| entry.at.index.prev()).chain(starts.map(|at| at.index));
        if let Some(before) = before.min() {
            self.before_last = before;
            self.seen = self.seen.min(before);
        }
    }

    /// Forgets the entries up to `upto`, or only as many as are easily forgotten; returns where the
    /// log begins then.
    pub(crate) fn compact(&mut self, upto: Index) -> Result<Index, Violation> {
        let Some(log) = &mut self.log else { return Ok(upto) };
        let rule = "a sound log can be cut";
        log.compact(upto).map_err(|error| Violation { rule, detail: error.to_string() })?;
        Ok(log.start().index.min(upto))
    }

    /// Reads back, and compares with what should be there.
    pub(crate) fn read(&mut self, request: &ReadLog, expected: &Entries) -> Checked {
        let Some(log) = &mut self.log else { return Ok(()) };
        let rule = "what is read is what was written";
        let entries = match log.read(request.first, request.last, request.max_bytes) {
            Ok(entries) => entries,
            Err(ReadError::NotInLog { .. }) => Entries::empty(),
            Err(error) => return Err(Violation { rule, detail: error.to_string() }),
        };

        check(entries == *expected, rule, || {
            format!("{request:?} is answered with {entries:?} for {expected:?}")
        })
    }

    /// The process ends while it writes `batch`: any prefix of it may become durable.
    pub(crate) fn stop(&mut self, batch: Vec<Write>, end: End, rng: &mut Rng) {
        if let Some(log) = &mut self.log
            && !batch.is_empty()
        {
            self.disk.stop_after(rng.pick(&LAST_CHANGES));
            // The process crashes before it can act on the result.
            let _ = log.append(&batch);
        }

        self.note(&batch);
        self.interrupted_batch = batch;
        self.end_process(end, rng);
    }

    fn end_process(&mut self, end: End, rng: &mut Rng) {
        self.log = None;
        self.fresh.append(&mut self.disk.take_written());
        if end == End::PowerLoss {
            self.disk.lose_power(rng);
        }
        self.disk.restart();
    }

    /// Damages the files while no process runs. Returns whether there was anything to damage.
    ///
    /// The witness of a recovering node is spared, because it may hold the only record of the
    /// recovery. Damage does not accumulate between starts, because a log and a witness that are
    /// both damaged cannot be repaired.
    pub(crate) fn damage(
        &mut self,
        durable: &Model,
        rng: &mut Rng,
        coverage: &mut Coverage,
    ) -> bool {
        if self.is_damaged {
            return false;
        }

        let may_hit_copy = !durable.hard_state.recovering;
        if self.fatal_damage_rng.chance(FATAL_PER_MILLE) {
            let rng = &mut self.fatal_damage_rng;
            self.fatal_damage = fatal_damage::strike(&self.disk, &self.fresh, may_hit_copy, rng);
        }
        let mark = match &self.fatal_damage {
            Some(fatal_damage) => Some(fatal_damage.mark()),
            None => damage::strike(&self.disk, &self.fresh, &self.replacing, may_hit_copy, rng)
                .map(Damage::mark),
        };

        if let Some(mark) = mark {
            coverage.reach(mark);
            self.is_damaged = true;
            self.seen = Index::ZERO;
        }
        mark.is_some()
    }

    /// Opens the log and updates `durable` to its contents. Returns false if the start fails.
    pub(crate) fn open(
        &mut self,
        durable: &mut Model,
        may_fail: bool,
        rng: &mut Rng,
        coverage: &mut Coverage,
    ) -> Result<bool, Violation> {
        if let Some(fatal_damage) = self.fatal_damage.take()
            && self.is_refused(fatal_damage)?
        {
            coverage.reach(Mark::StartRefused);
            return Ok(false);
        }

        let (often, changes) = if self.is_damaged {
            (REPAIR_CUT_SHORT_PER_MILLE, CHANGES_OF_A_REPAIR)
        } else {
            (CUT_SHORT_PER_MILLE, CHANGES_OF_AN_OPENING)
        };
        let is_cut_short = may_fail && rng.chance(often);
        if is_cut_short {
            self.disk.stop_after(rng.below(changes));
        }

        match self.open_sound() {
            Err(_) if is_cut_short => {
                let is_repair = self.is_damaged;
                coverage.reach(if is_repair {
                    Mark::RepairCutShort
                } else {
                    Mark::RestartCutShort
                });
                let end = if rng.coin() { End::PowerLoss } else { End::Kill };
                self.end_process(end, rng);
                Ok(false)
            }
            Err(detail) => Err(Violation { rule: "a log opens after every crash", detail }),
            Ok((log, recovered)) => {
                self.disk.restart();
                self.log = Some(log);
                self.settle(durable, &recovered, coverage)?;
                self.is_damaged = false;
                Ok(true)
            }
        }
    }

    /// Checks rule 4, and returns whether the start fails. A log that reports no damage may start,
    /// and `settle` then checks that nothing is lost.
    fn is_refused(&mut self, fatal_damage: FatalDamage) -> Result<bool, Violation> {
        let before = self.disk.content();
        let refusal = match Log::open(self.disk.clone(), &self.options) {
            Ok((_, recovered)) if recovered.damage.is_none() => return Ok(false),
            Ok((log, _)) => {
                drop(log);
                repair(&self.disk, &self.options).map(drop)
            }
            Err(error) => Err(RepairError::Open(error)),
        };

        let is_right = match (&refusal, &fatal_damage) {
            (Err(RepairError::Open(error)), FatalDamage::Meta { .. }) => {
                matches!(error, OpenError::DamagedMeta { .. } | OpenError::MissingMeta { .. })
            }
            (Err(RepairError::HardStateLost { .. }), FatalDamage::LogAndHardStateCopy) => true,
            _ => false,
        };
        let rule = "a log that cannot be repaired is refused, and left as it is";
        let after = self.disk.content();
        check(is_right && before == after, rule, || {
            format!("{fatal_damage:?} leads to {refusal:?}")
        })?;

        match fatal_damage {
            FatalDamage::Meta { copy } => {
                self.disk.put(META_FILE, copy);
                self.is_damaged = false;
            }
            FatalDamage::LogAndHardStateCopy => self.is_lost = true,
        }
        Ok(true)
    }

    /// Opens the log; one that is damaged, and may be, is repaired first.
    fn open_sound(&self) -> Result<(Log<SimDisk>, Recovered), String> {
        let open =
            || Log::open(self.disk.clone(), &self.options).map_err(|error| error.to_string());
        let (log, recovered) = open()?;
        if !self.is_damaged || recovered.damage.is_none() {
            return Ok((log, recovered));
        }

        // The repair needs the lock that the open log holds.
        drop(log);
        repair(&self.disk, &self.options).map_err(|error| error.to_string())?;
        open()
    }

    /// Checks the recovered log against rules 1 to 3, and updates `durable` to match.
    fn settle(
        &mut self,
        durable: &mut Model,
        recovered: &Recovered,
        coverage: &mut Coverage,
    ) -> Checked {
        check(recovered.damage.is_none(), "a crash is not damage", || format!("{recovered:?}"))?;
        if recovered.torn.is_some() {
            coverage.reach(Mark::TornWrite);
        }

        let entries = self.entries(recovered)?;
        let interrupted_batch = std::mem::take(&mut self.interrupted_batch);
        self.hard_states.extend(interrupted_batch.iter().map(|write| write.hard_state));
        let is_known = self.knows(recovered.hard_state);

        // Apply the interrupted batch write by write, until the model matches the log.
        let mut survivors = interrupted_batch.into_iter();
        while !is_known || !is_same_log(durable, recovered, &entries, self.seen) {
            let Some(write) = survivors.next() else {
                return self.settle_for_less(durable, recovered, &entries, coverage);
            };
            durable.apply(&write)?;
            self.history.push(write);
            coverage.reach(Mark::UntoldWriteSurvived);
        }

        durable.hard_state = recovered.hard_state;
        self.seen = recovered.last.index.min(self.before_last);
        Ok(())
    }

    /// Checks rule 2 for a log that lacks acknowledged writes, and rewinds `durable` to match.
    fn settle_for_less(
        &mut self,
        durable: &mut Model,
        recovered: &Recovered,
        entries: &Entries,
        coverage: &mut Coverage,
    ) -> Checked {
        let is_excused = self.is_damaged && recovered.hard_state.recovering;
        let left = self.writes_left(recovered, entries)?;
        let is_known = self.knows(recovered.hard_state);
        let Some(left) = left.filter(|_| is_excused && is_known) else {
            return Err(Violation {
                rule: "what was acknowledged survives, and nothing that was never written",
                detail: format!("{recovered:?} for a log that ended at {}", durable.last()),
            });
        };

        coverage.reach(Mark::LogRepaired);
        self.history.truncate(left);
        *durable = Model::default();
        self.history.iter().try_for_each(|write| durable.apply(write))?;
        durable.compact(recovered.start.index);
        durable.commit = recovered.commit;
        durable.hard_state = recovered.hard_state;
        Ok(())
    }

    /// Returns the length of the longest prefix of `history` that yields the recovered log.
    fn writes_left(
        &self,
        recovered: &Recovered,
        entries: &Entries,
    ) -> Result<Option<usize>, Violation> {
        let mut model = Model::default();
        let mut left = is_rest(&model, recovered, entries).then_some(0);
        for (count, write) in (1..).zip(&self.history) {
            model.apply(write)?;
            if is_rest(&model, recovered, entries) {
                left = Some(count);
            }
        }
        Ok(left)
    }

    /// Returns whether `found` is one of `hard_states`. The `recovering` flag is compared
    /// separately, because the log and the witness may disagree on it.
    fn knows(&self, found: HardState) -> bool {
        let is_same =
            |known: &HardState| HardState { recovering: found.recovering, ..*known } == found;
        let mut told = self.hard_states.iter().map(|known| known.recovering);
        let may_recover =
            self.is_damaged && found.recovering || told.any(|told| told == found.recovering);
        may_recover && self.hard_states.iter().any(is_same)
    }

    /// The entries after those that were `seen`.
    fn entries(&mut self, recovered: &Recovered) -> Result<Entries, Violation> {
        let Some(log) = &mut self.log else { return Ok(Entries::empty()) };
        let first = recovered.start.index.max(self.seen).next();
        if first > recovered.last.index {
            return Ok(Entries::empty());
        }
        log.read(first, recovered.last.index, usize::MAX).map_err(|error| Violation {
            rule: "what was recovered can be read",
            detail: error.to_string(),
        })
    }
}

/// Whether the log holds what the model does, where `entries` are those that were not seen before;
/// what was cut off may be there still.
fn is_same_log(model: &Model, recovered: &Recovered, entries: &Entries, seen: Index) -> bool {
    let start = model.start().index;
    let first = entries.iter().position(|entry| entry.at.index > start);
    model.commit == recovered.commit
        && model.last() == recovered.last
        && recovered.start.index <= start
        && model.entries_after(start.max(seen)) == &entries[first.unwrap_or(entries.len())..]
}

/// Like [`is_same_log`], for a model that was never compacted.
fn is_rest(model: &Model, recovered: &Recovered, entries: &Entries) -> bool {
    let start = recovered.start;
    model.commit.max(start.index) == recovered.commit
        && model.last() == recovered.last
        && model.position(start.index) == Some(start)
        && model.entries_after(start.index) == &entries[..]
}

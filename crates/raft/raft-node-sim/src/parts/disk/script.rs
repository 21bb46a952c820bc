//! Scripted faults, for the tests of `raft-storage` and `kv-store`. Not a stable API.
//!
//! A simulation draws its faults from a seed. These tests enumerate them instead: they count the
//! changes of a run, repeat it with a fault at each one, and try the states that a power loss can
//! leave. A scripted disk therefore records every operation, and counts space in bytes.
//!
//! A *change* is a write, a new length, a change of names, or a sync. Changes and reads are
//! numbered from 0.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{MutexGuard, PoisonError};

use super::{DiskState, Feedback, File, SECTOR_BYTES, SimDisk, set_name};

/// What a write does when the disk is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum WhenFull {
    /// The write fails without effect if the file would grow. Every file takes at least one sector.
    #[default]
    Fails,
    /// Likewise, but overwriting also needs space until it is done. The sectors that fit are
    /// written.
    CopiesOnWrite,
    /// The write fails if the file grows, and takes effect all the same. Empty files take no space.
    WritesAnyway,
}

#[derive(Clone, Default)]
pub(super) struct Script {
    history: Vec<String>,
    changes: usize,
    reads: usize,
    read_bytes: usize,
    written_bytes: usize,

    power_fails_at: Option<usize>,
    /// The number of a change that fails, and whether the change takes effect all the same.
    change_fails_at: Option<(usize, bool)>,
    read_fails_at: Option<usize>,
    /// The prefix and suffix that select the next operation to fail, by its line in the history.
    next_to_fail: Option<(&'static str, &'static str)>,

    when_full: WhenFull,
    capacity_bytes: Option<usize>,
    reports_capacity: bool,
    preallocates: bool,
    /// The files and sectors that were preallocated and never written.
    preallocated: BTreeSet<(usize, usize)>,
}

/// The contents of a file at its last sync, and its edits since.
#[derive(Clone)]
pub(super) struct Journal {
    durable: Vec<u8>,
    edits: Vec<Edit>,
}

/// What a power loss keeps or loses atomically.
#[derive(Clone)]
enum Edit {
    Length(usize),
    /// Lies within one sector.
    Write {
        start: usize,
        bytes: Vec<u8>,
    },
}

impl Edit {
    fn sector(&self) -> Option<usize> {
        match self {
            Self::Length(_) => None,
            Self::Write { start, .. } => Some(start / SECTOR_BYTES),
        }
    }
}

impl File {
    /// Adds an edit to the journal. Must be called before the edit is made.
    fn record(&mut self, edit: Edit) {
        let begin = || Journal { durable: self.bytes.clone(), edits: Vec::new() };
        self.journal.get_or_insert_with(begin).edits.push(edit);
    }

    /// Returns the file after a power loss that keeps the selected edits.
    fn surviving(&self, mut keeps: impl FnMut(&Edit) -> bool) -> Self {
        let Some(journal) = &self.journal else { return self.clone() };
        let mut file = Self { bytes: journal.durable.clone(), ..Self::default() };
        for edit in journal.edits.iter().filter(|edit| keeps(edit)) {
            match edit {
                Edit::Length(len) => file.set_len(*len),
                Edit::Write { start, bytes } => file.write(bytes, *start),
            }
        }
        file.sync();
        file
    }
}

fn failed() -> io::Error {
    io::Error::other("the disk failed")
}

impl Script {
    /// Counts a change. After an error, the change must not take effect.
    pub(super) fn change(&mut self, operation: String) -> io::Result<Feedback> {
        let nth = self.changes;
        self.changes += 1;

        let matches = |(start, end): &mut (&str, &str)| {
            operation.starts_with(*start) && operation.ends_with(*end)
        };
        let is_next_to_fail = self.next_to_fail.take_if(matches).is_some();
        let is_sync = operation.starts_with("sync");
        self.history.push(operation);

        let takes_effect = match (self.power_fails_at, self.change_fails_at) {
            _ if is_next_to_fail => false,
            (Some(at), _) if nth >= at => nth == at,
            (_, Some((at, takes_effect))) if nth == at => takes_effect,
            _ => return Ok(Feedback::Success),
        };
        if takes_effect && !is_sync { Ok(Feedback::Failure) } else { Err(failed()) }
    }

    pub(super) fn read(&mut self, bytes: usize) -> io::Result<()> {
        let fails = self.read_fails_at == Some(self.reads);
        self.reads += 1;
        self.read_bytes += bytes;
        if fails { Err(failed()) } else { Ok(()) }
    }
}

impl DiskState {
    fn script(&mut self) -> &mut Script {
        self.script.as_mut().expect("the disk was created by `SimDisk::scripted`")
    }

    /// Returns the space that a file of this length takes.
    fn space_for(&self, len: usize) -> usize {
        let is_exact =
            self.script.as_ref().is_some_and(|it| it.when_full == WhenFull::WritesAnyway);
        if is_exact { len } else { len.max(SECTOR_BYTES) }
    }

    fn used_bytes(&self) -> usize {
        self.names.values().map(|file| self.space_for(self.files[*file].bytes.len())).sum()
    }

    fn check_space(&self, more_bytes: usize) -> io::Result<()> {
        let capacity = self.script.as_ref().and_then(|script| script.capacity_bytes);
        let is_full = capacity.is_some_and(|capacity| self.used_bytes() + more_bytes > capacity);
        if is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    pub(super) fn check_space_for_new_file(&self) -> io::Result<()> {
        match self.space_for(0) {
            0 => Ok(()),
            bytes => self.check_space(bytes),
        }
    }

    /// Returns the additional space that a file needs to reach this length.
    fn growth(&self, file: usize, len: usize) -> usize {
        len.saturating_sub(self.space_for(self.files[file].bytes.len()))
    }

    pub(super) fn reported_free_bytes(&self) -> Option<u64> {
        let capacity = self.script.as_ref().filter(|it| it.reports_capacity)?.capacity_bytes?;
        Some(capacity.saturating_sub(self.used_bytes()) as u64)
    }

    pub(super) fn write_scripted(&mut self, file: usize, all: &[u8], at: usize) -> io::Result<()> {
        let report = self.change_file("write", file)?;
        let Script { when_full, capacity_bytes, .. } = *self.script();

        // A copy-on-write disk writes only as many whole sectors as are free.
        let bytes = match capacity_bytes {
            Some(capacity) if when_full == WhenFull::CopiesOnWrite => {
                let free = capacity.saturating_sub(self.used_bytes());
                &all[..all.len().min(free - free % SECTOR_BYTES)]
            }
            _ => all,
        };

        let end = at + bytes.len();
        let growth = self.growth(file, end);
        let space = self.check_space(growth);
        if space.is_err() && when_full != WhenFull::WritesAnyway {
            return space;
        }

        // Each sector is an edit of its own, because a power loss can tear the write.
        for sector in at / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES) {
            let start = at.max(sector * SECTOR_BYTES);
            let part = &bytes[start - at..end.min((sector + 1) * SECTOR_BYTES) - at];
            self.files[file].record(Edit::Write { start, bytes: part.to_vec() });
            self.script().preallocated.remove(&(file, sector));
        }
        self.files[file].write(bytes, at);
        self.script().written_bytes += bytes.len();

        if bytes.len() < all.len() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        report.into_result()?;
        if growth > 0 { space } else { Ok(()) }
    }

    pub(super) fn set_len(&mut self, file: usize, len: usize) {
        if self.script.is_some() {
            self.files[file].record(Edit::Length(len));
        }
        self.files[file].set_len(len);
    }

    pub(super) fn preallocate(&mut self, file: usize, len: usize) -> io::Result<()> {
        if !self.script.as_ref().is_some_and(|script| script.preallocates) {
            return Ok(());
        }

        let report = self.change_file("reserve", file)?;
        self.check_space(self.growth(file, len))?;

        let old_len = self.files[file].bytes.len();
        let sectors = old_len / SECTOR_BYTES..len / SECTOR_BYTES;
        self.script().preallocated.extend(sectors.map(|sector| (file, sector)));
        self.set_len(file, len.max(old_len));
        report.into_result()
    }
}

#[doc(hidden)]
impl SimDisk {
    /// Creates a disk with these durable files. The methods below need such a disk.
    pub fn scripted(when_full: WhenFull, content: BTreeMap<String, Vec<u8>>) -> Self {
        // A disk that continues another one must not repeat its unique numbers.
        let disk = Self::new(0x5eed_0000 + content.values().map(|it| it.len() as u64).sum::<u64>());
        disk.state().script = Some(Script { when_full, ..Script::default() });
        for (name, bytes) in content {
            disk.put(&name, bytes);
        }
        disk
    }

    /// Returns an independent, unlocked copy: what a killed process leaves.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self::of(DiskState { is_locked: false, ..self.state().clone() })
    }

    pub fn changes(&self) -> usize {
        self.state().script().changes
    }

    pub fn reads(&self) -> usize {
        self.state().script().reads
    }

    pub fn read_bytes(&self) -> usize {
        self.state().script().read_bytes
    }

    pub fn written_bytes(&self) -> usize {
        self.state().script().written_bytes
    }

    pub fn used_bytes(&self) -> usize {
        self.state().used_bytes()
    }

    /// Returns the changes since the last call, as in `sync 00000001.raft`.
    pub fn take_history(&self) -> Vec<String> {
        std::mem::take(&mut self.state().script().history)
    }

    pub fn bytes(&self, name: &str) -> Vec<u8> {
        let state = self.state();
        state.files[state.names[name]].bytes.clone()
    }

    /// Like [`SimDisk::tamper`], by name.
    pub fn corrupt(&self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let file = self.state().names[name];
        self.tamper(file, change);
    }

    /// This change and all later ones fail. The first takes effect, unless it is a sync.
    pub fn fail_power_at(&self, change: usize) {
        self.state().script().power_fails_at = Some(change);
    }

    /// Only this change fails. A failed sync never takes effect.
    pub fn fail_once_at(&self, change: usize, takes_effect: bool) {
        self.state().script().change_fails_at = Some((change, takes_effect));
    }

    pub fn fail_read_at(&self, read: usize) {
        self.state().script().read_fails_at = Some(read);
    }

    /// The next `"write"` or `"sync"` of a file with this suffix fails without effect.
    pub fn fail_next(&self, operation: &'static str, suffix: &'static str) {
        self.state().script().next_to_fail = Some((operation, suffix));
    }

    /// Blocks all syncs of files until the guard is dropped.
    pub fn hold_syncs(&self) -> MutexGuard<'_, ()> {
        self.sync_gate.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets the files grow by this much, or removes the limit. Only a failed write reveals it.
    pub fn set_quota(&self, more_bytes: Option<usize>) {
        self.set_capacity(more_bytes.map(|more| self.used_bytes() + more), false);
    }

    /// Limits the size of all files together, and says whether `free_bytes` reports the limit.
    pub fn set_capacity(&self, bytes: Option<usize>, is_reported: bool) {
        let mut state = self.state();
        state.script().capacity_bytes = bytes;
        state.script().reports_capacity = is_reported;
    }

    pub fn copy_on_write(&self) {
        self.state().script().when_full = WhenFull::CopiesOnWrite;
    }

    /// Lets `allocate` extend a file without writing to it.
    pub fn enable_preallocation(&self) {
        self.state().script().preallocates = true;
    }

    /// Counts the sectors that were preallocated and never written, in files with this suffix.
    pub fn preallocated_sectors(&self, suffix: &str) -> usize {
        let files: BTreeSet<usize> = self.files(suffix).into_iter().map(|(_, it)| it).collect();
        self.state().script().preallocated.iter().filter(|(file, _)| files.contains(file)).count()
    }

    /// Returns the file and the number of each sector that was written and not synced.
    pub fn unsynced(&self) -> BTreeSet<(usize, usize)> {
        let mut sectors = BTreeSet::new();
        for (number, file) in self.state().files.iter().enumerate() {
            let edits = file.journal.iter().flat_map(|journal| &journal.edits);
            sectors.extend(edits.filter_map(Edit::sector).map(|sector| (number, sector)));
        }
        sectors
    }

    pub fn unsynced_names(&self) -> usize {
        self.state().unsynced_names.len()
    }

    /// Returns the disk after a power loss that keeps the first `names` unsynced changes of names,
    /// and the sectors that `keeps` selects by their index in [`SimDisk::unsynced`].
    #[must_use]
    pub fn crash(&self, mut keeps: impl FnMut(usize) -> bool, names: usize) -> Self {
        let unsynced = self.unsynced().into_iter().enumerate();
        let kept: BTreeSet<_> = unsynced.filter(|(nth, _)| keeps(*nth)).map(|(_, it)| it).collect();

        let mut state = DiskState { is_locked: false, ..self.state().clone() };
        let files = state.files.iter_mut().enumerate();
        for (number, file) in files.filter(|(_, file)| file.journal.is_some()) {
            let is_kept = |sector| kept.contains(&(number, sector));
            *file = file.surviving(|edit| edit.sector().is_some_and(is_kept));
        }
        state.restore_names(names.min(state.unsynced_names.len()));

        let script = state.script();
        script.power_fails_at = None;
        script.change_fails_at = None;
        script.read_fails_at = None;
        script.history.clear();
        Self::of(state)
    }

    /// Returns the files after a power loss that may reorder everything. `keeps` is asked about
    /// each unsynced change of names, each new length, and each sector of each write.
    pub fn after_power_loss(&self, mut keeps: impl FnMut() -> bool) -> BTreeMap<String, Vec<u8>> {
        let state = self.state();

        // Revert to the durable directory, then redo the changes that survive.
        let mut names = state.names.clone();
        for change in state.unsynced_names.iter().rev().flatten() {
            set_name(&mut names, &change.name, change.old);
        }
        for change in state.unsynced_names.iter().filter(|_| keeps()).flatten() {
            set_name(&mut names, &change.name, change.new);
        }

        let files = names.into_iter();
        files.map(|(name, file)| (name, state.files[file].surviving(|_| keeps()).bytes)).collect()
    }
}

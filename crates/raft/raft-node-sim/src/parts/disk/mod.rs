//! [`SimDisk`]: an in-memory directory that may lose unsynced data, sector by sector.
//!
//! It keeps the previous contents of every unsynced sector. A sync discards them; a power loss
//! reverts randomly chosen sectors to them.

mod script;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use raft_storage::{Access, Disk, DiskFile};

#[doc(hidden)]
pub use self::script::WhenFull;
use self::script::{Journal, Script};
use super::rng::Rng;

/// The unit that a power loss keeps or loses atomically.
pub const SECTOR_BYTES: usize = 512;

/// The unit of allocation on a disk that tracks its block usage.
const BLOCK_BYTES: usize = 4096;

/// A range of sectors in a file, which is identified by its number.
pub type Extent = (usize, Range<usize>);

/// The directory: maps each name to the number of its file.
type Names = BTreeMap<String, usize>;

/// A simulated disk. Clones refer to the same disk.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<DiskState>>,
    /// Syncs of files wait while this is locked.
    sync_gate: Arc<Mutex<()>>,
}

#[derive(Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct DiskState {
    files: Vec<File>,
    names: Names,
    /// The changes of names since the last sync of the directory. Each inner list is atomic.
    unsynced_names: Vec<Vec<NameChange>>,
    is_locked: bool,
    /// The last unique number that was issued. It distinguishes the logs created on this disk.
    next_number: u64,
    /// The sectors written with non-zero data since the last [`SimDisk::take_written`].
    written: Vec<Extent>,
    /// The number of changes until the process crashes, if a crash is planned.
    changes_left: Option<u64>,
    /// Injected bugs: syncs of files, or of directories, report success but do nothing.
    omits_files: bool,
    omits_directories: bool,
    /// The capacity in blocks, if the disk tracks its block usage.
    blocks: Option<usize>,
    reports_free_space: bool,
    script: Option<Script>,
}

#[derive(Clone)]
struct NameChange {
    name: String,
    old: Option<usize>,
    new: Option<usize>,
}

/// Points a name at a file, or removes the name. Returns the file that had the name before.
fn set_name(names: &mut Names, name: &str, file: Option<usize>) -> Option<usize> {
    match file {
        Some(file) => names.insert(name.into(), file),
        None => names.remove(name),
    }
}

#[derive(Clone, Default)]
struct File {
    bytes: Vec<u8>,
    synced_len: usize,
    /// The durable contents of the sectors that were overwritten since the last sync. Sectors
    /// beyond `synced_len` had no contents, and are not listed.
    past: BTreeMap<usize, [u8; SECTOR_BYTES]>,
    /// The allocated blocks, if the disk tracks its block usage.
    blocks: BTreeSet<usize>,
    /// Each open handle holds a clone, so the reference count shows whether the file is open.
    handles: Arc<()>,
    /// Only on a scripted disk, while something is unsynced.
    journal: Option<Journal>,
}

impl File {
    fn write(&mut self, bytes: &[u8], start: usize) {
        let end = start + bytes.len();
        if self.bytes.len() < end {
            self.bytes.resize(end, 0);
        }

        // Remember the durable contents of each sector before its first overwrite.
        let synced_sectors = self.synced_len.div_ceil(SECTOR_BYTES);
        for sector in start / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES).min(synced_sectors) {
            let held = &self.bytes[sector * SECTOR_BYTES..];
            let held = &held[..held.len().min(SECTOR_BYTES)];
            self.past.entry(sector).or_insert_with(|| {
                let mut past = [0; SECTOR_BYTES];
                past[..held.len()].copy_from_slice(held);
                past
            });
        }

        self.bytes[start..end].copy_from_slice(bytes);
    }

    /// Extends the file without allocating blocks, or truncates the file durably.
    fn set_len(&mut self, len: usize) {
        self.bytes.resize(len, 0);
        self.synced_len = self.synced_len.min(len);
        self.past.retain(|sector, _| sector * SECTOR_BYTES < len);
        self.blocks.retain(|block| block * BLOCK_BYTES < len);
    }

    fn sync(&mut self) {
        self.past.clear();
        self.journal = None;
        self.synced_len = self.bytes.len();
    }

    /// Some of what was not synced is lost, and the rest is durable from now on.
    fn lose_power(&mut self, rng: &mut Rng) {
        // An overwritten sector may revert to its durable contents.
        for (sector, past) in std::mem::take(&mut self.past) {
            let start = sector * SECTOR_BYTES;
            let end = self.bytes.len().min(start + SECTOR_BYTES);
            if rng.coin() {
                self.bytes[start..end].copy_from_slice(&past[..end - start]);
            }
        }

        // An appended sector may be lost. The file ends with the last sector that survives.
        let mut len = self.synced_len;
        for sector in len.div_ceil(SECTOR_BYTES)..self.bytes.len().div_ceil(SECTOR_BYTES) {
            let start = sector * SECTOR_BYTES;
            let end = self.bytes.len().min(start + SECTOR_BYTES);
            if rng.coin() {
                self.bytes[start..end].fill(0);
            } else {
                len = end;
            }
        }
        self.set_len(len);
        self.synced_len = len;
    }
}

/// What the process learns about a change that takes effect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Feedback {
    Success,
    /// The call fails all the same, as when the process crashes before the call returns.
    Failure,
}

impl Feedback {
    fn into_result(self) -> io::Result<()> {
        match self {
            Self::Success => Ok(()),
            Self::Failure => Err(process_crashed()),
        }
    }
}

impl DiskState {
    /// Counts a change. After an error, the change must not take effect.
    fn change(&mut self, describe: impl FnOnce(&Names) -> String) -> io::Result<Feedback> {
        if let Some(script) = &mut self.script {
            return script.change(describe(&self.names));
        }

        match &mut self.changes_left {
            None => Ok(Feedback::Success),
            Some(0) => Err(process_crashed()),
            Some(left) => {
                *left -= 1;
                Ok(if *left > 0 { Feedback::Success } else { Feedback::Failure })
            }
        }
    }

    fn change_file(&mut self, verb: &str, file: usize) -> io::Result<Feedback> {
        self.change(|names| {
            let name = names.iter().find(|(_, named)| **named == file);
            format!("{verb} {}", name.map_or("?", |(name, _)| name))
        })
    }

    /// Atomically points each of these names at a file, or removes the name.
    fn change_names(&mut self, verb: &str, changes: &[(&str, Option<usize>)]) -> io::Result<()> {
        let describe = |_: &Names| changes.iter().fold(verb.to_owned(), |all, it| all + " " + it.0);
        let report = self.change(describe)?;

        let changes = changes.iter().map(|&(name, new)| NameChange {
            name: name.into(),
            old: set_name(&mut self.names, name, new),
            new,
        });
        self.unsynced_names.push(changes.collect());
        report.into_result()
    }

    /// Reverts the unsynced directory changes, except for the first `kept`.
    fn restore_names(&mut self, kept: usize) {
        for lost in self.unsynced_names.drain(kept..).rev().flatten() {
            set_name(&mut self.names, &lost.name, lost.old);
        }
        self.unsynced_names.clear();
    }

    /// Frees the memory of files that are closed and durably removed. Only disks that track their
    /// block usage need this, because their files are large and short-lived.
    fn free_removed_files(&mut self) {
        if self.blocks.is_none() || !self.unsynced_names.is_empty() {
            return;
        }

        let named: BTreeSet<usize> = self.names.values().copied().collect();
        for (number, file) in self.files.iter_mut().enumerate() {
            let is_closed = Arc::strong_count(&file.handles) == 1;
            if is_closed && !named.contains(&number) {
                *file = File::default();
            }
        }
    }

    /// Returns the number of blocks that the files in the directory occupy.
    fn used_blocks(&self) -> usize {
        self.names.values().map(|file| self.files[*file].blocks.len()).sum()
    }

    /// Returns the blocks that a file lacks for this byte range, or an error if they do not fit.
    fn check_blocks(&self, file: usize, bytes: Range<usize>) -> io::Result<Vec<usize>> {
        let Some(all) = self.blocks else { return Ok(Vec::new()) };

        let wanted = bytes.start / BLOCK_BYTES..bytes.end.div_ceil(BLOCK_BYTES);
        let held = &self.files[file].blocks;
        let new: Vec<usize> = wanted.filter(|block| !held.contains(block)).collect();
        if !new.is_empty() && self.used_blocks() + new.len() > all {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(new)
    }

    fn find(&self, name: &str) -> io::Result<usize> {
        self.names.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

fn process_crashed() -> io::Error {
    io::Error::other("the process has ended")
}

impl SimDisk {
    /// Creates an empty disk. `number` distinguishes its logs from those of other disks.
    pub fn new(number: u64) -> Self {
        Self::of(DiskState { next_number: number, ..DiskState::default() })
    }

    fn of(state: DiskState) -> Self {
        Self { state: Arc::new(Mutex::new(state)), sync_gate: Arc::default() }
    }

    /// Creates a disk that tracks its block usage.
    pub fn counting(number: u64) -> Self {
        let disk = Self::new(number);
        disk.set_room(None);
        disk
    }

    /// Like [`counting`](Self::counting), but the disk also reports its free space.
    pub fn reporting(number: u64) -> Self {
        let disk = Self::counting(number);
        disk.state().reports_free_space = true;
        disk
    }

    /// Sets the free space in bytes, or removes the limit.
    pub fn set_room(&self, more_bytes: Option<usize>) {
        let mut state = self.state();
        let more = more_bytes.map(|more| state.used_blocks() + more / BLOCK_BYTES);
        state.blocks = Some(more.unwrap_or(usize::MAX));
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Injects a bug: syncs of files or directories report success but do nothing.
    pub fn omit_syncs(&self, files: bool, directories: bool) {
        let mut state = self.state();
        state.omits_files = files;
        state.omits_directories = directories;
    }

    /// Crashes the process at its `changes`th change from now. That change is made but not synced.
    pub fn stop_after(&self, changes: u64) {
        self.state().changes_left = Some(changes);
    }

    /// Simulates a process exit: all locks are released, and a new process may start.
    pub fn restart(&self) {
        let mut state = self.state();
        state.is_locked = false;
        state.changes_left = None;
    }

    /// Simulates a power loss: each unsynced sector keeps its old or its new contents, and a random
    /// number of the unsynced directory changes survives.
    pub fn lose_power(&self, rng: &mut Rng) {
        let mut state = self.state();
        for file in &mut state.files {
            file.lose_power(rng);
        }
        let kept = rng.place(state.unsynced_names.len() + 1);
        state.restore_names(kept);
    }

    /// Returns the number of files.
    pub fn file_count(&self) -> usize {
        self.state().names.len()
    }

    /// Returns the sectors written with non-zero data since the last call.
    pub fn take_written(&self) -> Vec<Extent> {
        std::mem::take(&mut self.state().written)
    }

    /// Returns the names and numbers of the files with this suffix.
    pub fn files(&self, end: &str) -> Vec<(String, usize)> {
        let state = self.state();
        let files = state.names.iter().filter(|(name, _)| name.ends_with(end));
        files.map(|(name, file)| (name.clone(), *file)).collect()
    }

    /// Corrupts a file: changes both its current and its durable contents, bypassing the process.
    pub fn tamper<T>(&self, file: usize, change: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let file = &mut self.state().files[file];
        let changed = change(&mut file.bytes);
        file.sync();
        changed
    }

    /// Inspects the contents of a file.
    pub fn look<T>(&self, file: usize, at: impl FnOnce(&[u8]) -> T) -> T {
        at(&self.state().files[file].bytes)
    }

    /// Returns the names and contents of all files.
    pub fn content(&self) -> BTreeMap<String, Vec<u8>> {
        let state = self.state();
        let files = state.names.iter();
        files.map(|(name, file)| (name.clone(), state.files[*file].bytes.clone())).collect()
    }

    /// Durably creates a file from outside the process.
    pub fn put(&self, name: &str, bytes: Vec<u8>) {
        self.lose(name);
        let state = &mut *self.state();
        let synced_len = bytes.len();
        state.names.insert(name.into(), state.files.len());
        state.files.push(File { bytes, synced_len, ..File::default() });
    }

    /// Durably removes a file from outside the process.
    pub fn lose(&self, name: &str) {
        let state = &mut *self.state();
        state.names.remove(name);
        for change in &mut state.unsynced_names {
            change.retain(|change| change.name != name);
        }
    }
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimDisk")
    }
}

/// A lock that keeps others from opening the log until it is dropped.
#[derive(Debug)]
pub struct SimLock(SimDisk);

impl Drop for SimLock {
    fn drop(&mut self) {
        self.0.state().is_locked = false;
    }
}

impl Disk for SimDisk {
    type File = SimFile;
    type Lock = SimLock;

    fn directory(&self) -> String {
        "data".into()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.state().names.keys().cloned().collect())
    }

    fn open(&self, name: &str, _: Access) -> io::Result<SimFile> {
        let state = self.state();
        let file = state.find(name)?;
        Ok(SimFile { disk: self.clone(), file, _handle: Arc::clone(&state.files[file].handles) })
    }

    fn create(&self, name: &str) -> io::Result<SimFile> {
        let mut state = self.state();
        state.check_space_for_new_file()?;

        let file = state.files.len();
        state.files.push(File::default());
        state.change_names("create", &[(name, Some(file))])?;
        Ok(SimFile { disk: self.clone(), file, _handle: Arc::clone(&state.files[file].handles) })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state();
        let file = state.find(from)?;
        state.change_names("rename", &[(from, None), (to, Some(file))])
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.state();
        state.find(name)?;
        state.change_names("remove", &[(name, None)])
    }

    fn sync_directory(&self) -> io::Result<()> {
        let mut state = self.state();
        let report = state.change(|_| "sync directory".into())?;
        if !state.omits_directories {
            state.unsynced_names.clear();
        }
        state.free_removed_files();
        report.into_result()
    }

    fn lock(&self, _: &str) -> io::Result<SimLock> {
        let mut state = self.state();
        if std::mem::replace(&mut state.is_locked, true) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(SimLock(self.clone()))
    }

    fn unique_number(&self) -> u64 {
        let mut state = self.state();
        state.next_number += 1;
        state.next_number
    }

    fn free_bytes(&self) -> Option<u64> {
        let state = self.state();
        let Some(all) = state.blocks.filter(|_| state.reports_free_space) else {
            return state.reported_free_bytes();
        };
        Some(all.saturating_sub(state.used_blocks()).saturating_mul(BLOCK_BYTES) as u64)
    }
}

/// A file of a [`SimDisk`].
#[derive(Clone, Debug)]
pub struct SimFile {
    disk: SimDisk,
    file: usize,
    /// Keeps a removed file readable.
    _handle: Arc<()>,
}

impl SimFile {
    /// Truncates the file, or extends it without allocating blocks.
    ///
    /// # Errors
    ///
    /// If the process has crashed.
    pub fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        let report = state.change_file("resize", self.file)?;
        state.set_len(self.file, offset(len_bytes)?);
        report.into_result()
    }
}

fn offset(bytes: u64) -> io::Result<usize> {
    usize::try_from(bytes).map_err(|_| io::ErrorKind::InvalidInput.into())
}

impl DiskFile for SimFile {
    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.disk.state().files[self.file].bytes.len() as u64)
    }

    fn read_at(&self, bytes: &mut [u8], offset_bytes: u64) -> io::Result<()> {
        let start = offset(offset_bytes)?;
        let mut state = self.disk.state();
        if let Some(script) = &mut state.script {
            script.read(bytes.len())?;
        }

        let held = state.files[self.file].bytes.get(start..start.saturating_add(bytes.len()));
        bytes.copy_from_slice(held.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        let start = offset(offset_bytes)?;
        let mut state = self.disk.state();
        if state.script.is_some() {
            return state.write_scripted(self.file, bytes, start);
        }

        let new_blocks = state.check_blocks(self.file, start..start + bytes.len())?;
        state.files[self.file].blocks.extend(new_blocks);

        let report = state.change_file("write", self.file)?;
        state.files[self.file].write(bytes, start);
        if bytes.iter().any(|byte| *byte != 0) {
            let sectors = start / SECTOR_BYTES..(start + bytes.len()).div_ceil(SECTOR_BYTES);
            state.written.push((self.file, sectors));
        }
        report.into_result()
    }

    fn set_size(&self, size_bytes: u64) -> io::Result<()> {
        self.set_len(size_bytes)
    }

    fn allocate(&self, size_bytes: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.check_blocks(self.file, 0..offset(size_bytes)?)?;
        state.preallocate(self.file, offset(size_bytes)?)
    }

    fn sync(&self) -> io::Result<()> {
        // Wait while a test holds back the syncs.
        drop(self.disk.hold_syncs());

        let mut state = self.disk.state();
        // Unlike a write, an interrupted sync has no effect.
        state.change_file("sync", self.file)?.into_result()?;
        if !state.omits_files {
            state.files[self.file].sync();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk_with_a_file() -> (SimDisk, SimFile) {
        let disk = SimDisk::new(0);
        let file = disk.create("a").expect("a file");
        file.write_at(&[1; 3 * SECTOR_BYTES], 0).expect("written");
        file.sync().expect("synced");
        disk.sync_directory().expect("synced");
        (disk, file)
    }

    fn read(file: &SimFile) -> Vec<u8> {
        let mut bytes = vec![0; 3 * SECTOR_BYTES];
        file.read_at(&mut bytes, 0).expect("three sectors");
        bytes.into_iter().step_by(SECTOR_BYTES).collect()
    }

    #[test]
    fn a_loss_of_power_leaves_every_subset_of_unsynced_sectors() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..100 {
            let (disk, file) = disk_with_a_file();
            file.write_at(&[2; 2 * SECTOR_BYTES], SECTOR_BYTES as u64).expect("written");
            disk.lose_power(&mut Rng::new(seed, "test"));
            seen.insert(read(&file));
        }

        let all = [[1, 1, 1], [1, 1, 2], [1, 2, 1], [1, 2, 2]];
        assert_eq!(seen.into_iter().collect::<Vec<_>>(), all);
    }

    #[test]
    fn what_was_synced_stays_and_unsynced_names_may_go() {
        let mut names = std::collections::BTreeSet::new();
        for seed in 0..50 {
            let (disk, file) = disk_with_a_file();
            file.write_at(&[3; 3 * SECTOR_BYTES], 0).expect("written");
            file.sync().expect("synced");
            disk.rename("a", "b").expect("renamed");
            disk.create("c").expect("made");

            disk.lose_power(&mut Rng::new(seed, "test"));
            assert_eq!(read(&file), [3, 3, 3]);
            names.insert(disk.list().expect("listed").join(" "));
        }

        assert_eq!(names.into_iter().collect::<Vec<_>>(), ["a", "b", "b c"]);
    }

    #[test]
    fn the_last_change_of_a_process_is_made_and_not_told() {
        let (disk, file) = disk_with_a_file();
        disk.stop_after(1);

        assert!(file.write_at(&[4; SECTOR_BYTES], 0).is_err(), "nobody is told");
        assert!(file.write_at(&[5; SECTOR_BYTES], 0).is_err(), "nothing happens any more");
        assert_eq!(read(&file), [4, 1, 1]);

        disk.restart();
        assert!(file.sync().is_ok());
    }
}

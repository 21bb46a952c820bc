//! A directory in memory that loses power, fails or fills up when it is told to.

#![allow(dead_code, reason = "every test file uses some of it")]

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use raft_storage::{Access, Disk, DiskFile};

const SECTOR_BYTES: usize = 512;

/// The contents of all files, by their names.
pub(crate) type Image = BTreeMap<String, Vec<u8>>;

/// The index of the file that each name has.
type Names = BTreeMap<String, usize>;

/// What is on the disk, and what is only on its way there. Clones are the same disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct SimDisk {
    inner: Arc<Mutex<Inner>>,
    /// Syncs wait while this is locked.
    gate: Arc<Mutex<()>>,
}

#[derive(Debug, Default)]
struct Inner {
    files: Vec<File>,
    names: Names,
    /// The names at the last sync of the directory, and their changes since. Each is atomic.
    safe_names: Names,
    unsafe_names: Vec<Vec<(String, Option<usize>)>>,
    /// Changes and syncs so far.
    steps: usize,
    /// The step that fails, and every one after it.
    power_fails_at: Option<usize>,
    /// The step that fails, and none after it.
    fails_once_at: Option<usize>,
    reads: usize,
    read_bytes: usize,
    written_bytes: usize,
    /// The read that fails, and none after it.
    read_fails_at: Option<usize>,
    /// The most bytes of all files, and whether the disk tells how many of them are free.
    capacity: Option<(usize, bool)>,
}

#[derive(Debug, Default)]
struct File {
    /// What reads see.
    seen: Vec<u8>,
    /// What a loss of power cannot take.
    safe: Vec<u8>,
    /// What happened since the last sync.
    unsafe_changes: Vec<Change>,
}

#[derive(Clone, Debug)]
enum Change {
    Length(usize),
    Write { offset: usize, bytes: Vec<u8> },
}

impl Change {
    fn apply(&self, image: &mut Vec<u8>) {
        match self {
            Self::Length(length) => image.resize(*length, 0),
            Self::Write { offset, bytes } => {
                let end = offset + bytes.len();
                if image.len() < end {
                    image.resize(end, 0);
                }
                image[*offset..end].copy_from_slice(bytes);
            }
        }
    }

    /// The part of it that `keeps` says reached the disk, sector by sector.
    fn torn(&self, keeps: &mut impl FnMut() -> bool) -> Vec<Self> {
        let Self::Write { offset, bytes } = self else {
            return if keeps() { vec![self.clone()] } else { Vec::new() };
        };
        let end = offset + bytes.len();
        let part = |sector: usize| {
            let (from, to) = (sector * SECTOR_BYTES, (sector + 1) * SECTOR_BYTES);
            let (from, to) = (from.max(*offset), to.min(end));
            Self::Write { offset: from, bytes: bytes[from - offset..to - offset].to_vec() }
        };
        (offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES)).filter(|_| keeps()).map(part).collect()
    }
}

fn change_names(names: &mut Names, changes: &[(String, Option<usize>)]) {
    for (name, file) in changes {
        match file {
            Some(file) => names.insert(name.clone(), *file),
            None => names.remove(name),
        };
    }
}

impl SimDisk {
    /// A disk with this content.
    pub(crate) fn with_content(content: Image) -> Self {
        let mut inner = Inner::default();
        for (name, seen) in content {
            inner.names.insert(name, inner.files.len());
            inner.files.push(File { safe: seen.clone(), seen, unsafe_changes: Vec::new() });
        }
        inner.safe_names = inner.names.clone();
        Self { inner: Arc::new(Mutex::new(inner)), ..Self::default() }
    }

    /// Every change and sync from this step on fails.
    pub(crate) fn fail_power_at(&self, step: usize) {
        self.inner().power_fails_at = Some(step);
    }

    /// The change or sync that is this step fails, and nothing else.
    pub(crate) fn fail_once_at(&self, step: usize) {
        self.inner().fails_once_at = Some(step);
    }

    /// This read fails, and nothing else.
    pub(crate) fn fail_read_at(&self, read: usize) {
        self.inner().read_fails_at = Some(read);
    }

    /// Lets the files grow by this much. As with a quota, only a rejected write tells.
    pub(crate) fn set_room(&self, bytes: Option<usize>) {
        let mut inner = self.inner();
        inner.capacity = bytes.map(|bytes| (inner.used_bytes() + bytes, false));
    }

    /// Limits the size of all files, and reports the free space.
    pub(crate) fn set_capacity(&self, bytes: usize) {
        self.inner().capacity = Some((bytes, true));
    }

    /// No file is synced until the result is dropped.
    pub(crate) fn hold_syncs(&self) -> MutexGuard<'_, ()> {
        self.gate.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn reads(&self) -> usize {
        self.inner().reads
    }

    pub(crate) fn read_bytes(&self) -> usize {
        self.inner().read_bytes
    }

    pub(crate) fn written_bytes(&self) -> usize {
        self.inner().written_bytes
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.inner().used_bytes()
    }

    pub(crate) fn steps(&self) -> usize {
        self.inner().steps
    }

    /// One bit of one byte is another one from now on.
    pub(crate) fn flip(&self, name: &str, offset: usize) {
        let mut inner = self.inner();
        let file = inner.names[name];
        inner.files[file].seen[offset] ^= 0x10;
    }

    /// What reads see: what a killed process leaves.
    pub(crate) fn content(&self) -> Image {
        let inner = self.inner();
        inner.names.iter().map(|(name, at)| (name.clone(), inner.files[*at].seen.clone())).collect()
    }

    /// What is on the disk when power is back: everything synced, and of the rest what `keeps`
    /// says, name by name and sector by sector.
    pub(crate) fn after_power_loss(&self, mut keeps: impl FnMut() -> bool) -> Image {
        let inner = self.inner();
        let mut names = inner.safe_names.clone();
        inner.unsafe_names.iter().filter(|_| keeps()).for_each(|it| change_names(&mut names, it));
        let left = |(name, file): (String, usize)| {
            let File { safe, unsafe_changes, .. } = &inner.files[file];
            let mut image = safe.clone();
            for change in unsafe_changes.iter().flat_map(|change| change.torn(&mut keeps)) {
                change.apply(&mut image);
            }
            (name, image)
        };
        names.into_iter().map(left).collect()
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn used_bytes(&self) -> usize {
        self.names.values().map(|file| self.files[*file].seen.len()).sum()
    }

    fn find(&self, name: &str) -> io::Result<usize> {
        self.names.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Whether the power is gone, so that nothing reaches the disk any more.
    fn is_off(&self) -> bool {
        self.power_fails_at.is_some_and(|limit| self.steps > limit)
    }

    fn step(&mut self) -> io::Result<()> {
        self.steps += 1;
        if self.fails_once_at.is_some_and(|step| self.steps == step + 1) {
            return Err(io::Error::other("the disk failed"));
        }
        if self.is_off() { Err(io::Error::other("the power is gone")) } else { Ok(()) }
    }

    /// The change that fails may have got through, all or in part.
    fn change(&mut self, file: usize, change: Change) -> io::Result<()> {
        if !self.is_off() {
            change.apply(&mut self.files[file].seen);
            self.files[file].unsafe_changes.push(change);
        }
        self.step()
    }

    fn change_names(&mut self, changes: &[(&str, Option<usize>)]) -> io::Result<()> {
        if !self.is_off() {
            let changes: Vec<_> = changes.iter().map(|(name, at)| ((*name).into(), *at)).collect();
            change_names(&mut self.names, &changes);
            self.unsafe_names.push(changes);
        }
        self.step()
    }
}

impl Disk for SimDisk {
    type File = SimFile;
    type Lock = ();

    fn directory(&self) -> String {
        "disk".into()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.inner().names.keys().cloned().collect())
    }

    fn open(&self, name: &str, _: Access) -> io::Result<SimFile> {
        Ok(SimFile(self.clone(), self.inner().find(name)?))
    }

    fn create(&self, name: &str) -> io::Result<SimFile> {
        let mut inner = self.inner();
        let file = inner.files.len();
        inner.files.push(File::default());
        inner.change_names(&[(name, Some(file))]).map(|()| SimFile(self.clone(), file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut inner = self.inner();
        let file = inner.find(from)?;
        inner.change_names(&[(from, None), (to, Some(file))])
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut inner = self.inner();
        inner.find(name)?;
        inner.change_names(&[(name, None)])
    }

    fn sync_directory(&self) -> io::Result<()> {
        let mut inner = self.inner();
        inner.step()?;
        (inner.safe_names, inner.unsafe_names) = (inner.names.clone(), Vec::new());
        Ok(())
    }

    fn lock(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn unique_number(&self) -> u64 {
        self.steps() as u64
    }

    fn free_bytes(&self) -> Option<u64> {
        let inner = self.inner();
        let (capacity, _) = inner.capacity.filter(|(_, tells)| *tells)?;
        Some(capacity.saturating_sub(inner.used_bytes()) as u64)
    }
}

/// A file of a [`SimDisk`].
#[derive(Debug)]
pub(crate) struct SimFile(SimDisk, usize);

fn in_memory(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

impl DiskFile for SimFile {
    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.0.inner().files[self.1].seen.len() as u64)
    }

    fn read_at(&self, out: &mut [u8], offset: u64) -> io::Result<()> {
        let mut inner = self.0.inner();
        inner.reads += 1;
        inner.read_bytes += out.len();
        if inner.read_fails_at.is_some_and(|read| inner.reads == read + 1) {
            return Err(io::Error::other("the disk failed"));
        }
        let rest = inner.files[self.1].seen.get(in_memory(offset)..);
        let found = rest.and_then(|rest| rest.get(..out.len()));
        out.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    /// The worst case of a write without space: it is rejected, and has happened all the same.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let (mut inner, offset) = (self.0.inner(), in_memory(offset));
        let grows = offset + bytes.len() > inner.files[self.1].seen.len();
        inner.written_bytes += bytes.len();
        inner.change(self.1, Change::Write { offset, bytes: bytes.to_vec() })?;
        if grows && inner.capacity.is_some_and(|(capacity, _)| inner.used_bytes() > capacity) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    fn set_size(&self, size_bytes: u64) -> io::Result<()> {
        self.0.inner().change(self.1, Change::Length(in_memory(size_bytes)))
    }

    fn sync(&self) -> io::Result<()> {
        drop(self.0.hold_syncs());
        let mut inner = self.0.inner();
        inner.step()?;
        let File { safe, unsafe_changes, .. } = &mut inner.files[self.1];
        unsafe_changes.drain(..).for_each(|change| change.apply(safe));
        Ok(())
    }
}

/// A small generator of numbers, the same from the same seed.
#[derive(Clone, Debug)]
pub(crate) struct Dice(pub(crate) u64);

impl Dice {
    pub(crate) fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (mixed ^ (mixed >> 31)) % sides
    }
}

/// Returns possible contents of a disk after a loss of power: every subset of the unsynced changes
/// if they are few. Otherwise none of them, all, the first ones, and random subsets.
pub(crate) fn left_by(disk: &SimDisk, dice: &mut Dice) -> Vec<Image> {
    let mut changes = 0_u64;
    let mut images = vec![disk.after_power_loss(|| {
        changes += 1;
        false
    })];
    let mut keep = |kept: &mut dyn FnMut(u64) -> bool| {
        let mut nth = 0..;
        images.push(disk.after_power_loss(|| nth.next().is_some_and(&mut *kept)));
    };
    keep(&mut |_| true);
    if changes <= 3 {
        for subset in 1..1_u64 << changes {
            keep(&mut |nth| subset >> nth.min(63) & 1 == 1);
        }
    } else {
        let first = dice.roll(changes);
        keep(&mut |nth| nth < first);
        keep(&mut |_| dice.roll(2) == 0);
    }
    images.sort_unstable();
    images.dedup();
    images
}

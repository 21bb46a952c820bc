//! The files of a state: their names, and errors that name them.

use std::io::{self, BufReader, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_storage::{Access, DiskFile, FileDisk};

use super::any_disk::{AnyDisk, StateDisk};
use super::descriptors::{self, Descriptors};
use crate::error::StoreError;

/// The file that lists all other files of a state. A directory without it has no state.
pub const MANIFEST_FILE: &str = "state.manifest";

/// The manifest of a state that is being built, from a snapshot for example.
pub const DRAFT_FILE: &str = "state.draft";

/// The next manifest while it is written.
pub(super) const NEW_MANIFEST_FILE: &str = "state.manifest.new";

/// Holds the [reserve](super::reserve).
pub(super) const RESERVE_FILE: &str = "state.reserve";

/// Where the scrub continues after a restart.
pub(super) const SCRUB_FILE: &str = "state.scrub";

/// The start of the name of every file of a state.
const PREFIX: &str = "state.";

/// Returns whether a file with this name belongs to a state.
pub fn is_state_file(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// The maximum number of bytes that one bad sector makes unreadable.
pub(super) const SECTOR_BYTES: usize = 4096;

/// Returns the name of a segment. The random id of its manifest keeps the files of two states
/// apart, while one replaces the other.
pub(super) fn segment_name(id: u32, number: u64) -> String {
    format!("{PREFIX}{id:08x}-{number:06}.seg")
}

fn parse_segment_name(name: &str) -> Option<(u32, u64)> {
    let (id, number) = name.strip_prefix(PREFIX)?.strip_suffix(".seg")?.split_once('-')?;
    let id = u32::from_str_radix(id, 16).ok()?;
    let number = number.parse().ok()?;

    // Only the canonical spelling is a segment.
    (segment_name(id, number) == name).then_some((id, number))
}

/// Opens the directory of a state. Creates it if necessary.
pub(crate) fn directory(path: &Path) -> Result<FileDisk, StoreError> {
    FileDisk::create(path).map_err(|error| StoreError::system(path, io::Error::other(error)))
}

/// Keeps other stores out of a directory until the result is dropped. The directory itself is
/// locked, because no file of a state keeps its name for ever.
pub(crate) fn lock(path: &Path) -> Result<Lock, StoreError> {
    let directory = std::fs::File::open(path).map_err(|error| StoreError::system(path, error))?;
    match directory.try_lock() {
        Ok(()) => Ok(Lock(directory)),
        Err(std::fs::TryLockError::WouldBlock) => Err(StoreError::InUse { dir: path.to_owned() }),
        Err(std::fs::TryLockError::Error(error)) => Err(StoreError::system(path, error)),
    }
}

#[derive(Debug)]
pub(crate) struct Lock(std::fs::File);

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing is not enough while a child process that is being started shares the descriptor.
        let _ = self.0.unlock();
    }
}

/// The directory of a state. Its errors name the affected file.
#[derive(Clone, Debug)]
pub(crate) struct Files {
    disk: Arc<dyn AnyDisk>,
    descriptors: &'static Descriptors,
}

impl Files {
    pub(crate) fn new(disk: impl StateDisk) -> Self {
        Self { disk: Arc::new(disk), descriptors: &descriptors::OF_PROCESS }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.disk.path_of(name)
    }

    fn fault(&self, name: &str, error: io::Error) -> StoreError {
        StoreError::system(&self.path(name), error)
    }

    pub(crate) fn names(&self) -> Result<Vec<String>, StoreError> {
        let mut names = self.disk.names().map_err(|error| self.fault(MANIFEST_FILE, error))?;
        names.retain(|name| !self.descriptors.is_removed(&self.path(name)));
        Ok(names)
    }

    pub(crate) fn segment_names(&self) -> Result<Vec<String>, StoreError> {
        Ok(self.names()?.into_iter().filter(|name| parse_segment_name(name).is_some()).collect())
    }

    pub(crate) fn has(&self, name: &str) -> Result<bool, StoreError> {
        Ok(self.names()?.iter().any(|found| found == name))
    }

    pub(crate) fn open(&self, name: &str, access: Access) -> Result<StateFile, StoreError> {
        let path = self.path(name);
        if self.descriptors.is_removed(&path) {
            return Err(StoreError::damaged(&path, "it is missing"));
        }

        match self.disk.open_file(name, access) {
            Ok(file) => Ok(self.state_file(name, access, file)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(StoreError::damaged(&path, "it is missing"))
            }
            Err(error) => Err(self.fault(name, error)),
        }
    }

    /// Returns the content of a file, with zeros for bad sectors. That of a missing file is empty.
    pub(super) fn read_intact_sectors(&self, name: &str) -> Result<Vec<u8>, StoreError> {
        let file = match self.open(name, Access::Read) {
            Err(error) if error.is_damage() => return Ok(Vec::new()),
            file => file?,
        };

        let mut bytes = vec![0; in_memory(file.size_bytes()?)];
        for (sector, offset) in bytes.chunks_mut(SECTOR_BYTES).zip((0..).step_by(SECTOR_BYTES)) {
            match file.read(sector, offset) {
                Err(error) if error.is_damage() => sector.fill(0),
                read => read?,
            }
        }
        Ok(bytes)
    }

    pub(crate) fn create(&self, name: &str) -> Result<StateFile, StoreError> {
        self.descriptors.cancel_removal(&self.path(name));

        let file = self.disk.create_file(name).map_err(|error| match error.kind() {
            // The whole directory is gone.
            io::ErrorKind::NotFound => StoreError::Removed { file: self.path(MANIFEST_FILE) },
            _ => self.fault(name, error),
        })?;
        Ok(self.state_file(name, Access::Write, file))
    }

    fn state_file(&self, name: &str, access: Access, file: Box<dyn DiskFile + Sync>) -> StateFile {
        // The other files are few, and some of them are renamed while they are open.
        let file = match parse_segment_name(name) {
            Some(_) => self.descriptors.manage(&self.disk, name, access, file),
            None => file,
        };
        StateFile::new(self.path(name), file)
    }

    /// Renames a file atomically. The new name is durable when this returns.
    pub(crate) fn rename(&self, from: &str, to: &str) -> Result<(), StoreError> {
        self.disk.rename_file(from, to).map_err(|error| self.fault(from, error))?;
        self.sync().map_err(StoreError::into_final)
    }

    /// Removes a file if it exists. A power failure may undo that until the next
    /// [`sync`](Self::sync).
    pub(crate) fn remove(&self, name: &str) -> Result<(), StoreError> {
        if self.descriptors.defer_removal(&self.path(name)) {
            return Ok(());
        }

        match self.disk.remove_file(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.fault(name, error)),
            _ => Ok(()),
        }
    }

    /// Returns the names of the segments that `is_selected` selects by their id and number.
    pub(super) fn select_segments(
        &self,
        is_selected: impl Fn(u32, u64) -> bool,
    ) -> Result<Vec<String>, StoreError> {
        let mut names = self.names()?;
        names.retain(|name| parse_segment_name(name).is_some_and(|(id, at)| is_selected(id, at)));
        Ok(names)
    }

    /// Removes the segments that `is_unused` selects by their id and number.
    pub(crate) fn remove_segments(
        &self,
        is_unused: impl Fn(u32, u64) -> bool,
    ) -> Result<(), StoreError> {
        self.select_segments(is_unused)?.iter().try_for_each(|name| self.remove(name))
    }

    /// Makes all names durable.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        self.disk.sync().map_err(|error| self.fault(MANIFEST_FILE, error))
    }

    /// Returns an id for a new manifest that no segment in the directory has.
    pub(super) fn unused_id(&self) -> Result<u32, StoreError> {
        let names = self.names()?;
        let [a, b, c, d, ..] = self.disk.random().to_le_bytes();
        let mut id = u32::from_le_bytes([a, b, c, d]);

        while names.iter().filter_map(|name| parse_segment_name(name)).any(|(used, _)| used == id) {
            id = id.wrapping_add(1);
        }
        Ok(id)
    }

    /// Returns the free space, or `u64::MAX` if the disk does not report it.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.disk.free().unwrap_or(u64::MAX)
    }
}

/// An open file of a state. It can still be read after it was removed.
#[derive(Debug)]
pub(crate) struct StateFile {
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn DiskFile + Sync>,
    is_uncached: bool,
}

impl StateFile {
    fn new(path: PathBuf, file: Box<dyn DiskFile + Sync>) -> Self {
        Self { path, file: file.into(), is_uncached: false }
    }

    /// Returns the same file, but its reads go to the device.
    pub(super) fn uncached(&self) -> Arc<Self> {
        Arc::new(Self { path: self.path.clone(), file: Arc::clone(&self.file), is_uncached: true })
    }

    pub(crate) fn damaged(&self, what: impl Into<String>) -> StoreError {
        StoreError::damaged(&self.path, what)
    }

    pub(crate) fn fault(&self, error: io::Error) -> StoreError {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => self.damaged("it is truncated"),
            io::ErrorKind::NotFound => StoreError::Removed { file: self.path.clone() },
            _ => StoreError::system(&self.path, error),
        }
    }

    pub(super) fn read_fault(&self, error: io::Error) -> StoreError {
        /// `EIO`, which is how a disk reports a bad sector.
        const BAD_SECTOR: i32 = 5;
        if error.raw_os_error() == Some(BAD_SECTOR) {
            return self.damaged(format!("a part of it cannot be read: {error}"));
        }
        self.fault(error)
    }

    pub(crate) fn size_bytes(&self) -> Result<u64, StoreError> {
        self.file.size_bytes().map_err(|error| self.fault(error))
    }

    pub(super) fn read(&self, bytes: &mut [u8], offset: u64) -> Result<(), StoreError> {
        self.read_at(bytes, offset).map_err(|error| self.read_fault(error))
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        if self.is_uncached {
            return self.file.read_uncached_at(bytes, offset);
        }
        self.file.read_at(bytes, offset)
    }

    /// Returns a buffered reader for a part of the file.
    pub(super) fn stream(&self, part: Range<u64>) -> impl Read {
        BufReader::with_capacity(64 << 10, Stream { file: self, part })
    }

    pub(super) fn write(&self, bytes: &[u8], offset: u64) -> Result<(), StoreError> {
        self.file.write_at(bytes, offset).map_err(|error| self.fault(error))
    }

    /// Drops everything behind the first `size_bytes`, if there is anything.
    pub(super) fn truncate(&self, size_bytes: u64) -> Result<(), StoreError> {
        if self.size_bytes()? <= size_bytes {
            return Ok(());
        }
        self.file.set_size(size_bytes).map_err(|error| self.fault(error))
    }

    pub(super) fn sync(&self) -> Result<(), StoreError> {
        self.file.sync().map_err(|error| self.fault(error))
    }
}

struct Stream<'a> {
    file: &'a StateFile,
    part: Range<u64>,
}

impl Read for Stream<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = out.len().min(in_memory(self.part.end - self.part.start));
        self.file.read_at(&mut out[..count], self.part.start)?;
        self.part.start += count as u64;
        Ok(count)
    }
}

/// Converts a size in a file to one in memory.
pub(crate) fn in_memory(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;

    fn with_open_segments(limit: usize) -> (TempDir, Files) {
        let dir = TempDir::new().unwrap();
        let disk = Arc::new(directory(dir.path()).unwrap());
        let descriptors = Box::leak(Box::new(Descriptors::new(limit)));
        (dir, Files { disk, descriptors })
    }

    fn count_open(dir: &TempDir) -> usize {
        let dir = dir.path().canonicalize().unwrap();
        let links = fs::read_dir("/proc/self/fd").unwrap().flatten();
        let targets = links.filter_map(|link| fs::read_link(link.path()).ok());
        targets.filter(|target| target.starts_with(&dir)).count()
    }

    fn write_segment(files: &Files, number: u8) -> StateFile {
        let file = files.create(&segment_name(1, number.into())).unwrap();
        file.write(&[number], 0).unwrap();
        file.sync().unwrap();
        file
    }

    #[test]
    fn removed_segments_stay_readable_within_the_limit() {
        let (dir, files) = with_open_segments(2);
        let segments: Vec<_> = (0..5).map(|number| write_segment(&files, number)).collect();
        let second_user = files.open(&segment_name(1, 4), Access::Read).unwrap();

        files.remove_segments(|_, _| true).unwrap();
        drop(second_user);
        assert_eq!(files.names().unwrap(), Vec::<String>::new());
        assert!(files.open(&segment_name(1, 4), Access::Read).is_err());

        for (number, segment) in (0..).zip(&segments) {
            let mut content = [0];
            segment.read(&mut content, 0).unwrap();
            assert_eq!(content, [number]);
        }
        assert_eq!(count_open(&dir), 2);

        drop(segments);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        let _next = write_segment(&files, 5);
        assert_eq!(count_open(&dir), 1, "the descriptors are available again");
    }

    #[test]
    fn a_segment_stays_open_from_a_write_to_its_sync_or_rollback() {
        let (dir, files) = with_open_segments(0);
        let segment = write_segment(&files, 0);
        assert_eq!(count_open(&dir), 0);

        segment.write(b"more", 1).unwrap();
        segment.read(&mut [0], 0).unwrap();
        assert_eq!(count_open(&dir), 1);

        segment.truncate(1).unwrap();
        assert_eq!(count_open(&dir), 0);
    }

    #[test]
    fn a_deferred_removal_spares_a_new_segment_of_the_same_name() {
        let (_dir, files) = with_open_segments(0);
        let old = write_segment(&files, 0);
        files.remove(&segment_name(1, 0)).unwrap();

        write_segment(&files, 0);
        drop(old);
        assert_eq!(files.names().unwrap(), [segment_name(1, 0)]);
    }

    #[test]
    fn a_closed_segment_that_another_program_removes_is_reported_as_removed() {
        let (_dir, files) = with_open_segments(0);
        let segment = write_segment(&files, 0);

        fs::remove_file(&segment.path).unwrap();
        assert!(matches!(segment.read(&mut [0], 0), Err(StoreError::Removed { .. })));
    }
}

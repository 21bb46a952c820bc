//! [`Descriptors`]: bounds the file descriptors that segments take, however many segments exist.
//!
//! Segments stay open up to a limit. Each further segment is opened for every access, which costs
//! two more system calls. It otherwise behaves like an open file:
//!
//! 1. A write and its sync use the same descriptor. The kernel may forget a write-back error while
//!    nobody has the file open.
//! 2. It can be read after its removal, as by a backup. The file is only hidden from all stores,
//!    and its last user removes it. After a crash, it is one more segment that no manifest lists.
//!
//! All stores of a process share one limit, as they share the descriptors. That also covers a
//! snapshot that is being received, and the readers of a state that a snapshot has replaced.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use raft_storage::{Access, DiskFile};

use super::any_disk::AnyDisk;

type File = dyn DiskFile + Sync;

pub(super) static OF_PROCESS: Descriptors = Descriptors::new(usize::MAX);

/// Sets how many segments all stores of this process may keep open. Segments that are already open
/// stay so. Initially there is no limit.
pub fn limit_open_segments(limit: usize) {
    OF_PROCESS.lock().limit = limit;
}

#[derive(Debug)]
pub(super) struct Descriptors(Mutex<Table>);

#[derive(Debug)]
struct Table {
    limit: usize,
    open: usize,
    /// The segments that are in use without a descriptor.
    closed: BTreeMap<PathBuf, Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    users: usize,
    is_removed: bool,
}

impl Descriptors {
    pub(super) const fn new(limit: usize) -> Self {
        Self(Mutex::new(Table { limit, open: 0, closed: BTreeMap::new() }))
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes over a segment that has just been opened, and closes it if the limit is reached.
    pub(super) fn manage(
        &'static self,
        disk: &Arc<dyn AnyDisk>,
        name: &str,
        access: Access,
        file: Box<File>,
    ) -> Box<File> {
        let mut table = self.lock();
        let handle = if table.open < table.limit {
            table.open += 1;
            Handle::Open(file)
        } else {
            table.closed.entry(disk.path_of(name)).or_default().users += 1;
            Handle::Closed { unsynced: Mutex::new(None) }
        };

        let disk = Arc::clone(disk);
        Box::new(SegmentFile { descriptors: self, disk, name: name.to_owned(), access, handle })
    }

    /// Leaves the removal of a file to its last user. Returns false if no user needs its name.
    pub(super) fn defer_removal(&self, path: &Path) -> bool {
        let mut table = self.lock();
        let Some(usage) = table.closed.get_mut(path) else { return false };
        usage.is_removed = true;
        true
    }

    /// Keeps the users of a removed file from removing a new file of the same name.
    pub(super) fn cancel_removal(&self, path: &Path) {
        if let Some(usage) = self.lock().closed.get_mut(path) {
            usage.is_removed = false;
        }
    }

    pub(super) fn is_removed(&self, path: &Path) -> bool {
        self.lock().closed.get(path).is_some_and(|usage| usage.is_removed)
    }
}

#[derive(Debug)]
struct SegmentFile {
    descriptors: &'static Descriptors,
    disk: Arc<dyn AnyDisk>,
    name: String,
    access: Access,
    handle: Handle,
}

#[derive(Debug)]
enum Handle {
    Open(Box<File>),
    Closed {
        /// The descriptor of the writes since the last sync. Readers do not wait for this lock.
        unsynced: Mutex<Option<Box<File>>>,
    },
}

/// What happens to the temporary descriptor of a closed segment after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AfterChange {
    KeepUntilSync,
    Close,
}

impl SegmentFile {
    fn reopen(&self) -> io::Result<Box<File>> {
        self.disk.open_file(&self.name, self.access)
    }

    fn read<T>(&self, operation: impl FnOnce(&File) -> io::Result<T>) -> io::Result<T> {
        match &self.handle {
            Handle::Open(file) => operation(&**file),
            Handle::Closed { .. } => operation(&*self.reopen()?),
        }
    }

    fn change(
        &self,
        after: AfterChange,
        operation: impl FnOnce(&File) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut unsynced = match &self.handle {
            Handle::Open(file) => return operation(&**file),
            Handle::Closed { unsynced } => unsynced.lock().unwrap_or_else(PoisonError::into_inner),
        };

        // An error closes the file too, because the writer then abandons all unsynced records.
        let file = unsynced.take().map_or_else(|| self.reopen(), Ok)?;
        operation(&*file)?;
        *unsynced = (after == AfterChange::KeepUntilSync).then_some(file);
        Ok(())
    }
}

impl DiskFile for SegmentFile {
    fn size_bytes(&self) -> io::Result<u64> {
        self.read(File::size_bytes)
    }

    fn read_at(&self, bytes: &mut [u8], offset_bytes: u64) -> io::Result<()> {
        self.read(|file| file.read_at(bytes, offset_bytes))
    }

    fn read_uncached_at(&self, bytes: &mut [u8], offset_bytes: u64) -> io::Result<()> {
        self.read(|file| file.read_uncached_at(bytes, offset_bytes))
    }

    fn prefetch(&self, offset_bytes: u64, length_bytes: u64) {
        // The read that follows reports any error.
        let _ = self.read(|file| {
            file.prefetch(offset_bytes, length_bytes);
            Ok(())
        });
    }

    fn is_removed(&self) -> bool {
        // The scrub also lists the directory, which reveals a closed segment that is missing.
        matches!(&self.handle, Handle::Open(file) if file.is_removed())
    }

    fn write_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        self.change(AfterChange::KeepUntilSync, |file| file.write_at(bytes, offset_bytes))
    }

    fn set_size(&self, size_bytes: u64) -> io::Result<()> {
        // A segment is only ever cut back to a size that was synced.
        self.change(AfterChange::Close, |file| file.set_size(size_bytes))
    }

    fn sync(&self) -> io::Result<()> {
        self.change(AfterChange::Close, File::sync)
    }
}

impl Drop for SegmentFile {
    fn drop(&mut self) {
        let mut table = self.descriptors.lock();
        if matches!(self.handle, Handle::Open(_)) {
            table.open -= 1;
            return;
        }

        let path = self.disk.path_of(&self.name);
        let Some(usage) = table.closed.get_mut(&path) else { return };
        usage.users -= 1;
        if usage.users > 0 {
            return;
        }

        // The lock keeps the name from being reused meanwhile. After an error, the file is visible
        // again, and a writer removes it with other unused segments.
        if usage.is_removed {
            let _ = self.disk.remove_file(&self.name);
        }
        table.closed.remove(&path);
    }
}

//! An adapter from a [`StateFile`] to the [`StorageBackend`] of `redb`.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use redb::{BackendError, StorageBackend};

use crate::value_log::{StateFile, in_memory};

const PAGE_BYTES: u64 = 4096;

/// A file that is only read. The database commits once when it checks a file, and those few writes
/// stay in memory.
#[derive(Debug)]
pub(super) struct Unchanged {
    file: StateFile,
    changes: Mutex<Changes>,
}

#[derive(Debug)]
struct Changes {
    size_bytes: u64,
    /// The part of the file that was never cut off. Behind it are zeros.
    stored_bytes: u64,
    /// The written pages, by their offsets.
    pages: BTreeMap<u64, Vec<u8>>,
}

impl Unchanged {
    pub(super) fn new(file: StateFile, size_bytes: u64) -> Self {
        // A power failure while the file grew may have left a part of a page. The database does not
        // rely on it, but would take it for damage.
        let partial_bytes = if size_bytes < PAGE_BYTES { 0 } else { size_bytes % PAGE_BYTES };
        let size_bytes = size_bytes - partial_bytes;

        let changes = Changes { size_bytes, stored_bytes: size_bytes, pages: BTreeMap::new() };
        Self { file, changes: Mutex::new(changes) }
    }

    fn changes(&self) -> MutexGuard<'_, Changes> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads from the file, and overlays the pages that were written in memory.
    fn read_changed(&self, changes: &Changes, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let stored = in_memory(changes.stored_bytes.saturating_sub(offset)).min(out.len());
        if stored > 0 {
            self.file.file.read_at(&mut out[..stored], offset)?;
        }
        out[stored..].fill(0);

        let end = offset + out.len() as u64;
        for (start, page) in changes.pages.range(offset - offset % PAGE_BYTES..end) {
            let from = offset.max(*start);
            let to = end.min(start + PAGE_BYTES);
            let part = &page[in_memory(from - start)..in_memory(to - start)];
            out[in_memory(from - offset)..][..part.len()].copy_from_slice(part);
        }
        Ok(())
    }
}

impl StorageBackend for Unchanged {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.changes().size_bytes)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let changes = self.changes();
        if offset.saturating_add(out.len() as u64) > changes.size_bytes {
            return Err(BackendError::Io(io::ErrorKind::UnexpectedEof.into()));
        }
        Ok(self.read_changed(&changes, offset, out)?)
    }

    fn set_len(&self, size_bytes: u64) -> Result<(), BackendError> {
        let mut changes = self.changes();
        changes.size_bytes = size_bytes;
        changes.stored_bytes = changes.stored_bytes.min(size_bytes);
        changes.pages.split_off(&size_bytes);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut changes = self.changes();
        let start = offset - offset % PAGE_BYTES;
        let end = offset + data.len() as u64;

        // The overlay holds whole pages, so read the affected pages before changing them.
        let mut pages = vec![0; in_memory(end.next_multiple_of(PAGE_BYTES) - start)];
        self.read_changed(&changes, start, &mut pages)?;
        pages[in_memory(offset - start)..][..data.len()].copy_from_slice(data);

        let starts = (start..).step_by(in_memory(PAGE_BYTES));
        changes.pages.extend(starts.zip(pages.chunks(in_memory(PAGE_BYTES)).map(<[u8]>::to_vec)));
        changes.size_bytes = changes.size_bytes.max(end);
        Ok(())
    }
}

//! [`Reserve`]: disk space that the state sets aside to recover from a full disk.
//!
//! A deletion frees space only when it is committed, and a collection only after it has made its
//! copy. Both need space first, which another program may have taken to the last block. So an empty
//! file holds some, and is shortened by just what one attempt needs: whatever else it gave up, that
//! program would take as well.

use raft_storage::Access;

use super::files::{Files, RESERVE_FILE, StateFile, in_memory};
use crate::error::StoreError;

/// The file grows in steps of this part of its largest size.
const STEPS: u64 = 16;

/// What a write may take beyond its size: the last blocks of two files, and a directory's.
const SLACK_BYTES: u64 = 16 << 10;

/// What a write does, which decides how much of the reserve it may use.
#[derive(Clone, Copy, Debug)]
pub(super) enum WriteEffect {
    /// The write may use the whole reserve.
    FreesSpace,
    /// The write must leave half of the reserve.
    TakesSpace,
}

#[derive(Debug)]
pub(super) struct Reserve {
    files: Files,
    max_bytes: u64,
    /// The target size of the reserve, for a state of the current size.
    wanted_bytes: u64,
    /// The reserve file and its size.
    held: Option<(StateFile, u64)>,
}

impl Reserve {
    pub(super) fn open(files: &Files, max_bytes: u64) -> Self {
        let file = files.open(RESERVE_FILE, Access::Write).ok();
        let held = file.and_then(|file| file.size_bytes().ok().map(|bytes| (file, bytes)));
        Self { files: files.clone(), max_bytes, wanted_bytes: 0, held }
    }

    pub(super) fn held_bytes(&self) -> u64 {
        self.held.as_ref().map_or(0, |(_, bytes)| *bytes)
    }

    /// Grows to `wanted_bytes` or its largest size, if that takes no more than `spare_bytes`.
    pub(super) fn fill(&mut self, wanted_bytes: u64, spare_bytes: u64) {
        let step_bytes = (self.max_bytes / STEPS).max(1);
        self.wanted_bytes = wanted_bytes.min(self.max_bytes) / step_bytes * step_bytes;
        let missing_bytes = self.wanted_bytes.saturating_sub(self.held_bytes());
        if missing_bytes == 0 || missing_bytes > spare_bytes {
            return;
        }

        // Errors are ignored: the state works without a reserve, and the next call retries.
        let file = self.held.take().map(|(file, _)| file);
        let Some(file) = file.or_else(|| self.files.create(RESERVE_FILE).ok()) else { return };
        let _ = extend(&file, self.wanted_bytes);
        self.held = file.size_bytes().ok().map(|bytes| (file, bytes));
    }

    /// Gives up space for a write of this size, and returns whether it could.
    pub(super) fn release(&mut self, bytes: u64, effect: WriteEffect) -> Result<bool, StoreError> {
        let kept_bytes = match effect {
            WriteEffect::FreesSpace => 0,
            WriteEffect::TakesSpace => self.wanted_bytes / 2,
        };
        let Some((file, held_bytes)) = &mut self.held else { return Ok(false) };
        if *held_bytes <= kept_bytes || *held_bytes - kept_bytes < bytes {
            return Ok(false);
        }

        *held_bytes = held_bytes.saturating_sub(bytes + SLACK_BYTES);
        // A journaling file system reuses the blocks only when that is durable.
        match file.truncate(*held_bytes).and_then(|()| file.sync()) {
            Err(error) if error.is_full() => Ok(false),
            released => released.map(|()| true),
        }
    }
}

fn extend(file: &StateFile, size_bytes: u64) -> Result<(), StoreError> {
    file.file.allocate(size_bytes).map_err(|error| file.fault(error))?;

    // Not every file system can reserve space.
    let allocated_bytes = file.size_bytes()?;
    if allocated_bytes < size_bytes {
        file.write(&vec![0; in_memory(size_bytes - allocated_bytes)], allocated_bytes)?;
    }
    Ok(())
}

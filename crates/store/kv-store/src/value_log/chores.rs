//! [`Chores`]: the writer's background work, as far as other threads ask for it or report on it.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

#[derive(Debug, Default)]
pub(crate) struct Chores(Mutex<ChoreStatus>);

#[derive(Debug, Default)]
pub(super) struct ChoreStatus {
    /// The numbers of the segments to collect, however little garbage they have.
    pub(super) condemned: BTreeSet<u64>,
    /// Whether a collection has written records that no view has yet.
    pub(super) is_collecting: bool,
    /// Whether the manifest is intact only in the page cache, and must be written again.
    pub(super) is_manifest_condemned: bool,
    /// The number of the last defragmentation that has ended, and whether it had enough space.
    pub(super) defragmented: (u64, bool),
    pub(super) scrub: ScrubProgress,
    /// See [`Chores::free_bytes`].
    pub(super) free_bytes: Option<u64>,
}

/// What the scrub has done since the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubProgress {
    pub read_bytes: u64,
    /// The passes that have ended.
    pub passes: u64,
    /// The segments with damage that no client can read, also those that the start has found.
    pub flaws: u64,
}

impl Chores {
    pub(super) fn lock(&self) -> MutexGuard<'_, ChoreStatus> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn scrub_progress(&self) -> ScrubProgress {
        self.lock().scrub
    }

    /// Returns the free space and the reserve, as the writer has seen them last.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.lock().free_bytes.unwrap_or(u64::MAX)
    }

    /// Schedules the replacement of a segment that has a [flaw](super::segment).
    pub(super) fn note_flaw(&self, number: u64) {
        let mut status = self.lock();
        if status.condemned.insert(number) {
            status.scrub.flaws += 1;
        }
    }
}

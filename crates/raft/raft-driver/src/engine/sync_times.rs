//! [`SyncTimes`]: how long the disk of this node took for its latest entries.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use raft_core::Index;

/// The number of batches that are remembered: those of about a second at full speed.
const MAX_BATCHES: usize = 4096;

/// The most recent log batches, each with the time it took to write and sync.
#[derive(Debug, Default)]
pub struct SyncTimes(Mutex<VecDeque<(RangeInclusive<Index>, Duration)>>);

impl SyncTimes {
    pub(crate) fn add(&self, entries: RangeInclusive<Index>, took: Duration) {
        let mut batches = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if batches.len() == MAX_BATCHES {
            batches.pop_front();
        }
        batches.push_back((entries, took));
    }

    /// Returns the sync time of the batch that contains this entry, if it is recent enough.
    pub fn of(&self, index: Index) -> Option<Duration> {
        let batches = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // From the end, because a later leader may have replaced the entry.
        batches.iter().rfind(|(entries, _)| entries.contains(&index)).map(|(_, took)| *took)
    }
}

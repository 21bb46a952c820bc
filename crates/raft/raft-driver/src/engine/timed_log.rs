//! [`TimedLog`]: a log that measures how long its disk takes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use raft_core::{Entries, Index, Write};
use raft_storage::thread::LogStore;
use raft_storage::{FileDisk, Log, ReadError, Room, WriteError};

use super::histogram::Histogram;
use super::log_reader::WaitingReads;
use super::sync_times::SyncTimes;

/// A log that measures how long it takes to write and sync a batch.
#[derive(Debug)]
pub(crate) struct TimedLog {
    pub(crate) log: Log<FileDisk>,
    pub(crate) syncs: Arc<Histogram>,
    pub(crate) latest: Arc<SyncTimes>,
    pub(crate) reads: WaitingReads,
    /// The index up to which the state is durable, from the apply thread.
    pub(crate) stored: Arc<AtomicU64>,
}

impl TimedLog {
    /// Tells the log which entries it may give up. Every call that may find a fault needs that.
    fn note_stored(&mut self) {
        self.log.note_stored(Index::new(self.stored.load(Ordering::Acquire)));
    }
}

impl LogStore for TimedLog {
    fn append(&mut self, writes: &[Write]) -> Result<(), WriteError> {
        let began = Instant::now();
        self.log.append(writes)?;
        let took = began.elapsed();

        self.syncs.add(took);
        if let Some(first) = writes.iter().find_map(|write| write.entries.first()) {
            self.latest.add(first.at.index..=self.log.last().index, took);
        }
        Ok(())
    }

    fn read(&mut self, first: Index, last: Index, max_bytes: usize) -> Result<Entries, ReadError> {
        self.note_stored();
        self.log.read(first, last, max_bytes)
    }

    fn compact(&mut self, upto: Index) -> Result<(), WriteError> {
        // A `LogReader` wakes this thread with a compaction that removes nothing.
        self.note_stored();
        self.reads.serve(&mut self.log);
        self.log.compact(upto)
    }

    fn free_room(&mut self) -> Result<(), WriteError> {
        self.log.free_room()
    }

    fn room(&self) -> Room {
        self.log.room()
    }

    fn look_for_room(&mut self) {
        self.log.look_for_room();
    }

    fn check_files(&mut self) -> Result<(), WriteError> {
        self.note_stored();
        self.log.check_files()
    }
}

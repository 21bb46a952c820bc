//! [`Writer`]: appends batches to the log.
//!
//! A writer exists only while the log is intact. A log that is damaged, or has failed, has none, so
//! nothing can write to it.

use std::panic::resume_unwind;
use std::thread;

use raft_core::{Position, Write};

use crate::disk::{Disk, DiskFile};
use crate::error::{IoError, WriteError};
use crate::hard_state_copy::{HardStateCopy, HardStateCopyWriter};
use crate::index::LogIndex;
use crate::log_tail::LogTail;
use crate::meta::Identity;
use crate::names::SegmentNames;
use crate::preallocated_segments::{PreallocatedSegments, Workload};
use crate::preallocation::SegmentFile;
use crate::record::RecordBuilder;
use crate::room::{self, Room, WriteFailure, is_full, write_durably};
use crate::sector::{SECTOR_BYTES, SectorAddress, offset_bytes};
use crate::segment::SegmentHeader;

/// A buffer larger than this is freed after use: 4 MiB.
const KEPT_BUFFER_BYTES: usize = 4 << 20;

/// From this average size of a batch on, the disk's bandwidth limits the log, not its latency.
const BULK_BATCH_BYTES: u64 = 64 << 10;

/// Appends batches to the log.
///
/// Invariants between calls:
/// 1. Everything up to `tail` is synced, and `durable` is equal to it.
/// 2. From sector `next` on, the segment is unwritten, except for the remains of a batch that was
///    `rejected`. Only the same batch, with or without more records after it, or zeros may be
///    written there. If two different batches were written at one place, a crash could leave a part
///    of each.
/// 3. The second copy of the hard state has the hard state of `tail`.
#[derive(Debug)]
pub(crate) struct Writer<D: Disk> {
    pub(crate) disk: D,
    pub(crate) identity: Identity,
    pub(crate) names: SegmentNames,
    /// The tail of the log, including the staged batch.
    pub(crate) tail: LogTail,
    /// The tail of the synced part of the log.
    pub(crate) durable: LogTail,
    pub(crate) hard_state_copy: HardStateCopyWriter<D::File>,
    pub(crate) segment: SegmentFile<D::File>,
    /// The sector of the next batch; 0 if the segment has not been begun.
    pub(crate) next: u32,
    /// The number of batches in this segment.
    pub(crate) batches: u64,
    pub(crate) preallocated: PreallocatedSegments<D>,
    /// Whole sectors to be written at `next`.
    pub(crate) batch: Vec<u8>,
    /// Whole sectors for which there was no space. Any of them may have been written at `next`.
    pub(crate) rejected: Vec<u8>,
    /// See [`Options::background`](crate::Options::background).
    pub(crate) uses_threads: bool,
}

impl<D: Disk> Writer<D> {
    /// Makes all of `writes` durable, in order, and adds them to `index`.
    pub(crate) fn append(
        &mut self,
        index: &mut LogIndex,
        writes: &[Write],
    ) -> Result<(), WriteError> {
        let before = self.durable.sequence;
        let staged = writes.iter().try_for_each(|write| self.stage(index, write));

        match staged.and_then(|()| self.flush()) {
            Err(WriteError::NoSpace { error, .. }) => {
                self.roll_back_batch(index);
                // Each write is one record.
                let written = usize::try_from(self.durable.sequence - before).unwrap_or(usize::MAX);
                Err(WriteError::NoSpace { written, error })
            }
            appended => appended,
        }
    }

    /// Discards the batch, for which there is no space.
    fn roll_back_batch(&mut self, index: &mut LogIndex) {
        if self.batch.is_empty() {
            return;
        }

        index.restore_checkpoint();
        self.tail = self.durable;

        // Any sector of this batch may be on the disk now. But a batch that does not begin with the
        // rejected sectors has failed while zeroing them, before any of its own were written.
        let batch = std::mem::take(&mut self.batch);
        if batch.starts_with(&self.rejected) {
            self.rejected = batch;
        }
    }

    /// How much more can be written. The reserve counts as remaining space.
    pub(crate) fn room(&self) -> Room {
        // If overwrites fail, not even the rest of the current segment can be used.
        if self.preallocated.is_overwrite_rejected() {
            return Room::Scarce;
        }
        if !self.preallocated.is_disk_full() {
            return Room::Ample;
        }

        let rest = self.segment.sectors.saturating_sub(self.next);
        let left = rest.saturating_add(self.preallocated.sectors());
        if left > self.preallocated.reserve_sectors() / 2 { Room::Low } else { Room::Scarce }
    }

    /// Adds one record to the batch. If the record does not fit the segment, flushes the batch and
    /// begins the next segment.
    fn stage(&mut self, index: &mut LogIndex, write: &Write) -> Result<(), WriteError> {
        let prev = position_before(index, write)?;
        let mut record = RecordBuilder::new(write, prev)?;
        let sectors = u32::try_from(record.header.sectors()).unwrap_or(u32::MAX);
        self.ensure_space(sectors)?;

        if self.batch.is_empty() {
            // The index is updated before the batch is durable. A full disk undoes that.
            index.checkpoint();
        }
        if self.batch_end() == 0 {
            self.begin_segment(index);
        }

        // Chain the record to its predecessor, and apply the checks that a later scan will apply.
        record.header.sequence = self.tail.sequence.saturating_add(1);
        record.header.durable = self.durable.sequence;
        record.header.previous_checksum = self.tail.checksum;
        self.tail.check(&record.header).map_err(|rule| WriteError::Malformed { rule })?;

        let address = SectorAddress::new(self.segment.number, self.batch_end());
        let checksum = record.encode(self.identity.log, address, &mut self.batch);
        self.tail = self.tail.after(&record.header, checksum);

        if write.reset.is_some() {
            index.reset(prev);
        }
        if !write.entries.is_empty() {
            index.extend(prev, write.entries.iter().map(|entry| entry.at.term), address);
        }
        Ok(())
    }

    /// The sector after the batch.
    fn batch_end(&self) -> u32 {
        let staged = u32::try_from(self.batch.len() / SECTOR_BYTES).unwrap_or(u32::MAX);
        self.next.saturating_add(staged)
    }

    fn begin_segment(&mut self, index: &mut LogIndex) {
        let SegmentFile { number, sectors, .. } = self.segment;
        let header = SegmentHeader { number, sectors, tail: self.tail };
        header.encode(&self.identity, &mut self.batch);
        index.begin_segment(number);
    }

    /// Makes the batch durable, and removes the remains of a rejected batch.
    fn flush(&mut self) -> Result<(), WriteError> {
        if self.batch.is_empty() && self.rejected.is_empty() {
            return Ok(());
        }

        match self.write() {
            // A copy-on-write file system needs space to overwrite a segment. Removing the reserve
            // provides it, and the same sectors are written again.
            Err(WriteFailure::NoSpace(_)) if self.release_space()? => self.write()?,
            written => written?,
        }

        self.next = self.batch_end();
        self.batches += 1;
        self.durable = self.tail;
        self.rejected = Vec::new();
        self.batch.clear();
        self.batch.shrink_to(KEPT_BUFFER_BYTES);

        // The next segment is created while the second half of this one fills up.
        if self.next > self.segment.sectors / 2 {
            self.preallocated.request(self.segment.number.saturating_add(1), self.workload());
        }
        Ok(())
    }

    /// Classifies the average size of the batches in this segment.
    fn workload(&self) -> Workload {
        let is_bulk = offset_bytes(self.next) >= BULK_BATCH_BYTES * self.batches;
        if is_bulk { Workload::Bulk } else { Workload::SmallBatches }
    }

    /// Writes the batch and syncs it. Also updates the second copy of the hard state if
    /// necessary. After `NoSpace`, all of this may be done again.
    fn write(&mut self) -> Result<(), WriteFailure> {
        let file = &self.segment.file;
        let offset_bytes = offset_bytes(self.next);
        let path = || self.disk.path(&self.names.of(self.segment.number));

        // After a crash, sectors of two different batches could lie side by side. So the rejected
        // one is overwritten with zeros first, durably.
        if !self.batch.starts_with(&self.rejected) {
            self.rejected.fill(0);
            write_durably(file, path, &self.rejected, offset_bytes)?;
            self.rejected.clear();
        }
        if self.batch.is_empty() {
            return Ok(());
        }

        room::write(file, path, &self.batch, offset_bytes)?;
        if self.next > 0 && self.hard_state_copy.contains(self.tail.hard_state) {
            return room::sync(file, path);
        }

        // If the record with a new vote is damaged later, the vote must not be lost with it.
        self.hard_state_copy.write_unsynced(HardStateCopy {
            durable: self.durable.sequence,
            segment: self.segment.number,
            hard_state: self.tail.hard_state,
            ..HardStateCopy::default()
        })?;
        self.sync_segment_and_copy()
    }

    /// Syncs both files concurrently, so that a vote takes the time of one sync. Their order does
    /// not matter, because nothing is acknowledged before both are durable.
    #[cold]
    fn sync_segment_and_copy(&mut self) -> Result<(), WriteFailure> {
        let path = || self.disk.path(&self.names.of(self.segment.number));
        let copy = &mut self.hard_state_copy;

        let is_copy_synced = thread::scope(|scope| {
            let spawn =
                move || thread::Builder::new().spawn_scoped(scope, move || copy.sync()).ok();
            let helper = self.uses_threads.then(spawn).flatten();
            room::sync(&self.segment.file, path)?;

            let Some(helper) = helper else { return Ok(false) };
            helper.join().unwrap_or_else(|panic| resume_unwind(panic))?;
            Ok::<_, WriteFailure>(true)
        })?;

        if is_copy_synced { Ok(()) } else { self.hard_state_copy.sync() }
    }

    /// Frees space on a disk that rejects overwrites of the segment. Returns `false` if there is
    /// nothing to remove.
    fn release_space(&mut self) -> Result<bool, IoError> {
        let released = self.preallocated.release_space();
        released.map_err(|error| IoError::new("clean up", &self.disk.directory(), error))
    }

    /// Ensures that a record of this size fits after the batch. If it does not, flushes the batch
    /// and takes the next segment.
    fn ensure_space(&mut self, record_sectors: u32) -> Result<(), WriteError> {
        let end = self.batch_end();
        let header_sectors = u32::from(end == 0);
        let needed = record_sectors.saturating_add(header_sectors);
        if end.saturating_add(needed) <= self.segment.sectors {
            return Ok(());
        }

        self.flush()?;
        // A segment that was not begun is replaced by a larger one of the same number. Leaving it
        // behind would make a gap.
        let step = u32::from(self.next > 0);
        let rule = "the log has run out of segment numbers";
        let number = self.segment.number.checked_add(step).ok_or(WriteError::Malformed { rule })?;

        if self.workload() == Workload::Bulk {
            // The log is seldom read, and at this rate it would displace the state from the page
            // cache. Small writes keep their pages: they must read a partial one from the disk.
            self.segment.file.evict();
        }

        let taken = self.preallocated.take(number, record_sectors.saturating_add(1));
        let path = || self.disk.path(&self.names.of(number));
        self.segment = taken.map_err(|error| {
            let is_full = is_full(&error);
            let error = IoError::new("make", &path(), error);
            if is_full { WriteError::NoSpace { written: 0, error } } else { error.into() }
        })?;
        self.next = 0;
        self.batches = 0;
        Ok(())
    }
}

/// Returns the position before the entries of `write`.
fn position_before(index: &LogIndex, write: &Write) -> Result<Position, WriteError> {
    let prev = match (write.reset, write.entries.first()) {
        (Some(start), _) => Some(start),
        (None, Some(first)) => {
            let before = first.at.index.prev();
            index.term_at(before).map(|term| Position::new(term, before))
        }
        (None, None) => Some(index.last()),
    };

    match prev {
        Some(prev) if write.entries.follows(prev) => Ok(prev),
        Some(_) => Err(WriteError::Malformed { rule: "its entries are not consecutive" }),
        None => Err(WriteError::Malformed { rule: "its first entry is outside the log" }),
    }
}

//! The queue between the apply thread and the writer thread: everything that is not in the file
//! yet.
//!
//! The apply thread adds the changes of each entry and normally never waits for the disk. It waits
//! only when the unwritten changes reach their memory limit. On a full disk that limit is higher,
//! so that reads, which the same thread serves, go on. The writer takes everything at once, so a
//! slower disk leads to larger batches.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kv_proto::{Bytes, Revision};

use super::Bounds;
use super::file::checkpoint::{Checkpoint, Position};
use super::file::record::Record;
use super::held::Held;
use super::lineage::Lineage;
use super::recent::{Chunk, Recent};
use super::steps::Steps;
use crate::error::StoreError;
use crate::tables::Tables;
use crate::tables::cluster::ImportState;
use crate::tables::journal::JournalRow;

/// A batch is written as soon as it has this many bytes.
const BATCH_BYTES: usize = 4 << 20;

/// A batch is written as soon as it has this many records: half a mebibyte with values of 256
/// bytes. Larger batches would keep the processor and the disk busy for longer at a time; smaller
/// ones would cost more syncs.
const BATCH_RECORDS: usize = 2048;

/// A row of the journal takes no more changes at this size.
const JOURNAL_ROW_BYTES: usize = 256 << 10;

/// The longest time that a change waits for more to come. After a crash, about this much of the log
/// is replayed. A shorter pause would cost more syncs, which delay those of the log on the same
/// disk.
const PAUSE: Duration = Duration::from_millis(500);

/// The factor by which the memory limit is higher while the disk is full.
///
/// A full disk may take hours to resolve, and reads should not wait for it. The server refuses new
/// writes then, but applies those that it accepted before. By default the limit is 128 MiB: a
/// leader has accepted 64 MiB at most, and the store had 16 MiB unwritten.
const NO_ROOM_FACTOR: usize = 8;

/// The entries behind a large deletion may take this many times the memory limit.
const HELD_FACTOR: usize = 4;

/// The changes of one entry.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) records: Chunk,
    /// The revision of each of them, and the number of the record that it superseded. The records
    /// of an import have different revisions.
    pub(crate) superseded: Vec<(Revision, Option<u64>)>,
    /// The number and the weight of each record that became garbage. It may be one of this entry.
    pub(crate) garbage: Vec<(u64, u64)>,
    /// All tables, if one of them changed.
    pub(crate) tables: Option<Tables>,
    /// The changes of the timed tables.
    pub(crate) journal: JournalRow,
    /// What comes before all that, since a large deletion.
    pub(super) held: Option<Box<Held>>,
}

/// The changes of some consecutive entries.
#[derive(Debug)]
pub(crate) struct Batch {
    /// The records, with consecutive numbers.
    pub(crate) records: Vec<Arc<Chunk>>,
    /// As in [`Changes`].
    pub(crate) garbage: Vec<(u64, u64)>,
    pub(crate) tables: Option<Tables>,
    pub(crate) journal: Vec<JournalRow>,
    /// The state after the last entry.
    pub(crate) checkpoint: Checkpoint,
}

/// Shared by the two threads.
#[derive(Debug)]
pub(crate) struct Queue {
    inner: Mutex<Inner>,
    to_writer: Condvar,
    to_store: Condvar,
    max_unwritten_bytes: usize,
    /// Decides when a batch is taken in a simulation, instead of a clock.
    steps: Option<Steps>,
}

#[derive(Debug)]
struct Inner {
    recent: Recent,
    lineage: Lineage,
    /// The state after the last entry.
    applied: Checkpoint,
    /// The revision after the last entry that is or was [held](super::held).
    held_revision: Revision,
    /// By how much the memory limit is raised, until the records before a number are durable.
    allowance: (usize, u64),
    import: ImportState,
    /// The waiting changes besides the records.
    garbage: Vec<(u64, u64)>,
    tables: Option<Tables>,
    journal: Vec<JournalRow>,
    /// The state after the last waiting entry; `None` if there is none.
    checkpoint: Option<Checkpoint>,
    /// The size of the waiting changes.
    waiting_bytes: usize,
    waiting_records: usize,
    /// The size of the batch that is being written.
    writing_bytes: usize,
    /// The state that is durable in the file.
    durable: Checkpoint,
    /// Whether a thread waits for the disk, so that the writer should not wait for more changes.
    is_urgent: bool,
    /// Whether the writer waits for disk space.
    has_no_room: bool,
    is_closing: bool,
    failure: Option<StoreError>,
}

impl Queue {
    /// An empty queue for a file that holds everything up to `durable`.
    pub(crate) fn new(durable: Checkpoint, bounds: Bounds, steps: Option<Steps>) -> Self {
        let inner = Inner {
            recent: Recent::new(durable.next_seq, bounds.cache_bytes),
            lineage: Lineage::default(),
            applied: durable,
            held_revision: Revision::ZERO,
            allowance: (0, 0),
            import: ImportState::NotBegun,
            garbage: Vec::new(),
            tables: None,
            journal: Vec::new(),
            checkpoint: None,
            waiting_bytes: 0,
            waiting_records: 0,
            writing_bytes: 0,
            durable,
            is_urgent: false,
            has_no_room: false,
            is_closing: false,
            failure: None,
        };
        let (to_writer, to_store) = (Condvar::new(), Condvar::new());
        let max_unwritten_bytes = bounds.max_unwritten_bytes;
        Self { inner: Mutex::new(inner), to_writer, to_store, max_unwritten_bytes, steps }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // No code panics while it holds the lock, so the content is consistent.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the changes of an entry, and the state after it. Waits while too much is unwritten.
    pub(crate) fn add(
        &self,
        changes: &mut Changes,
        checkpoint: Checkpoint,
    ) -> Result<(), StoreError> {
        let mut inner = self.lock();
        let was_waiting = inner.checkpoint.replace(checkpoint).is_some();
        // Written values leave memory only here, between two entries. A reader opens its view of
        // the file when it does not find the first value in memory. Any value that it looks for
        // later was in memory at that time or in that view. So it must stay in memory until the
        // next entry.
        let unwritten = inner.durable.next_seq;
        inner.recent.evict(unwritten);
        if changes.held.is_some() {
            inner.add_held(changes, checkpoint);
        }
        inner.waiting_bytes += changes.memory_bytes();
        inner.waiting_records += changes.records.len();
        inner.add_lineage(changes, checkpoint);
        inner.recent.append(&changes.records);
        changes.records.clear();
        inner.garbage.append(&mut changes.garbage);
        if let Some(tables) = changes.tables.take() {
            inner.follow_import(&tables);
            inner.tables = Some(tables);
        }
        if !changes.journal.bytes.is_empty() {
            add_journal(&mut inner.journal, &changes.journal);
            changes.journal.clear();
        }
        if !was_waiting || inner.is_due() {
            self.to_writer.notify_one();
        }
        while inner.failure.is_none() && inner.unwritten_bytes() > self.max_bytes(&inner) {
            inner = self.wait_for_disk(inner, None);
        }
        inner.outcome().map(|_| ())
    }

    /// The current limit for unwritten changes.
    fn max_bytes(&self, inner: &Inner) -> usize {
        let factor = if inner.has_no_room { NO_ROOM_FACTOR } else { 1 };
        self.max_unwritten_bytes.saturating_mul(factor).saturating_add(inner.allowance.0)
    }

    /// Notes the revision after an entry that is held. Returns the limit for the size of all such
    /// entries.
    pub(super) fn note_held(&self, revision: Revision) -> Result<usize, StoreError> {
        let mut inner = self.lock();
        inner.held_revision = revision;
        inner.outcome().map(|_| self.max_unwritten_bytes.saturating_mul(HELD_FACTOR))
    }

    /// Returns the revision of the store, which may be held.
    pub(crate) fn revision(&self) -> Revision {
        let inner = self.lock();
        inner.applied.revision.max(inner.held_revision)
    }

    /// Sets whether the writer waits for disk space.
    pub(crate) fn set_has_no_room(&self, has_no_room: bool) {
        self.lock().has_no_room = has_no_room;
        self.to_store.notify_all();
    }

    /// Sets the limit for written values. They leave memory with the next entry, as always.
    pub(crate) fn resize_cache(&self, cache_bytes: usize) {
        self.lock().recent.cache_bytes = cache_bytes;
    }

    /// Returns a value if it is in memory.
    pub(crate) fn recent(&self, seq: u64) -> Option<Bytes> {
        self.lock().recent.get(seq)
    }

    /// Waits until all changes are written.
    pub(crate) fn flush(&self) -> Result<Checkpoint, StoreError> {
        let mut inner = self.lock();
        while inner.failure.is_none() && (inner.checkpoint.is_some() || inner.writing_bytes > 0) {
            inner = self.wait_for_disk(inner, None);
        }
        inner.outcome()
    }

    /// Waits until the file holds the log up to `index`. Returns `false` if it does not by
    /// `deadline`.
    pub(crate) fn wait_for(
        &self,
        index: u64,
        deadline: Option<Instant>,
    ) -> Result<bool, StoreError> {
        let mut inner = self.lock();
        while inner.failure.is_none() && inner.durable.position.index < index {
            let rest = deadline.map(|at| at.saturating_duration_since(Instant::now()));
            if rest.is_some_and(|rest| rest.is_zero()) {
                return Ok(false);
            }
            // This ends even if the store is dropped meanwhile: it writes everything first.
            inner = self.wait_for_disk(inner, rest);
        }
        inner.outcome().map(|_| true)
    }

    /// Waits until a batch was written or failed, or until `timeout`.
    fn wait_for_disk<'a>(
        &self,
        mut inner: MutexGuard<'a, Inner>,
        timeout: Option<Duration>,
    ) -> MutexGuard<'a, Inner> {
        inner.is_urgent = true;
        self.to_writer.notify_one();
        match timeout {
            None => self.to_store.wait(inner).unwrap_or_else(PoisonError::into_inner),
            Some(timeout) => {
                let waited = self.to_store.wait_timeout(inner, timeout);
                waited.unwrap_or_else(PoisonError::into_inner).0
            }
        }
    }

    /// Returns the durable state, or the error that ended the writer.
    pub(crate) fn outcome(&self) -> Result<Checkpoint, StoreError> {
        self.lock().outcome()
    }

    /// The position up to which the file is durable.
    pub(crate) fn durable(&self) -> Position {
        self.lock().durable.position
    }

    /// Sets the lineage of the records in the file.
    pub(crate) fn set_lineage(&self, lineage: Lineage) {
        self.lock().lineage = lineage;
    }

    /// Sets the tables that are in the file.
    pub(crate) fn set_loaded_tables(&self, tables: &Tables) {
        self.lock().follow_import(tables);
    }

    /// Returns how far an import is after the last entry.
    pub(crate) fn import_state(&self) -> ImportState {
        self.lock().import
    }

    /// Returns the records from number `seq` on, as [`Recent::since`].
    pub(crate) fn since(&self, seq: u64, max_bytes: usize) -> Option<Vec<Arc<Chunk>>> {
        self.lock().recent.since(seq, max_bytes)
    }

    /// Passes a record to `read`, if it is in memory.
    pub(crate) fn with_record<T>(&self, seq: u64, read: impl Fn(&Record<'_>) -> T) -> Option<T> {
        self.lock().recent.record(seq).map(|record| read(&record))
    }

    /// Passes the lineage of the records to `read`, with the state after the last entry.
    pub(crate) fn with_lineage<T>(&self, read: impl FnOnce(&Lineage, &Checkpoint) -> T) -> T {
        let inner = self.lock();
        read(&inner.lineage, &inner.applied)
    }

    /// Takes all waiting changes, after a pause for more to come. Returns `None` when the store is
    /// closing and nothing is left.
    pub(crate) fn take(&self) -> Option<Batch> {
        let mut inner = match &self.steps {
            Some(steps) => self.wait_for_step(steps),
            None => self.wait_for_batch(),
        };
        let checkpoint = inner.checkpoint.take()?;
        inner.is_urgent = false;
        // At least one byte: `flush` takes 0 for no batch under way.
        inner.writing_bytes = std::mem::take(&mut inner.waiting_bytes).max(1);
        inner.waiting_records = 0;
        let records = inner.recent.take_new();
        let (garbage, tables) = (std::mem::take(&mut inner.garbage), inner.tables.take());
        let journal = std::mem::take(&mut inner.journal);
        Some(Batch { records, garbage, tables, journal, checkpoint })
    }

    /// Waits for a simulated step that finds something to write.
    fn wait_for_step(&self, steps: &Steps) -> MutexGuard<'_, Inner> {
        loop {
            steps.pause();
            let inner = self.lock();
            if inner.checkpoint.is_some() || inner.is_closing {
                return inner;
            }
        }
    }

    /// Waits until there are changes, and then for more of them.
    fn wait_for_batch(&self) -> MutexGuard<'_, Inner> {
        let mut inner = self.lock();
        while inner.checkpoint.is_none() && !inner.is_closing {
            inner = self.to_writer.wait(inner).unwrap_or_else(PoisonError::into_inner);
        }
        let deadline = Instant::now() + PAUSE;
        while !inner.is_due() {
            let rest = deadline.saturating_duration_since(Instant::now());
            if rest.is_zero() {
                break;
            }
            let waited = self.to_writer.wait_timeout(inner, rest);
            inner = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        inner
    }

    /// Records that the batch is durable.
    pub(crate) fn written(&self, durable: Checkpoint) {
        let mut inner = self.lock();
        inner.writing_bytes = 0;
        inner.durable = durable;
        if durable.next_seq >= inner.allowance.1 {
            inner.allowance.0 = 0;
        }
        self.to_store.notify_all();
    }

    /// Records an error. Only the first one is reported: the others follow from it.
    pub(crate) fn fail(&self, error: StoreError) {
        self.lock().failure.get_or_insert(error);
        self.to_store.notify_all();
    }

    /// Makes the writer end after the last batch.
    pub(crate) fn close(&self) {
        self.lock().is_closing = true;
        self.to_writer.notify_one();
    }
}

/// Adds the changes of an entry to the last row of a journal, or to a new one.
#[inline]
pub(super) fn add_journal(rows: &mut Vec<JournalRow>, changes: &JournalRow) {
    match rows.last_mut() {
        Some(row) if !changes.starts_rewrite && row.bytes.len() < JOURNAL_ROW_BYTES => {
            row.bytes.extend_from_slice(&changes.bytes);
            row.ends_rewrite |= changes.ends_rewrite;
        }
        _ => rows.push(changes.clone()),
    }
}

impl Changes {
    fn memory_bytes(&self) -> usize {
        let journal_bytes = self.journal.bytes.len();
        self.records.memory_bytes() + size_of_val(self.garbage.as_slice()) + journal_bytes
    }
}

impl Inner {
    /// Adds the lineage of the records of an entry, before the records themselves.
    fn add_lineage(&mut self, changes: &mut Changes, checkpoint: Checkpoint) {
        self.applied = checkpoint;
        let first = checkpoint.next_seq - changes.records.len() as u64;
        for (seq, (revision, superseded)) in (first..).zip(changes.superseded.drain(..)) {
            self.lineage.push(seq, revision, superseded);
        }
        self.lineage.forget(checkpoint.compacted, self.recent.first());
    }

    #[cold]
    fn follow_import(&mut self, tables: &Tables) {
        if tables.cluster().is_some_and(|cluster| cluster.is_importing) {
            self.import = ImportState::UnderWay;
        } else if self.import == ImportState::UnderWay {
            self.import = ImportState::Ended;
        }
    }

    /// Adds everything since a large deletion, up to the records that are still in `changes`.
    #[cold]
    fn add_held(&mut self, changes: &mut Changes, checkpoint: Checkpoint) {
        let Some(mut held) = changes.held.take() else { return };
        let mut bytes = held.journal.iter().map(|row| row.bytes.len()).sum();
        self.journal.append(&mut held.journal);
        for (chunk, lineage) in held.pieces.into_values() {
            bytes += chunk.memory_bytes();
            self.waiting_records += chunk.len();
            self.lineage.append(lineage);
            self.recent.adopt(chunk);
        }
        self.waiting_bytes += bytes;
        // They are in memory already, and to wait for the disk now would stall every request.
        self.allowance = (self.allowance.0.max(bytes), checkpoint.next_seq);
    }

    fn unwritten_bytes(&self) -> usize {
        self.waiting_bytes + self.writing_bytes
    }

    /// Whether to write at once instead of waiting for more changes.
    fn is_due(&self) -> bool {
        let is_much = self.waiting_bytes >= BATCH_BYTES || self.waiting_records >= BATCH_RECORDS;
        self.is_closing || self.is_urgent || is_much
    }

    fn outcome(&self) -> Result<Checkpoint, StoreError> {
        self.failure.clone().map_or(Ok(self.durable), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::super::file::record::{PutRecord, Record};
    use super::*;

    fn checkpoint(next_seq: u64) -> Checkpoint {
        let (revision, compacted) = (Revision::new(1 + next_seq), Revision::FRESH);
        let position = Position { term: 1, index: next_seq };
        Checkpoint { position, revision, compacted, digest: 0, next_seq }
    }

    fn add(queue: &Queue, seq: u64) {
        let put = PutRecord { created: Revision::new(2), version: 1, lease: None, value: b"value" };
        let mut changes = Changes::default();
        let modified = Revision::new(2 + seq);
        changes.records.push(&Record { modified, sub: 0, key: b"key", put: Some(put) });
        queue.add(&mut changes, checkpoint(seq + 1)).expect("nothing failed");
    }

    /// A range opens its view of the file once, and may look for another value after a later batch
    /// was written. That view does not have the value, so it must still be in memory.
    #[test]
    fn what_was_written_stays_in_memory_until_the_next_entry() {
        let bounds = Bounds { cache_bytes: 0, read_cache_bytes: 0, max_unwritten_bytes: 1 << 20 };
        let queue = Queue::new(checkpoint(0), bounds, None);
        add(&queue, 0);
        queue.lock().is_urgent = true;
        let batch = queue.take().expect("something waits");
        queue.written(batch.checkpoint);
        assert_eq!(queue.durable().index, 1);
        assert!(queue.recent(0).is_some(), "a read may be in progress");
        add(&queue, 1);
        assert!(queue.recent(0).is_none(), "it is over");
        assert!(queue.recent(1).is_some());
    }
}

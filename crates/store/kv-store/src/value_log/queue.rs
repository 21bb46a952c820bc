//! The queue between the apply thread and the writer thread: everything that is not in the file
//! yet.
//!
//! The apply thread adds the changes of each entry and normally never waits for the disk. It waits
//! only when the unwritten changes reach their memory limit. On a full disk that limit is higher,
//! so that reads, which the same thread serves, go on. The writer takes all waiting changes
//! together, so a slower disk leads to larger batches.
//!
//! The *journal* holds the changes of the clock, leases and write outcomes (`tables::journal`).

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kv_proto::{Bytes, Revision};

use super::ancestry::Ancestry;
use super::checkpoint::{Checkpoint, Position};
use super::held::Held;
use super::recent::{Chunk, Recent};
use super::record::{EncodedRecord, Record};
use super::schedule::Schedule;
use super::steps::Steps;
use crate::error::StoreError;
use crate::invariants::rule;
use crate::store::Options;
use crate::tables::cluster::ImportState;
use crate::tables::journal::JournalRow;
use crate::tables::{STANDBY, Tables};

/// A batch is written as soon as it has this many bytes.
const BATCH_BYTES: usize = 4 << 20;

/// A batch is written as soon as it has this many records: half a mebibyte with values of 256
/// bytes. Larger batches would keep the processor and the disk busy for longer at a time; smaller
/// ones would cost more syncs.
const BATCH_RECORDS: usize = 2048;

/// A row of the journal takes no more changes at this size.
const JOURNAL_ROW_BYTES: usize = 256 << 10;

/// The factor by which the memory limit is higher while the disk is full.
///
/// A full disk may take hours to resolve, and reads should not wait for it. The server rejects new
/// writes then, but applies those that it accepted before. By default the limit is 128 MiB: a
/// leader has accepted 64 MiB at most, and the store had 16 MiB unwritten.
const FULL_DISK_FACTOR: usize = 8;

/// The entries behind a large deletion may take this many times the memory limit.
const HELD_FACTOR: usize = 4;

/// A sweep pauses while the records that have gone ahead take this part of the memory limit. The
/// writer begins at a quarter of that.
const AHEAD_PART: usize = 4;

/// The length of such a pause, during which the apply thread serves nobody.
const SWEEP_PAUSE: Duration = Duration::from_micros(500);

/// The changes of the current entry, which the apply thread collects outside the lock.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) records: Chunk,
    /// The revision of each of them, and the number of the record that it superseded. The records
    /// of an import have different revisions.
    pub(crate) superseded: Vec<(Revision, Option<u64>)>,
    /// The number of each record that became garbage. It may be one of this entry.
    pub(crate) garbage: Vec<u64>,
    /// The approximate size of those records.
    pub(crate) garbage_bytes: u64,
    /// The oldest revision of which no change is garbage. A pin may keep it below the compacted
    /// one.
    pub(crate) oldest_kept: Revision,
    /// All tables, if one of them changed.
    pub(crate) tables: Option<Tables>,
    pub(crate) journal: JournalRow,
    /// The changes of earlier entries that wait for the end of a large deletion.
    pub(super) held: Option<Box<Held>>,
}

/// The changes of consecutive entries, which the writer commits together.
#[derive(Debug)]
pub(crate) struct Batch {
    /// The records, with consecutive numbers.
    pub(crate) records: Vec<Arc<Chunk>>,
    /// As in [`Changes`].
    pub(crate) garbage: Vec<u64>,
    pub(crate) tables: Option<Tables>,
    pub(crate) journal: Vec<JournalRow>,
    /// The state after the last entry.
    pub(crate) checkpoint: Checkpoint,
}

/// How long the writer waits before its next turn.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wait {
    /// Until a batch is due, but not longer than this.
    ForBatch(Duration),
    Exactly(Duration),
}

#[derive(Debug)]
pub(crate) struct Queue {
    inner: Mutex<QueueState>,
    to_writer: Condvar,
    to_store: Condvar,
    max_unwritten_bytes: usize,
    /// Decides when a batch is taken in a simulation, instead of a clock.
    steps: Option<Steps>,
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct QueueState {
    recent: Recent,
    ancestry: Ancestry,
    /// The state after the last entry.
    applied: Checkpoint,
    /// The state after the last entry that is or was [held](super::held).
    held: Checkpoint,

    /// By how much the memory limit is raised after a large deletion.
    allowance_bytes: usize,
    /// The allowance expires when the records before this number are durable.
    allowance_end: u64,
    /// The size of the records that have gone [ahead](super::held), and are not written yet.
    ahead_bytes: usize,
    /// Whether the disk has too little space for them. They then wait for their batch.
    is_ahead_stopped: bool,
    /// The records before this number are in the files, committed or not.
    written_seq: u64,

    import: ImportState,
    /// The tables after the last entry.
    followed: Tables,
    /// See [`Queue::history_from`].
    history_from: Revision,
    /// As in [`Changes`].
    oldest_changes: Revision,
    /// The oldest revision of which no deletion was dropped for want of space.
    complete: Revision,

    /// The waiting changes besides the records.
    garbage: Vec<u64>,
    tables: Option<Tables>,
    journal: Vec<JournalRow>,
    /// The state after the last waiting entry; `None` if there is none.
    checkpoint: Option<Checkpoint>,
    schedule: Schedule,
    /// The size of the waiting changes.
    waiting_bytes: usize,
    waiting_records: usize,

    /// The size of the batch that is being written.
    writing_bytes: usize,
    /// The state that is durable in the file.
    durable: Checkpoint,

    /// Whether the writer must not wait for more changes, as when a thread waits for the disk.
    is_urgent: bool,
    /// Whether the writer waits for disk space.
    is_disk_full: bool,
    /// How many defragmentations were requested so far.
    requested_defragmentations: u64,
    /// How many of those were requested before the last batch was taken.
    due_defragmentations: u64,

    is_closing: bool,
    is_closed: bool,
    failure: Option<StoreError>,
}

impl Queue {
    /// An empty queue for a file that holds everything up to `durable`.
    pub(crate) fn new(durable: Checkpoint, options: &Options, steps: Option<Steps>) -> Self {
        let inner = QueueState {
            recent: Recent::new(durable.next_seq, options.cache_bytes),
            ancestry: Ancestry::default(),
            applied: durable,
            held: durable,
            allowance_bytes: 0,
            allowance_end: 0,
            ahead_bytes: 0,
            is_ahead_stopped: false,
            written_seq: durable.next_seq,
            import: ImportState::NotStarted,
            followed: Tables::default(),
            history_from: Revision::ZERO,
            oldest_changes: durable.compacted,
            complete: Revision::ZERO,
            garbage: Vec::new(),
            tables: None,
            journal: Vec::new(),
            checkpoint: None,
            schedule: Schedule::default(),
            waiting_bytes: 0,
            waiting_records: 0,
            writing_bytes: 0,
            durable,
            is_urgent: false,
            is_disk_full: false,
            requested_defragmentations: 0,
            due_defragmentations: 0,
            is_closing: false,
            is_closed: false,
            failure: None,
        };

        Self {
            inner: Mutex::new(inner),
            to_writer: Condvar::new(),
            to_store: Condvar::new(),
            max_unwritten_bytes: options.max_unwritten_bytes,
            steps,
        }
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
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
        let was_due = inner.is_due();
        let was_waiting = inner.checkpoint.replace(checkpoint).is_some();
        let was_soon = inner.schedule.is_soon();
        inner.schedule_commit(changes, checkpoint);

        // Written values leave memory only here, between two entries. A reader opens its view of
        // the file when it does not find the first value in memory. Any value that it looks for
        // later was in memory at that time or in that view. So it must stay in memory until the
        // next entry.
        let unwritten = inner.written_seq;
        inner.recent.evict(unwritten);
        inner.recent.evict_compacted(unwritten, changes.oldest_kept);

        if changes.held.is_some() {
            inner.add_held(changes, checkpoint);
        }
        inner.waiting_bytes += changes.memory_bytes();
        inner.waiting_records += changes.records.len();
        inner.add_ancestry(changes, checkpoint);
        inner.recent.append(&changes.records);
        changes.records.clear();
        inner.garbage.append(&mut changes.garbage);
        if let Some(tables) = changes.tables.take() {
            inner.follow(&tables);
            inner.tables = Some(tables);
        }
        if !changes.journal.bytes.is_empty() {
            add_journal(&mut inner.journal, &changes.journal);
            changes.journal.clear();
        }

        // A notification is a system call, and a busy writer finds a due batch by itself.
        let has_become_due = !was_due && inner.is_due();
        if !was_waiting || has_become_due || inner.schedule.is_soon() != was_soon {
            self.to_writer.notify_one();
        }

        while inner.failure.is_none() && inner.unwritten_bytes() > self.max_bytes(&inner) {
            inner = self.wait_for_disk(inner, None);
        }
        inner.outcome().map(|_| ())
    }

    fn max_bytes(&self, inner: &QueueState) -> usize {
        let factor = if inner.is_disk_full { FULL_DISK_FACTOR } else { 1 };
        self.max_unwritten_bytes.saturating_mul(factor).saturating_add(inner.allowance_bytes)
    }

    /// Notes the state after an entry that is held, and lets records go ahead. Returns the limit
    /// for the size of all such entries.
    pub(super) fn note_held(
        &self,
        held: &mut Held,
        checkpoint: Checkpoint,
    ) -> Result<usize, StoreError> {
        let mut inner = self.lock();
        inner.held = checkpoint;

        // Values may leave memory here, because this is between two entries: see `add`.
        let unwritten = inner.written_seq;
        inner.recent.evict(unwritten);

        inner.adopt(held);
        if self.is_ahead_due(&inner) {
            self.to_writer.notify_one();
        }
        inner.outcome().map(|_| self.max_unwritten_bytes.saturating_mul(HELD_FACTOR))
    }

    fn is_ahead_due(&self, inner: &QueueState) -> bool {
        !inner.is_ahead_stopped && inner.ahead_bytes > self.max_unwritten_bytes / AHEAD_PART / 4
    }

    /// Returns whether the writer keeps up with the records that go ahead, after a moment.
    pub(crate) fn keeps_up(&self) -> bool {
        let is_behind = |inner: &mut QueueState| {
            !inner.is_ahead_stopped && inner.ahead_bytes > self.max_unwritten_bytes / AHEAD_PART
        };
        let waited = self.to_store.wait_timeout_while(self.lock(), SWEEP_PAUSE, is_behind);
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }

    /// Returns the records to write without a commit, if that is due.
    pub(super) fn ahead(&self) -> Vec<Arc<Chunk>> {
        let inner = self.lock();
        let is_due = self.is_ahead_due(&inner) || self.steps.is_some() && !inner.is_ahead_stopped;
        // A waiting batch has earlier records, and must be written first.
        let is_next = is_due && inner.checkpoint.is_none();
        inner.recent.untaken().take_while(|_| is_next).cloned().collect()
    }

    /// Notes that the records which [`ahead`](Self::ahead) has returned are written up to the
    /// number `end`, or that they cannot be.
    pub(super) fn written_ahead(&self, end: Option<u64>) {
        let mut inner = self.lock();
        if let Some(end) = end {
            let bytes = inner.recent.take_new(end).iter().map(|chunk| chunk.memory_bytes()).sum();
            inner.ahead_bytes = inner.ahead_bytes.saturating_sub(bytes);
            inner.written_seq = end;
        } else {
            // The deletion may have ended meanwhile.
            inner.is_ahead_stopped = inner.ahead_bytes > 0;
        }
        self.to_store.notify_all();
    }

    /// Returns the revision of the store, which may be held.
    pub(crate) fn revision(&self) -> Revision {
        let inner = self.lock();
        inner.applied.revision.max(inner.held.revision)
    }

    /// Returns the oldest revision at which a watch may begin. Compactions that are held count too.
    pub(crate) fn oldest_start(&self) -> Revision {
        let inner = self.lock();
        inner.applied.compacted.max(inner.held.compacted).max(inner.complete)
    }

    /// Returns the oldest revision of which all changes can be read.
    pub(crate) fn oldest_changes(&self) -> Revision {
        let inner = self.lock();
        inner.oldest_changes.max(inner.complete)
    }

    /// Sets whether the writer waits for disk space.
    pub(crate) fn set_is_disk_full(&self, is_disk_full: bool) {
        if std::mem::replace(&mut self.lock().is_disk_full, is_disk_full) != is_disk_full {
            self.to_store.notify_all();
        }
    }

    /// Sets whether the disk is nearly full. Only the writer calls this, so it needs no wake-up.
    pub(super) fn set_space_low(&self, is_low: bool) {
        self.lock().schedule.is_space_low = is_low;
    }

    /// Has the waiting changes committed after the short delay at the latest. Their entries take
    /// `log_bytes` more in the log than earlier calls have said.
    pub(crate) fn commit_soon(&self, log_bytes: u64) {
        let mut inner = self.lock();
        if inner.checkpoint.is_none() {
            return;
        }

        let delay = inner.schedule.delay();
        inner.schedule.add_log(log_bytes);
        if inner.schedule.delay() < delay {
            self.to_writer.notify_one();
        }
    }

    /// Returns whether the writer is idle, and leaves changes waiting for the long delay.
    pub(crate) fn is_commit_deferred(&self) -> bool {
        let inner = self.lock();
        let is_near = inner.is_due() || inner.schedule.is_soon() || self.steps.is_some();
        inner.checkpoint.is_some() && inner.writing_bytes == 0 && !is_near
    }

    /// Returns the number of a new defragmentation, which begins after the next batch.
    pub(super) fn ask_to_defragment(&self) -> u64 {
        let mut inner = self.lock();
        inner.requested_defragmentations += 1;
        self.to_writer.notify_one();
        inner.requested_defragmentations
    }

    /// Returns the number of the last defragmentation whose garbage the writer has taken.
    pub(super) fn due_defragmentation(&self) -> u64 {
        self.lock().due_defragmentations
    }

    /// Sets the limit for written values. They leave memory with the next entry, as always.
    pub(crate) fn resize_cache(&self, cache_bytes: usize) {
        self.lock().recent.cache_bytes = cache_bytes;
    }

    /// Returns a value if it is in memory.
    pub(crate) fn recent(&self, seq: u64) -> Option<Bytes> {
        self.lock().recent.get(seq)
    }

    pub(crate) fn flush(&self) -> Result<Checkpoint, StoreError> {
        let mut inner = self.lock();
        while inner.failure.is_none() && (inner.checkpoint.is_some() || inner.writing_bytes > 0) {
            inner = self.wait_for_disk(inner, None);
        }
        inner.outcome()
    }

    /// Waits until the file holds the log up to `index`. Returns `false` if it does not by
    /// `deadline`, or when the store is closed.
    pub(crate) fn wait_for(
        &self,
        index: u64,
        deadline: Option<Instant>,
    ) -> Result<bool, StoreError> {
        let mut inner = self.lock();
        while inner.failure.is_none() && inner.durable.position.index < index {
            let rest = deadline.map(|at| at.saturating_duration_since(Instant::now()));
            if inner.is_closed || rest.is_some_and(|rest| rest.is_zero()) {
                return Ok(false);
            }
            inner = self.wait_for_disk(inner, rest);
        }
        inner.outcome().map(|_| true)
    }

    /// Waits until a batch was written or failed, or until `timeout`.
    fn wait_for_disk<'a>(
        &self,
        mut inner: MutexGuard<'a, QueueState>,
        timeout: Option<Duration>,
    ) -> MutexGuard<'a, QueueState> {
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

    /// The number of the first record that is not in the files, committed or not.
    pub(super) fn written_seq(&self) -> u64 {
        self.lock().written_seq
    }

    /// Sets the tables that are in the files, and the ancestry of their records.
    pub(super) fn set_loaded(&self, tables: &Tables, ancestry: Ancestry) {
        let mut inner = self.lock();
        inner.follow(tables);
        inner.ancestry = ancestry;
    }

    /// Returns the first revision after the last jump of a standby; 0 if there was none.
    pub(crate) fn history_from(&self) -> Revision {
        self.lock().history_from
    }

    /// Returns how far an import is after the last entry.
    pub(crate) fn import_state(&self) -> ImportState {
        self.lock().import
    }

    /// Returns the records from number `seq` on, as [`Recent::since`].
    pub(crate) fn since(&self, seq: u64, max_bytes: usize) -> Option<Vec<Arc<Chunk>>> {
        let inner = self.lock();
        // Records that have gone ahead are no changes yet, and may have left memory.
        if seq >= inner.applied.next_seq {
            return Some(Vec::new());
        }
        inner.recent.since(seq, max_bytes)
    }

    /// Passes a record to `read`, if it is in memory.
    pub(crate) fn with_record<T>(
        &self,
        seq: u64,
        read: impl FnOnce(&Record<'_>) -> T,
    ) -> Option<T> {
        self.lock().recent.record(seq).map(|record| read(&record))
    }

    /// Passes the ancestry of the records to `read`, with the state after the last entry.
    pub(crate) fn with_ancestry<T>(&self, read: impl FnOnce(&Ancestry, &Checkpoint) -> T) -> T {
        let inner = self.lock();
        read(&inner.ancestry, &inner.applied)
    }

    /// Returns the next batch if one is due, and whether it is the last. The changes since a
    /// `blocked` batch, which could not be written, are added to that.
    pub(super) fn take(&self, wait: Wait, blocked: Option<Batch>) -> (Option<Batch>, bool) {
        let (mut inner, is_due) = match &self.steps {
            Some(steps) => {
                steps.pause();
                (self.lock(), true)
            }
            None => self.wait(wait),
        };

        inner.due_defragmentations = inner.requested_defragmentations;
        let Some(checkpoint) = inner.checkpoint.take_if(|_| is_due || blocked.is_some()) else {
            return (blocked, inner.is_closing);
        };
        inner.is_urgent = false;
        inner.waiting_records = 0;
        inner.schedule.begin_batch();

        // At least one byte: to `flush`, 0 means that no batch is in progress.
        inner.writing_bytes += std::mem::take(&mut inner.waiting_bytes).max(1);
        let records = inner.recent.take_new(checkpoint.next_seq);
        let garbage = std::mem::take(&mut inner.garbage);
        let tables = inner.tables.take();
        let journal = std::mem::take(&mut inner.journal);
        let batch = Batch { records, garbage, tables, journal, checkpoint };
        let is_closing = inner.is_closing;
        drop(inner);

        let batch = match blocked {
            Some(blocked) => blocked.followed_by(batch),
            None => batch,
        };
        (Some(batch), is_closing)
    }

    /// Waits as asked, or until the store is closing. Returns whether a batch is due.
    fn wait(&self, wait: Wait) -> (MutexGuard<'_, QueueState>, bool) {
        let (Wait::ForBatch(timeout) | Wait::Exactly(timeout)) = wait;
        let deadline = Instant::now() + timeout;
        let mut inner = self.lock();

        while !inner.is_closing && inner.requested_defragmentations == inner.due_defragmentations {
            let now = Instant::now();
            if self.is_ahead_due(&inner) {
                break;
            }

            let mut until = deadline;
            if inner.checkpoint.is_some() && matches!(wait, Wait::ForBatch(_)) {
                let due_at = inner.schedule.due_at(now);
                if inner.is_due() || due_at <= now {
                    break;
                }
                until = until.min(due_at);
            }
            if until <= now {
                return (inner, false);
            }

            let waited = self.to_writer.wait_timeout(inner, until - now);
            inner = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        (inner, true)
    }

    /// Notes that a batch is durable, and wakes the threads that wait for the disk.
    pub(crate) fn written(&self, durable: Checkpoint) {
        let mut inner = self.lock();
        inner.writing_bytes = 0;
        inner.durable = durable;
        inner.written_seq = durable.next_seq;
        if durable.next_seq >= inner.allowance_end {
            inner.allowance_bytes = 0;
        }
        self.to_store.notify_all();
    }

    /// Records an error, and returns the first one: the others follow from it.
    pub(super) fn fail(&self, error: StoreError) -> StoreError {
        let first = self.lock().failure.get_or_insert(error).clone();
        self.to_store.notify_all();
        first
    }

    /// Records that the writer has ended. Entries that were [held](super::held) are never written.
    pub(super) fn set_closed(&self) {
        self.lock().is_closed = true;
        self.to_store.notify_all();
    }

    /// Makes the writer end after the last batch.
    pub(crate) fn close(&self) {
        self.lock().is_closing = true;
        self.to_writer.notify_one();
    }

    /// Checks that every record is written or on its way, in a batch of whole entries.
    pub(super) fn check_invariants(&self) -> Result<(), &'static str> {
        let inner = self.lock();
        let recent = &inner.recent;
        recent.check_invariants()?;

        let has_unwritten =
            recent.first() <= inner.written_seq && inner.applied.next_seq <= recent.end();
        rule(has_unwritten, "a record that is not in a synced file is in memory")?;

        // A batch that is blocked or has failed still counts as being written.
        let is_writing = inner.writing_bytes > 0;
        let is_next = recent.first_untaken() == inner.written_seq;
        rule(is_writing || is_next, "the writer continues at the first unwritten record")?;

        // The waiting sums cannot be recounted: they are estimates after a large deletion.
        let is_empty = inner.waiting_bytes == 0
            && inner.waiting_records == 0
            && inner.garbage.is_empty()
            && inner.journal.is_empty()
            && inner.tables.is_none();
        let is_complete = inner.checkpoint.map_or(is_empty, |last| last == inner.applied);
        rule(is_complete, "the waiting changes end with the last entry")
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

impl Batch {
    /// Returns the garbage among the records before the number `first`, and the records to write:
    /// those that are not garbage already. The garbage must be sorted.
    pub(super) fn split(
        &self,
        first: u64,
    ) -> (&[u64], impl Iterator<Item = (u64, EncodedRecord<'_>)> + Clone) {
        let old_count = self.garbage.partition_point(|seq| *seq < first);
        let (old, unwritten) = self.garbage.split_at(old_count);
        let all = self.records.iter().flat_map(|chunk| chunk.numbered());
        (old, all.filter(move |(seq, _)| unwritten.binary_search(seq).is_err()))
    }

    fn followed_by(mut self, mut later: Self) -> Self {
        self.records.append(&mut later.records);
        self.garbage.append(&mut later.garbage);
        self.journal.append(&mut later.journal);
        Self { tables: later.tables.or(self.tables), checkpoint: later.checkpoint, ..self }
    }
}

impl Changes {
    fn memory_bytes(&self) -> usize {
        let journal_bytes = self.journal.bytes.len();
        self.records.memory_bytes() + size_of_val(self.garbage.as_slice()) + journal_bytes
    }
}

impl QueueState {
    /// Brings the commit forward if something depends on the entry that is about to be added.
    fn schedule_commit(&mut self, changes: &mut Changes, checkpoint: Checkpoint) {
        // The tables hold the users, the members and the feature level. A restarted node acts on
        // them before it learns that the last entries of its log are committed.
        // The position of a standby changes with every write, and can wait like the keys.
        if let Some(tables) = &changes.tables {
            self.is_urgent |= !tables.differs_only_in(STANDBY, &self.followed);
        }

        // A restarted node also tells from its state whether its cluster has had a leader, or data.
        let is_new_term = checkpoint.position.term != self.applied.position.term;
        let is_first_write =
            self.applied.revision == Revision::FRESH && checkpoint.revision != Revision::FRESH;
        // No garbage is collected while records that have gone ahead lack their commit.
        let ends_large_deletion = changes.held.is_some();
        if is_new_term || is_first_write || ends_large_deletion {
            self.schedule.request();
        }

        self.schedule.add_garbage(std::mem::take(&mut changes.garbage_bytes));
    }

    /// Adds the ancestry of the records of an entry, before the records themselves.
    fn add_ancestry(&mut self, changes: &mut Changes, checkpoint: Checkpoint) {
        self.applied = checkpoint;
        let first = checkpoint.next_seq - changes.records.len() as u64;
        for (seq, (revision, superseded)) in (first..).zip(changes.superseded.drain(..)) {
            self.ancestry.push(seq, revision, superseded);
        }

        self.oldest_changes = self.oldest_changes.max(changes.oldest_kept);
        self.ancestry.forget(self.oldest_changes, self.recent.first());
    }

    #[cold]
    fn follow(&mut self, tables: &Tables) {
        self.followed = tables.clone();
        self.history_from = tables.standby().map_or(Revision::ZERO, |it| it.history_from);
        self.complete = tables.incomplete_revision().next().max(self.history_from);

        if tables.cluster().is_some_and(|cluster| cluster.is_importing) {
            self.import = ImportState::InProgress;
        } else if self.import == ImportState::InProgress {
            self.import = ImportState::Ended;
        }
    }

    /// Adds everything since a large deletion, up to the records that are still in `changes`.
    #[cold]
    fn add_held(&mut self, changes: &mut Changes, checkpoint: Checkpoint) {
        let Some(mut held) = changes.held.take() else { return };
        self.adopt(&mut held);

        let journal_bytes: usize = held.journal.iter().map(|row| row.bytes.len()).sum();
        let bytes = journal_bytes + std::mem::take(&mut self.ahead_bytes);
        self.journal.append(&mut held.journal);
        self.waiting_records += self.recent.untaken().map(|chunk| chunk.len()).sum::<usize>();
        self.ancestry.append(held.ancestry);
        self.is_ahead_stopped = false;
        self.waiting_bytes += bytes;

        // The held changes are in memory already, and waiting for the disk now would stall every
        // request.
        self.allowance_bytes = self.allowance_bytes.max(bytes);
        self.allowance_end = checkpoint.next_seq;
    }

    /// Takes the held records up to the first one that is missing.
    fn adopt(&mut self, held: &mut Held) {
        while let Some(chunk) = held.take_piece(self.recent.end()) {
            self.ahead_bytes += chunk.memory_bytes();
            self.recent.adopt(chunk);
        }
    }

    fn unwritten_bytes(&self) -> usize {
        self.waiting_bytes + self.writing_bytes
    }

    /// Whether to write immediately instead of waiting for more changes.
    fn is_due(&self) -> bool {
        let is_much = self.waiting_bytes >= BATCH_BYTES || self.waiting_records >= BATCH_RECORDS;
        self.is_urgent || is_much
    }

    fn outcome(&self) -> Result<Checkpoint, StoreError> {
        self.failure.clone().map_or(Ok(self.durable), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::super::record::{PutRecord, Record};
    use super::*;

    fn checkpoint(next_seq: u64) -> Checkpoint {
        let revision = Revision::new(1 + next_seq);
        let compacted = Revision::FRESH;
        let position = Position { term: 1, index: next_seq };
        Checkpoint { position, revision, compacted, digest: 0, next_seq }
    }

    fn add(queue: &Queue, seq: u64) {
        let put = PutRecord {
            created: Revision::new(2),
            version: 1,
            lease: None,
            value: b"value",
            shared: None,
        };
        let mut changes = Changes::default();
        let modified = Revision::new(2 + seq);
        changes.records.push(&Record { modified, sub: 0, key: b"key", put: Some(put) });
        queue.add(&mut changes, checkpoint(seq + 1)).expect("nothing failed");
    }

    /// A range opens its view of the file once, and may look for another value after a later batch
    /// was written. That view does not have the value, so it must still be in memory.
    #[test]
    fn what_was_written_stays_in_memory_until_the_next_entry() {
        let options = Options { cache_bytes: 0, ..Options::default() };
        let queue = Queue::new(checkpoint(0), &options, None);
        add(&queue, 0);
        queue.lock().is_urgent = true;

        let batch = queue.take(Wait::ForBatch(Duration::ZERO), None).0.expect("something waits");
        queue.written(batch.checkpoint);
        assert_eq!(queue.durable().index, 1);
        assert!(queue.recent(0).is_some(), "a read may be in progress");

        add(&queue, 1);
        assert!(queue.recent(0).is_none(), "it is over");
        assert!(queue.recent(1).is_some());
    }
}

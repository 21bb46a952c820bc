//! The value log: all values on disk, and everything that a restart needs.
//!
//! ```text
//!   apply thread                                      writer thread
//!   ValueLog: changes of an entry  ->  queue  ->  Writer  ->  segments and manifest
//!       ^                                |                         |
//!       `-- values in memory ------------'     Reader, any thread -'
//! ```
//!
//! Every version of a key is a *record* with a number. The numbers are consecutive, from 0 on. The
//! records are appended to *segments*. The *manifest* lists those, the garbage in them, and the
//! position of the log that they are at. A batch of entries is one commit in the manifest. So the
//! files are always the state at one position, and after a restart the log is replayed from there.
//!
//! * [`ValueLog`], here: the side of the apply thread. `values` also has a variant without files.
//! * `queue`: changes on their way to the disk. `recent`: the latest records, in memory.
//! * `schedule`: when the changes are committed.
//! * `held`: changes that wait for the records of a large deletion.
//! * `writer`: the thread that writes. `collection`: how it drops garbage. `scrub`: how it finds
//!   damage. `defragmentation` and `chores`: what other threads ask of it. `listeners`: whom it
//!   reports to. `reserve`: its space for a full disk. `retired`: the files that it keeps for
//!   a copy of the directory. `steps`: moves it in a simulation.
//! * `reader`: reads records from a `view` of the files. `read_cache` and `shared_values` keep
//!   values in memory. `ancestry`: which record superseded which, for watches.
//! * `latest`: a view without its history.
//! * `load`: reads the keys when a store is opened. `draft`: builds a whole new state.
//!   `remains`: reads what is left of a damaged one. `read_ahead`: fills the page cache.
//! * `files`, `manifest`, `segments`, `segment`, `frame`, `checkpoint`, `record`: the formats, from
//!   the directory down. `docs/internals/formats/state.md` has every byte.
//! * `any_disk`: the disk below the files. `descriptors`: how many of them stay open.
//!
//! # Invariants
//!
//! 1. Only whole batches are committed, and a batch ends between two entries.
//! 2. A record that is not in a synced file is in memory.
//! 3. All data from a file has matched a checksum that also covers its number or its place.
//! 4. If a value is not in memory, a reader that is created before the next entry ends finds it,
//!    whatever is applied and written later.
//! 5. Unwritten, recent and cached values have a memory limit each. Besides them, a record takes
//!    eight bytes of memory.
//! 6. The records ascend within and across the segments, and are consecutive in memory.
//!
//! [`ValueLog::check_invariants`] checks 1, 2 and 6, and recounts the recent records and the
//! garbage. It does not check the limits: a lowered one applies only from the next entry on.
//!
//! # What it does not do
//!
//! It does not retry after an error of the disk. The store ends, and the log still has everything.
//! The exception is a full disk: then the writer waits for space, and the apply thread waits as
//! well once too much is unwritten.

pub(crate) mod ancestry;
mod any_disk;
pub(crate) mod bit_flips;
mod checkpoint;
mod chores;
mod collection;
mod defragmentation;
mod descriptors;
mod draft;
mod files;
mod frame;
mod held;
mod latest;
mod listeners;
mod load;
mod manifest;
mod queue;
mod read_ahead;
mod read_cache;
mod reader;
mod recent;
mod record;
mod remains;
mod reserve;
mod retired;
mod schedule;
mod scrub;
mod segment;
mod segments;
mod shared_values;
mod steps;
pub(crate) mod values;
mod view;
mod writer;

use std::sync::Arc;
use std::thread::JoinHandle;

use kv_proto::{Bytes, Revision};

use self::ancestry::Ancestry;
use self::queue::{Changes, Queue};
use self::writer::Writer;
use crate::error::StoreError;
use crate::invariants::rule;
use crate::store::Options;
use crate::tables::Tables;
use crate::tables::journal::JournalRow;

pub use self::any_disk::StateDisk;
pub use self::checkpoint::Position;
pub use self::chores::ScrubProgress;
pub use self::defragmentation::Defragmentation;
pub use self::descriptors::limit_open_segments;
pub use self::files::{DRAFT_FILE, MANIFEST_FILE, is_state_file};
pub use self::read_ahead::ReadAhead;
pub use self::steps::Steps;

pub(crate) use self::checkpoint::{BadState, Checkpoint, StateRow};
pub(crate) use self::draft::Draft;
pub(crate) use self::files::{Files, StateFile, directory, in_memory, lock};
pub(crate) use self::frame::frame_bytes;
pub(crate) use self::latest::latest_puts;
pub(crate) use self::load::{BadRecord, LiveRecord, Loaded, load, stored_state};
pub(crate) use self::manifest::JournalPlace;
pub(crate) use self::reader::{Reader, Sources};
pub(crate) use self::recent::Chunk;
pub(crate) use self::record::{EncodedRecord, PutRecord, Record, StoredPut};
pub(crate) use self::remains::{Found, Remains};
pub(crate) use self::scrub::scrub_all;
pub(crate) use self::segment::{FRAMES_PER_LIST, Run, Segment};
pub(crate) use self::segments::{MIN_SEGMENT_BYTES, scan};
pub(crate) use self::view::View;

/// The value log, as the apply thread uses it.
#[derive(Debug)]
pub(crate) struct ValueLog {
    pub(crate) sources: Arc<Sources>,
    changes: Changes,
    writer: Option<JoinHandle<()>>,
    /// Moves the writer in a simulation, instead of a clock.
    steps: Option<Steps>,
    /// The [lock] of the directory, which is released after the writer has ended.
    pub(crate) lock: Option<files::Lock>,
}

impl ValueLog {
    /// Starts the writer thread for a loaded state. In a simulation, `steps` moves it.
    pub(crate) fn start(
        files: &Files,
        loaded: Loaded,
        ancestry: Ancestry,
        options: &Options,
        steps: Option<Steps>,
    ) -> Result<Self, StoreError> {
        let queue = Queue::new(loaded.view.state.checkpoint, options, steps.clone());
        queue.set_loaded(&loaded.view.state.tables, ancestry);
        let writer = Writer::new(files.clone(), loaded, options, queue)?;
        let sources = writer.sources();

        let guard = ReportsEnd { sources: writer.sources(), steps: steps.clone() };
        let thread = std::thread::Builder::new().name("state".into()).spawn(move || {
            let _guard = guard;
            writer.run();
        });
        let thread = thread.map_err(|error| StoreError::system(&files.path(MANIFEST_FILE), error));

        Ok(Self { sources, changes: Changes::default(), writer: Some(thread?), steps, lock: None })
    }

    pub(crate) fn add(&mut self, record: &Record<'_>) {
        self.changes.records.push(record);
    }

    pub(crate) fn discard(&mut self, seq: u64) {
        self.changes.garbage.push(seq);
    }

    /// Notes the approximate size of the records that were just discarded.
    pub(crate) fn note_discarded(&mut self, bytes: u64) {
        self.changes.garbage_bytes += bytes;
    }

    /// Replaces the tables, as part of the current entry.
    pub(crate) fn set_tables(&mut self, tables: Tables) {
        self.changes.tables = Some(tables);
    }

    /// Takes the changes of the timed tables, as part of the current entry, and leaves an empty
    /// row.
    pub(crate) fn add_journal(&mut self, row: &mut JournalRow) {
        std::mem::swap(&mut self.changes.journal, row);
    }

    /// Ends the current entry. Waits for the disk only if too much is unwritten.
    pub(crate) fn end_entry(
        &mut self,
        checkpoint: Checkpoint,
        oldest_changes: Revision,
    ) -> Result<(), StoreError> {
        self.changes.oldest_kept = oldest_changes;
        self.sources.queue.add(&mut self.changes, checkpoint)
    }

    /// Holds everything back from now on, up to the next [`end_entry`](Self::end_entry). The
    /// records of the entries end before the number `end`, and the next one gets the number `next`.
    pub(crate) fn leave_entries(&mut self, end: u64, next: u64) {
        self.changes.hold_records(end, next);
    }

    /// Returns to the records of the entries, at the number `next`, after deletions up to `end`.
    pub(crate) fn resume_entries(&mut self, end: u64, next: u64) {
        self.changes.jump(end, next);
    }

    /// Ends an entry while records before it are `missing`. Returns how many of those must be made
    /// now, because such entries have a memory limit.
    pub(crate) fn hold_entry(
        &mut self,
        checkpoint: Checkpoint,
        missing: u64,
    ) -> Result<u64, StoreError> {
        let held = self.changes.held.get_or_insert_default();
        let max_bytes = self.sources.queue.note_held(held, checkpoint)?;
        Ok(self.changes.hold_entry(checkpoint.next_seq, missing, max_bytes))
    }

    /// Returns a value of an earlier entry if it is in memory.
    pub(crate) fn in_memory(&self, seq: u64) -> Option<Bytes> {
        let held = || Some(self.changes.held_record(seq)?.put?.owned_value());
        self.sources.in_memory(seq).or_else(held)
    }

    /// As [`in_memory`](Self::in_memory), with the metadata.
    pub(crate) fn put_in_memory(&self, seq: u64) -> Option<StoredPut> {
        let held = || StoredPut::of(&self.changes.held_record(seq)?);
        self.sources.queue.with_record(seq, StoredPut::of).flatten().or_else(held)
    }

    /// Changes the limits for the latest values, and for those that were read from the file.
    pub(crate) fn resize_caches(&self, cache_bytes: usize, read_cache_bytes: usize) {
        self.sources.queue.resize_cache(cache_bytes);
        self.sources.read.resize(read_cache_bytes);
    }

    /// Notes the revision of the next record, and the number of the one that it supersedes, if any.
    pub(crate) fn note_superseded(&mut self, revision: Revision, superseded: Option<u64>) {
        self.changes.superseded.push((revision, superseded));
    }

    /// The position up to which the file is durable.
    pub(crate) fn durable(&self) -> Position {
        self.sources.queue.durable()
    }

    /// Returns the error that ended the writer, if there was one.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        self.sources.queue.outcome().map(|_| ())
    }

    /// Checks the invariants at the head of this file, and returns the first violated one.
    pub(crate) fn check_invariants(&self) -> Result<(), &'static str> {
        let queue = &self.sources.queue;
        queue.check_invariants()?;

        // The writer may be running. It publishes a view before it tells the queue, so the queue
        // must be read first.
        let durable = queue.durable();
        let written_seq = queue.written_seq();
        let view = self.sources.view();
        let committed = view.state.checkpoint.position;
        rule(durable.index <= committed.index, "only committed entries count as durable")?;
        rule(written_seq <= view.written_seq(), "only records in the files count as written")?;

        view.check_invariants()
    }

    /// Waits until the file holds everything up to the last entry.
    pub(crate) fn flush(&self) -> Result<Position, StoreError> {
        self.sources.queue.flush().map(|checkpoint| checkpoint.position)
    }
}

impl Drop for ValueLog {
    /// Waits until everything is written, unless the disk is full: the log has the rest.
    fn drop(&mut self) {
        self.sources.queue.close();
        self.steps.iter().for_each(Steps::release);
        if let Some(writer) = self.writer.take() {
            // A panic was already reported where it happened, and the files have their last
            // commit.
            let _ = writer.join();
        }
    }
}

/// Reports the end of the writer thread, even a panic, so that nothing waits for it for ever.
struct ReportsEnd {
    sources: Arc<Sources>,
    steps: Option<Steps>,
}

impl Drop for ReportsEnd {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let error = self.sources.view().manifest.file.damaged("its writer thread panicked");
            self.sources.queue.fail(error);
        }
        self.sources.queue.set_closed();
        self.steps.iter().for_each(Steps::release);
    }
}

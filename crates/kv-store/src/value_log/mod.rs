//! The value log: all values on disk, and everything that a restart needs.
//!
//! ```text
//!   apply thread                                      writer thread
//!   ValueLog: changes of an entry  ->  queue  ->  Writer  ->  StateFile (redb)
//!       ^                                |                         |
//!       `-- values in memory ------------'     Reader, any thread -'
//! ```
//!
//! Every version of a key is a *record* with a number. The numbers are consecutive, from 0 on. The
//! file has the records in blocks, the garbage among them, and a state row with the position of the
//! log that it is at. A batch of entries is written in one transaction. So the file is always the
//! state at one position of the log, and after a restart the log is replayed from there.
//!
//! * [`ValueLog`], here: the side of the apply thread. `values` also has a variant without a file.
//! * `queue`: changes on their way to the file. `recent`: the latest records, in memory.
//! * `held`: changes that wait for the records of a large deletion.
//! * `writer`: the thread that writes. `gc`: how it drops garbage.
//! * `reader`: reads values from the file. `read_cache` and `shared_values` keep them in memory.
//! * `change_reader`: reads records in their order, for watches. `lineage`: which superseded which.
//! * `load`: reads the whole file when a store is opened.
//! * `file`: the file, its formats, and the layers below the database.
//! * `steps`: moves the writer in a simulation.
//!
//! # Invariants
//!
//! 1. Only whole batches are written, and a batch ends between two entries.
//! 2. A record that is not durable in the file is in memory.
//! 3. All data from the file matched a checksum that also covers its place in the file.
//! 4. If a value is not in memory, a reader that is opened before the next entry ends finds it in
//!    the file, whatever is applied and written later.
//! 5. Unwritten, recent and cached values have a memory limit each. Besides them, a record takes a
//!    few bytes of memory.
//!
//! # What it does not do
//!
//! It does not retry after an error of the disk. The store ends, and the log still has everything.
//! The exception is a full disk: then the writer waits for space (`file::full_disk`), and the apply
//! thread waits as well once too much is unwritten.

mod change_reader;
pub(crate) mod file;
mod gc;
mod held;
pub(crate) mod lineage;
mod load;
mod queue;
mod read_cache;
mod reader;
mod recent;
mod shared_values;
mod steps;
pub(crate) mod values;
mod writer;

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use kv_proto::{Bytes, Revision};
use redb::backends::FileBackend;

use self::file::block_starts::BlockStarts;
use self::lineage::Lineage;
use self::queue::Changes;
use self::read_cache::ReadCache;
use self::reader::ReadView;
use self::shared_values::SharedValues;
use self::writer::Writer;
use crate::error::StoreError;
use crate::tables::Tables;
use crate::tables::journal::JournalRow;

pub use self::file::checkpoint::Position;
pub use self::steps::Steps;

pub(crate) use self::change_reader::{ChangeReader, Row, Rows};
pub(crate) use self::file::block::{Block, BlockBuilder, bad_block};
pub(crate) use self::file::checkpoint::{BadState, Checkpoint, State};
pub(crate) use self::file::full_disk::is_full;
pub(crate) use self::file::garbage_bitmap::{GarbageBitmap, SEGMENT_RECORDS};
pub(crate) use self::file::garbage_list::GarbageBitmaps;
pub(crate) use self::file::record::{PutRecord, Record, StoredPut, weight};
pub(crate) use self::file::{
    FileView, PAGE_CACHE_BYTES, RECORDS, StateFile, existing, journal_row, put_in_place,
};
pub(crate) use self::load::{Loaded, RecordSink, open, read_in_order};
pub(crate) use self::queue::Queue;
pub(crate) use self::reader::{Reader, Sources};
pub(crate) use self::recent::Chunk;

/// The memory limits for values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::struct_field_names, reason = "it is their unit")]
pub(crate) struct Bounds {
    /// For the latest values that are in the file as well.
    pub(crate) cache_bytes: usize,
    /// For values that were read from the file.
    pub(crate) read_cache_bytes: usize,
    /// For values that are not in the file yet.
    pub(crate) max_unwritten_bytes: usize,
}

/// The value log, as the apply thread uses it.
#[derive(Debug)]
pub(crate) struct ValueLog {
    sources: Arc<Sources>,
    /// The view of the readers that were opened since the last entry, while any of them exists.
    read_view: RefCell<Weak<ReadView>>,
    /// The changes of the current entry.
    changes: Changes,
    writer: Option<JoinHandle<()>>,
    /// Moves the writer in a simulation, instead of a clock.
    steps: Option<Steps>,
}

impl ValueLog {
    /// Starts the writer thread for a loaded file. In a simulation, `steps` moves it.
    pub(crate) fn start(
        file: StateFile,
        loaded: Loaded,
        bounds: Bounds,
        steps: Option<Steps>,
    ) -> Result<Self, StoreError> {
        let file = Arc::new(file);
        let checkpoint = loaded.state.checkpoint;
        file.space_wait().allow(steps.clone());
        let queue = Arc::new(Queue::new(checkpoint, bounds, steps.clone()));
        queue.set_loaded_tables(&loaded.state.tables);
        let listener = Arc::clone(&queue);
        file.space_wait().add_listener(move |waits| listener.set_has_no_room(waits));
        let starts = Arc::<BlockStarts>::default();
        let writer =
            Writer::new(Arc::clone(&file), loaded.segments, Arc::clone(&starts), loaded.state)
                .with_journal(loaded.journal.next_row);
        let (for_writer, steps_of_writer) = (Arc::clone(&queue), steps.clone());
        let thread = std::thread::Builder::new()
            .name("state".into())
            .spawn(move || {
                let path = writer.path().to_owned();
                let _guard = ReportsPanic { queue: &for_writer, path, steps: steps_of_writer };
                writer.run(&for_writer);
            })
            .map_err(|error| StoreError::system(file.path(), error))?;
        let (shared_values, read) =
            (SharedValues::default(), ReadCache::up_to(bounds.read_cache_bytes));
        let sources = Arc::new(Sources { file, queue, starts, shared_values, read });
        let (read_view, changes) = (RefCell::default(), Changes::default());
        Ok(Self { sources, read_view, changes, writer: Some(thread), steps })
    }

    /// Adds the next record.
    pub(crate) fn add(&mut self, record: &Record<'_>) {
        self.changes.records.push(record);
    }

    /// Marks the record `seq` as garbage. `weight` must be that of the record.
    pub(crate) fn discard(&mut self, seq: u64, weight: u64) {
        self.changes.garbage.push((seq, weight));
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
    pub(crate) fn end_entry(&mut self, checkpoint: Checkpoint) -> Result<(), StoreError> {
        *self.read_view.get_mut() = Weak::new();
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

    /// Ends an entry while records before it are missing. Returns whether such entries take too
    /// much memory now.
    pub(crate) fn hold_entry(&mut self, checkpoint: Checkpoint) -> Result<bool, StoreError> {
        let held_bytes = self.changes.hold_entry(checkpoint.next_seq);
        Ok(held_bytes > self.sources.queue.note_held(checkpoint.revision)?)
    }

    /// Returns a value of an earlier entry if it is in memory.
    pub(crate) fn in_memory(&self, seq: u64) -> Option<Bytes> {
        let held = || Some(self.changes.held_record(seq)?.put?.value.into());
        self.sources.in_memory(seq).or_else(held)
    }

    /// As [`in_memory`](Self::in_memory), with the metadata.
    pub(crate) fn put_in_memory(&self, seq: u64) -> Option<StoredPut> {
        let held = || StoredPut::of(&self.changes.held_record(seq)?);
        self.sources.queue.with_record(seq, StoredPut::of).flatten().or_else(held)
    }

    /// Returns a reader for values that were not found in memory since the last entry. It may be
    /// used on any thread, and while further entries are applied.
    pub(crate) fn reader(&self) -> Result<Reader, StoreError> {
        let mut last = self.read_view.borrow_mut();
        // Opening a view costs a transaction, so readers between the same two entries share one. It
        // has what each of them needs: written values leave memory only between entries
        // (`Queue::add`).
        let read_view = match last.upgrade() {
            Some(read_view) => read_view,
            None => Arc::new(self.sources.read_view()?),
        };
        *last = Arc::downgrade(&read_view);
        Ok(Reader::new(Arc::clone(&self.sources), read_view))
    }

    /// Changes the limits for the latest values, and for those that were read from the file.
    pub(crate) fn resize_caches(&self, cache_bytes: usize, read_cache_bytes: usize) {
        self.sources.queue.resize_cache(cache_bytes);
        self.sources.read.resize(read_cache_bytes);
    }

    /// Sets the lineage of the loaded records, before the first entry.
    pub(crate) fn set_lineage(&self, lineage: Lineage) {
        self.sources.queue.set_lineage(lineage);
    }

    /// Notes the revision of the next record, and the number of the one that it supersedes, if any.
    pub(crate) fn note_superseded(&mut self, revision: Revision, superseded: Option<u64>) {
        self.changes.superseded.push((revision, superseded));
    }

    /// Returns everything that a reader needs, for the whole life of the file.
    pub(crate) fn sources(&self) -> Arc<Sources> {
        Arc::clone(&self.sources)
    }

    pub(crate) fn file(&self) -> &StateFile {
        &self.sources.file
    }

    pub(crate) fn shared_file(&self) -> Arc<StateFile> {
        Arc::clone(&self.sources.file)
    }

    pub(crate) fn shared_queue(&self) -> Arc<Queue> {
        Arc::clone(&self.sources.queue)
    }

    /// The position up to which the file is durable.
    pub(crate) fn durable(&self) -> Position {
        self.sources.queue.durable()
    }

    /// Returns the error that ended the writer, if there was one.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        self.sources.queue.outcome().map(|_| ())
    }

    /// Waits until the file holds everything up to the last entry.
    pub(crate) fn flush(&self) -> Result<Position, StoreError> {
        self.sources.queue.flush().map(|checkpoint| checkpoint.position)
    }
}

impl Drop for ValueLog {
    /// Waits until everything is written.
    fn drop(&mut self) {
        self.sources.queue.close();
        // On a full disk, do not wait: the log has everything that is not in the file.
        self.sources.file.space_wait().forbid();
        self.steps.iter().for_each(Steps::release);
        if let Some(writer) = self.writer.take() {
            // A panic was already reported where it happened, and the file has its last
            // transaction.
            let _ = writer.join();
        }
    }
}

/// Reports a panic of the writer thread, so that no other thread waits for it forever.
struct ReportsPanic<'a> {
    queue: &'a Queue,
    path: PathBuf,
    steps: Option<Steps>,
}

impl Drop for ReportsPanic<'_> {
    fn drop(&mut self) {
        self.steps.iter().for_each(Steps::release);
        if std::thread::panicking() {
            self.queue.fail(StoreError::damaged(&self.path, "its writer thread panicked"));
        }
    }
}

/// Returns the state file at `path`, to be [opened](open). Creates an empty one if there is none.
pub(crate) fn find_or_create(path: &Path, empty: &State) -> Result<FileBackend, StoreError> {
    match path.try_exists() {
        Ok(true) => {}
        Ok(false) => StateFile::create(path, empty)?,
        Err(error) => return Err(StoreError::system(path, error)),
    }
    existing(path)
}

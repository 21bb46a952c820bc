//! Builds a state file from a snapshot.

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use redb::StorageBackend;

use super::SnapshotError;
use super::checker::{Checker, Taken};
use super::piece::{Content, put_record, take_record};
use crate::codec::Cursor;
use crate::error::StoreError;
use crate::tables::timed::TableChange;
use crate::tables::{MEMBERS, Tables};
use crate::value_log::{
    self, BlockBuilder, Loaded, PAGE_CACHE_BYTES, Position, Record, RecordSink, State, StateFile,
    put_in_place,
};

/// The bytes of records in one transaction.
const BATCH_BYTES: usize = 8 << 20;

/// Reads the closed file back, to compare it with the snapshot.
type ReadBack = Box<dyn Fn() -> Result<(Loaded, Sum), StoreError> + Send>;

/// Builds a new state file from the pieces of a snapshot, beside the file that it will replace.
pub struct Restore {
    path: PathBuf,
    partial: PathBuf,
    file: StateFile,
    read_back: ReadBack,
    checker: Checker,
    tail: BlockBuilder,
    /// Checked records that are not written yet, in the format of a chunk.
    records: Vec<u8>,
    /// The same for rows of the journal.
    journal: Vec<u8>,
    begins_cluster: bool,
}

/// A complete, checked and durable state file that has yet to replace the old one.
#[derive(Debug)]
#[must_use = "it has not been moved into place yet"]
pub struct Restored {
    path: PathBuf,
    partial: PathBuf,
    position: Position,
    tables: Tables,
}

/// The temporary name of a new state file.
fn partial_path(path: &Path) -> PathBuf {
    let mut partial = path.as_os_str().to_owned();
    partial.push(".snapshot");
    PathBuf::from(partial)
}

/// Removes the temporary file of an unfinished [`Restore`] for the state file `path`, if there is
/// one. Drop a [`Restore`] or [`Restored`] that uses it before.
///
/// # Errors
///
/// If the operating system refuses.
pub fn remove_partial(path: &Path) -> Result<(), StoreError> {
    let partial = partial_path(path);
    match fs::remove_file(&partial) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(StoreError::system(&partial, error))
        }
        _ => Ok(()),
    }
}

impl Restore {
    /// Begins to build a new state file for `path`. A store may go on using the old one until
    /// [`Restored::put_in_place`].
    ///
    /// # Errors
    ///
    /// If the temporary file cannot be created.
    pub fn begin(path: &Path) -> Result<Self, SnapshotError> {
        let partial = partial_path(path);
        let file = StateFile::create_partial(&partial)?;
        let again = partial.clone();
        let read_back = Box::new(move || {
            value_log::read_in_order(value_log::existing(&again)?, &again, PAGE_CACHE_BYTES)
        });
        Ok(Self::new(path.to_owned(), partial, file, read_back))
    }

    /// As [`begin`](Self::begin), in the empty `backend`, for tests that simulate the disk. `name`
    /// stands for the path in errors. The caller replaces the old file by itself.
    ///
    /// # Errors
    ///
    /// As [`begin`](Self::begin).
    pub fn begin_on(
        backend: impl StorageBackend + Clone,
        name: &Path,
    ) -> Result<Self, SnapshotError> {
        let partial = partial_path(name);
        let file = StateFile::create_on(backend.clone(), &partial)?;
        let again = partial.clone();
        let read_back =
            Box::new(move || value_log::read_in_order(backend.clone(), &again, PAGE_CACHE_BYTES));
        Ok(Self::new(name.to_owned(), partial, file, read_back))
    }

    fn new(path: PathBuf, partial: PathBuf, file: StateFile, read_back: ReadBack) -> Self {
        Self {
            path,
            partial,
            file,
            read_back,
            checker: Checker::new(),
            tail: BlockBuilder::default(),
            records: Vec::new(),
            journal: Vec::new(),
            begins_cluster: false,
        }
    }

    /// Makes the store the initial state of a new cluster: see
    /// [`Store::begin_cluster`](crate::Store::begin_cluster).
    pub fn begin_cluster(&mut self) {
        self.begins_cluster = true;
    }

    /// The number of the next piece. A broken transfer continues here.
    pub fn next_piece(&self) -> u64 {
        self.checker.due()
    }

    /// Adds the next piece.
    ///
    /// # Errors
    ///
    /// If the piece is damaged or not the next one: that changes nothing, and the right piece can
    /// follow. If the file cannot be written: that is final.
    pub fn take(&mut self, piece: &[u8]) -> Result<(), SnapshotError> {
        match self.checker.take(piece)? {
            Taken::Nothing => {}
            Taken::Records(mut records) => self.records.append(&mut records),
            Taken::Journal(mut rows) => self.journal.append(&mut rows),
        }
        if self.records.len() >= BATCH_BYTES {
            self.write_records(None)?;
        }
        if self.journal.len() >= BATCH_BYTES {
            self.write_journal()?;
        }
        Ok(())
    }

    /// Completes the file: checks that no piece is missing, and reads back what was written.
    ///
    /// # Errors
    ///
    /// If a piece is missing, or the file does not have the right content.
    pub fn finish(mut self) -> Result<Restored, SnapshotError> {
        let checker = std::mem::replace(&mut self.checker, Checker::new());
        let (mut state, mut content, mut journal) = checker.finish()?;
        if self.begins_cluster {
            state.tables.begin_cluster();
            if journal.tables.is_awaiting() {
                let (mut change, number) = (Vec::new(), journal.next_row);
                TableChange::ClusterBegan.encode(&mut change);
                put_record(number, &change, &mut self.journal);
                // It follows the other rows, and can be read.
                let _ = journal.take(number, &change);
                content.journal = journal.digest;
            }
        }
        drop(journal);
        self.write_journal()?;
        self.write_records(Some(&state))?;
        let Self { path, partial, file, read_back, .. } = self;
        file.close()?;
        compare(&partial, &read_back()?, &state, content)?;
        Ok(Restored { path, partial, position: state.checkpoint.position, tables: state.tables })
    }

    /// Writes the waiting rows of the journal.
    fn write_journal(&mut self) -> Result<(), StoreError> {
        let waiting = std::mem::take(&mut self.journal);
        let mut cursor = Cursor(&waiting);
        let rows = std::iter::from_fn(|| take_record(&mut cursor));
        let rows: Vec<_> = rows.map(|(number, row)| (number, row.to_vec())).collect();
        if rows.is_empty() { Ok(()) } else { self.file.write_journal(&rows) }
    }

    /// Writes the waiting records. The last call also writes the state.
    fn write_records(&mut self, state: Option<&State>) -> Result<(), StoreError> {
        let records = std::mem::take(&mut self.records);
        let mut blocks = Vec::new();
        let mut cursor = Cursor(&records);
        while let Some((seq, record)) = take_record(&mut cursor) {
            if !self.tail.takes(seq, record.len()) {
                blocks.push(self.tail.take());
            }
            self.tail.push(seq, record);
        }
        if state.is_some() && !self.tail.is_empty() {
            blocks.push(self.tail.take());
        }
        self.file.write_blocks(&blocks, state)
    }
}

impl fmt::Debug for Restore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Restore").field("draft", &self.partial).finish_non_exhaustive()
    }
}

impl Restored {
    /// The position of the log that the new file is at.
    pub fn position(&self) -> Position {
        self.position
    }

    /// The members of the cluster at that position, as the log set them; empty if it never did.
    pub fn members(&self) -> &[u8] {
        self.tables.get(MEMBERS)
    }

    /// Replaces the old state file atomically. The new one is durable when this returns. Drop a
    /// store that uses the old file before: anything that it writes later is lost.
    ///
    /// # Errors
    ///
    /// If the operating system refuses. Then either the old or the new file is there.
    pub fn put_in_place(self) -> Result<(), StoreError> {
        put_in_place(&self.partial, &self.path)
    }
}

/// Sums up the records of a file, as a snapshot has them.
struct Sum {
    content: Content,
    /// Reused for encoded records.
    bytes: Vec<u8>,
}

impl Default for Sum {
    fn default() -> Self {
        Self { content: Content::NONE, bytes: Vec::new() }
    }
}

impl RecordSink for Sum {
    fn take(&mut self, _: &State, seq: u64, record: &Record<'_>) -> Result<(), &'static str> {
        self.bytes.clear();
        record.encode(&mut self.bytes);
        self.content.add_record(seq, &self.bytes);
        Ok(())
    }
}

/// Compares the content of the file with the snapshot.
fn compare(
    partial: &Path,
    (loaded, sum): &(Loaded, Sum),
    state: &State,
    content: Content,
) -> Result<(), StoreError> {
    let found = Content { journal: loaded.journal.digest, ..sum.content };
    if loaded.state != *state || found != content {
        return Err(StoreError::damaged(partial, "its contents differ from what was written"));
    }
    Ok(())
}

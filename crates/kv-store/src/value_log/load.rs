//! Loads a whole state file when a store is opened.
//!
//! Most of the time of a restart is spent here. So two threads read the file once, in pieces, and
//! check it on the way (`file::scan`). If anything in the file is unusual, the database opens it
//! instead: it reads the whole file twice for its own check, and then all records are read from its
//! tables.
//!
//! Both ways accept only data that matches its checksum and that the [`RecordSink`] accepts.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use redb::{ReadableTable, StorageBackend};

use super::file::block::{Block, bad_block};
use super::file::checkpoint::State;
use super::file::garbage_bitmap::bad_bitmap;
use super::file::garbage_list::GarbageBitmaps;
use super::file::record::Record;
use super::file::scan::Scan;
use super::file::{Check, GARBAGE_BITMAPS, RECORDS, StateFile, Storage};
use super::gc::segments::Segments;
use crate::error::StoreError;
use crate::tables::journal::LoadedJournal;

/// The pages with blocks in one piece of work.
const PIECE_PAGES: usize = 64;

/// The content of a file besides its records.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) state: State,
    pub(crate) segments: Segments,
    /// The timed tables.
    pub(crate) journal: LoadedJournal,
}

/// Receives the live records that one thread reads. If the scan fails, all sinks are dropped, and a
/// new one gets all records.
pub(crate) trait RecordSink: Default + Send {
    /// Takes the next live record. The numbers are ascending.
    ///
    /// # Errors
    ///
    /// Why the record is impossible.
    fn take(&mut self, state: &State, seq: u64, record: &Record<'_>) -> Result<(), &'static str>;

    /// Called after the last record, on the same thread.
    fn finish(&mut self) {}
}

/// Opens the file in `backend`, and passes each live record to one of two sinks, on two threads.
/// `path` is its name in errors. A file without a state gets `empty`, if given.
pub(crate) fn open<T: RecordSink>(
    backend: impl StorageBackend,
    path: &Path,
    page_cache_bytes: usize,
    empty: Option<&State>,
) -> Result<(StateFile, Loaded, [T; 2]), StoreError> {
    let storage = Storage::new(backend);
    if let Some((loaded, sinks)) = read_by_two(storage.backend()) {
        let file = StateFile::open_on(storage, path, page_cache_bytes, Check::Done)?;
        return match file.state(&file.view()?)? {
            Some(state) if state == loaded.state => Ok((file, loaded, sinks)),
            _ => Err(file.damaged("it changed while it was being opened")),
        };
    }
    let file = StateFile::open_on(storage, path, page_cache_bytes, Check::ByDatabase)?;
    if let (Some(empty), None) = (empty, file.state(&file.view()?)?) {
        file.write_blocks(&[], Some(empty))?;
    }
    let mut sink = T::default();
    let loaded = read_tables(&file, &mut sink)?;
    sink.finish();
    Ok((file, loaded, [sink, T::default()]))
}

/// Reads the file in `backend`, passes all live records to one sink in order, and closes the file.
/// `path` is its name in errors.
pub(crate) fn read_in_order<T: RecordSink>(
    backend: impl StorageBackend,
    path: &Path,
    page_cache_bytes: usize,
) -> Result<(Loaded, T), StoreError> {
    let storage = Storage::new(backend);
    if let Some(read) = read_by_one(storage.backend()) {
        return Ok(read);
    }
    let file = StateFile::open_on(storage, path, page_cache_bytes, Check::ByDatabase)?;
    let mut sink = T::default();
    let loaded = read_tables(&file, &mut sink)?;
    file.close()?;
    Ok((loaded, sink))
}

/// Reads and checks the file on two threads. Returns `None` if the database has to open it.
fn read_by_two<T: RecordSink>(storage: &impl StorageBackend) -> Option<(Loaded, [T; 2])> {
    let scan = Scan::begin(storage)?;
    let next = AtomicUsize::new(0);
    let work = || read_pieces::<T>(&scan, &next);
    let (first, second) = std::thread::scope(|scope| {
        let helper = std::thread::Builder::new().name("load".into());
        let helper = helper.spawn_scoped(scope, work);
        let first = work();
        // Without a second thread, the first one has read all pieces.
        let second = helper.map(|helper| helper.join().unwrap_or_else(|panic| resume(panic)));
        (first, second.unwrap_or_else(|_| Some(Default::default())))
    });
    let ((mut segments, first), (others, second)) = (first?, second?);
    segments.append(others);
    segments.finish_loading(&scan.bitmaps, scan.state.checkpoint.next_seq);
    let (state, journal) = (scan.state, scan.journal);
    Some((Loaded { state, segments, journal }, [first, second]))
}

/// Reads pieces that no other thread has started, until none is left.
fn read_pieces<T: RecordSink>(
    scan: &Scan<'_, impl StorageBackend>,
    next: &AtomicUsize,
) -> Option<(Segments, T)> {
    let mut sink = T::default();
    let mut loader = BlockLoader::new(&scan.state, &scan.bitmaps, &mut sink);
    let mut page = Vec::new();
    loop {
        let start = next.fetch_add(PIECE_PAGES, Ordering::Relaxed).min(scan.len());
        let end = scan.len().min(start + PIECE_PAGES);
        if start == end {
            break;
        }
        let read = scan.read(start..end, &mut page, |first, row| loader.take(first, row).ok());
        if read.is_none() {
            // Makes the other thread stop as well.
            next.store(scan.len(), Ordering::Relaxed);
            return None;
        }
    }
    let segments = loader.segments;
    sink.finish();
    Some((segments, sink))
}

/// Reads and checks the file on this thread, in order.
fn read_by_one<T: RecordSink>(storage: &impl StorageBackend) -> Option<(Loaded, T)> {
    let scan = Scan::begin(storage)?;
    let (mut segments, sink) = read_pieces(&scan, &AtomicUsize::new(0))?;
    segments.finish_loading(&scan.bitmaps, scan.state.checkpoint.next_seq);
    let (state, journal) = (scan.state, scan.journal);
    Some((Loaded { state, segments, journal }, sink))
}

fn resume(panic: Box<dyn std::any::Any + Send>) -> ! {
    std::panic::resume_unwind(panic)
}

/// Reads an open file through the tables of the database.
pub(super) fn read_tables(
    file: &StateFile,
    sink: &mut impl RecordSink,
) -> Result<Loaded, StoreError> {
    let view = file.view()?;
    let state = file.state(&view)?.ok_or_else(|| file.damaged("it has no state row"))?;
    let mut bitmaps = file.listed(&view)?;
    for row in file.table(&view, GARBAGE_BITMAPS)?.iter().map_err(|error| file.fault(error))? {
        let (number, row) = row.map_err(|error| file.fault(error))?;
        let number = number.value();
        let read = bitmaps.add_row(number, row.value());
        read.ok_or_else(|| file.damaged(bad_bitmap(number)))?;
    }
    // A bit for a record that does not exist yet would make that record garbage from the start.
    if let Some(seq) = bitmaps.last().filter(|seq| *seq >= state.checkpoint.next_seq) {
        let next_seq = state.checkpoint.next_seq;
        let what = format!(
            "record {seq} is marked as dead, but the next record number is only {next_seq}"
        );
        return Err(file.damaged(what));
    }
    let mut loader = BlockLoader::new(&state, &bitmaps, sink);
    for row in file.table(&view, RECORDS)?.iter().map_err(|error| file.fault(error))? {
        let (first, row) = row.map_err(|error| file.fault(error))?;
        loader.take(first.value(), row.value()).map_err(|what| file.damaged(what))?;
    }
    let mut segments = loader.segments;
    segments.finish_loading(&bitmaps, state.checkpoint.next_seq);
    let journal = file.journal(&view)?;
    Ok(Loaded { state, segments, journal })
}

/// Loads blocks: counts their garbage, and passes the live records on.
struct BlockLoader<'a, T> {
    state: &'a State,
    segments: Segments,
    sink: &'a mut T,
    /// The least valid number for the next record.
    next_seq: u64,
}

impl<'a, T: RecordSink> BlockLoader<'a, T> {
    fn new(state: &'a State, bitmaps: &GarbageBitmaps, sink: &'a mut T) -> Self {
        Self { state, segments: Segments::of_bitmaps(bitmaps), sink, next_seq: 0 }
    }

    /// Loads the block with the number `first`. Blocks must come in order.
    ///
    /// # Errors
    ///
    /// Why the block is damaged.
    fn take(&mut self, first: u64, row: &[u8]) -> Result<(), String> {
        let block = Block::check(first, row).ok_or_else(|| bad_block(first))?;
        let mut segment = self.segments.load_block(first);
        for (seq, bytes) in block.iter() {
            if seq < self.next_seq || seq >= self.state.checkpoint.next_seq {
                return Err(format!("record {seq} is out of place"));
            }
            self.next_seq = seq + 1;
            let bad = |why| format!("record {seq} {why}");
            let record = Record::decode(bytes).ok_or_else(|| bad("cannot be read"))?;
            if segment.load_record(seq, record.weight()) {
                self.sink.take(self.state, seq, &record).map_err(bad)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kv_proto::Revision;

    use super::super::file::checkpoint::{Checkpoint, Position};
    use super::super::file::existing;
    use super::super::file::garbage_bitmap::GarbageBitmap;
    use super::*;
    use crate::mvcc::build::Part;
    use crate::tables::Tables;

    /// Otherwise the next records would be garbage from the start: acknowledged, but gone after a
    /// restart.
    #[test]
    fn garbage_bits_of_future_records_are_refused() {
        let dir = tempfile::tempdir().expect("a directory for tests");
        let path = dir.path().join("state");
        let (revision, compacted) = (Revision::new(11), Revision::FRESH);
        let position = Position { term: 1, index: 10 };
        let checkpoint = Checkpoint { position, revision, compacted, digest: 0, next_seq: 10 };
        StateFile::create(&path, &State { checkpoint, tables: Tables::default() }).expect("a file");
        let open = || open::<Part>(existing(&path)?, &path, 1 << 20, None);
        for (seq, is_refused) in [(9, false), (10, true)] {
            let (file, ..) = open().expect("nothing is wrong yet");
            let mut bitmaps = GarbageBitmap::default();
            bitmaps.discard(seq);
            let transaction = file.database().begin_write().expect("the disk works");
            for (number, row) in bitmaps.to_rows(0) {
                let mut table = transaction.open_table(GARBAGE_BITMAPS).expect("the disk works");
                table.insert(number, row.as_slice()).expect("the disk works");
            }
            transaction.commit().expect("the disk works");
            file.close().expect("the disk works");
            let error = open().err().map(|error| error.to_string());
            assert_eq!(error.is_some(), is_refused, "{seq}: {error:?}");
            let says = "record 10 is marked as dead, but the next record number is only 10";
            assert!(error.is_none_or(|error| error.contains(says)));
        }
    }
}

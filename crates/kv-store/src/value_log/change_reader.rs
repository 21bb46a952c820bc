//! Reads records from the file in the order of their numbers, for watches.

use std::fmt;
use std::sync::Arc;

use redb::AccessGuard;

use super::file::block::{Block, bad_block};
use super::file::garbage_bitmap::SEGMENT_RECORDS;
use super::file::record::Record;
use super::reader::{ReadView, Sources};
use crate::error::StoreError;

/// Reads the records of the file as it was when this was opened. It should not be kept for long,
/// because the file cannot reuse the space of the records meanwhile.
#[derive(Debug)]
pub(crate) struct ChangeReader {
    sources: Arc<Sources>,
    /// The last row. Records of one row are often read one after the other. Dropped before the
    /// view, which keeps its page.
    last: Option<Row>,
    view: ReadView,
}

/// Consecutive rows.
#[derive(Debug)]
pub(crate) struct Rows {
    pub(crate) rows: Vec<Row>,
    /// Keeps the pages of the rows, so it is dropped after them.
    _view: ReadView,
}

/// A row of the file: a block of records.
pub(crate) struct Row {
    /// The number of its first record.
    first: u64,
    block: AccessGuard<'static, &'static [u8]>,
}

impl ChangeReader {
    /// Opens the current file.
    pub(crate) fn open(sources: &Arc<Sources>) -> Result<Self, StoreError> {
        Ok(Self { sources: Arc::clone(sources), view: sources.read_view()?, last: None })
    }

    /// Returns the rows with the records from number `seq` on: `max_bytes` or a little more, unless
    /// the file ends before.
    pub(crate) fn rows_since(self, seq: u64, max_bytes: usize) -> Result<Rows, StoreError> {
        let rows = self.sources.checked(self.find_rows(seq, max_bytes))?;
        Ok(Rows { rows, _view: self.view })
    }

    fn find_rows(&self, seq: u64, max_bytes: usize) -> Result<Vec<Row>, StoreError> {
        let file = &self.sources.file;
        let first = self.find_row(seq)?.map_or(seq, |row| row.first);
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for row in self.view.0.range(first..).map_err(|error| file.fault(error))? {
            let (first, block) = row.map_err(|error| file.fault(error))?;
            bytes += block.value().len();
            rows.push(Row { first: first.value(), block });
            if bytes >= max_bytes {
                break;
            }
        }
        Ok(rows)
    }

    /// Passes the record `seq` to `read`, if the file has it.
    pub(crate) fn read<T>(
        &mut self,
        seq: u64,
        read: impl Fn(&Record<'_>) -> T,
    ) -> Result<Option<T>, StoreError> {
        let read_last = |last: &Option<Row>| {
            let record = last.as_ref()?.block()?.find(seq)?;
            Record::decode(record).map(|record| read(&record))
        };
        if let Some(found) = read_last(&self.last) {
            return Ok(Some(found));
        }
        // The exact key reads one block, and a search reads two.
        self.last = self.sources.checked(self.guess_row(seq))?;
        if let Some(found) = read_last(&self.last) {
            return Ok(Some(found));
        }
        self.last = self.sources.checked(self.find_row(seq))?;
        Ok(read_last(&self.last))
    }

    /// Returns the row that probably has the record `seq`.
    fn guess_row(&self, seq: u64) -> Result<Option<Row>, StoreError> {
        let Some(first) = self.sources.starts.guess(seq) else { return Ok(None) };
        let block = self.view.0.get(first).map_err(|error| self.sources.file.fault(error))?;
        Ok(block.map(|block| Row { first, block }))
    }

    /// Returns the last row of the segment that begins at or before the record `seq`.
    fn find_row(&self, seq: u64) -> Result<Option<Row>, StoreError> {
        let file = &self.sources.file;
        let segment_start = seq - seq % SEGMENT_RECORDS;
        let rows = self.view.0.range(segment_start..=seq).map_err(|error| file.fault(error));
        let found = rows?.next_back().transpose().map_err(|error| file.fault(error))?;
        let Some((first, block)) = found else { return Ok(None) };
        let row = Row { first: first.value(), block };
        // The page matched a checksum when it was read (`page_checksums`), so the block is not
        // checked again.
        if row.block().is_none() {
            return Err(file.damaged(bad_block(row.first)));
        }
        Ok(Some(row))
    }
}

impl Row {
    fn block(&self) -> Option<Block<'_>> {
        Block::split(self.first, self.block.value())
    }

    /// Returns the records in order, with their numbers.
    pub(crate) fn records(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.block().into_iter().flat_map(Block::iter)
    }
}

impl fmt::Debug for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Row({})", self.first)
    }
}

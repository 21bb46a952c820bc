//! Reads the `redb` tables.

use std::collections::BTreeMap;
use std::path::PathBuf;

use raft_storage::Access;
use redb::{ReadTransaction, ReadableDatabase, ReadableTable, ReadableTableMetadata, TableError};

use super::storage::Unchanged;
use super::{
    BITMAP_RECORDS, FILE, GARBAGE_BITMAPS, GARBAGE_LISTS, JOURNAL, RECORDS, STATE, Table, checksum,
    fault,
};
use crate::codec::Cursor;
use crate::error::StoreError;
use crate::value_log::{Files, StateRow, in_memory};

/// The database reads each page once, so it needs no large cache.
const CACHE_BYTES: usize = 8 << 20;

/// One bit for each of [`BITMAP_RECORDS`] records, set for garbage.
type Bitmap = [u8; 128];

/// A state that has passed the check of the database.
pub(super) struct Database {
    tables: Tables,
    pub(super) state: StateRow,
    pub(super) size_bytes: u64,
}

struct Tables {
    path: PathBuf,
    transaction: ReadTransaction,
    /// Dropped after the transaction.
    _database: redb::Database,
}

impl Database {
    /// Opens the database. Its file is never written.
    pub(super) fn open(files: &Files) -> Result<Self, StoreError> {
        let file = files.open(FILE, Access::Read)?;
        let path = file.path.clone();
        let size_bytes = file.size_bytes()?;
        // `redb` would create a new database in an empty file.
        if size_bytes == 0 {
            return Err(file.damaged("it is empty"));
        }

        let database = redb::Builder::new()
            .set_cache_size(CACHE_BYTES)
            // Without the check, a damaged page may make `redb` panic.
            .set_check_integrity_on_open(true)
            .create_with_backend(Unchanged::new(file, size_bytes))
            .map_err(|error| fault(&path, error))?;
        let transaction = database.begin_read().map_err(|error| fault(&path, error))?;
        let tables = Tables { path, transaction, _database: database };

        let mut state = None;
        tables.for_each(STATE, |_, row, _| {
            state = Some(StateRow::decode(row).map_err(|bad| bad.in_file(&tables.path))?);
            Ok(())
        })?;
        let state =
            state.ok_or_else(|| StoreError::damaged(&tables.path, "it has no state row"))?;
        Ok(Self { tables, state, size_bytes })
    }

    /// Passes the live records to `take`, in order, and the percentage so far to `progress`.
    pub(super) fn for_each_record(
        &self,
        mut progress: impl FnMut(u64),
        mut take: impl FnMut(u64, &[u8]) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let garbage = self.garbage()?;
        self.tables.for_each_checked(RECORDS, |first, block, percent| {
            progress(percent);
            for (seq, record) in records(first, block).ok_or_else(|| self.tables.bad(first))? {
                let (byte, bit) = place(seq);
                if garbage.get(&(seq / BITMAP_RECORDS)).is_none_or(|it| it[byte] & bit == 0) {
                    take(seq, record)?;
                }
            }
            Ok(())
        })
    }

    /// Passes the rows of the journal to `take`, in order.
    pub(super) fn for_each_row(
        &self,
        mut take: impl FnMut(u64, &[u8]) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.tables.for_each_checked(JOURNAL, |number, row, _| take(number, row))
    }

    fn garbage(&self) -> Result<BTreeMap<u64, Bitmap>, StoreError> {
        let tables = &self.tables;
        let mut bitmaps = BTreeMap::new();
        tables.for_each_checked(GARBAGE_BITMAPS, |number, row, _| {
            bitmaps.insert(number, Bitmap::try_from(row).map_err(|_| tables.bad(number))?);
            Ok(())
        })?;

        tables.for_each_checked(GARBAGE_LISTS, |number, row, _| {
            let mut gaps = Cursor(row);
            let mut seq = 0_u64;
            while !gaps.is_empty() {
                let next = gaps.number().and_then(|gap| seq.checked_add(gap));
                seq = next.ok_or_else(|| tables.bad(number))?;
                let (byte, bit) = place(seq);
                bitmaps.entry(seq / BITMAP_RECORDS).or_insert([0; 128])[byte] |= bit;
            }
            Ok(())
        })?;
        Ok(bitmaps)
    }
}

impl Tables {
    fn bad(&self, key: u64) -> StoreError {
        StoreError::damaged(&self.path, format!("row {key} of a table does not match its checksum"))
    }

    /// Passes each row of a table to `take`, with its key and the percentage of rows before it.
    fn for_each(
        &self,
        table: Table,
        mut take: impl FnMut(u64, &[u8], u64) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let table = match self.transaction.open_table(table) {
            // Version 0.1.0 has no lists, and a state without leases has no journal.
            Err(TableError::TableDoesNotExist(_)) => return Ok(()),
            opened => opened.map_err(|error| fault(&self.path, error))?,
        };

        let failed = |error: redb::StorageError| fault(&self.path, error);
        let rows = table.len().map_err(failed)?.max(1);
        for (before, row) in (0..).zip(table.iter().map_err(failed)?) {
            let (key, row) = row.map_err(failed)?;
            take(key.value(), row.value(), 100 * before / rows)?;
        }
        Ok(())
    }

    /// The same for rows that begin with a checksum, without it.
    fn for_each_checked(
        &self,
        table: Table,
        mut take: impl FnMut(u64, &[u8], u64) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.for_each(table, |key, row, percent| match row.split_first_chunk() {
            Some((stored, content)) if *stored == checksum(key, content) => {
                take(key, content, percent)
            }
            _ => Err(self.bad(key)),
        })
    }
}

/// The byte of a record in its bitmap, and its bit in there.
fn place(seq: u64) -> (usize, u8) {
    (in_memory(seq % BITMAP_RECORDS / 8), 1 << (seq % 8))
}

/// Returns the records of the block with the key `first`.
fn records(first: u64, block: &[u8]) -> Option<Vec<(u64, &[u8])>> {
    let mut directory = Cursor(block);
    let count = u32::from_le_bytes(directory.array()?) as usize;
    // Each directory entry has the distance from `first` (2 bytes) and the record's end (4 bytes).
    let area = directory.0.get(count.checked_mul(6)?..)?;

    let mut start = 0;
    let next = |_| {
        let seq = first.checked_add(u16::from_le_bytes(directory.array()?).into())?;
        let end = u32::from_le_bytes(directory.array()?) as usize;
        let record = area.get(start..end)?;
        start = end;
        Some((seq, record))
    };
    (0..count).map(next).collect()
}

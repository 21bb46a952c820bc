//! Writes the `redb` tables of releases up to 0.1.1.

use std::path::PathBuf;

use super::storage::Writable;
use super::{BITMAP_RECORDS, GARBAGE_BITMAPS, GARBAGE_LISTS, JOURNAL, RECORDS, STATE, Table};
use super::{FENCE_FORMAT, checksum, fault};
use crate::error::StoreError;
use crate::snapshot::{Piece, Snapshot, rows};
use crate::value_log::StateFile;

/// A block with several records fills at most four pages, of which the database needs 64 bytes.
const BLOCK_BYTES: usize = (16 << 10) - 64;

/// The size of a transaction.
const BATCH_BYTES: usize = 8 << 20;

/// Writes a fence, and makes its contents durable.
pub(super) fn fence(file: StateFile) -> Result<(), StoreError> {
    let format = FENCE_FORMAT.to_le_bytes();
    Output::create(file)?.finish([&crc32c::crc32c(&format).to_le_bytes()[..], &format].concat())
}

/// Writes a snapshot as a database, and makes its contents durable.
pub(super) fn write(snapshot: &Snapshot, file: StateFile) -> Result<(), StoreError> {
    let mut output = Output::create(file)?;
    let mut block = Block::default();

    for piece in snapshot.plain_pieces() {
        match piece? {
            Piece::Chunk(chunk) => {
                for (seq, record) in rows(&chunk) {
                    if !block.takes(seq, record.len()) {
                        output.add_block(std::mem::take(&mut block))?;
                    }
                    block.push(seq, record);
                }
            }
            Piece::Journal(chunk) => {
                rows(&chunk).try_for_each(|(number, row)| output.add(JOURNAL, number, row))?;
            }
            Piece::Header(_) | Piece::End(_) => {}
        }
    }

    output.add_block(block)?;
    output.finish(snapshot.state().encode())
}

struct Output {
    database: redb::Database,
    path: PathBuf,
    /// The rows of the next transaction, and their size.
    rows: Vec<(Table, u64, Vec<u8>)>,
    bytes: usize,
}

impl Output {
    fn create(file: StateFile) -> Result<Self, StoreError> {
        let path = file.path.clone();
        let file = Writable(file);
        let database = redb::Builder::new().set_cache_size(BATCH_BYTES).create_with_backend(file);
        let database = database.map_err(|error| fault(&path, error))?;
        Ok(Self { database, path, rows: Vec::new(), bytes: 0 })
    }

    fn finish(mut self, state_row: Vec<u8>) -> Result<(), StoreError> {
        self.rows.push((STATE, 0, state_row));
        self.commit().map_err(|error| fault(&self.path, error))?;
        self.database.close().map_err(|error| fault(&self.path, error))
    }

    fn add_block(&mut self, block: Block) -> Result<(), StoreError> {
        let Block { first, count, directory, records } = block;
        let content = [&count.to_le_bytes()[..], &directory, &records].concat();
        if count == 0 { Ok(()) } else { self.add(RECORDS, first, &content) }
    }

    fn add(&mut self, table: Table, key: u64, content: &[u8]) -> Result<(), StoreError> {
        self.rows.push((table, key, [&checksum(key, content), content].concat()));
        self.bytes += content.len();
        if self.bytes >= BATCH_BYTES {
            self.commit().map_err(|error| fault(&self.path, error))?;
        }
        Ok(())
    }

    fn commit(&mut self) -> Result<(), redb::Error> {
        let mut transaction = self.database.begin_write()?;
        transaction.set_quick_repair(true);

        // Releases up to 0.1.1 expect these tables, even if they are empty.
        for table in [RECORDS, GARBAGE_BITMAPS, GARBAGE_LISTS] {
            transaction.open_table(table)?;
        }

        for (table, key, row) in self.rows.drain(..) {
            transaction.open_table(table)?.insert(key, row.as_slice())?;
        }
        self.bytes = 0;
        Ok(transaction.commit()?)
    }
}

#[derive(Default)]
struct Block {
    first: u64,
    count: u32,
    directory: Vec<u8>,
    records: Vec<u8>,
}

impl Block {
    fn takes(&self, seq: u64, record_bytes: usize) -> bool {
        // The checksum, the count, and the entry of this record in the directory.
        let size_bytes = 14 + self.directory.len() + self.records.len() + record_bytes;
        // Version 0.1.0 allows no block across two bitmaps.
        self.count == 0
            || size_bytes <= BLOCK_BYTES && seq / BITMAP_RECORDS == self.first / BITMAP_RECORDS
    }

    fn push(&mut self, seq: u64, record: &[u8]) {
        if self.count == 0 {
            self.first = seq;
        }
        self.count += 1;
        self.records.extend_from_slice(record);

        // The numbers differ by less than a bitmap, and a record is shorter than a request.
        self.directory.extend_from_slice(&(seq - self.first).to_le_bytes()[..2]);
        self.directory.extend_from_slice(&(self.records.len() as u64).to_le_bytes()[..4]);
    }
}

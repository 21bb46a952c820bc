//! The journal of the [timed tables](super::timed), as the state file has it.
//!
//! Each batch of the writer adds rows with the changes since the one before. When the journal is
//! much longer than the content of the tables, that content is written again, item by item, beside
//! the changes of the next entries. Then the rows before go. So no entry waits for a large table,
//! and the journal stays within a few times the size of the tables.
//!
//! Invariant: the rows, applied in order to empty tables, create the tables. That also holds for
//! the rows since a complete rewriting began: each item was written since then, changed since then,
//! or does not exist any more.

use super::timed::{Progress, TableChange, TimedTables};
use crate::codec::Cursor;
use crate::digest::Digest;

/// A rewrite starts when the journal exceeds twice the size of the tables by this much.
const MIN_REWRITTEN_BYTES: usize = 256 << 10;

/// How many bytes of the content are written beside each byte of changes.
const REWRITTEN_PER_CHANGED: usize = 2;

/// The changes of one entry, or of several: a row of the journal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct JournalRow {
    pub(crate) bytes: Vec<u8>,
    /// The content is written again from this row on.
    pub(crate) starts_rewrite: bool,
    /// The rewrite is complete: the rows before its first row are no longer needed.
    pub(crate) ends_rewrite: bool,
}

impl JournalRow {
    /// Removes the changes, and keeps the memory.
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.starts_rewrite = false;
        self.ends_rewrite = false;
    }
}

/// Builds the journal row of the current entry, and decides when to rewrite the tables.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    pub(crate) row: JournalRow,
    /// The size of all rows that are still needed.
    total_bytes: usize,
    /// The progress of the rewrite, if one is running.
    rewriting: Option<Progress>,
}

impl Journal {
    /// Continues a journal of this size.
    pub(crate) fn resume(total_bytes: usize) -> Self {
        Self { total_bytes, ..Self::default() }
    }

    /// Adds a change, and returns its bytes.
    pub(crate) fn push(&mut self, change: &TableChange) -> &[u8] {
        let start = self.row.bytes.len();
        change.encode(&mut self.row.bytes);
        &self.row.bytes[start..]
    }

    /// Ends an entry with changes: adds some of the content, if the journal is long.
    pub(crate) fn end_entry(&mut self, tables: &TimedTables) {
        let changed_bytes = self.row.bytes.len();
        let max_bytes = 2 * tables.size_bytes() + MIN_REWRITTEN_BYTES;
        if self.rewriting.is_none() && self.total_bytes > max_bytes {
            self.rewriting = Some(Progress::default());
            self.row.starts_rewrite = true;
            self.total_bytes = 0;
        }

        if let Some(progress) = &mut self.rewriting {
            let end = (1 + REWRITTEN_PER_CHANGED) * changed_bytes;
            if tables.write(progress, &mut self.row.bytes, end) {
                self.rewriting = None;
                self.row.ends_rewrite = true;
            }
        }

        self.total_bytes += self.row.bytes.len();
    }
}

/// Tables that are being loaded from a journal.
#[derive(Debug)]
pub(crate) struct LoadedJournal {
    pub(crate) tables: TimedTables,
    pub(crate) next_row: u64,
    pub(crate) total_bytes: usize,
    pub(crate) digest: Digest,
}

impl Default for LoadedJournal {
    fn default() -> Self {
        Self { tables: TimedTables::default(), next_row: 0, total_bytes: 0, digest: Digest::EMPTY }
    }
}

impl LoadedJournal {
    /// Takes the next row. Returns `None` if it is out of order or cannot be read.
    pub(crate) fn take(&mut self, number: u64, row: &[u8]) -> Option<()> {
        if number < self.next_row {
            return None;
        }

        let mut cursor = Cursor(row);
        while !cursor.is_empty() {
            self.tables.apply(TableChange::decode(&mut cursor)?);
        }

        self.next_row = number.checked_add(1)?;
        self.total_bytes += row.len();
        self.digest.number(number);
        self.digest.bytes(row);
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use kv_proto::LeaseId;

    use super::super::leases::Lease;
    use super::*;

    /// Lets leases come, be renewed and go, for much longer than the journal may become. At any
    /// moment the rows that are left create the tables.
    #[test]
    fn the_journal_stays_short_and_creates_the_tables() {
        let mut tables = TimedTables::default();
        let mut journal = Journal::default();
        let mut rows = Vec::<(u64, Vec<u8>)>::new();
        let mut start = None;
        let mut rewritten = 0;

        for number in 0..400_000_u64 {
            // Some of the ids are in use.
            let id = LeaseId::new(number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 53);
            let change = match number % 9 {
                0 => TableChange::Time(number),
                1 => TableChange::LeaseEnded(id),
                _ => TableChange::Lease(id, Lease::renewed(1000, number)),
            };
            journal.push(&change);
            tables.apply(change);
            journal.end_entry(&tables);

            let JournalRow { bytes, starts_rewrite, ends_rewrite } = &journal.row;
            rows.push((number, bytes.clone()));
            if *starts_rewrite {
                start = Some(number);
            }
            if *ends_rewrite {
                let first = start.take().expect("it was started");
                rows.retain(|(number, _)| *number >= first);
                rewritten += 1;
            }
            journal.row.clear();

            if number % 20_011 == 0 {
                let mut loaded = LoadedJournal::default();
                for (number, row) in &rows {
                    loaded.take(*number, row).expect("it follows");
                }
                assert_eq!(loaded.tables, tables, "after {number}");
                let limit = 4 * (tables.size_bytes() + MIN_REWRITTEN_BYTES);
                assert!(loaded.total_bytes < limit, "{} bytes", loaded.total_bytes);
            }
        }

        assert!(rewritten > 5, "{rewritten}");
    }
}

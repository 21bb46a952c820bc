//! [`Values`]: the only access to the bytes of values, in memory or on disk.
//!
//! An *entry* is an entry of the Raft log. Applying one adds any number of *records*, which are the
//! changes of keys, numbered consecutively by `seq`. An entry may also change the *tables*, the
//! replicated state besides the keys. [`Values::end_entry`] marks the end of an entry's changes.

use std::cell::RefCell;
use std::collections::BTreeMap;

use kv_proto::{Bytes, Revision};

use super::{Checkpoint, Position, Record, StoredPut, ValueLog};
use crate::error::StoreError;
use crate::tables::Tables;
use crate::tables::journal::JournalRow;

/// Stores the values. The index only has the number of the record of each.
#[derive(Debug)]
pub(crate) enum Values {
    /// All in memory, for tests and for stores without a file.
    Memory(BTreeMap<u64, StoredPut>),
    /// In a file, with the latest in memory as well.
    Disk(Box<ValueLog>),
}

impl Values {
    /// Adds the record `seq`, whose number follows that of the record before.
    pub(crate) fn add(&mut self, seq: u64, record: &Record<'_>) {
        match self {
            Self::Memory(values) => values.extend(StoredPut::of(record).map(|put| (seq, put))),
            Self::Disk(disk) => disk.add(record),
        }
    }

    pub(crate) fn discard(&mut self, seq: u64) {
        match self {
            Self::Memory(values) => _ = values.remove(&seq),
            Self::Disk(disk) => disk.discard(seq),
        }
    }

    /// Replaces the tables, as part of the current entry.
    pub(crate) fn set_tables(&mut self, tables: Tables) {
        if let Self::Disk(disk) = self {
            disk.set_tables(tables);
        }
    }

    /// Moves the changes in `row` to the journal, as part of the current entry. The journal is how
    /// the disk holds the *timed tables*: the clock, the leases and the outcomes of writes.
    pub(crate) fn add_journal(&mut self, row: &mut JournalRow) {
        match self {
            Self::Memory(_) => row.clear(),
            Self::Disk(disk) => disk.add_journal(row),
        }
    }

    /// Ends the current entry, with the state after it. `oldest_changes` is the oldest revision
    /// from which a reader of the change feed can still continue.
    pub(crate) fn end_entry(
        &mut self,
        checkpoint: Checkpoint,
        oldest_changes: Revision,
    ) -> Result<(), StoreError> {
        match self {
            Self::Memory(_) => Ok(()),
            Self::Disk(disk) => disk.end_entry(checkpoint, oldest_changes),
        }
    }

    /// Returns a reader for one command or one range.
    pub(crate) fn reader(&self) -> Reader<'_> {
        Reader { values: self, file: RefCell::new(None) }
    }

    /// Returns the position up to which the Raft log need not be replayed after a crash.
    pub(crate) fn durable(&self) -> Position {
        match self {
            Self::Memory(_) => Position::default(),
            Self::Disk(disk) => disk.durable(),
        }
    }

    /// Returns the error of the value log on disk, if it has failed.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        match self {
            Self::Memory(_) => Ok(()),
            Self::Disk(disk) => disk.check(),
        }
    }

    /// Waits until the file, if there is one, holds everything.
    pub(crate) fn flush(&self) -> Result<Position, StoreError> {
        match self {
            Self::Memory(_) => Ok(Position::default()),
            Self::Disk(disk) => disk.flush(),
        }
    }
}

/// Reads values until the next entry is applied. It opens the file when it first needs a value that
/// is not in memory.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    values: &'a Values,
    /// The reader of the value log on disk, once it is needed.
    file: RefCell<Option<Box<super::Reader>>>,
}

impl Reader<'_> {
    /// Returns the value of the live record `seq` if it is in memory.
    pub(crate) fn in_memory(&self, seq: u64) -> Option<Bytes> {
        match self.values {
            // Every live record with a value is in the map.
            Values::Memory(values) => {
                Some(values.get(&seq).map_or_default(|put| put.value.clone()))
            }
            Values::Disk(disk) => disk.in_memory(seq),
        }
    }

    /// Returns the put of the record `seq`, which is its value and metadata, if it is in memory.
    pub(crate) fn put_in_memory(&self, seq: u64) -> Option<StoredPut> {
        match self.values {
            Values::Memory(values) => values.get(&seq).cloned(),
            Values::Disk(disk) => disk.put_in_memory(seq),
        }
    }

    /// Returns the value of the live record `seq`. Waits for the disk if it is not in memory.
    pub(crate) fn load(&self, seq: u64) -> Result<Bytes, StoreError> {
        if let Some(value) = self.in_memory(seq) {
            return Ok(value);
        }

        let mut file = self.file.borrow_mut();
        if file.is_none() {
            *file = self.open_file();
        }

        // Without a file, all values are in memory.
        file.as_mut().map_or_else(|| Ok(Bytes::default()), |file| file.read(seq))
    }

    /// Returns a reader for values that were not in memory, for any thread and any time. `None`
    /// without a file.
    pub(crate) fn open_file(&self) -> Option<Box<super::Reader>> {
        match self.values {
            Values::Memory(_) => None,
            Values::Disk(disk) => Some(Box::new(super::Reader::new(&disk.sources))),
        }
    }
}

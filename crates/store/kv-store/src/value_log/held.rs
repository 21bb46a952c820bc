//! [`Held`]: changes that cannot enter the queue yet, because records before them are missing.
//!
//! A large deletion reserves the numbers of its records, and makes them later. The file and the
//! watches need all records in order, and whole entries. So from such a deletion on, everything is
//! held here, and enters the queue like a single entry when no record is missing any more. Until
//! then the last commit stays at the position before the deletion, and a restart replays the log
//! from there.
//!
//! Only the records up to the first missing one go *ahead*: the writer appends them without a
//! commit, so that they can leave memory.
//!
//! The *journal* holds the changes of the clock, leases and write outcomes (`tables::journal`).

use std::collections::BTreeMap;

use super::ancestry::Ancestry;
use super::queue::{Changes, add_journal};
use super::recent::Chunk;
use super::record::Record;
use crate::tables::journal::JournalRow;

/// The records of later entries are kept together up to this size.
const PIECE_BYTES: usize = 64 << 10;

/// The records and the journal before those in [`Changes`].
#[derive(Debug, Default)]
pub(super) struct Held {
    /// Consecutive records, by the number of the first.
    pub(super) pieces: BTreeMap<u64, (Chunk, Ancestry)>,
    /// The ancestry of the records that were written ahead.
    pub(super) ancestry: Ancestry,
    pub(super) journal: Vec<JournalRow>,
    /// The number of the first record in [`Changes`].
    open: u64,
    /// The size of what the entries have added, without the deletions that were made later.
    entry_bytes: usize,
    /// That size at the end of the last entry.
    paced_bytes: usize,
}

impl Held {
    /// Removes the first records if they begin with the number `next`.
    pub(super) fn take_piece(&mut self, next: u64) -> Option<Chunk> {
        let (chunk, ancestry) = self.pieces.first_entry().filter(|it| *it.key() == next)?.remove();
        self.ancestry.append(ancestry);
        Some(chunk)
    }
}

impl Changes {
    /// Holds the records so far, which end before the number `end`. The next one gets the number
    /// `next`.
    pub(super) fn jump(&mut self, end: u64, next: u64) {
        let held = self.held.get_or_insert_default();
        held.open = next;
        if self.records.is_empty() {
            return;
        }

        let first = end - self.records.len() as u64;
        let mut ancestry = Ancestry::default();
        for (seq, (revision, superseded)) in (first..).zip(self.superseded.drain(..)) {
            ancestry.push(seq, revision, superseded);
        }

        held.pieces.insert(first, (self.records.numbered_from(first), ancestry));
        self.records.clear();
    }

    /// Holds the records of the entries so far, which end before the number `end`.
    pub(super) fn hold_records(&mut self, end: u64, next: u64) {
        self.held.get_or_insert_default().entry_bytes += self.records.memory_bytes();
        self.jump(end, next);
    }

    /// Ends an entry whose records end before `next_seq`. Returns how many of the `missing` records
    /// must be made now, so that none is left when the held entries reach `max_bytes`.
    pub(super) fn hold_entry(&mut self, next_seq: u64, missing: u64, max_bytes: usize) -> u64 {
        if self.records.memory_bytes() >= PIECE_BYTES {
            self.hold_records(next_seq, next_seq);
        }

        let held = self.held.get_or_insert_default();
        if !self.journal.bytes.is_empty() {
            held.entry_bytes += self.journal.bytes.len();
            add_journal(&mut held.journal, &self.journal);
            self.journal.clear();
        }

        // An entry that uses a fraction of the remaining budget makes that fraction of the records.
        let before = std::mem::replace(&mut held.paced_bytes, held.entry_bytes);
        let added = held.entry_bytes - before;
        let budget = max_bytes.saturating_sub(before);
        if added >= budget { missing } else { missing * added as u64 / budget as u64 }
    }

    pub(super) fn held_record(&self, seq: u64) -> Option<Record<'_>> {
        let held = self.held.as_ref()?;
        if let Some(at) = seq.checked_sub(held.open) {
            return self.records.nth(at);
        }

        let (first, (chunk, _)) = held.pieces.range(..=seq).next_back()?;
        chunk.nth(seq - first)
    }
}

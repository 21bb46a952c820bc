//! The *ancestry* of a record: its revision, and the record that it superseded.
//!
//! A watch may ask for the pair before a change, but the record of the change does not point to it.
//! So [`Ancestry`] keeps that pointer, in eight bytes, for each record at which a watch may still
//! begin. It is rebuilt from the records when a store is opened.

use std::collections::VecDeque;

use kv_proto::Revision;

const BLOCK_RECORDS: usize = 1024;

/// Marks the first record of a revision.
const BEGINS_REVISION: u64 = 1 << 63;

/// Stands for the number of no record.
const NONE: u64 = BEGINS_REVISION - 1;

/// What is known of the records since the compacted revision, and of those in memory.
#[derive(Debug, Default)]
pub(crate) struct Ancestry(VecDeque<Block>);

/// Records with consecutive numbers, whose revisions have no gaps either.
#[derive(Debug)]
struct Block {
    first: u64,
    first_revision: Revision,
    last_revision: Revision,
    /// The number of the superseded record of each, and whether the record begins a revision.
    records: Vec<u64>,
}

impl Ancestry {
    /// Adds the record `seq`, which must come after all others, and the record that it superseded.
    pub(crate) fn push(&mut self, seq: u64, revision: Revision, superseded: Option<u64>) {
        let superseded = superseded.unwrap_or(NONE);
        if let Some(block) = self.0.back_mut()
            && block.end() == seq
            && block.records.len() < BLOCK_RECORDS
        {
            let last = block.last_revision;
            if revision == last {
                return block.records.push(superseded);
            }
            if revision == last.next() {
                block.last_revision = revision;
                return block.records.push(superseded | BEGINS_REVISION);
            }
        }

        // The last record of the block before may be of the same revision.
        let begins = self.0.back().is_none_or(|block| block.last_revision < revision);
        let flag = if begins { BEGINS_REVISION } else { 0 };

        // Most blocks are full in the end.
        let mut records = Vec::with_capacity(self.0.back().map_or(0, |block| block.records.len()));
        records.push(superseded | flag);
        self.0.push_back(Block {
            first: seq,
            first_revision: revision,
            last_revision: revision,
            records,
        });
    }

    /// Adds the records of `other`, which must come after all others.
    pub(super) fn append(&mut self, mut other: Self) {
        if let (Some(last), Some(next)) = (self.0.back(), other.0.front_mut())
            && last.last_revision == next.first_revision
        {
            next.records[0] &= !BEGINS_REVISION;
        }
        self.0.append(&mut other.0);
    }

    /// Forgets records of revisions below `compacted`, except those from `in_memory` on.
    pub(crate) fn forget(&mut self, compacted: Revision, in_memory: u64) {
        let is_obsolete =
            |block: &mut Block| block.last_revision < compacted && block.end() <= in_memory;
        while self.0.pop_front_if(is_obsolete).is_some() {}
    }

    /// Returns the number of the record that the record `seq` superseded.
    pub(crate) fn superseded_by(&self, seq: u64) -> Option<u64> {
        self.get(seq).map(|record| record & !BEGINS_REVISION).filter(|record| *record != NONE)
    }

    /// Returns whether the record `seq` is the first of its revision.
    pub(crate) fn begins_revision(&self, seq: u64) -> bool {
        self.get(seq).is_some_and(|record| record & BEGINS_REVISION > 0)
    }

    /// Returns the number of the first record of a later revision than this one.
    pub(crate) fn first_after(&self, revision: Revision) -> Option<u64> {
        let at = self.0.partition_point(|block| block.last_revision <= revision);
        let block = self.0.get(at)?;

        let mut current = block.first_revision;
        for (seq, record) in (block.first..).zip(&block.records) {
            if seq > block.first && record & BEGINS_REVISION > 0 {
                current = current.next();
            }
            if current > revision {
                return Some(seq);
            }
        }
        None
    }

    fn get(&self, seq: u64) -> Option<u64> {
        let at = self.0.partition_point(|block| block.end() <= seq);
        let block = self.0.get(at)?;
        let place = usize::try_from(seq.checked_sub(block.first)?).ok()?;
        block.records.get(place).copied()
    }
}

impl Block {
    fn end(&self) -> u64 {
        self.first + self.records.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 5000 records from number 100 on, three of each revision from 10 on. Every fifth supersedes
    /// nothing, the others the record 50 before.
    fn sample() -> Ancestry {
        let mut ancestry = Ancestry::default();
        for place in 0..5000 {
            let superseded = (place % 5 > 0).then_some(50 + place);
            ancestry.push(100 + place, Revision::new(10 + place / 3), superseded);
        }
        ancestry
    }

    #[test]
    fn every_record_is_found_by_number_and_by_revision() {
        let ancestry = sample();
        for place in 0..5000 {
            let seq = 100 + place;
            assert_eq!(ancestry.superseded_by(seq), (place % 5 > 0).then_some(50 + place));
            assert_eq!(ancestry.begins_revision(seq), place % 3 == 0, "{seq}");
        }

        for revision in 0..1676 {
            let first = 100 + 3 * (revision + 1_u64).saturating_sub(10);
            assert_eq!(ancestry.first_after(Revision::new(revision)), Some(first), "{revision}");
        }
        assert_eq!(ancestry.first_after(Revision::new(1676)), None);
        assert_eq!((ancestry.superseded_by(99), ancestry.superseded_by(5100)), (None, None));
    }

    #[test]
    fn revisions_and_numbers_may_have_gaps() {
        let mut ancestry = Ancestry::default();
        for (seq, revision) in [(7, 3), (8, 9), (20, 9), (21, 10)] {
            ancestry.push(seq, Revision::new(revision), Some(revision));
        }

        let first = |revision| ancestry.first_after(Revision::new(revision));
        assert_eq!([2, 3, 8, 9, 10].map(first), [Some(7), Some(8), Some(8), Some(21), None]);
        assert_eq!(
            [7, 8, 20, 21].map(|seq| ancestry.begins_revision(seq)),
            [true, true, false, true]
        );
        assert_eq!([7, 9, 20].map(|seq| ancestry.superseded_by(seq)), [Some(3), None, Some(9)]);
    }

    #[test]
    fn only_what_is_compacted_and_not_in_memory_is_forgotten() {
        let mut ancestry = sample();
        ancestry.forget(Revision::new(1000), 2000);
        assert_eq!(ancestry.superseded_by(101), None);
        assert_eq!(ancestry.superseded_by(2001), Some(1951), "it is in memory");

        ancestry.forget(Revision::new(1000), 5000);
        assert_eq!(ancestry.first_after(Revision::new(999)), Some(3070));
    }
}

//! [`LogIndex`]: the address and the term of every entry, without the entries.
//!
//! It takes 16 bytes for each record with entries, and 16 bytes for each term. A million entries
//! take 16 MB if each has its own record, and 1 MB in records of sixteen.

use raft_core::{Index, Position, Term};

use crate::sector::SectorAddress;

/// The address and the term of every entry.
///
/// Invariants:
/// 1. Slots are ordered by first index. Each reaches up to the first index of the next slot, and
///    the last one up to `last`. The first one begins right after `start`.
/// 2. Term starts are ordered by index and by term. The first one lies right after `start`. A log
///    without entries has none.
/// 3. Segment starts are ordered by segment. No slot lies in a segment before the first of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogIndex {
    start: Position,
    last: Position,
    slots: Vec<Slot>,
    term_starts: Vec<Position>,
    segment_starts: Vec<SegmentStart>,
    checkpoint: Checkpoint,
}

/// An undo record: enough to restore the index if a batch cannot be written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Checkpoint {
    start: Position,
    last: Position,
    slots: ListCheckpoint<Slot>,
    term_starts: ListCheckpoint<Position>,
    segment_starts: usize,
}

/// The state of a list at a checkpoint: `count` items that are still in the list, and the items
/// that were cut off since.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ListCheckpoint<T> {
    count: usize,
    cut: Vec<T>,
}

impl<T> Default for ListCheckpoint<T> {
    fn default() -> Self {
        Self { count: 0, cut: Vec::new() }
    }
}

impl<T: Copy> ListCheckpoint<T> {
    fn all_of(list: &[T]) -> Self {
        Self { count: list.len(), cut: Vec::new() }
    }

    /// Truncates the list to `count` items, and remembers the items that belong to the checkpoint.
    fn truncate(&mut self, list: &mut Vec<T>, count: usize) {
        if count < self.count {
            self.cut.splice(..0, list[count..self.count].iter().copied());
            self.count = count;
        }
        list.truncate(count);
    }

    /// Restores the list.
    fn restore(self, list: &mut Vec<T>) {
        list.truncate(self.count);
        list.extend(self.cut);
    }
}

/// A segment that was begun, and the position of the last entry at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SegmentStart {
    segment: u32,
    last: Position,
}

/// The record at `address` has the entries from `first` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slot {
    pub(crate) first: Index,
    pub(crate) address: SectorAddress,
}

impl Slot {
    /// Returns true if the slot stands for a whole segment, whose records were not read yet. No
    /// record begins in sector 0.
    pub(crate) fn is_skipped(self) -> bool {
        self.address.sector == 0
    }
}

impl LogIndex {
    /// Creates the index of a log without entries, which begins after `start`.
    pub(crate) fn starting_after(start: Position) -> Self {
        Self { start, last: start, ..Self::default() }
    }

    /// The position before the first entry.
    pub(crate) fn start(&self) -> Position {
        self.start
    }

    /// The position of the last entry; `start` if there is none.
    pub(crate) fn last(&self) -> Position {
        self.last
    }

    /// The first position of every term, in order.
    pub(crate) fn term_starts(&self) -> &[Position] {
        &self.term_starts
    }

    /// Returns the term of the entry at `index`, or of `start`. Returns `None` outside of the log.
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if index < self.start.index || index > self.last.index {
            return None;
        }

        let later = self.term_starts.partition_point(|start| start.index <= index);
        let term_start = later.checked_sub(1).map(|before| self.term_starts[before]);
        Some(term_start.unwrap_or(self.start).term)
    }

    /// Whether entries may follow `prev`: the log has that position. A position before `start`
    /// cannot be checked, because compaction removed the entries there, and is accepted.
    pub(crate) fn continues(&self, prev: Position) -> bool {
        prev.index < self.start.index || self.term_at(prev.index) == Some(prev.term)
    }

    /// Remembers the current state for [`LogIndex::restore_checkpoint`]. Until the next checkpoint,
    /// no entry may be removed from the beginning of the log.
    pub(crate) fn checkpoint(&mut self) {
        self.checkpoint = Checkpoint {
            start: self.start,
            last: self.last,
            slots: ListCheckpoint::all_of(&self.slots),
            term_starts: ListCheckpoint::all_of(&self.term_starts),
            segment_starts: self.segment_starts.len(),
        };
    }

    /// Restores the state of the last checkpoint.
    pub(crate) fn restore_checkpoint(&mut self) {
        let Checkpoint { start, last, slots, term_starts, segment_starts } =
            std::mem::take(&mut self.checkpoint);

        self.start = start;
        self.last = last;
        slots.restore(&mut self.slots);
        term_starts.restore(&mut self.term_starts);
        self.segment_starts.truncate(segment_starts);
    }

    /// Removes every entry. The log then begins after `start`.
    pub(crate) fn reset(&mut self, start: Position) {
        self.checkpoint.slots.truncate(&mut self.slots, 0);
        self.checkpoint.term_starts.truncate(&mut self.term_starts, 0);
        self.start = start;
        self.last = start;
    }

    /// Adds entries of these terms after `prev`, and removes all earlier entries there.
    ///
    /// If `prev` lies before `start`, the log begins after `prev` from now on. Compaction removed
    /// the segments that held the entries in between, and this record had replaced those entries
    /// long before.
    pub(crate) fn extend(
        &mut self,
        prev: Position,
        terms: impl Iterator<Item = Term>,
        address: SectorAddress,
    ) {
        self.cut_after(prev);

        let mut last = prev;
        for term in terms {
            let at = Position::new(term, last.index.next());
            if self.term_starts.last().is_none_or(|start| start.term != term) {
                self.term_starts.push(at);
            }
            last = at;
        }

        if last != prev {
            self.slots.push(Slot { first: prev.index.next(), address });
        }
        self.last = last;
    }

    /// Adds the entries up to `last`, which continue the last term, and are somewhere in `segment`.
    pub(crate) fn skip_segment(&mut self, segment: u32, last: Position) {
        self.extend(self.last, std::iter::once(last.term), SectorAddress::new(segment, 0));
        self.last = last;
    }

    /// Replaces the slot of a skipped segment by those of its records.
    pub(crate) fn fill_in(&mut self, skipped: Slot, records: Vec<Slot>) {
        let at = self.slots.partition_point(|slot| slot.first < skipped.first);
        self.slots.splice(at..=at, records);
    }

    /// Returns the last index in a skipped segment.
    pub(crate) fn last_skipped(&self) -> Option<Index> {
        let slot = self.slots.iter().rfind(|slot| slot.is_skipped())?;
        self.locate(slot.first).map(|(_, last)| last)
    }

    fn cut_after(&mut self, prev: Position) {
        if prev.index < self.start.index {
            return self.reset(prev);
        }

        let kept = self.slots.partition_point(|slot| slot.first <= prev.index);
        self.checkpoint.slots.truncate(&mut self.slots, kept);
        let kept = self.term_starts.partition_point(|start| start.index <= prev.index);
        self.checkpoint.term_starts.truncate(&mut self.term_starts, kept);
        self.last = prev;
    }

    /// Returns the slot of the entry at `index`, and the last index in that slot.
    pub(crate) fn locate(&self, index: Index) -> Option<(Slot, Index)> {
        if index <= self.start.index || index > self.last.index {
            return None;
        }

        let after = self.slots.partition_point(|slot| slot.first <= index);
        let slot = self.slots[after.checked_sub(1)?];
        let end = self.slots.get(after).map_or(self.last.index, |next| next.first.prev());
        Some((slot, end))
    }

    /// Returns the address and the last index of every record with entries, in order.
    pub(crate) fn records(&self) -> impl Iterator<Item = (SectorAddress, Index)> {
        let ends = self.slots.iter().skip(1).map(|next| next.first.prev());
        self.slots.iter().map(|slot| slot.address).zip(ends.chain([self.last.index]))
    }

    /// Notes that a segment begins here.
    pub(crate) fn begin_segment(&mut self, segment: u32) {
        self.segment_starts.push(SegmentStart { segment, last: self.last });
    }

    /// Returns the first segment that has to be kept if no entry up to `upto` is needed. Every
    /// entry that was ever written before that segment lies at or before `upto`.
    pub(crate) fn first_needed(&self, upto: Index) -> Option<u32> {
        self.segment_starts
            .iter()
            .rfind(|segment_start| segment_start.last.index <= upto)
            .map(|segment_start| segment_start.segment)
    }

    /// Returns the last index at the time when the segment after this one was begun.
    pub(crate) fn end_of_segment(&self, segment: u32) -> Option<Index> {
        let next = self.segment_starts.iter().find(|start| start.segment - 1 == segment)?;
        Some(next.last.index)
    }

    /// Removes the records that have no entry after `upto`.
    pub(crate) fn forget_through(&mut self, upto: Index) {
        let gone = self.records().take_while(|(_, last)| *last <= upto).count();
        let index = self.slots.get(gone).map_or(self.last.index, |slot| slot.first.prev());
        self.begin_after(index, gone);
    }

    /// Removes the entries in segments before `segment`, which comes from
    /// [`LogIndex::first_needed`].
    pub(crate) fn forget_before(&mut self, segment: u32) {
        self.segment_starts.retain(|segment_start| segment_start.segment >= segment);
        let Some(segment_start) = self.segment_starts.first() else { return };
        let gone = self.slots.partition_point(|slot| slot.address.segment < segment);

        // The first record of the segment may replace entries of a removed segment. Then the log
        // begins before that record, not after the entries that it replaced.
        let first_kept = self.slots.get(gone).map(|slot| slot.first.prev());
        let index = first_kept.unwrap_or(segment_start.last.index).min(segment_start.last.index);
        self.begin_after(index, gone);
    }

    /// Removes the first `gone` slots, which end at `index`.
    fn begin_after(&mut self, index: Index, gone: usize) {
        let Some(term) = self.term_at(index) else { return };

        self.slots.drain(..gone);
        self.start = Position::new(term, index);
        self.term_starts = self.term_starts_after(self.start);
    }

    /// Returns the term starts of the entries after `start`. The term of the first entry counts as
    /// starting there, because the log no longer has its earlier entries.
    fn term_starts_after(&self, start: Position) -> Vec<Position> {
        let first = start.index.next();
        let Some(term) = self.term_at(first) else { return Vec::new() };
        let later = self.term_starts.iter().filter(|kept| kept.index > first).copied();
        std::iter::once(Position::new(term, first)).chain(later).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, index: u64) -> Position {
        Position::new(Term::new(term), Index::new(index))
    }

    fn terms(terms: &[u64]) -> impl Iterator<Item = Term> {
        terms.iter().copied().map(Term::new)
    }

    fn address(segment: u32, sector: u32) -> SectorAddress {
        SectorAddress::new(segment, sector)
    }

    /// Entries 1-3 of term 1, 4 of term 2 and 5-6 of term 4, in three records of two segments.
    fn index() -> LogIndex {
        let mut index = LogIndex::default();
        index.begin_segment(1);
        index.extend(at(0, 0), terms(&[1, 1]), address(1, 1));
        index.extend(at(1, 2), terms(&[1, 2]), address(1, 2));
        index.begin_segment(2);
        index.extend(at(2, 4), terms(&[4, 4]), address(2, 1));
        index
    }

    #[test]
    fn the_term_and_the_place_of_every_entry_are_known() {
        let index = index();
        assert_eq!(index.last(), at(4, 6));
        assert_eq!(index.term_starts(), [at(1, 1), at(2, 4), at(4, 5)]);

        let found: Vec<_> = (0..8).map(|n| index.term_at(Index::new(n)).map(Term::get)).collect();
        let expected = [0, 1, 1, 1, 2, 4, 4].map(Some).into_iter().chain([None]);
        assert_eq!(found, expected.collect::<Vec<_>>());

        let (slot, end) = index.locate(Index::new(4)).expect("in the log");
        assert_eq!((slot.first, slot.address, end), (Index::new(3), address(1, 2), Index::new(4)));
        assert!(index.locate(Index::new(0)).is_none() && index.locate(Index::new(7)).is_none());
    }

    #[test]
    fn entries_put_within_replace_the_rest() {
        let mut index = index();
        index.extend(at(1, 3), terms(&[5]), address(2, 2));

        assert_eq!(index.last(), at(5, 4));
        assert_eq!(index.term_starts(), [at(1, 1), at(5, 4)]);
        let (slot, end) = index.locate(Index::new(3)).expect("kept");
        assert_eq!((slot.address, end), (address(1, 2), Index::new(3)));
        assert_eq!(index.locate(Index::new(4)).map(|found| found.0.address), Some(address(2, 2)));
    }

    #[test]
    fn everything_since_the_mark_can_be_taken_back() {
        let changes: [fn(&mut LogIndex); 4] = [
            |index| index.extend(at(4, 6), terms(&[4, 5]), address(2, 2)),
            |index| index.extend(at(1, 3), terms(&[5]), address(2, 2)),
            |index| index.reset(at(7, 90)),
            |index| index.begin_segment(3),
        ];

        let before = index();
        for first in changes {
            for second in changes {
                let mut index = before.clone();
                index.checkpoint();
                first(&mut index);
                // The writer rejects a change that cannot follow the first one.
                if index.last().index >= Index::new(6) {
                    second(&mut index);
                }

                index.restore_checkpoint();
                assert_eq!(index, before);
            }
        }
    }

    #[test]
    fn a_log_whose_beginning_was_removed_still_knows_its_terms() {
        let mut index = index();
        assert_eq!(index.first_needed(Index::new(3)), Some(1));
        assert_eq!(index.first_needed(Index::new(4)), Some(2));

        index.forget_before(2);
        assert_eq!((index.start(), index.last()), (at(2, 4), at(4, 6)));
        assert_eq!(index.term_starts(), [at(4, 5)]);
        assert!(index.locate(Index::new(4)).is_none());
        assert!(index.locate(Index::new(5)).is_some());
    }

    #[test]
    fn entries_that_reached_back_into_a_removed_segment_move_the_start_back() {
        let mut live = index();
        live.extend(at(1, 3), terms(&[5, 5]), address(2, 2));

        let mut recovered = LogIndex::starting_after(at(2, 4));
        recovered.begin_segment(2);
        recovered.extend(at(2, 4), terms(&[4, 4]), address(2, 1));
        recovered.extend(at(1, 3), terms(&[5, 5]), address(2, 2));

        live.forget_before(2);
        assert_eq!(recovered, live);
        assert_eq!(live.start(), at(1, 3));
    }
}

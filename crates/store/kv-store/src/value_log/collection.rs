//! Garbage collection: copies the live records of some segments into a new one.
//!
//! A record is garbage when no read can need it any more. A segment that has nothing else is simply
//! removed. The others are collected as late as possible, the emptiest first: the longer a segment
//! waits, the fewer of its records are left to copy.
//!
//! The new segment takes the place of neighbours, so all records stay in the order of their
//! numbers. Watches and snapshots need that order, and it keeps old records, which are likely to
//! stay, apart from new ones.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use super::segment::{FRAMES_PER_LIST, Run, Segment, SegmentWriter};
use super::segments::{Segments, scan};
use crate::error::StoreError;

/// The space that is tolerated besides the live records, as a fraction of their size. With keys
/// that are overwritten at random, each record is then copied about once.
const WASTE_PER_LIVE: (u64, u64) = (2, 5);

/// A segment is worth a collection if this part of it is garbage.
const WORTHWHILE_PART: u64 = 8;

/// Replaces [`WORTHWHILE_PART`] while disk space is short.
const WORTHWHILE_PART_IF_SHORT: u64 = 32;

/// Neighbours below this part of a full segment are collected too. That limits the number of files.
const SMALL_PART: u64 = 4;

/// A collection in progress. It advances between batches, so that none of them waits long.
#[derive(Debug)]
pub(super) struct Collection {
    /// The numbers of the records of the old segments.
    seqs: Range<u64>,
    /// The number of the next record to copy.
    next: u64,
    pub(super) output: SegmentWriter,
}

impl Collection {
    /// Begins to collect the segments with the records of these numbers.
    pub(super) fn begin(segments: &mut Segments, seqs: Range<u64>) -> Result<Self, StoreError> {
        Ok(Self { output: segments.create(seqs.start)?, next: seqs.start, seqs })
    }

    /// Copies records, and subtracts their size from `budget_bytes`. Returns whether it has copied
    /// the last one.
    pub(super) fn advance(
        &mut self,
        segments: &Segments,
        budget_bytes: &mut u64,
    ) -> Result<bool, StoreError> {
        let inputs = &segments.sealed[self.inputs(segments)];
        let mut run = Run::default();
        while *budget_bytes > 0 {
            let Some(next) = scan(inputs, self.next, &mut run)? else { return Ok(true) };
            for (seq, record) in run.iter() {
                self.output.push(seq, record.into())?;
            }
            self.next = next;
            *budget_bytes = budget_bytes.saturating_sub(run.size_bytes());
        }

        // One large sync at the end would delay those of the Raft log.
        self.output.sync()?;
        Ok(false)
    }

    /// Replaces the old segments by the new one. Returns its records that have become garbage since
    /// they were copied.
    pub(super) fn finish(self, segments: &mut Segments) -> Result<Vec<u64>, StoreError> {
        let inputs = self.inputs(segments);
        let mut output = self.output.seal()?;

        // An old segment may be gone already, with its garbage marks. So every copied record that
        // is not live in an old segment is garbage.
        let old_segments = &segments.sealed[inputs.clone()];
        let mut live = old_segments.iter().flat_map(Segment::live_numbers).peekable();
        let mut garbage = output.live_numbers();
        garbage.retain(|seq| live.next_if_eq(seq).is_none());
        output.discard(&garbage);
        drop(live);

        segments.sealed.splice(inputs, Some(output).filter(|output| output.live_bytes() > 0));
        Ok(garbage)
    }

    /// The indexes of the old segments.
    fn inputs(&self, segments: &Segments) -> Range<usize> {
        let before = |seq| segments.sealed.partition_point(|segment| segment.extent.first < seq);
        before(self.seqs.start)..before(self.seqs.end)
    }
}

/// Returns the numbers of the records to collect next, and the size of their copy, which fits into
/// `available_bytes`. The segments whose numbers are `condemned` come first.
pub(super) fn select(
    segments: &mut Segments,
    available_bytes: u64,
    is_short: bool,
    condemned: &BTreeSet<u64>,
) -> Result<Option<(Range<u64>, u64)>, StoreError> {
    let with_list = |bytes: u64| bytes + bytes / FRAMES_PER_LIST;
    let fits = |bytes| with_list(bytes) < available_bytes;
    let is_condemned =
        |it: &Segment| condemned.contains(&it.extent.number) && fits(it.live_bytes());

    if segments.iter().any(is_condemned) {
        segments.seal_one_of(condemned)?;
    }

    let first = segments.sealed.iter().position(is_condemned);
    let chosen = first.or_else(|| emptiest(segments, fits, is_short));
    let due = chosen.map(|at| with_neighbours(segments, at, fits));
    Ok(due.map(|(seqs, bytes)| (seqs, with_list(bytes))))
}

/// Returns the index of the segment to collect next, if there is too much garbage.
fn emptiest(segments: &Segments, fits: impl Fn(u64) -> bool, is_short: bool) -> Option<usize> {
    let (waste, live) = WASTE_PER_LIVE;
    let live_bytes = segments.live_bytes();
    let allowed_bytes = live_bytes + live_bytes / live * waste + segments.min_bytes;
    if segments.size_bytes() <= allowed_bytes && !is_short {
        return None;
    }

    let part = if is_short { WORTHWHILE_PART_IF_SHORT } else { WORTHWHILE_PART };
    // The writer and its view hold each file. While a backup holds it too, it frees no space.
    let frees = |segment: &Segment| !is_short || Arc::strong_count(&segment.file) <= 2;
    segments
        .sealed
        .iter()
        .enumerate()
        .filter(|(_, it)| it.garbage_bytes * part >= it.extent.frame_bytes && fits(it.live_bytes()))
        .filter(|(_, it)| frees(it))
        .max_by_key(|(_, it)| (it.garbage_bytes << 10) / it.extent.frame_bytes.max(1))
        .map(|(at, _)| at)
}

/// Returns the numbers of the records of a segment, and of its small neighbours, with the size of
/// the live ones.
fn with_neighbours(
    segments: &Segments,
    at: usize,
    fits: impl Fn(u64) -> bool,
) -> (Range<u64>, u64) {
    let sealed = &segments.sealed;
    let chosen = &sealed[at];
    let mut seqs = chosen.extent.first..chosen.end;
    let mut bytes = chosen.live_bytes();
    let full_bytes = segments.full_bytes();

    let mut join = |other: &&Segment| {
        let wider = seqs.start.min(other.extent.first)..seqs.end.max(other.end);
        let joined_bytes = bytes + other.live_bytes();
        let joins = other.live_bytes() < full_bytes / SMALL_PART
            && joined_bytes <= full_bytes
            && fits(joined_bytes)
            && u32::try_from(wider.end - wider.start).is_ok();
        if joins {
            seqs = wider;
            bytes = joined_bytes;
        }
        joins
    };

    // Extend the range in each direction, up to the first neighbour that cannot join.
    sealed[..at].iter().rev().take_while(&mut join).for_each(drop);
    sealed[at + 1..].iter().take_while(&mut join).for_each(drop);
    (seqs, bytes)
}

//! All segments of a state, as the thread that appends to them has them.

use std::collections::BTreeSet;

use super::files::{Files, segment_name};
use super::record::EncodedRecord;
use super::segment::{Run, Segment, SegmentWriter};
use crate::error::StoreError;

/// The default size of the segments of a small state.
pub(crate) const MIN_SEGMENT_BYTES: u64 = 8 << 20;

/// A segment is full at this size, whatever the size of the state.
const MAX_SEGMENT_BYTES: u64 = 256 << 20;

/// Between these limits, a segment takes this part of the state. So a large state has few files,
/// and the last segment, which a start reads whole, is small beside the rest.
const SEGMENTS_PER_STATE: u64 = 100;

/// The size of the reads of a scan.
const SCAN_BYTES: usize = 128 << 10;

/// Segments in the order of their records. Only the last one grows.
#[derive(Debug)]
pub(super) struct Segments {
    files: Files,
    id: u32,
    next_number: u64,
    pub(super) min_bytes: u64,
    /// The size at which the tail is sealed.
    tail_bytes: u64,
    pub(super) sealed: Vec<Segment>,
    tail: Option<SegmentWriter>,
}

impl Segments {
    /// Continues with these segments. `tail_list` is the key list of the last one, if that is not
    /// stored: then it gets the next records.
    pub(super) fn new(
        files: Files,
        id: u32,
        min_bytes: u64,
        mut sealed: Vec<Segment>,
        tail_list: Option<Vec<u8>>,
    ) -> Self {
        let next_number = sealed.iter().map(|segment| segment.extent.number).max().unwrap_or(0) + 1;
        let tail = tail_list.and_then(|list| Some(SegmentWriter::resume(sealed.pop()?, list)));

        let mut segments = Self { files, id, next_number, min_bytes, tail_bytes: 0, sealed, tail };
        segments.tail_bytes = segments.full_bytes();
        segments
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Segment> {
        self.sealed.iter().chain(self.tail.iter().map(|tail| &tail.segment))
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.iter().map(Segment::size_bytes).sum()
    }

    pub(super) fn live_bytes(&self) -> u64 {
        self.iter().map(Segment::live_bytes).sum()
    }

    /// The size of a full segment, for the current size of the state.
    pub(super) fn full_bytes(&self) -> u64 {
        (self.live_bytes() / SEGMENTS_PER_STATE).max(self.min_bytes).min(MAX_SEGMENT_BYTES)
    }

    /// Creates the file of a segment, for records from the number `first` on.
    pub(super) fn create(&mut self, first: u64) -> Result<SegmentWriter, StoreError> {
        let number = self.next_number;
        self.next_number += 1;

        let file = self.files.create(&segment_name(self.id, number))?;
        // The directory entry must be durable before any commit refers to the file.
        self.files.sync()?;
        Ok(SegmentWriter::new(file, number, first))
    }

    /// Adds a record, whose number must be higher than all others.
    pub(super) fn append(&mut self, seq: u64, record: EncodedRecord<'_>) -> Result<(), StoreError> {
        if let Some(tail) = &mut self.tail
            && tail.frame_bytes() < self.tail_bytes
            && tail.reaches(seq)
        {
            return tail.push(seq, record);
        }

        self.seal()?;
        self.tail_bytes = self.full_bytes();
        let tail = self.create(seq)?;
        self.tail.insert(tail).push(seq, record)
    }

    /// Seals the tail if it has one of these numbers, so that it can be collected.
    pub(super) fn seal_one_of(&mut self, numbers: &BTreeSet<u64>) -> Result<(), StoreError> {
        let tail = self.tail.as_ref().map(|tail| tail.segment.extent.number);
        if tail.is_some_and(|number| numbers.contains(&number)) { self.seal() } else { Ok(()) }
    }

    fn seal(&mut self) -> Result<(), StoreError> {
        if let Some(tail) = self.tail.take() {
            self.sealed.push(tail.seal()?);
        }
        Ok(())
    }

    pub(super) fn sync(&mut self) -> Result<(), StoreError> {
        self.tail.as_mut().map_or(Ok(()), SegmentWriter::sync)
    }

    /// Marks written records as garbage, and drops the segments that have nothing else. The numbers
    /// must ascend.
    pub(super) fn discard(&mut self, seqs: &[u64]) -> Result<(), StoreError> {
        let tail = self.tail.iter_mut().map(|tail| &mut tail.segment);
        for segment in self.sealed.iter_mut().chain(tail) {
            segment.discard(seqs);
        }

        // Only sealed segments are collected, and the tail may be too large for what is left.
        self.tail_bytes = self.full_bytes();
        if self.tail.as_ref().is_some_and(|tail| tail.frame_bytes() >= self.tail_bytes) {
            self.seal()?;
        }

        self.sealed.retain(|segment| segment.live_bytes() > 0);
        Ok(())
    }

    /// Returns to these segments after a failed write, and frees the space that it took in them.
    pub(super) fn roll_back(&mut self, committed: &[Segment]) -> Result<(), StoreError> {
        self.sealed = committed.to_vec();

        // A tail that has failed records cannot be continued: its clones share their locations.
        self.tail.take_if(|tail| committed.last().is_none_or(|last| !tail.is_still(last)));
        if let Some(tail) = &mut self.tail
            && let Some(last) = self.sealed.pop()
        {
            tail.segment = last;
        }

        committed.last().map_or(Ok(()), |last| last.file.truncate(last.size_bytes()))
    }
}

/// Reads the next live records of `segments`, from the number `from` on. Returns the number to
/// continue at, or `None` if there are no more.
pub(crate) fn scan(
    segments: &[Segment],
    from: u64,
    run: &mut Run,
) -> Result<Option<u64>, StoreError> {
    run.clear();
    for segment in &segments[segments.partition_point(|segment| segment.end <= from)..] {
        segment.read_live(from, SCAN_BYTES, run)?;
        if let Some(end) = run.end() {
            return Ok(Some(end));
        }
    }
    Ok(None)
}

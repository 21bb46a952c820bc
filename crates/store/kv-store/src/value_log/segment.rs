//! A segment: a file with records in the order of their numbers, and a list of their keys.
//!
//! ```text
//!   | frame | frame | frame | ... | key list |        frame: checksum, number, length, record
//! ```
//!
//! A read takes only the frames that it needs, and a start takes only the key list. If the list
//! would be large beside the frames, or the segment is still growing, the file has none. A start
//! then derives it from the frames.
//!
//! A *flaw* is damage that no client can read: in garbage, or in the key list. A segment with a
//! flaw is used, and soon replaced.
//!
//! Damage in the key or length of a garbage record is more than a flaw if the segment has no key
//! list, and an earlier collection has removed the record's neighbours.

use std::ops::Range;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use super::files::{SECTOR_BYTES, StateFile, in_memory};
use super::frame::{Frame, KeyList, Listed, frame_bytes};
use super::record::{EncodedRecord, Record};
use crate::error::StoreError;
use crate::invariants::rule;

/// The size of the reads and writes that go through a whole segment.
const STREAM_BYTES: usize = 1 << 20;

/// A scan skips garbage of this size. Reading less costs less than another system call.
const SKIPPED_BYTES: u32 = 16 << 10;

/// The key list is stored if the frames are at least this many times as large.
pub(crate) const FRAMES_PER_LIST: u64 = 8;

/// A segment as the manifest describes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Extent {
    /// The number in the name of the file.
    pub(super) number: u64,
    /// No record of it has a lower number, and no record of an earlier segment has this one.
    pub(super) first: u64,
    pub(super) frame_bytes: u64,
    /// 0 if the key list is not stored.
    pub(super) list_bytes: u64,
    /// The checksum of the key list, stored or not. It shows that no frame is missing or foreign.
    pub(super) checksum: u32,
}

/// Where a record is. Memory has one of these for every record.
#[derive(Clone, Copy, Debug)]
struct Location {
    /// Its number, counted from [`Extent::first`].
    seq: u32,
    /// The end of its frame, which starts at the end of the one before.
    end: u32,
}

/// A segment at one moment. Clones are cheap, and do not see later records or garbage.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(super) extent: Extent,
    pub(super) file: Arc<StateFile>,
    /// Only grows, so all clones share it. This clone owns the first `records` locations.
    locations: Arc<RwLock<Vec<Location>>>,
    records: usize,
    /// The number after that of the last record.
    pub(super) end: u64,
    /// One bit for each location, set for garbage. Missing words are zero.
    garbage: Arc<Vec<u64>>,
    pub(super) garbage_records: u64,
    pub(super) garbage_bytes: u64,
}

#[derive(Debug)]
pub(super) struct LoadedSegment {
    pub(super) segment: Segment,
    /// The key list, with at least all live records.
    pub(super) list: Vec<u8>,
    pub(super) has_flaw: bool,
}

/// Records that were read together, and have matched their checksums.
#[derive(Debug, Default)]
pub(crate) struct Run {
    bytes: Vec<u8>,
    /// In the order of their numbers.
    records: Vec<(u64, Range<usize>)>,
}

impl Run {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.records.iter().map(|(seq, bytes)| (*seq, &self.bytes[bytes.clone()]))
    }

    pub(crate) fn get(&self, seq: u64) -> Option<&[u8]> {
        let at = self.records.binary_search_by_key(&seq, |(seq, _)| *seq).ok()?;
        Some(&self.bytes[self.records[at].1.clone()])
    }

    /// The number after that of the last record, if there is one.
    pub(crate) fn end(&self) -> Option<u64> {
        self.records.last().map(|(seq, _)| seq + 1)
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.records.iter().map(|(_, bytes)| bytes.len() as u64).sum()
    }

    /// Adds a record from elsewhere, whose number is higher than all others.
    pub(crate) fn push(&mut self, seq: u64, record: &Record<'_>) -> usize {
        let start = self.bytes.len();
        record.encode(&mut self.bytes);
        self.records.push((seq, start..self.bytes.len()));
        self.bytes.len() - start
    }

    pub(super) fn clear(&mut self) {
        self.records.clear();
    }
}

impl Segment {
    fn new(file: StateFile, extent: Extent) -> Self {
        Self {
            extent,
            file: Arc::new(file),
            locations: Arc::default(),
            records: 0,
            end: extent.first,
            garbage: Arc::default(),
            garbage_records: 0,
            garbage_bytes: 0,
        }
    }

    /// Opens a segment whose records end before the number `limit`. `garbage` must ascend.
    pub(super) fn load(
        file: StateFile,
        extent: Extent,
        garbage: &[u64],
        limit: u64,
    ) -> Result<LoadedSegment, StoreError> {
        let mut segment = Self::new(file, extent);
        let is_garbage = |seq| garbage.binary_search(&seq).is_ok();
        let mut locations = Vec::new();

        let (list, has_flaw) = match segment.key_list() {
            Ok(list) => (list, false),
            Err(damage) if damage.is_damage() => {
                // The damage is only a flaw if the frames still yield every live record.
                let list = segment.derive_key_list(is_garbage).ok();
                let list = list.or_else(|| segment.skip_damage(is_garbage, limit, &mut locations));
                (list.ok_or(damage)?, true)
            }
            Err(error) => return Err(error),
        };
        if locations.is_empty() {
            locations = segment.locations_in(&list)?;
        }

        segment.end += locations.last().map_or(0, |last| u64::from(last.seq) + 1);
        segment.records = locations.len();
        segment.locations = Arc::new(RwLock::new(locations));
        segment.discard(garbage);
        Ok(LoadedSegment { segment, list, has_flaw })
    }

    fn locations_in(&self, list: &[u8]) -> Result<Vec<Location>, StoreError> {
        let mut end = 0;
        let locations = KeyList::entries(list, self.extent.first).map(|entry| {
            let Listed { seq, value_bytes, head } = entry?;
            end += frame_bytes(seq, head.len() as u64 + u64::from(value_bytes));
            self.location(seq, end)
        });

        let locations =
            locations.collect::<Option<Vec<_>>>().filter(|_| end == self.extent.frame_bytes);
        let mut locations =
            locations.ok_or_else(|| self.file.damaged("its key list is invalid"))?;
        locations.shrink_to_fit();
        Ok(locations)
    }

    /// Reads or derives the key list, and checks it.
    pub(super) fn key_list(&self) -> Result<Vec<u8>, StoreError> {
        if self.extent.list_bytes == 0 {
            return self.derive_key_list(|_| false);
        }

        let mut list = vec![0; in_memory(self.extent.list_bytes)];
        self.file.read(&mut list, self.extent.frame_bytes)?;
        self.check_key_list(list)
    }

    fn check_key_list(&self, list: Vec<u8>) -> Result<Vec<u8>, StoreError> {
        if crc32c::crc32c(&list) != self.extent.checksum {
            return Err(self.file.damaged("its keys do not match their checksum"));
        }
        Ok(list)
    }

    /// Frames of garbage may have damaged values: the checksum of the list covers all the rest.
    fn derive_key_list(&self, is_garbage: impl Fn(u64) -> bool) -> Result<Vec<u8>, StoreError> {
        let mut list = KeyList { bytes: Vec::new(), next_seq: self.extent.first };
        let mut buffer = Vec::new();
        let mut offset = 0;

        while offset < self.extent.frame_bytes {
            // The buffer still has the start of a frame that the last read has cut.
            let kept = buffer.len();
            let count = STREAM_BYTES.min(in_memory(self.extent.frame_bytes - offset));
            buffer.resize(kept + count, 0);
            self.file.read(&mut buffer[kept..], offset)?;
            offset += count as u64;

            let mut rest = buffer.as_slice();
            while let Some((frame, behind)) = Frame::split(rest) {
                let is_usable = frame.is_intact || is_garbage(frame.seq);
                if !is_usable || list.push(frame.seq, frame.record.into()).is_none() {
                    return Err(self.bad_frame(offset - rest.len() as u64));
                }
                rest = behind;
            }
            buffer.drain(..buffer.len() - rest.len());
        }

        self.check_key_list(list.bytes)
    }

    /// Returns the key list of the intact frames, and fills in all `locations`, if only garbage can
    /// lie between them: every number that a damaged stretch can have had is garbage.
    fn skip_damage(
        &self,
        is_garbage: impl Fn(u64) -> bool,
        limit: u64,
        locations: &mut Vec<Location>,
    ) -> Option<Vec<u8>> {
        let mut bytes = vec![0; in_memory(self.extent.frame_bytes)];
        for (block, offset) in bytes.chunks_mut(SECTOR_BYTES).zip((0..).step_by(SECTOR_BYTES)) {
            // A bad sector counts as damage like any other.
            let _ = self.file.read(block, offset);
        }

        let mut list = KeyList { bytes: Vec::new(), next_seq: self.extent.first };
        let mut offset = 0;
        let mut has_skipped = false;
        while offset < bytes.len() {
            // If the damage has taken a live record, searching for the next frame is pointless.
            let is_intact = Frame::split(&bytes[offset..]).is_some_and(|(it, _)| it.is_intact);
            if !is_intact && !is_garbage(list.next_seq) {
                return None;
            }

            let found = Frame::find(&bytes[offset..], &(list.next_seq..limit));
            let (seq, start) = match &found {
                Some((frame, part)) => (frame.seq, offset + part.start),
                None => (limit, bytes.len()),
            };
            if start > offset {
                let is_only_garbage = list.next_seq < seq && (list.next_seq..seq).all(&is_garbage);
                if !is_only_garbage {
                    return None;
                }
                locations.push(self.location(list.next_seq, start as u64)?);
                has_skipped = true;
            }

            let Some((frame, part)) = found else { break };
            offset += part.end;
            list.push(seq, frame.record.into())?;
            locations.push(self.location(seq, offset as u64)?);
        }

        // Intact frames that do not match the checksum of their list are those of another file.
        has_skipped.then_some(list.bytes)
    }

    /// Returns a clone whose reads go to the device.
    pub(super) fn uncached(&self) -> Self {
        Self { file: self.file.uncached(), ..self.clone() }
    }

    fn bad_frame(&self, offset: u64) -> StoreError {
        self.file.damaged(format!("the record at byte {offset} does not match its checksum"))
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.extent.frame_bytes + self.extent.list_bytes
    }

    /// The size of the frames that are not garbage.
    pub(super) fn live_bytes(&self) -> u64 {
        self.extent.frame_bytes - self.garbage_bytes
    }

    /// Returns a clone in which no record is garbage.
    pub(super) fn with_garbage(&self) -> Self {
        Self { garbage: Arc::default(), garbage_records: 0, garbage_bytes: 0, ..self.clone() }
    }

    /// The location of a record whose frame ends at `end`, if a segment can hold that.
    fn location(&self, seq: u64, end: u64) -> Option<Location> {
        let seq = u32::try_from(seq.checked_sub(self.extent.first)?).ok()?;
        Some(Location { seq, end: u32::try_from(end).ok()? })
    }

    fn locations(&self) -> Locations<'_> {
        let all = self.locations.read().unwrap_or_else(PoisonError::into_inner);
        Locations { all, records: self.records, first: self.extent.first }
    }

    fn is_garbage_at(&self, at: usize) -> bool {
        self.garbage.get(at / 64).is_some_and(|word| word >> (at % 64) & 1 == 1)
    }

    pub(super) fn live_numbers(&self) -> Vec<u64> {
        self.numbers_where(|at| !self.is_garbage_at(at))
    }

    pub(super) fn garbage_numbers(&self) -> Vec<u64> {
        self.numbers_where(|at| self.is_garbage_at(at))
    }

    /// Returns the numbers of the records whose index is selected, in ascending order.
    fn numbers_where(&self, is_selected: impl Fn(usize) -> bool) -> Vec<u64> {
        let locations = self.locations();
        let selected = (0..self.records).filter(|at| is_selected(*at));
        selected.map(|at| locations.seq(at)).collect()
    }

    /// Marks records as garbage. The numbers must ascend. Those of no record here are ignored.
    pub(super) fn discard(&mut self, seqs: &[u64]) {
        let seqs = &seqs[seqs.partition_point(|seq| *seq < self.extent.first)..];
        let seqs = &seqs[..seqs.partition_point(|seq| *seq < self.end)];
        if seqs.is_empty() {
            return;
        }

        let all = self.locations.read().unwrap_or_else(PoisonError::into_inner);
        let locations = Locations { all, records: self.records, first: self.extent.first };
        let garbage = Arc::make_mut(&mut self.garbage);
        garbage.resize(self.records.div_ceil(64), 0);

        for &seq in seqs {
            let at = locations.first_from(seq);
            if locations.seq(at) == seq && garbage[at / 64] >> (at % 64) & 1 == 0 {
                garbage[at / 64] |= 1 << (at % 64);
                self.garbage_records += 1;
                self.garbage_bytes += locations.frame(at).len() as u64;
            }
        }
    }

    /// Reads the first of these records, and the next ones while they are its neighbours, up to
    /// about `max_bytes`. The run is empty if the segment lacks the first.
    ///
    /// Garbage counts as missing. It may be gone at any time, and its damage must stop nothing.
    pub(super) fn read(
        &self,
        seqs: impl Iterator<Item = u64>,
        max_bytes: usize,
        run: &mut Run,
    ) -> Result<(), StoreError> {
        let locations = self.locations();
        let mut seqs = seqs.peekable();
        let from = seqs.peek().map_or(self.records, |seq| locations.first_from(*seq));
        let is_live =
            |(at, seq): &(usize, u64)| locations.seq(*at) == *seq && !self.is_garbage_at(*at);
        let found = (from..self.records).zip(seqs).take_while(is_live);
        locations.plan(found.map(|(at, _)| at), max_bytes, run);

        // The writer must not wait for this read.
        drop(locations);
        self.fetch(run)
    }

    /// Starts to bring the record `seq` into the page cache.
    pub(super) fn prefetch(&self, seq: u64) {
        let locations = self.locations();
        let at = locations.first_from(seq);
        let frame = (at < self.records).then(|| locations.frame(at));
        drop(locations);

        if let Some(frame) = frame {
            self.file.file.prefetch(frame.start as u64, frame.len() as u64);
        }
    }

    /// Reads the next live records from the number `from` on, up to about `max_bytes`. The run is
    /// empty if there are none.
    pub(super) fn read_live(
        &self,
        from: u64,
        max_bytes: usize,
        run: &mut Run,
    ) -> Result<(), StoreError> {
        let locations = self.locations();
        let live = (locations.first_from(from)..self.records).filter(|at| !self.is_garbage_at(*at));
        locations.plan(live, max_bytes, run);
        drop(locations);
        self.fetch(run)
    }

    /// Reads the frames of a [plan](Locations::plan) with one system call, and checks them.
    fn fetch(&self, run: &mut Run) -> Result<(), StoreError> {
        // After an error, the run is empty.
        let mut records = std::mem::take(&mut run.records);
        let start = records.first().map_or(0, |(_, frame)| frame.start);
        let size = records.last().map_or(0, |(_, frame)| frame.end) - start;

        if run.bytes.len() < size {
            run.bytes.resize(size, 0);
        }
        if size > 0 {
            self.file.read(&mut run.bytes[..size], start as u64)?;
        }

        // Each range changes from that of a frame in the file to that of its record in the buffer.
        for (seq, bytes) in &mut records {
            let end = bytes.end - start;
            match Frame::split(&run.bytes[bytes.start - start..end]) {
                Some((frame, [])) if frame.is_intact && frame.seq == *seq => {
                    *bytes = end - frame.record.len()..end;
                }
                _ => return Err(self.bad_frame(bytes.start as u64)),
            }
        }
        run.records = records;
        Ok(())
    }

    /// Checks the locations against the extent, and recounts the garbage.
    pub(super) fn check_invariants(&self) -> Result<(), &'static str> {
        let locations = self.locations();
        let own = &locations.all[..self.records];
        let ascend = own.is_sorted_by(|a, b| a.seq < b.seq && a.end < b.end);
        rule(ascend, "the records of a segment ascend")?;

        let end = self.extent.first + own.last().map_or(0, |last| u64::from(last.seq) + 1);
        let end_offset = own.last().map_or(0, |last| u64::from(last.end));
        let is_complete = self.end == end && self.extent.frame_bytes == end_offset;
        rule(is_complete, "a segment ends with its last record")?;

        let mut records = 0;
        let mut bytes = 0;
        for at in (0..self.records).filter(|at| self.is_garbage_at(*at)) {
            records += 1;
            bytes += locations.frame(at).len() as u64;
        }
        let is_counted = self.garbage_records == records && self.garbage_bytes == bytes;
        rule(is_counted, "the garbage of a segment equals a recount")
    }
}

/// The locations of a segment, while they are locked.
struct Locations<'a> {
    all: RwLockReadGuard<'a, Vec<Location>>,
    records: usize,
    first: u64,
}

impl Locations<'_> {
    fn seq(&self, at: usize) -> u64 {
        self.first + u64::from(self.all[at].seq)
    }

    fn frame(&self, at: usize) -> Range<usize> {
        let start = at.checked_sub(1).map_or(0, |before| self.all[before].end);
        start as usize..self.all[at].end as usize
    }

    /// Returns the index of the first record with this number or a higher one.
    fn first_from(&self, seq: u64) -> usize {
        let distance = seq.saturating_sub(self.first);
        // Until a segment is collected, its numbers have no gaps, and this is the index.
        let highest = in_memory(distance).min(self.records);
        if highest < self.records && self.seq(highest) == seq {
            return highest;
        }
        self.all[..highest].partition_point(|location| u64::from(location.seq) < distance)
    }

    /// Fills `run` with the offsets of the first of these frames, as many as one read should take.
    fn plan(&self, wanted: impl Iterator<Item = usize>, max_bytes: usize, run: &mut Run) {
        run.clear();
        for at in wanted {
            let frame = self.frame(at);
            if let (Some((_, first)), Some((_, last))) = (run.records.first(), run.records.last())
                && (last.end - first.start >= max_bytes
                    || frame.start - last.end >= SKIPPED_BYTES as usize)
            {
                return;
            }
            run.records.push((self.seq(at), frame));
        }
    }
}

/// Appends records to a segment. After an error, it must be dropped.
#[derive(Debug)]
pub(super) struct SegmentWriter {
    /// Has the records up to the last write.
    pub(super) segment: Segment,
    list: KeyList,
    /// The part of the list that the checksum of the segment covers.
    covered_bytes: usize,
    /// The frames since the last write, and their locations.
    frames: Vec<u8>,
    locations: Vec<Location>,
    is_synced: bool,
}

impl SegmentWriter {
    /// Begins an empty segment, for records from the number `first` on.
    pub(super) fn new(file: StateFile, number: u64, first: u64) -> Self {
        Self::resume(Segment::new(file, Extent { number, first, ..Extent::default() }), Vec::new())
    }

    /// Continues a segment whose key list is not stored.
    pub(super) fn resume(segment: Segment, list: Vec<u8>) -> Self {
        let covered_bytes = list.len();
        let list = KeyList { bytes: list, next_seq: segment.end };
        Self {
            segment,
            list,
            covered_bytes,
            frames: Vec::new(),
            locations: Vec::new(),
            is_synced: true,
        }
    }

    /// The size of all frames, written or not.
    pub(super) fn frame_bytes(&self) -> u64 {
        self.segment.extent.frame_bytes + self.frames.len() as u64
    }

    /// Returns whether nothing was added since this clone of the segment was made.
    pub(super) fn is_still(&self, earlier: &Segment) -> bool {
        self.segment.extent == earlier.extent && self.list.bytes.len() == self.covered_bytes
    }

    /// Returns whether a record with this number is close enough to the first.
    pub(super) fn reaches(&self, seq: u64) -> bool {
        self.segment.location(seq, 0).is_some()
    }

    /// Adds a record, whose number must be higher than all others.
    pub(super) fn push(&mut self, seq: u64, record: EncodedRecord<'_>) -> Result<(), StoreError> {
        Frame::append(seq, record, &mut self.frames);
        let location =
            self.list.push(seq, record).and(self.segment.location(seq, self.frame_bytes()));
        let invalid = || self.segment.file.damaged(format!("record {seq} is invalid"));
        self.locations.push(location.ok_or_else(invalid)?);

        if self.frames.len() >= STREAM_BYTES { self.write() } else { Ok(()) }
    }

    fn write(&mut self) -> Result<(), StoreError> {
        if self.frames.is_empty() {
            return Ok(());
        }

        let segment = &mut self.segment;
        segment.file.write(&self.frames, segment.extent.frame_bytes)?;
        segment.extent.frame_bytes += self.frames.len() as u64;

        let listed = &self.list.bytes[self.covered_bytes..];
        segment.extent.checksum = crc32c::crc32c_append(segment.extent.checksum, listed);
        segment.records += self.locations.len();
        segment.end = self.list.next_seq;
        segment
            .locations
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .append(&mut self.locations);

        self.covered_bytes = self.list.bytes.len();
        self.is_synced = false;
        self.frames.clear();
        Ok(())
    }

    pub(super) fn sync(&mut self) -> Result<(), StoreError> {
        self.write()?;
        let was_synced = std::mem::replace(&mut self.is_synced, true);
        if was_synced { Ok(()) } else { self.segment.file.sync() }
    }

    /// Ends the segment, and makes it durable.
    pub(super) fn seal(mut self) -> Result<Segment, StoreError> {
        self.write()?;

        let extent = &mut self.segment.extent;
        let list_bytes = self.list.bytes.len() as u64;
        if (1..=extent.frame_bytes / FRAMES_PER_LIST).contains(&list_bytes) {
            self.segment.file.write(&self.list.bytes, extent.frame_bytes)?;
            extent.list_bytes = list_bytes;
            self.is_synced = false;
        }

        self.sync()?;
        self.segment.locations.write().unwrap_or_else(PoisonError::into_inner).shrink_to_fit();
        Ok(self.segment)
    }
}

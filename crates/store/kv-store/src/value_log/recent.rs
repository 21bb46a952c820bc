//! The latest records, in memory: those that are not written yet, and those that are likely to be
//! read.
//!
//! Records are packed into chunks. A frozen chunk never changes, so the writer and the readers
//! share it. A large value has its own allocation, which responses and watch events share too.
//! They get a copy of a small value, so neither keeps a chunk alive after its eviction.

use std::collections::VecDeque;
use std::sync::Arc;

use kv_proto::{Bytes, Revision};

use super::record::{EncodedRecord, PutRecord, Record};
use crate::invariants::rule;

/// A chunk is frozen at this size.
const CHUNK_BYTES: usize = 64 << 10;

/// The minimum size of a shared value. Copying a smaller value costs less than allocating it.
const MIN_SHARED_BYTES: usize = 1 << 10;

/// Has space for the record that fills a chunk, which would otherwise move all earlier records.
const CHUNK_CAPACITY_BYTES: usize = CHUNK_BYTES + 2 * MIN_SHARED_BYTES;

/// The memory of a shared value besides its bytes: two reference counts and an allocator header.
const SHARED_OVERHEAD_BYTES: usize = 32;

/// A compaction does not shrink the cache below this size. Even with a very short history, the
/// latest values are likely to be read.
const KEPT_BYTES: usize = 2 << 20;

/// Records with consecutive numbers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Chunk {
    first: u64,
    bytes: Vec<u8>,
    /// The end of each record. It starts at the end of the one before.
    ends: Vec<usize>,
    /// The values that are not in `bytes`, by the ascending index of their record.
    shared: Vec<(usize, Bytes)>,
    /// The total length of those values.
    shared_bytes: usize,
}

impl Chunk {
    /// An empty chunk for records from `first` on.
    fn new(first: u64) -> Self {
        let bytes = Vec::with_capacity(CHUNK_CAPACITY_BYTES);
        let ends = Vec::with_capacity(CHUNK_BYTES / 256);
        Self { first, bytes, ends, ..Self::default() }
    }

    pub(crate) fn push(&mut self, record: &Record<'_>) {
        match &record.put {
            Some(put) if put.value.len() >= MIN_SHARED_BYTES => {
                self.shared.push((self.len(), put.owned_value()));
                self.shared_bytes += put.value.len();

                let without_value = PutRecord { value: &[], shared: None, ..*put };
                Record { put: Some(without_value), ..*record }.encode(&mut self.bytes);
            }
            _ => record.encode(&mut self.bytes),
        }
        self.ends.push(self.bytes.len());
    }

    /// Adds the records of another chunk, whose numbers follow.
    fn append(&mut self, other: &Self) {
        for (at, value) in &other.shared {
            self.shared.push((self.len() + at, Arc::clone(value)));
        }
        self.shared_bytes += other.shared_bytes;

        let before = self.bytes.len();
        self.bytes.extend_from_slice(&other.bytes);
        self.ends.extend(other.ends.iter().map(|end| before + end));
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
        self.shared.clear();
        self.shared_bytes = 0;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    /// The number after that of the last record.
    pub(super) fn end(&self) -> u64 {
        self.first + self.ends.len() as u64
    }

    fn record(&self, at: usize) -> EncodedRecord<'_> {
        let start = at.checked_sub(1).map_or(0, |before| self.ends[before]);
        let found = self.shared.binary_search_by_key(&at, |(at, _)| *at);
        let shared = found.ok().map(|index| &self.shared[index].1);
        EncodedRecord { inline: &self.bytes[start..self.ends[at]], shared }
    }

    /// The records in order, with their numbers.
    pub(crate) fn numbered(&self) -> impl Iterator<Item = (u64, EncodedRecord<'_>)> + Clone {
        (self.first..).zip((0..self.ends.len()).map(|at| self.record(at)))
    }

    pub(super) fn nth(&self, at: u64) -> Option<Record<'_>> {
        let at = usize::try_from(at).ok().filter(|at| *at < self.ends.len())?;
        self.record(at).decode()
    }

    /// Returns whether the last record is older than `revision`.
    fn ends_before(&self, revision: Revision) -> bool {
        let last = self.len().checked_sub(1).and_then(|at| self.record(at).decode());
        last.is_none_or(|record| record.modified < revision)
    }

    /// Returns a copy whose first record has the number `first`.
    pub(super) fn numbered_from(&self, first: u64) -> Self {
        Self { first, ..self.clone() }
    }

    /// Returns a copy of the records from number `seq` on.
    fn since(&self, seq: u64) -> Self {
        let skipped = usize::try_from(seq.saturating_sub(self.first)).unwrap_or(usize::MAX);
        let skipped = skipped.min(self.ends.len());
        let start = skipped.checked_sub(1).map_or(0, |last| self.ends[last]);

        let kept = self.shared.iter().filter(|(at, _)| *at >= skipped);
        let shared: Vec<_> = kept.map(|(at, value)| (at - skipped, Arc::clone(value))).collect();
        Self {
            first: self.first + skipped as u64,
            bytes: self.bytes[start..].to_vec(),
            ends: self.ends[skipped..].iter().map(|end| end - start).collect(),
            shared_bytes: shared.iter().map(|(_, value)| value.len()).sum(),
            shared,
        }
    }

    /// The encoded size of all records.
    fn record_bytes(&self) -> usize {
        self.bytes.len() + self.shared_bytes
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.record_bytes() + self.ends.len() * size_of::<usize>()
    }

    /// The memory of the chunk, including unused capacity.
    fn held_bytes(&self) -> usize {
        let end_bytes = self.ends.capacity() * size_of::<usize>();
        let overhead_bytes =
            self.shared.capacity() * (size_of::<(usize, Bytes)>() + SHARED_OVERHEAD_BYTES);
        size_of::<Self>() + self.bytes.capacity() + end_bytes + self.shared_bytes + overhead_bytes
    }

    fn shrink(&mut self) {
        self.bytes.shrink_to_fit();
        self.ends.shrink_to_fit();
        self.shared.shrink_to_fit();
    }
}

/// Chunks with consecutive records. All records before them are durable in the file.
#[derive(Debug)]
pub(crate) struct Recent {
    frozen: VecDeque<Arc<Chunk>>,
    open: Chunk,
    /// The memory of the frozen chunks.
    frozen_bytes: usize,
    /// The number of frozen chunks that the writer has not taken yet.
    new_chunks: usize,
    /// The memory limit for chunks that are in the file as well.
    pub(super) cache_bytes: usize,
}

impl Recent {
    /// No records yet. The record `first` is next.
    pub(crate) fn new(first: u64, cache_bytes: usize) -> Self {
        Self {
            frozen: VecDeque::new(),
            open: Chunk::new(first),
            frozen_bytes: 0,
            new_chunks: 0,
            cache_bytes,
        }
    }

    pub(crate) fn append(&mut self, records: &Chunk) {
        self.open.append(records);
        if self.open.record_bytes() >= CHUNK_BYTES {
            self.freeze();
        }
    }

    /// As [`append`](Self::append), without a copy. The chunk must have its numbers.
    pub(super) fn adopt(&mut self, chunk: Chunk) {
        if !self.open.is_empty() {
            self.freeze();
        }

        self.open.first = chunk.end();
        self.frozen_bytes += chunk.held_bytes();
        self.frozen.push_back(Arc::new(chunk));
        self.new_chunks += 1;
    }

    fn freeze(&mut self) {
        let next = Chunk::new(self.open.end());
        let mut chunk = std::mem::replace(&mut self.open, next);
        // A store with few writes freezes a chunk for each of them. With the capacity of a full
        // chunk, thousands of them would take gigabytes.
        chunk.shrink();

        self.frozen_bytes += chunk.held_bytes();
        self.frozen.push_back(Arc::new(chunk));
        self.new_chunks += 1;
    }

    /// Removes the new chunks that end with the number `end` or before, and returns them.
    pub(crate) fn take_new(&mut self, end: u64) -> Vec<Arc<Chunk>> {
        if !self.open.is_empty() && self.open.end() <= end {
            self.freeze();
        }

        let taken: Vec<_> =
            self.untaken().take_while(|chunk| chunk.end() <= end).cloned().collect();
        self.new_chunks -= taken.len();
        taken
    }

    /// The frozen chunks that the writer has not taken.
    pub(super) fn untaken(&self) -> impl Iterator<Item = &Arc<Chunk>> {
        self.frozen.range(self.frozen.len() - self.new_chunks..)
    }

    /// The number of the first record that the writer has not taken.
    pub(super) fn first_untaken(&self) -> u64 {
        self.untaken().next().map_or(self.open.first, |chunk| chunk.first)
    }

    /// The number of the next record.
    pub(super) fn end(&self) -> u64 {
        self.open.end()
    }

    /// Returns the value of the record `seq` if it is in memory.
    pub(crate) fn get(&self, seq: u64) -> Option<Bytes> {
        self.record(seq)?.put.map(|put| put.owned_value())
    }

    pub(crate) fn record(&self, seq: u64) -> Option<Record<'_>> {
        let chunk = match self.frozen.partition_point(|chunk| chunk.end() <= seq) {
            at if at < self.frozen.len() => &*self.frozen[at],
            _ => &self.open,
        };
        chunk.nth(seq.checked_sub(chunk.first)?)
    }

    /// Drops the oldest chunks until the limit is met, but no record from `unwritten` on.
    pub(crate) fn evict(&mut self, unwritten: u64) {
        while self.frozen_bytes > self.cache_bytes
            && let Some(oldest) = self.frozen.pop_front_if(|chunk| chunk.end() <= unwritten)
        {
            self.frozen_bytes -= oldest.held_bytes();
        }
    }

    /// Drops the chunks before the revision `oldest_kept`, but no record from `unwritten` on. No
    /// watch can start there, and the read cache takes over the values that are still in use.
    pub(super) fn evict_compacted(&mut self, unwritten: u64, oldest_kept: Revision) {
        let is_compacted =
            |chunk: &mut Arc<Chunk>| chunk.end() <= unwritten && chunk.ends_before(oldest_kept);

        while self.frozen_bytes > KEPT_BYTES
            && let Some(oldest) = self.frozen.pop_front_if(is_compacted)
        {
            self.frozen_bytes -= oldest.held_bytes();
        }
    }

    /// The number of the first record in memory, or of the next record if there is none.
    pub(crate) fn first(&self) -> u64 {
        self.frozen.front().map_or(self.open.first, |chunk| chunk.first)
    }

    /// Returns chunks with the records from number `seq` on: all records, or at least `max_bytes`
    /// of them. Only the entry of a large deletion may be incomplete. `None` if the first of them
    /// is not in memory any more.
    pub(crate) fn since(&self, seq: u64, max_bytes: usize) -> Option<Vec<Arc<Chunk>>> {
        if seq < self.first() {
            return None;
        }

        let known = self.frozen.partition_point(|chunk| chunk.end() <= seq);
        let mut chunks = Vec::new();
        let mut bytes = 0;
        for chunk in self.frozen.range(known..) {
            if bytes >= max_bytes {
                return Some(chunks);
            }
            bytes += chunk.record_bytes();
            chunks.push(Arc::clone(chunk));
        }

        // An empty chunk would look like the end of all changes.
        if !self.open.is_empty() && self.open.end() > seq {
            chunks.push(Arc::new(self.open.since(seq)));
        }
        Some(chunks)
    }

    /// Checks that the records are consecutive, and recounts their memory.
    pub(super) fn check_invariants(&self) -> Result<(), &'static str> {
        let mut next = self.first();
        for chunk in self.frozen.iter().map(Arc::as_ref).chain([&self.open]) {
            rule(chunk.first == next, "the records in memory are consecutive")?;
            next = chunk.end();

            let shared_bytes: usize = chunk.shared.iter().map(|(_, value)| value.len()).sum();
            rule(chunk.shared_bytes == shared_bytes, "the size of shared values equals a recount")?;
        }

        let frozen_bytes: usize = self.frozen.iter().map(|chunk| chunk.held_bytes()).sum();
        rule(self.frozen_bytes == frozen_bytes, "the size of the recent records equals a recount")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds a put of this many bytes at each of these numbers.
    fn add(recent: &mut Recent, seqs: std::ops::Range<u64>, value_bytes: usize) {
        for seq in seqs {
            let value = vec![seq.to_le_bytes()[0]; value_bytes];
            let created = Revision::new(1);
            let put = PutRecord { created, version: 1, lease: None, value: &value, shared: None };
            let mut entry = Chunk::default();
            entry.push(&Record { modified: created, sub: 0, key: b"key", put: Some(put) });
            recent.append(&entry);
        }
    }

    fn present(recent: &Recent) -> Vec<u64> {
        (0..40).filter(|seq| recent.get(*seq).is_some()).collect()
    }

    #[test]
    fn the_oldest_go_first_and_the_unwritten_stay() {
        let mut recent = Recent::new(10, 50_000);
        add(&mut recent, 10..20, 20_000);
        assert_eq!(present(&recent), (10..20).collect::<Vec<_>>());

        recent.evict(10);
        assert_eq!(present(&recent), (10..20).collect::<Vec<_>>(), "nothing is written");
        recent.evict(15);
        assert_eq!(present(&recent), (14..20).collect::<Vec<_>>(), "four are a chunk");
        recent.evict(20);
        assert_eq!(present(&recent), (18..20).collect::<Vec<_>>(), "what is open stays");
        assert_eq!(recent.get(19).map(|value| value.to_vec()), Some(vec![19; 20_000]));
    }

    #[test]
    fn a_compaction_spares_the_unwritten_and_the_latest_records() {
        let mut recent = Recent::new(0, usize::MAX);
        add(&mut recent, 0..40, KEPT_BYTES / 10);

        recent.evict_compacted(40, Revision::new(1));
        assert_eq!(recent.first(), 0, "their revision is kept");
        recent.evict_compacted(5, Revision::new(2));
        assert_eq!(recent.first(), 5);
        recent.evict_compacted(40, Revision::new(2));
        assert_eq!(recent.first(), 31);
    }

    /// A store with few writes freezes a chunk for each of them. If each kept the capacity for 64
    /// KiB, a cache of 8 MiB would take gigabytes.
    #[test]
    fn chunks_that_are_frozen_early_take_no_more_than_they_count() {
        let bound_bytes = 100_000;
        let mut recent = Recent::new(0, bound_bytes);
        for seq in 0..5_000 {
            add(&mut recent, seq..seq + 1, 10);
            assert_eq!(recent.take_new(u64::MAX).len(), 1);
            recent.evict(seq + 1);
        }

        let capacity = |chunk: &Arc<Chunk>| chunk.bytes.capacity() + 16 * chunk.ends.capacity();
        let taken_bytes = recent.frozen.iter().map(capacity).sum::<usize>();
        assert!(taken_bytes <= bound_bytes, "{taken_bytes} bytes");
        assert!(recent.frozen.len() > 100, "there is room for many small ones");
    }

    #[test]
    fn the_writer_gets_every_record_once() {
        let mut recent = Recent::new(0, 0);
        let mut written = 0;
        for step in 1..10 {
            add(&mut recent, written..written + step, 10_000);
            let records: usize = recent.take_new(u64::MAX).iter().map(|chunk| chunk.len()).sum();
            assert_eq!(records as u64, step);
            written += step;
            assert_eq!(recent.get(written - 1).map(|value| value.len()), Some(10_000));
            recent.evict(written);
            assert_eq!(present(&recent), Vec::<u64>::new());
        }
    }

    /// The writer has just taken everything, so the open chunk is empty.
    #[test]
    fn a_reader_gets_no_empty_chunk() {
        let mut recent = Recent::new(0, usize::MAX);
        add(&mut recent, 0..3, 10);
        recent.take_new(u64::MAX);

        let chunks = recent.since(1, usize::MAX).expect("they are in memory");
        assert!(!chunks.is_empty() && chunks.iter().all(|chunk| !chunk.is_empty()));
        assert!(recent.since(3, usize::MAX).expect("it is the end").is_empty());
    }
}

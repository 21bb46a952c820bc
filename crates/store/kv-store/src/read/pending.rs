//! A range whose result is fixed, and which lacks only what is on disk.

use std::cmp::Ordering;
use std::ops::Range;

use kv_proto::{Bytes, Direction, Filters, KeyValue, Limits, RangeOptions, RangeReply, SortBy};

use crate::error::StoreError;
use crate::value_log;

/// A reply that lacks at most this many values adds them to the read cache. A client that reads few
/// keys will probably read them again. One that reads thousands will not, and caching them would
/// evict everything else.
const MAX_CACHED_VALUES: usize = 32;

/// A larger reply that another page follows is a part of a list, however few its values are.
const MAX_CACHED_PAGE_BYTES: usize = 256 << 10;

/// The number of values that a range requests from the device concurrently. A sync of the log may
/// queue behind them, for 10 ms on a volume with 3,000 operations a second.
const PREFETCHED_VALUES: usize = 32;

/// A range whose result is fixed, as [`Store::find`](crate::Store::find) returns it. It may lack
/// values which are only on disk, and the metadata of pairs that were superseded since the revision
/// that it reads.
///
/// It can be completed on any thread, while the store applies further entries, and after the store
/// was dropped. While it exists, the disk does not get back the space of segments that are removed.
#[derive(Debug)]
#[must_use]
pub struct PendingRange {
    pub(crate) reply: RangeReply,
    /// The size of the keys and values, including the missing ones.
    pub(crate) size_bytes: usize,
    pub(crate) missing: Vec<Missing>,
    /// Reads what is missing.
    pub(crate) file: Option<Box<value_log::Reader>>,
    /// Selects the pairs of the reply once they are complete, if that takes what was missing.
    pub(crate) selection: Option<Selection>,
}

/// A part of a pair that is not in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Missing {
    /// The index of the pair in the reply.
    pub(crate) at: usize,
    /// The sequence number of the record in the value log.
    pub(crate) seq: u64,
    pub(crate) part: Part,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Value,
    Metadata,
    Both,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PageLimits {
    /// At least one.
    pub(crate) max_pairs: usize,
    /// The limit for keys and values. The first pair is exempt.
    pub(crate) max_bytes: usize,
    pub(crate) keys_only: bool,
}

/// Filters and sorts all pairs of a range, and selects those of the reply.
#[derive(Debug)]
pub(crate) struct Selection {
    pub(crate) filters: Filters,
    pub(crate) sort_by: SortBy,
    pub(crate) direction: Direction,
    pub(crate) limits: PageLimits,
    /// For each pair the value that is read only if the pair is selected. Pairs behind the last one
    /// are complete.
    pub(crate) unread: Vec<Option<Unread>>,
}

/// A value that was not read yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unread {
    /// The sequence number of the record in the value log.
    pub(crate) seq: u64,
    pub(crate) bytes: u32,
}

impl PendingRange {
    pub(crate) fn of(reply: RangeReply) -> Self {
        Self { reply, size_bytes: 0, missing: Vec::new(), file: None, selection: None }
    }

    /// Lets `selection` select the pairs of the reply. It must have all pairs of the range now.
    pub(crate) fn select(self, selection: Selection) -> Self {
        Self { selection: Some(selection), ..self }
    }

    /// Whether [`complete`](Self::complete) has nothing left to do.
    pub fn is_complete(&self) -> bool {
        self.missing.is_empty() && self.selection.is_none()
    }

    /// The number of pairs with missing parts.
    pub fn missing(&self) -> usize {
        self.missing.len()
    }

    /// The number of pairs: those of the reply, or of the whole range if they are yet to be
    /// selected.
    pub fn pairs(&self) -> usize {
        self.reply.kvs.len()
    }

    /// The key at which the next page begins, if there is one and the pairs are selected already.
    pub fn next_key(&self) -> Option<&[u8]> {
        self.reply.next_key.as_deref()
    }

    /// The memory of the keys and values once none is missing, in bytes.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Reads what is missing and returns the reply.
    ///
    /// # Errors
    ///
    /// If the file cannot be read. Then [`Store::check`](crate::Store::check) returns the same
    /// error from now on, and the store must not be used any more.
    pub fn complete(self) -> Result<RangeReply, StoreError> {
        let Self { mut reply, missing, mut file, selection, size_bytes } = self;
        let is_list = reply.more && size_bytes > MAX_CACHED_PAGE_BYTES;
        let max_cached_values = if is_list { 0 } else { MAX_CACHED_VALUES };
        read(&mut reply.kvs, missing, &mut file, max_cached_values)?;

        if let Some(selection) = selection {
            let is_by_key = selection.is_by_key_ascending();
            let (selected, missing, left_out) = selection.select(std::mem::take(&mut reply.kvs));
            reply.kvs = selected;
            read(&mut reply.kvs, missing, &mut file, max_cached_values)?;
            reply.more = left_out.is_some();
            reply.next_key = left_out.filter(|_| is_by_key);
        }
        Ok(reply)
    }
}

/// Reads the missing parts of these pairs.
fn read(
    kvs: &mut [KeyValue],
    mut missing: Vec<Missing>,
    file: &mut Option<Box<value_log::Reader>>,
    max_cached_values: usize,
) -> Result<(), StoreError> {
    // Without a file, nothing is missing.
    let Some(file) = file else { return Ok(()) };

    // In the order of the file, so that neighbours are read together.
    missing.sort_unstable_by_key(|missing| missing.seq);
    let are_few = missing.len() <= max_cached_values;
    let mut prefetched = 0;

    for (done, &Missing { at, seq, part }) in missing.iter().enumerate() {
        // While the values are in the page cache, hints would only double the system calls.
        if done + PREFETCHED_VALUES / 2 >= prefetched && file.take_waited() {
            let end = missing.len().min(done + PREFETCHED_VALUES);
            prefetch(&missing, prefetched.max(done)..end, file);
            prefetched = end;
        }

        if missing.get(done + 1).is_some_and(|next| next.seq == seq + 1) {
            file.expect(missing[done..].iter().map(|missing| missing.seq))?;
        }

        let kv = &mut kvs[at];
        match part {
            Part::Value if are_few => kv.value = file.read_and_keep(seq)?,
            Part::Value => kv.value = file.read_unshared(seq)?.value,
            Part::Metadata | Part::Both => {
                *kv = file.read_put(seq)?.into_key_value(std::mem::take(&mut kv.key));
                if part == Part::Metadata {
                    kv.value = Bytes::default();
                }
            }
        }
    }
    Ok(())
}

/// Prefetches the records at these indexes, except for neighbours, which share one read.
fn prefetch(missing: &[Missing], indexes: Range<usize>, file: &value_log::Reader) {
    for index in indexes {
        let seq = missing[index].seq;
        let follows = missing[..index].last().is_some_and(|before| before.seq + 1 == seq);
        let precedes = missing.get(index + 1).is_some_and(|next| next.seq == seq + 1);
        if !follows && !precedes {
            file.prefetch(seq);
        }
    }
}

impl PageLimits {
    pub(crate) const NONE: Self =
        Self { max_pairs: usize::MAX, max_bytes: usize::MAX, keys_only: false };

    /// The limits that a client asked for, within those of the server.
    pub(crate) fn of(options: &RangeOptions, limits: &Limits) -> Self {
        Self {
            max_pairs: options.max_pairs(limits).max(1),
            max_bytes: options.max_bytes(limits),
            keys_only: options.keys_only,
        }
    }

    /// Whether another pair fits after `pairs` others, if the size is `bytes_with_it` then.
    pub(crate) fn admit(&self, pairs: usize, bytes_with_it: usize) -> bool {
        pairs == 0 || pairs < self.max_pairs && bytes_with_it <= self.max_bytes
    }
}

impl Selection {
    fn is_by_key_ascending(&self) -> bool {
        self.sort_by == SortBy::Key && self.direction == Direction::Ascending
    }

    /// Returns the pairs of the reply, the values that they still lack, and the key of the first
    /// pair that is left out.
    fn select(self, all: Vec<KeyValue>) -> (Vec<KeyValue>, Vec<Missing>, Option<Bytes>) {
        let Self { filters, sort_by, direction, limits, unread } = self;
        let unread = unread.into_iter().chain(std::iter::repeat(None));
        let passes = |(kv, _): &(KeyValue, _)| filters.admit(kv.create_revision, kv.mod_revision);
        let pairs = all.into_iter().zip(unread).filter(passes).collect();
        let compare = |(one, _): &(KeyValue, _), (other, _): &(KeyValue, _)| {
            directed(direction, compare(one, other, sort_by)).then_with(|| one.key.cmp(&other.key))
        };

        let mut kvs = Vec::new();
        let mut missing = Vec::new();
        let mut bytes = 0;
        for (mut kv, unread) in first_of(pairs, limits.max_pairs, compare) {
            if limits.keys_only {
                kv.value = Bytes::default();
            }
            let unread: Option<Unread> = unread.filter(|_| !limits.keys_only);
            bytes += kv.key.len() + kv.value.len();
            bytes += unread.map_or(0, |unread| unread.bytes as usize);
            if !limits.admit(kvs.len(), bytes) {
                return (kvs, missing, Some(kv.key));
            }

            if let Some(Unread { seq, .. }) = unread {
                missing.push(Missing { at: kvs.len(), seq, part: Part::Value });
            }
            kvs.push(kv);
        }
        (kvs, missing, None)
    }
}

/// Compares two pairs by what they are sorted by.
fn compare(one: &KeyValue, other: &KeyValue, sort_by: SortBy) -> Ordering {
    match sort_by {
        SortBy::Key => one.key.cmp(&other.key),
        SortBy::Version => one.version.cmp(&other.version),
        SortBy::CreateRevision => one.create_revision.cmp(&other.create_revision),
        SortBy::ModRevision => one.mod_revision.cmp(&other.mod_revision),
        SortBy::Value => one.value.cmp(&other.value),
    }
}

/// Returns the first `limit` items in order, and one more if there is one, which shows that the
/// reply is not complete.
///
/// Does not sort the rest: with a million keys, that would take most of the time.
pub(crate) fn first_of<T>(
    mut all: Vec<T>,
    limit: usize,
    compare: impl Fn(&T, &T) -> Ordering,
) -> Vec<T> {
    if all.len() > limit {
        all.select_nth_unstable_by(limit, &compare);
        all.truncate(limit + 1);
    }
    all.sort_unstable_by(compare);
    all
}

/// Reverses an order if asked to. Keys that are equal in it stay in ascending order.
pub(crate) fn directed(direction: Direction, ordering: Ordering) -> Ordering {
    match direction {
        Direction::Ascending => ordering,
        Direction::Descending => ordering.reverse(),
    }
}

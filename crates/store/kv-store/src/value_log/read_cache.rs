//! Caches values that were read from the file.
//!
//! A read that needs more than 32 values from the file does not cache them. A compaction evicts the
//! values that it discards.

use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicUsize, Ordering};

use kv_proto::Bytes;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};

/// The number of parts of the cache, each with its own lock.
const SHARDS: usize = 4;

/// A value is not cached if it is larger than the whole cache divided by this.
const LARGEST_PART: usize = 16;

/// The approximate overhead of a value: its reference count, and its entry in the cache.
const OVERHEAD_BYTES: usize = 96;

/// The assumed size of a value, so that a small cache gets fewer shards.
const USUAL_BYTES: usize = 512;

/// Beyond this size, a value is cached only when it is read for the second time. Kubernetes reads
/// many objects just once, which would fill a cache of any size.
const EAGER_BYTES: u64 = 4 << 20;

/// A value, or `None` for one that has been read once.
type Entry = Option<Bytes>;

/// Values by the numbers of their records. Records never change, so no entry is ever outdated.
#[derive(Debug)]
pub(crate) struct ReadCache {
    /// Without a random seed, so that a simulation can be replayed. No client chooses the keys.
    values: Cache<u64, Entry, Weight, BuildHasherDefault<DefaultHasher>>,
    max_bytes: AtomicUsize,
}

#[derive(Clone, Copy, Debug)]
struct Weight;

impl Weighter<u64, Entry> for Weight {
    fn weight(&self, _: &u64, entry: &Entry) -> u64 {
        entry.as_ref().map_or(OVERHEAD_BYTES, size_bytes) as u64
    }
}

impl ReadCache {
    /// An empty cache with this memory limit.
    pub(crate) fn up_to(max_bytes: usize) -> Self {
        let options = OptionsBuilder::new()
            .shards(SHARDS)
            .estimated_items_capacity(max_bytes / USUAL_BYTES)
            .weight_capacity(max_bytes as u64)
            .build()
            .unwrap_or_else(|error| unreachable!("both capacities are given: {error}"));

        let hash = BuildHasherDefault::default();
        let lifecycle = DefaultLifecycle::default();
        Self {
            values: Cache::with_options(options, Weight, hash, lifecycle),
            max_bytes: max_bytes.into(),
        }
    }

    /// Changes the memory limit, and evicts the values beyond it.
    pub(crate) fn resize(&self, max_bytes: usize) {
        self.max_bytes.store(max_bytes, Ordering::Relaxed);
        self.values.set_capacity(max_bytes as u64);
    }

    /// Returns the value of the record `seq` if it is cached.
    pub(crate) fn get(&self, seq: u64) -> Option<Bytes> {
        self.values.get(&seq).flatten()
    }

    /// Removes the values of records that have become garbage.
    pub(super) fn discard(&self, garbage: &[u64]) {
        if self.values.is_empty() {
            return;
        }

        for seq in garbage {
            self.values.remove(seq);
        }
    }

    /// Adds a value that is likely to be read again, and evicts less used ones for it.
    pub(crate) fn keep(&self, seq: u64, value: &Bytes) {
        if size_bytes(value) <= self.max_bytes.load(Ordering::Relaxed) / LARGEST_PART {
            let is_admitted = self.values.contains_key(&seq) || self.values.weight() < EAGER_BYTES;
            self.values.insert(seq, is_admitted.then(|| value.clone()));
        }
    }
}

fn size_bytes(value: &Bytes) -> usize {
    value.len() + OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(seq: u64, size: usize) -> Bytes {
        vec![seq.to_le_bytes()[0]; size].into()
    }

    /// What is kept of those before `end`, in bytes; all of it must be right.
    fn kept_bytes(cache: &ReadCache, end: u64) -> usize {
        let kept = (0..end).filter_map(|seq| Some((seq, cache.get(seq)?)));
        kept.map(|(seq, kept)| {
            assert_eq!(kept, value(seq, kept.len()));
            size_bytes(&kept)
        })
        .sum()
    }

    #[test]
    fn no_more_is_kept_than_there_is_room_for() {
        let max_bytes = 200_000;
        let cache = ReadCache::up_to(max_bytes);
        for seq in 0..5_000 {
            cache.keep(seq, &value(seq, usize::try_from(seq * 7919 % 1_000).unwrap_or(0)));
            if seq % 100 == 0 {
                assert!(kept_bytes(&cache, seq + 1) <= max_bytes);
            }
        }
        assert!(kept_bytes(&cache, 5_000) > max_bytes / 2);
    }

    #[test]
    fn the_cache_follows_a_new_limit_in_both_directions() {
        let cache = ReadCache::up_to(100_000);
        for max_bytes in [400_000, 0, 200_000] {
            cache.resize(max_bytes);
            (0..2_000).for_each(|seq| cache.keep(seq, &value(seq, 500)));
            assert!((max_bytes / 2..=max_bytes).contains(&kept_bytes(&cache, 2_000)));
        }
    }

    #[test]
    fn what_is_asked_for_again_outlives_what_was_asked_for_once() {
        let cache = ReadCache::up_to(1_000 * (OVERHEAD_BYTES + 100));
        for seq in 0..200 {
            cache.keep(seq, &value(seq, 100));
        }

        for seq in 1_000..20_000 {
            cache.keep(seq, &value(seq, 100));
            let _ = cache.get(seq % 200);
        }

        let often = (0..200).filter(|seq| cache.get(*seq).is_some()).count();
        assert!(often > 190, "{often} of 200 are left");
    }

    #[test]
    fn a_large_cache_fills_only_with_values_that_are_read_again() {
        let cache = ReadCache::up_to(80 << 20);
        let read_all = || (0..1_000).for_each(|seq| cache.keep(seq, &value(seq, 10_000)));

        read_all();
        assert!(kept_bytes(&cache, 1_000) < 5_000_000);
        read_all();
        assert!(kept_bytes(&cache, 1_000) > 10_000_000);
    }

    #[test]
    fn a_value_that_would_evict_too_many_is_not_kept() {
        let cache = ReadCache::up_to(16_000);
        cache.keep(1, &value(1, 1_000 - OVERHEAD_BYTES));
        cache.keep(2, &value(2, 1_001 - OVERHEAD_BYTES));
        assert_eq!((cache.get(1).is_some(), cache.get(2)), (true, None));

        let none = ReadCache::up_to(0);
        none.keep(1, &value(1, 0));
        assert_eq!(none.get(1), None);
    }
}

//! Shares large values between the replies that are in progress.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use kv_proto::Bytes;

/// The minimum size of a shared value. Below it, a lookup costs as much as a copy.
const LARGE_BYTES: usize = 4 << 10;

/// The minimum number of entries before unused ones are removed.
const MIN_SWEPT_ENTRIES: usize = 64;

/// Weak references to large values that replies hold. A further read of the same record gets the
/// same copy. So a hundred replies that wait for slow clients hold a value once.
#[derive(Debug, Default)]
pub(crate) struct SharedValues(Mutex<Values>);

#[derive(Debug, Default)]
struct Values {
    by_record: BTreeMap<u64, Weak<[u8]>>,
    /// The number of entries at which unused ones are removed next.
    sweep_at: usize,
}

impl Values {
    fn remove_unused(&mut self) {
        self.by_record.retain(|_, value| value.strong_count() > 0);
        // Doubling makes the cost of the removal constant for each insert.
        self.sweep_at = 2 * self.by_record.len();
    }
}

impl SharedValues {
    /// Returns the value of the record `seq` if a reply holds it.
    pub(crate) fn get(&self, seq: u64) -> Option<Bytes> {
        let values = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        values.by_record.get(&seq)?.upgrade()
    }

    /// Returns the copy of a value that a reply holds already, or else this one.
    pub(crate) fn share(&self, seq: u64, value: Bytes) -> Bytes {
        if value.len() >= LARGE_BYTES
            && let Some(shared) = self.get(seq)
        {
            return shared;
        }

        self.insert(seq, &value);
        value
    }

    /// Adds a value that a reply is about to hold.
    pub(crate) fn insert(&self, seq: u64, value: &Bytes) {
        if value.len() < LARGE_BYTES {
            return;
        }

        let mut values = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if values.by_record.len() >= values.sweep_at.max(MIN_SWEPT_ENTRIES) {
            values.remove_unused();
        }
        values.by_record.insert(seq, Arc::downgrade(value));
    }

    /// Frees the values that no reply holds. Call this regularly, because even a weak reference
    /// keeps the memory of a value allocated, and the next insert may never come.
    pub(super) fn remove_unused(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove_unused();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(size: usize) -> Bytes {
        vec![7; size].into()
    }

    #[test]
    fn a_large_value_that_is_in_use_is_shared() {
        let shared_values = SharedValues::default();
        let large = value(LARGE_BYTES);
        let small = value(LARGE_BYTES - 1);

        shared_values.insert(1, &large);
        shared_values.insert(2, &small);
        assert!(shared_values.get(1).is_some_and(|again| Arc::ptr_eq(&again, &large)));
        assert_eq!(shared_values.get(2), None);

        drop(large);
        assert_eq!(shared_values.get(1), None);
    }

    #[test]
    fn the_values_of_a_finished_list_are_freed_without_another_insert() {
        let shared_values = SharedValues::default();
        let mut list: Vec<_> =
            (0..1000).map(|seq| shared_values.share(seq, value(LARGE_BYTES))).collect();

        list.truncate(1);
        shared_values.remove_unused();

        assert!(shared_values.0.lock().expect("no panic").by_record.keys().eq([&0]));
    }

    #[test]
    fn unused_values_are_removed_in_time() {
        let shared_values = SharedValues::default();
        let kept = value(LARGE_BYTES);
        for seq in 0..10_000 {
            let value = if seq % 100 == 0 { Arc::clone(&kept) } else { value(LARGE_BYTES) };
            shared_values.insert(seq, &value);
        }

        assert!(shared_values.0.lock().expect("no panic").by_record.len() < 400);
        assert!(shared_values.get(9_900).is_some());
    }
}

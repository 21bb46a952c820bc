//! [`Overlay`]: an index of a transaction's planned changes, for the reads that follow them.
//!
//! A transaction's budget counts only the keys that a read sees. Without this index, each of
//! thousands of reads would also visit up to a million earlier changes, on every replica.

use std::collections::BTreeSet;
use std::iter;

use kv_proto::span::Span;

use crate::mvcc::index::Index;
use crate::mvcc::key::Key;
use crate::mvcc::keys::Keys;
use crate::mvcc::live_key::LiveKey;
use crate::mvcc::version::KeyId;

/// The sets are [`Keys`], which count a range without visiting it. Their ids are unused.
#[derive(Default)]
pub(super) struct Overlay {
    put: Keys,
    /// The keys of `put` that are not stored.
    created: Keys,
    deleted: Keys,
    /// The first stored key after each run of deleted keys.
    after_deleted: BTreeSet<Key>,
}

impl Overlay {
    pub(super) fn put(&mut self, key: &[u8], is_created: bool) {
        insert(&mut self.put, key);
        if is_created {
            insert(&mut self.created, key);
        }
    }

    /// Adds the deletion of a key that `index` has.
    pub(super) fn delete(&mut self, key: &[u8], index: &Index) {
        insert(&mut self.deleted, key);

        self.after_deleted.remove(key);
        if let Some(next) = index.live(Span::From(key)).nth(1)
            && self.deleted.get(next.key).is_none()
        {
            self.after_deleted.insert(next.key.into());
        }
    }

    /// Counts the keys of `span` that exist after the changes.
    pub(super) fn count(&self, span: Span<'_>, index: &Index) -> usize {
        index.count(span) + self.created.count_within(span) - self.deleted.count_within(span)
    }

    /// Returns the keys of `span` that were put, in order.
    pub(super) fn puts(&self, span: Span<'_>) -> impl Iterator<Item = &Key> {
        self.put.within(span).map(|(key, _)| key)
    }

    /// Returns the `stored` keys of `span` that are not deleted, in order.
    pub(super) fn remaining<'a, I: Iterator<Item = LiveKey<'a>>>(
        &'a self,
        span: Span<'a>,
        stored: impl Fn(Span<'a>) -> I,
    ) -> impl Iterator<Item = LiveKey<'a>> {
        let mut keys = stored(span);
        let next = move || {
            let found = keys.next()?;
            if self.deleted.get(found.key).is_none() {
                return Some(found);
            }

            let mut later = self.after_deleted.range::<[u8], _>(Span::From(found.key).bounds());
            let start = later.next()?.as_slice();
            keys = stored(match span {
                Span::One(_) => return None,
                Span::Between(_, end) => Span::Between(start.min(end), end),
                Span::From(_) => Span::From(start),
            });
            keys.next()
        };
        iter::from_fn(next).fuse()
    }
}

fn insert(keys: &mut Keys, key: &[u8]) {
    keys.get_or_insert(key, None, || KeyId::at(0));
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use kv_proto::{Limits, Put};

    use super::*;
    use crate::store::Store;

    #[test]
    fn a_read_visits_one_key_of_each_deleted_run() {
        let mut store = Store::new(Limits::default());
        for key in 0..=u8::MAX {
            assert!(store.put(&Put::new(&[key], b""), None).is_ok());
        }

        // In this order, runs begin, grow at both ends, and merge.
        let mut overlay = Overlay::default();
        let mut left: BTreeSet<_> = (0..=u8::MAX).collect();
        for key in (0..=u8::MAX).map(|number| number.wrapping_mul(37)) {
            overlay.delete(&[key], &store.index);
            left.remove(&key);

            for span in [Span::From(&[9]), Span::Between(&[20], &[200]), Span::One(&[50])] {
                let visits = Cell::new(0);
                let stored = |span| store.index.live(span).inspect(|_| visits.update(|it| it + 1));
                let found: Vec<_> = overlay.remaining(span, stored).map(|it| it.key[0]).collect();

                assert!(left.iter().filter(|key| span.contains(&[**key])).eq(&found));
                assert_eq!(overlay.count(span, &store.index), found.len());
                assert!(visits.get() <= 2 * found.len() + 1);
            }
        }
    }
}

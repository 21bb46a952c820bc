//! [`Written`]: the keys that the operations of a transaction have put or deleted.

use std::collections::{BTreeMap, BTreeSet};

use kv_proto::span::Span;

/// A transaction may write thousands of keys and ranges, so each lookup takes logarithmic time.
#[derive(Default)]
pub(crate) struct Written<'a> {
    keys: BTreeSet<&'a [u8]>,
    /// The end of each range, by its start. No range is empty or lies within another one, so the
    /// ends ascend too.
    ranges: BTreeMap<&'a [u8], End<'a>>,
    count: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum End<'a> {
    Before(&'a [u8]),
    Unbounded,
}

impl<'a> Written<'a> {
    /// Returns how many spans were inserted.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn insert(&mut self, span: Span<'a>) {
        self.count += 1;
        match span {
            Span::One(key) => _ = self.keys.insert(key),
            Span::Between(start, end) => self.insert_range(start, End::Before(end)),
            Span::From(start) => self.insert_range(start, End::Unbounded),
        }
    }

    fn insert_range(&mut self, start: &'a [u8], end: End<'a>) {
        if end <= self.covered_from(start) {
            return;
        }

        while let Some((&inner, &inner_end)) = self.ranges.range(start..).next()
            && inner_end <= end
        {
            self.ranges.remove(inner);
        }
        self.ranges.insert(start, end);
    }

    /// Returns the highest end of the ranges that contain `key`, or else the key itself.
    fn covered_from<'k>(&'k self, key: &'k [u8]) -> End<'k> {
        let last = self.ranges.range::<&[u8], _>(..=key).next_back();
        last.map_or(End::Before(key), |(_, end)| End::Before(key).max(*end))
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.overlaps(Span::One(key))
    }

    /// Returns whether any key of `span` is written. An empty span may count as its first key.
    pub(crate) fn overlaps(&self, span: Span<'_>) -> bool {
        let (Span::One(first) | Span::Between(first, _) | Span::From(first)) = span;
        self.keys.range::<[u8], _>(span.bounds()).next().is_some()
            || self.ranges.range::<[u8], _>(span.bounds()).next().is_some()
            || self.covered_from(first) > End::Before(first)
    }
}

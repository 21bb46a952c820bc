//! [`ChangedSpans`]: short key ranges that cover all keys with recent changes.
//!
//! For a request with a revision filter, etcd loads every value of the range before it applies the
//! limit. Each page of a filtered read of all keys would therefore load the rest of the database.

use std::ops::Range;

use crate::source::Pair;

/// The maximum number of keys in a span, including the unchanged ones.
const MAX_SPAN_KEYS: usize = 1000;

pub(crate) struct ChangedSpans {
    since: u64,
    spans: Vec<Range<Vec<u8>>>,
    /// The number of further keys over which the last span may extend.
    remaining_keys: usize,
}

impl ChangedSpans {
    /// Prepares to cover the keys that were changed at `revision` or later.
    pub(crate) fn since(revision: u64) -> Self {
        Self { since: revision, spans: Vec::new(), remaining_keys: 0 }
    }

    /// Must be called for every pair of the source, in key order.
    pub(crate) fn add(&mut self, pair: Pair) {
        if pair.modified >= self.since {
            let end = [&pair.key[..], &b"\0"[..]].concat();
            match self.spans.last_mut() {
                Some(span) if self.remaining_keys > 0 => span.end = end,
                _ => {
                    self.spans.push(pair.key..end);
                    self.remaining_keys = MAX_SPAN_KEYS;
                }
            }
        }

        self.remaining_keys = self.remaining_keys.saturating_sub(1);
    }

    pub(crate) fn finish(self) -> Vec<Range<Vec<u8>>> {
        self.spans
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_cover_every_change_and_at_most_a_thousand_keys_each() {
        let mut spans = ChangedSpans::since(5);
        for number in 0..5000 {
            let modified = if [7, 500, 1006, 1007, 4999].contains(&number) { 5 } else { 4 };
            spans.add(Pair { key: format!("{number:04}").into(), modified, ..Pair::default() });
        }

        let expected = ["0007".."1006\0", "1007".."1007\0", "4999".."4999\0"];
        assert_eq!(spans.finish(), expected.map(|span| Vec::from(span.start)..Vec::from(span.end)));
    }
}

//! A cache of the key counts of recently listed ranges.
//!
//! A reply has the count of all keys of its range, also if only the first ones fit. The index knows
//! that for the current revision. But the keys of an old revision are visited one by one, and a
//! client that lists them in pages would cause that with every page. So the store remembers the
//! counts of recent ranges. A later page is a part of such a range, at the same revision, and only
//! the keys that it lacks are visited: those of the pages in between.
//!
//! That holds wherever a client continues, in both directions, and if other nodes have served some
//! of its pages.

use std::cell::RefCell;
use std::collections::VecDeque;

use kv_proto::Revision;
use kv_proto::span::Span;

use crate::store::Store;

/// Smaller ranges are not cached, because they are quick to count.
const MIN_KEYS: u64 = 1_000;

/// The number of latest counts that are always remembered. Pages may be read again.
const RECENT_COUNTS: usize = 256;

/// The maximum number of remembered counts. Beyond the recent ones, each list keeps only its last,
/// so that the many pages of a fast list do not make a slow one count its range for every page.
const MAX_COUNTS: usize = 2 * RECENT_COUNTS;

/// The counts of the latest ranges, the newest first.
#[derive(Debug, Default)]
pub(crate) struct Counts(RefCell<VecDeque<Count>>);

#[derive(Debug)]
struct Count {
    bounds: Bounds,
    revision: Revision,
    keys: u64,
}

/// An owned [`Span`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    pub(super) start: Vec<u8>,
    /// Exclusive, and not below the start.
    pub(super) end: Option<Vec<u8>>,
}

impl Bounds {
    pub(super) fn of(span: Span<'_>) -> Self {
        let (start, end) = match span {
            Span::One(key) => (key, Some([key, b"\0"].concat())),
            Span::Between(start, end) => (start, Some(end.to_vec())),
            Span::From(start) => (start, None),
        };
        Self { start: start.to_vec(), end }
    }

    pub(super) fn span(&self) -> Span<'_> {
        self.end.as_ref().map_or(Span::From(&self.start), |end| Span::Between(&self.start, end))
    }

    /// Returns the keys that `part` lacks, if it shares an end with these bounds and lies within.
    fn without<'a>(&'a self, part: &'a Self) -> Option<Span<'a>> {
        if self.end == part.end {
            return (self.start <= part.start).then(|| Span::Between(&self.start, &part.start));
        }

        let start = part.end.as_ref().filter(|_| self.start == part.start)?;
        match &self.end {
            Some(end) => (start <= end).then(|| Span::Between(start, end)),
            None => Some(Span::From(start)),
        }
    }
}

impl Count {
    /// Returns whether this can belong to a later page of the same list.
    fn continues(&self, earlier: &Self) -> bool {
        self.revision == earlier.revision && earlier.bounds.without(&self.bounds).is_some()
    }
}

impl Counts {
    pub(super) fn note(&self, span: Span<'_>, revision: Revision, keys: u64) {
        if keys < MIN_KEYS {
            return;
        }

        let bounds = Bounds::of(span);
        let mut counts = self.0.borrow_mut();
        counts.retain(|count| count.revision != revision || count.bounds != bounds);
        counts.truncate(MAX_COUNTS - 1);
        counts.push_front(Count { bounds, revision, keys });

        if let Some(aged) = counts.get(RECENT_COUNTS)
            && counts.range(..RECENT_COUNTS).any(|later| later.continues(aged))
        {
            counts.remove(RECENT_COUNTS);
        }
    }
}

impl Store {
    /// Returns a known count at `revision` of a range that includes `bounds`, and the keys to
    /// subtract from it. `None` unless that is less work than to count `bounds` itself.
    pub(super) fn count_nearby(
        &self,
        bounds: &Bounds,
        revision: Revision,
    ) -> Option<(u64, Bounds)> {
        let counts = self.local.counts.0.borrow();
        let same = counts.iter().filter(|count| count.revision == revision);
        let wider = same.filter_map(|count| Some((count.keys, count.bounds.without(bounds)?)));
        let (keys, surplus) = wider.min_by_key(|(keys, _)| *keys)?;

        let is_cheaper =
            self.index.count_retained(surplus) < self.index.count_retained(bounds.span());
        is_cheaper.then(|| (keys, Bounds::of(surplus)))
    }

    /// Counts the keys of `span` at a readable revision, in one step.
    pub(super) fn count_at(&self, span: Span<'_>, revision: Revision) -> u64 {
        let visit = |span| self.index.at(span, revision, &self.links).count() as u64;
        if matches!(span, Span::One(_)) {
            return visit(span);
        }

        let nearby = self.count_nearby(&Bounds::of(span), revision);
        let keys = match &nearby {
            _ if revision == self.replicated.revision => self.index.count(span) as u64,
            Some((keys, surplus)) => keys - visit(surplus.span()),
            None => visit(span),
        };
        self.local.counts.note(span, revision, keys);
        keys
    }
}

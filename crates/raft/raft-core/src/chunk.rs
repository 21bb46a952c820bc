//! [`Chunk`]: the unit of the log's cache.

use crate::entry::Entries;
use crate::types::Index;

/// A non-empty run of entries that were appended together. The first and last index are stored
/// inline, so that a search of the cache need not dereference the entries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Chunk {
    first: Index,
    last: Index,
    entries: Entries,
}

impl Chunk {
    /// `None` if there are no entries.
    pub(crate) fn new(entries: Entries) -> Option<Self> {
        let run = &entries[..];
        let first = run.first()?.at.index;
        let last = run.last()?.at.index;
        Some(Self { first, last, entries })
    }

    pub(crate) fn first(&self) -> Index {
        self.first
    }

    pub(crate) fn last(&self) -> Index {
        self.last
    }

    pub(crate) fn entries(&self) -> &Entries {
        &self.entries
    }

    pub(crate) fn bytes(&self) -> usize {
        self.entries.size_bytes()
    }

    /// Returns the entries from index `first` on, which is usually the whole chunk.
    pub(crate) fn starting_at(&self, first: Index) -> Entries {
        if first <= self.first { self.entries.clone() } else { self.entries.starting_at(first) }
    }
}

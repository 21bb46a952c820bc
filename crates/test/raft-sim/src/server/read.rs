//! [`Read`]: the reads of keys that clients ask for, and the pairs that each must return.

use std::cmp::Reverse;

use kv_proto::{Consistency, Direction, KeyValue, Range, RangeReply, Revision, SortBy};

use super::ledger::ALL_KEYS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Read {
    pub(super) selection: Selection,
    /// `None` for the current revision.
    pub(super) revision: Option<Revision>,
    pub(super) consistency: Consistency,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Selection {
    Key(u8),
    All,
    /// All keys by descending value, which takes slices and the disk.
    Sorted,
    /// At most [`PAGE_KEYS`] keys, from this one on.
    Page(u8),
}

const PAGE_KEYS: u32 = 2;

impl Selection {
    pub(super) fn last_key(self) -> u8 {
        if let Self::Key(key) = self { key } else { ALL_KEYS }
    }

    pub(super) fn range(self, revision: Option<Revision>) -> Range {
        let mut range = Range::prefix(b"");
        match self {
            Self::Key(key) => range = Range::key([key]),
            Self::All => {}
            Self::Sorted => {
                range.options.sort_by = SortBy::Value;
                range.options.direction = Direction::Descending;
            }
            Self::Page(from) => {
                range.key = vec![from];
                range.options.limit = Some(PAGE_KEYS);
            }
        }
        range.options.revision = revision;
        range
    }

    /// Returns whether `reply` is the result in a state with these pairs.
    pub(super) fn is_result(self, all: &[KeyValue], reply: &RangeReply) -> bool {
        let mut pairs: Vec<_> = all.iter().collect();
        match self {
            Self::Key(key) => pairs.retain(|pair| *pair.key == [key]),
            Self::All => {}
            Self::Sorted => pairs.sort_by_key(|pair| Reverse(&pair.value)),
            Self::Page(from) => pairs.retain(|pair| pair.key[0] >= from),
        }

        let count = pairs.len();
        let rest = pairs.split_off(match self {
            Self::Page(_) => count.min(PAGE_KEYS as usize),
            _ => count,
        });
        pairs.into_iter().eq(&reply.kvs)
            && reply.count == count as u64
            && reply.next_key.as_ref() == rest.first().map(|pair| &pair.key)
    }
}

impl Read {
    pub(super) fn range(self) -> Range {
        let mut range = self.selection.range(self.revision);
        range.options.consistency = self.consistency;
        range
    }

    /// Returns the read that continues this one, whose response came at `revision`.
    pub(super) fn next_page(self, revision: Revision, reply: &RangeReply) -> Option<Self> {
        let selection = Selection::Page(reply.next_key.as_ref()?[0]);
        Some(Self { selection, revision: self.revision.or(Some(revision)), ..self })
    }
}

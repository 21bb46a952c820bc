//! [`Pager`]: cuts a range of a source into requests that do not strain it.
//!
//! etcd builds each response in memory, limits it only by the number of pairs, and cannot tell the
//! size of a value without loading it. No page says anything about the values of the next, so only
//! a small limit bounds the bytes. But a read of one fixed revision must finish before that is
//! compacted, so it accepts the risk, and expects the values of each page to resemble the last.
//!
//! For each page, etcd also counts all keys up to the end of the range, under a lock that its
//! writes need. With many small pages, that would take quadratic time. So a pager narrows a long
//! range to ever longer prefixes of its position, and widens it again when a prefix is exhausted.
//!
//! A linearizable read of a busy etcd waits for its disk. So only the first page of the current
//! revision is linearizable. Any later page is as good if its revision is no lower.

use std::mem;

use etcd_messages::RangeRequest;
use kv_client::kv_proto::prefix_end;
use prost::bytes::Bytes;

use crate::source::Pair;

/// The maximum number of values of unknown size in a short page. With etcd's default limit of
/// 1.5 MiB for a request, they have at most 48 MiB.
pub(crate) const MAX_PAGE_VALUES: usize = 32;

/// The maximum number of pairs in a page without values, or of a fixed revision.
const MAX_LONG_PAGE_PAIRS: usize = 10_000;

/// The target size of a page.
pub(crate) const PAGE_BYTES: usize = 4 << 20;

/// Each rejection halves the target size, down to this.
const MIN_PAGE_BYTES: usize = 64 << 10;

/// A range is narrowed if it has more than this many further pages.
const MAX_COUNTED_PAGES: usize = 32;

/// As the end of a range, this selects all further keys.
pub(crate) const NO_END: &[u8] = &[0];

/// One response of a source.
#[derive(Debug, Default)]
pub(crate) struct Page {
    /// The source's current revision at the time of the read.
    pub(crate) revision: u64,
    pub(crate) pairs: Vec<Pair>,
    pub(crate) bytes: usize,
    /// The number of keys in the whole range, or 0 if that is unknown.
    pub(crate) count: usize,
    pub(crate) has_more: bool,
    /// The source has rejected the response to a higher limit as too large.
    pub(crate) was_rejected: bool,
}

impl Page {
    /// Returns the target size of later pages, given that of this one.
    pub(crate) fn next_target(&self, bytes: usize) -> usize {
        if self.was_rejected { MIN_PAGE_BYTES.max(bytes / 2) } else { bytes }
    }

    /// Returns the start of the rest of the range, if there is a rest.
    pub(crate) fn next_key(&self) -> Option<Vec<u8>> {
        let last = self.pairs.last().filter(|_| self.has_more)?;
        Some([&last.key[..], &[0]].concat())
    }
}

#[derive(Debug)]
pub(crate) struct Pager {
    /// The request for the next page, apart from its limit.
    pub(crate) request: RangeRequest,
    pub(crate) limit: usize,
    /// The ends of the wider ranges around that of the request, the widest first.
    outer_ends: Vec<Bytes>,
    target_bytes: usize,
    /// The source's revision at the last page.
    revision: u64,
}

impl Pager {
    pub(crate) fn new(request: RangeRequest) -> Self {
        Self {
            request,
            limit: MAX_PAGE_VALUES,
            outer_ends: Vec::new(),
            target_bytes: PAGE_BYTES,
            revision: 0,
        }
    }

    /// Returns false if the page is from a member that lags. The request must be repeated then.
    pub(crate) fn accept(&mut self, page: &Page) -> bool {
        if self.request.serializable && page.revision < self.revision {
            self.request.serializable = false;
            return false;
        }

        // A member that lags would reject a fixed revision in the same way as a compacted one.
        self.request.serializable = self.request.revision == 0;
        self.revision = page.revision;
        true
    }

    /// Moves past the response to the current request. Returns false at the end of the range.
    pub(crate) fn advance(&mut self, page: &Page) -> bool {
        let is_long = self.request.keys_only || self.request.revision != 0;
        let max_pairs = if is_long { MAX_LONG_PAGE_PAIRS } else { MAX_PAGE_VALUES };
        self.target_bytes = page.next_target(self.target_bytes);
        if !page.pairs.is_empty() {
            let pair_bytes = (page.bytes / page.pairs.len()).max(1);
            self.limit = (self.target_bytes / pair_bytes).clamp(1, max_pairs);
        }

        if let Some(key) = page.next_key() {
            self.request.key = key.into();
            if page.count > MAX_COUNTED_PAGES * max_pairs {
                self.narrow();
            }
            return true;
        }

        let Some(outer_end) = self.outer_ends.pop() else { return false };
        self.request.key = mem::replace(&mut self.request.range_end, outer_end);
        true
    }

    /// Descends by one level only, because each return to the wider range counts it again.
    fn narrow(&mut self) {
        let RangeRequest { key, range_end, .. } = &mut self.request;
        let is_inside =
            |end: &Vec<u8>| end != NO_END && (range_end == NO_END || *range_end > end[..]);

        let mut ends = (1..key.len()).map(|length| prefix_end(&key[..length]));
        if let Some(end) = ends.find(is_inside) {
            self.outer_ends.push(mem::replace(range_end, end.into()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pages through sorted keys as etcd would. Returns how many keys etcd has counted.
    fn read_all(keys: &[Vec<u8>]) -> usize {
        let all = RangeRequest { key: vec![0].into(), range_end: NO_END.into(), ..<_>::default() };
        let mut pager = Pager::new(all);
        let mut read = Vec::new();
        let mut counted = 0;

        loop {
            let RangeRequest { key, range_end, .. } = &pager.request;
            let start = keys.partition_point(|it| it[..] < key[..]);
            let end = keys.partition_point(|it| range_end == NO_END || it[..] < range_end[..]);

            let selected = keys[start..end].iter().take(pager.limit);
            let pairs: Vec<_> =
                selected.map(|key| Pair { key: key.clone(), ..Pair::default() }).collect();
            assert!(pairs.len() <= MAX_PAGE_VALUES);
            read.extend(pairs.iter().map(|pair| pair.key.clone()));

            let count = end - start;
            counted += count;
            let page = Page { has_more: count > pairs.len(), count, pairs, ..Page::default() };
            if !pager.advance(&page) {
                assert!(read == keys, "every key is read once");
                return counted;
            }
        }
    }

    #[test]
    fn a_page_skips_the_quorum_unless_its_member_lags() {
        let mut pager = Pager::new(RangeRequest::default());
        let mut respond = |revision| {
            let is_serializable = pager.request.serializable;
            (is_serializable, pager.accept(&Page { revision, ..Page::default() }))
        };

        let responses = [10, 10, 12, 11, 12, 13].map(&mut respond);
        let [quorum, local, stale] = [(false, true), (true, true), (true, false)];
        assert_eq!(responses, [quorum, local, local, stale, quorum, local]);

        let mut fixed = Pager::new(RangeRequest { revision: 5, ..RangeRequest::default() });
        assert!(fixed.accept(&Page { revision: 10, ..Page::default() }));
        assert!(!fixed.request.serializable);
    }

    #[test]
    fn small_pages_do_not_make_the_source_count_its_keys_again_and_again() {
        const KEYS: u32 = 100_000;
        let kinds: [fn(u32) -> Vec<u8>; 4] = [
            |number| format!("/registry/pods/{number}").into(),
            |number| format!("/{}/{:x}", number % 7, number.wrapping_mul(0x9e37_79b9)).into(),
            |number| number.wrapping_mul(0x9e37_79b9).to_be_bytes().into(),
            |number| (u32::MAX - number).to_be_bytes().into(),
        ];

        for kind in kinds {
            let mut keys: Vec<_> = (0..KEYS).map(kind).collect();
            keys.sort();

            // Without narrowing, each key would be counted 1,500 times.
            let counts_per_key = read_all(&keys) / keys.len();
            assert!(counts_per_key < 200, "{counts_per_key}");
        }
    }
}

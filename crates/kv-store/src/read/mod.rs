//! Reads a range of keys at one revision.
//!
//! The store finds the keys and the values in memory at once. The result is a [`PendingRange`]: it
//! reads what is only on disk later, on another thread if the caller wants.
//!
//! Of the current revision, only values can be on disk. `old` reads earlier ones, whose metadata is
//! on disk as well. `page` collects the pairs of a reply, and
//! `left_over` knows how many keys are behind it.

pub(crate) mod browse;
pub(crate) mod left_over;
mod old;
mod page;
pub(crate) mod pending;

use kv_proto::LimitKind;
use kv_proto::span::Span;
use kv_proto::{Direction, Filters, Range, RangeReply, Revision, RpcError, SortBy};

use self::page::Page;
use self::pending::{PageLimits, PendingRange, Selection, directed, first_of};
use crate::error::Failure;
use crate::mvcc::live_key::LiveKey;
use crate::mvcc::version::LiveVersion;
use crate::store::Store;

/// The most bytes of values that a sort may hold in memory.
pub(crate) const MAX_SORT_BYTES: u64 = 64 << 20;

impl Store {
    /// Returns the pairs of a range at one revision. The header of the reply has the current
    /// [`revision`](Self::revision), even if an older one was read.
    ///
    /// The caller has to make sure that the store is as current as `range` asks for: this ignores
    /// the consistency that it names.
    ///
    /// Takes time in proportion to the returned pairs, and very little for keys that are only
    /// counted. A sort by anything but the key takes time and memory for every key of the range; so
    /// does a filter or a descending order at an old revision.
    ///
    /// # Errors
    ///
    /// [`RpcError::EmptyKey`], [`RpcError::TooLarge`] or [`RpcError::InvalidArgument`] as in
    /// [`Range::validate`]; [`RpcError::FutureRevision`] above the current revision and
    /// [`RpcError::Compacted`] below the compacted one; [`RpcError::LimitExceeded`] for a sort of
    /// over 64 MiB of values; [`RpcError::Internal`] if a value cannot be read: then
    /// [`check`](Self::check) returns the same error from now on.
    pub fn range(&self, range: &Range) -> Result<RangeReply, RpcError> {
        let found = self.find(range)?.complete();
        found.map_err(|error| RpcError::Internal { reason: error.to_string() })
    }

    /// As [`range`](Self::range), but does not wait for the disk. The result lacks the values that
    /// are not in memory. It is final nevertheless: entries that are applied later do not change
    /// it. [`PendingRange::complete`] reads the missing values, on any thread, and sorts by value
    /// if asked to.
    ///
    /// # Errors
    ///
    /// As [`range`](Self::range).
    pub fn find(&self, range: &Range) -> Result<PendingRange, RpcError> {
        self.find_filtered(range, &Filters::default())
    }

    /// As [`find`](Self::find), with the pairs that pass `filters` only. The others are counted.
    ///
    /// # Errors
    ///
    /// As [`range`](Self::range).
    pub fn find_filtered(
        &self,
        range: &Range,
        filters: &Filters,
    ) -> Result<PendingRange, RpcError> {
        self.pending(range, filters, self.compacted_revision()).map_err(Failure::of_read)
    }

    /// As [`find_filtered`](Self::find_filtered), for a later step of a read that holds a
    /// [`Pin`](crate::Pin): its revision may be compacted, as long as its versions are still there.
    ///
    /// # Errors
    ///
    /// As [`range`](Self::range).
    pub fn find_pinned(&self, range: &Range, filters: &Filters) -> Result<PendingRange, RpcError> {
        match range.options.revision {
            Some(asked) if asked >= self.links.intact() => {
                self.pending(range, filters, asked).map_err(Failure::of_read)
            }
            _ => self.find_filtered(range, filters),
        }
    }

    /// Reads a range, unless its revision is below `oldest`.
    fn pending(
        &self,
        range: &Range,
        filters: &Filters,
        oldest: Revision,
    ) -> Result<PendingRange, Failure> {
        range.validate(&self.limits)?;
        let span = range.span()?;
        let options = &range.options;
        let revision = self.check_readable(options.revision.unwrap_or(self.revision), oldest)?;
        let limits = PageLimits::of(options, &self.limits);
        if revision < self.revision {
            return self.pending_at(revision, range, filters, limits, |_| Ok(()));
        }
        let all = || self.index.live(span);
        let found = || all().filter(|found| filters.admit(found.live.created, found.modified));
        // One key is searched for once.
        let single = matches!(span, Span::One(_)).then(|| all().next());
        let count = match &single {
            Some(found) => u64::from(found.is_some()),
            None => self.index.count(span) as u64,
        };
        if options.count_only {
            return Ok(PendingRange::of(RangeReply { count, ..RangeReply::default() }));
        }
        let page = |limits| Page::new(limits, self.values.reader());
        let mut pending = match (options.sort_by, options.direction) {
            // Most reads have no filter.
            (SortBy::Key, Direction::Ascending) if *filters == Filters::default() => match single {
                Some(found) => page(limits).fill(count, found.into_iter()),
                None => page(limits).fill(count, all()).inspect(|page| {
                    if let Some(next_key) = &page.reply.next_key {
                        let left = count - page.reply.kvs.len() as u64;
                        self.left_over.note(range, next_key, revision, left);
                    }
                }),
            },
            (SortBy::Key, Direction::Ascending) => page(limits).fill(count, found()),
            (SortBy::Key, Direction::Descending) => page(limits).fill(count, found().rev()),
            (sort_by @ SortBy::Value, direction) => {
                let bytes = found().map(|found| u64::from(found.live.value_bytes));
                check_sortable(bytes.sum())?;
                let filters = Filters::default();
                let unread = Vec::new();
                let selection = Selection { filters, sort_by, direction, limits, unread };
                page(PageLimits::NONE).fill(count, found()).map(|all| all.select(selection))
            }
            (sort_by, direction) => {
                let ranked = found()
                    .map(|found| (rank(found.modified, found.live, sort_by), found))
                    .collect();
                let compare = |(one, a): &(u64, LiveKey<'_>), (other, b): &(u64, LiveKey<'_>)| {
                    directed(direction, one.cmp(other)).then_with(|| a.key.cmp(b.key))
                };
                let first = first_of(ranked, limits.max_pairs, compare);
                page(limits).fill(count, first.into_iter().map(|(_, found)| found))
            }
        }?;
        if !options.is_by_key_ascending() {
            pending.reply.next_key = None;
        }
        Ok(pending)
    }

    /// Returns `asked` if it can be read, with the same result on all replicas.
    pub(crate) fn readable_everywhere(&self, asked: Revision) -> Result<Revision, RpcError> {
        self.check_readable(asked, self.compacted_everywhere())
    }

    /// Returns the oldest revision that every replica can read.
    pub(crate) fn compacted_everywhere(&self) -> Revision {
        self.compacted_revision().max(self.cluster.history_since)
    }

    fn check_readable(&self, asked: Revision, compacted: Revision) -> Result<Revision, RpcError> {
        let current = self.revision;
        match asked {
            _ if asked > current => Err(RpcError::FutureRevision { asked, current }),
            _ if asked < compacted => Err(RpcError::Compacted { asked, compacted }),
            _ => Ok(asked),
        }
    }
}

/// The number to sort a key by; 0 where the order is that of the keys.
pub(crate) fn rank(modified: Revision, live: &LiveVersion, sort_by: SortBy) -> u64 {
    match sort_by {
        // Values may not be in memory yet. `PendingRange::complete` sorts by them.
        SortBy::Key | SortBy::Value => 0,
        SortBy::Version => live.version,
        SortBy::CreateRevision => live.created.get(),
        SortBy::ModRevision => modified.get(),
    }
}

/// Checks that a sort does not need too much memory for values.
fn check_sortable(value_bytes: u64) -> Result<(), RpcError> {
    if value_bytes <= MAX_SORT_BYTES {
        return Ok(());
    }
    Err(LimitKind::SortedBytes.reached(MAX_SORT_BYTES))
}

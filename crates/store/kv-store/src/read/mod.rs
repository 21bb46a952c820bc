//! Reads a range of keys at one revision.
//!
//! The store immediately finds the keys, and the values that are in memory. The result is a
//! [`PendingRange`], which reads the rest from disk later, on another thread if the caller wants.
//!
//! One key, and a page of the current revision in the order of the keys, take one step. Every other
//! read may have to visit far more keys than it returns, so a `scan` does it in slices. `old` reads
//! earlier revisions for transactions. `page` collects the pairs of a reply, and `counts` knows how
//! many keys are behind it.

mod best;
pub(crate) mod browse;
pub(crate) mod counts;
mod old;
mod page;
pub(crate) mod pending;
pub(crate) mod scan;

use kv_proto::LimitKind;
use kv_proto::span::Span;
use kv_proto::{Direction, Filters, Range, RangeReply, Revision, RpcError, SortBy};

use self::page::Page;
use self::pending::{PageLimits, PendingRange};
use self::scan::{ScanStep, StartedRead};
use crate::error::Failure;
use crate::mvcc::version::LiveVersion;
use crate::store::Store;

/// The maximum total size of the values that a sort compares.
pub(crate) const MAX_SORT_BYTES: u64 = 64 << 20;

/// Whether the caller of a read holds a [`Pin`](crate::Pin).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pinning {
    /// A compacted revision can be read, as long as its versions are still there.
    Pinned,
    Unpinned,
}

impl Store {
    /// Returns the pairs of a range at one revision. The header of the reply has the current
    /// [`revision`](Self::revision), even if an older one was read.
    ///
    /// The caller has to make sure that the store is as current as `range` asks for: this ignores
    /// the consistency that it names.
    ///
    /// Takes time in proportion to the returned pairs, and very little for keys that are only
    /// counted. A sort by anything but the key takes time for every key of the range, and so does
    /// the first page at an old revision. A filter takes time for the keys that it skips.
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

    /// As [`range`](Self::range), but waits for the disk only if a sort or a filter needs it. The
    /// result lacks the values that are not in memory. It is final nevertheless: entries that are
    /// applied later do not change it. [`PendingRange::complete`] reads the missing values, on any
    /// thread.
    pub fn find(&self, range: &Range) -> Result<PendingRange, RpcError> {
        self.find_filtered(range, &Filters::default())
    }

    /// As [`find`](Self::find), with the pairs that pass `filters` only. The others are counted.
    pub fn find_filtered(
        &self,
        range: &Range,
        filters: &Filters,
    ) -> Result<PendingRange, RpcError> {
        self.finish_read(self.begin_read(range, filters, Pinning::Unpinned)?)
    }

    /// As [`find_filtered`](Self::find_filtered), for a later step of a read that holds a
    /// [`Pin`](crate::Pin): its revision may be compacted, as long as its versions are still there.
    pub fn find_pinned(&self, range: &Range, filters: &Filters) -> Result<PendingRange, RpcError> {
        self.finish_read(self.begin_read(range, filters, Pinning::Pinned)?)
    }

    /// Runs all remaining steps of a read on this thread.
    #[inline]
    fn finish_read(&self, started: StartedRead) -> Result<PendingRange, RpcError> {
        let mut scan = match started {
            StartedRead::Found(found) => return Ok(found),
            StartedRead::Scan(scan) => scan,
        };

        loop {
            match scan.next_step() {
                ScanStep::Advance => self.advance(&mut scan)?,
                ScanStep::Load => scan.load().map_err(|error| Failure::from(error).of_read())?,
                ScanStep::Conclude => return self.conclude(&scan),
            }
        }
    }

    /// As [`find_filtered`](Self::find_filtered) or [`find_pinned`](Self::find_pinned), but takes
    /// only a short time: it leaves the rest of a long read to a [`Scan`](crate::Scan).
    #[inline]
    pub fn begin_read(
        &self,
        range: &Range,
        filters: &Filters,
        pinning: Pinning,
    ) -> Result<StartedRead, RpcError> {
        let oldest = match range.options.revision {
            Some(asked) if pinning == Pinning::Pinned && asked >= self.links.intact() => asked,
            _ => self.compacted_revision(),
        };
        self.begin_from(range, filters, oldest).map_err(Failure::of_read)
    }

    /// Begins a read, unless its revision is below `oldest`.
    fn begin_from(
        &self,
        range: &Range,
        filters: &Filters,
        oldest: Revision,
    ) -> Result<StartedRead, Failure> {
        range.validate(&self.replicated.limits)?;
        let span = range.span()?;
        let options = &range.options;
        let asked = options.revision.unwrap_or(self.replicated.revision);
        let revision = self.check_readable(asked, oldest)?;

        let limits = PageLimits::of(options, &self.replicated.limits);
        let page = || Page::new(limits, self.values.reader());
        let counted = |count| PendingRange::of(RangeReply { count, ..RangeReply::default() });

        if let Span::One(_) = span {
            if revision < self.replicated.revision {
                let found = self.pending_at(revision, range, filters, limits, |_| Ok(()))?;
                return Ok(StartedRead::Found(found));
            }

            let found = self.index.live(span).next();
            let count = u64::from(found.is_some());
            if options.count_only {
                return Ok(StartedRead::Found(counted(count)));
            }
            let found = found.filter(|found| filters.admit(found.live.created, found.modified));
            return Ok(StartedRead::Found(page().fill(count, found.into_iter())));
        }

        // The index serves counts and unfiltered pages of the current revision in key order. Every
        // other read needs a scan.
        let is_current = revision == self.replicated.revision && !self.index.has_attached(span);
        let count = is_current.then(|| self.index.count(span) as u64);
        let is_plain = options.sort_by == SortBy::Key && *filters == Filters::default();
        let found = match (count, options.direction) {
            (Some(count), _) if options.count_only => counted(count),
            (Some(count), Direction::Ascending) if is_plain => {
                page().fill(count, self.index.live(span))
            }
            (Some(count), Direction::Descending) if is_plain => {
                let mut found = page().fill(count, self.index.live(span).rev());
                found.reply.next_key = None;
                found
            }
            _ => return self.begin_scan(range, filters, revision, count),
        };

        // The next page may come at this revision, when it is no longer the current one.
        if found.reply.more {
            self.local.counts.note(span, revision, found.reply.count);
        }
        Ok(StartedRead::Found(found))
    }

    /// Returns `asked` if it can be read, with the same result on all replicas.
    pub(crate) fn readable_everywhere(&self, asked: Revision) -> Result<Revision, RpcError> {
        self.check_readable(asked, self.compacted_everywhere())
    }

    /// Returns the oldest revision that every replica can read.
    pub(crate) fn compacted_everywhere(&self) -> Revision {
        self.compacted_revision().max(self.replicated.cluster.history_since)
    }

    fn check_readable(&self, asked: Revision, compacted: Revision) -> Result<Revision, RpcError> {
        let current = self.replicated.revision;
        match asked {
            _ if asked > current => Err(RpcError::FutureRevision { asked, current }),
            _ if asked < compacted => Err(RpcError::Compacted { asked, compacted }),
            _ => Ok(asked),
        }
    }
}

/// The number to sort a key by; 0 where the order is that of the keys or of the values.
pub(crate) fn rank(modified: Revision, live: &LiveVersion, sort_by: SortBy) -> u64 {
    match sort_by {
        SortBy::Key | SortBy::Value => 0,
        SortBy::Version => live.version,
        SortBy::CreateRevision => live.created.get(),
        SortBy::ModRevision => modified.get(),
    }
}

/// Checks that a sort does not compare too many values.
fn check_sortable(value_bytes: u64) -> Result<(), RpcError> {
    if value_bytes <= MAX_SORT_BYTES {
        return Ok(());
    }
    Err(LimitKind::SortedBytes.reached(MAX_SORT_BYTES))
}

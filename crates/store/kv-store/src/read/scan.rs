//! [`Scan`]: a read that visits its range in slices, while entries are applied in between.
//!
//! A scan reads one revision, and remembers by a key how far it is. So no entry can confuse it, as
//! long as the versions of that revision are kept. It does three things for each slice:
//!
//! * It counts the keys, unless the index or an [earlier page](super::counts) tells their number.
//! * It offers those that pass the filters to [`Best`]. In the order of the keys, it stops when the
//!   page is full.
//! * It sets aside the pairs that it cannot judge without the disk: a superseded version has its
//!   metadata only in its record. [`Scan::load`] reads them, on any thread.

use kv_proto::{Direction, Filters, Range, RangeOptions, Revision, RpcError, SortBy};

use super::best::{Best, Candidate};
use super::check_sortable;
use super::counts::Bounds;
use super::page::Page;
use super::pending::{PageLimits, PendingRange};
use crate::error::{Failure, StoreError};
use crate::mvcc::index::Index;
use crate::mvcc::live_key::KeyAt;
use crate::store::Store;
use crate::value_log::{self, values};

/// By default, a slice ends after this number of keys, which takes about a millisecond.
pub const SLICE_KEYS: usize = 4096;

/// A slice is visited in strides, between which it may end. Strides start small and double, so that
/// a short page costs little.
const MAX_FIRST_STRIDE_KEYS: usize = 64;
const MAX_STRIDE_KEYS: usize = 1024;

/// Copying this much of a value counts as much work as visiting a key.
const BYTES_PER_KEY: u64 = 512;

/// A read after its first step.
#[derive(Debug)]
#[must_use]
#[expect(clippy::large_enum_variant, reason = "a box would cost every get an allocation")]
pub enum StartedRead {
    /// Its result is fixed.
    Found(PendingRange),
    /// The read needs further steps. If entries are applied before the last one, the caller must
    /// take a [`Pin`](crate::Pin) first.
    Scan(Box<Scan>),
}

/// What to call next: [`Store::advance`], [`Scan::load`] or [`Store::conclude`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanStep {
    Advance,
    Load,
    Conclude,
}

/// A read that visits its range in slices. Its result is that of the moment when it began.
#[derive(Debug)]
pub struct Scan {
    bounds: Bounds,
    options: RangeOptions,
    filters: Filters,
    limits: PageLimits,
    revision: Revision,

    /// The keys that are still to be visited.
    rest: Option<Bounds>,

    /// The number of keys in `bounds`: so far if `is_counting`, and including those of `surplus`.
    count: u64,
    is_counting: bool,
    /// If `count` is the cached count of a wider range: the keys that are still to be subtracted.
    surplus: Option<Bounds>,
    /// An import may add keys to the revision, so its count must not be remembered.
    is_importing: bool,

    /// Whether further pairs may still enter the reply.
    is_selecting: bool,
    best: Best,
    /// The pairs for [`load`](Self::load), and the file that has those which were not in memory.
    unjudged: Vec<Candidate>,
    file: Option<Box<value_log::Reader>>,

    /// The number of keys in the next stride.
    stride: usize,
    visited: u64,
    copied_bytes: u64,
    sorted_bytes: u64,
}

impl Store {
    /// Sets the number of keys after which a slice ends. No result depends on it.
    pub fn slice_reads(&mut self, keys: usize) {
        self.local.slice_keys = keys.max(1);
    }

    /// Begins a scan, and concludes it if one slice is enough. `count` is that of the range, if it
    /// is known.
    #[inline(never)]
    pub(super) fn begin_scan(
        &self,
        range: &Range,
        filters: &Filters,
        revision: Revision,
        count: Option<u64>,
    ) -> Result<StartedRead, Failure> {
        let bounds = Bounds::of(range.span()?);
        let options = range.options;
        let limits = PageLimits::of(&options, &self.replicated.limits);
        let max_stride = MAX_FIRST_STRIDE_KEYS.min(self.local.slice_keys);

        // A sort visits every key anyway.
        let may_stop = options.count_only || options.sort_by == SortBy::Key;
        let nearby = (count.is_none() && may_stop).then(|| self.count_nearby(&bounds, revision));
        let (wider, surplus) = nearby.flatten().unzip();

        let mut scan = Box::new(Scan {
            rest: Some(bounds.clone()),
            bounds,
            options,
            filters: *filters,
            limits,
            revision,
            count: count.or(wider).unwrap_or(0),
            is_counting: count.or(wider).is_none(),
            surplus,
            is_importing: self.replicated.cluster.is_importing,
            is_selecting: !options.count_only,
            best: Best::new(&options, limits),
            unjudged: Vec::new(),
            file: None,
            stride: limits.max_pairs.saturating_add(1).min(max_stride),
            visited: 0,
            copied_bytes: 0,
            sorted_bytes: 0,
        });

        scan.visit_slice(self)?;
        Ok(match scan.next_step() {
            ScanStep::Conclude => StartedRead::Found(self.conclude(&scan)?),
            ScanStep::Advance | ScanStep::Load => StartedRead::Scan(scan),
        })
    }

    /// Visits the next slice of a scan.
    ///
    /// # Errors
    ///
    /// As [`range`](Self::range). If the pin is lost: [`RpcError::Compacted`], or
    /// [`RpcError::Busy`] for a read that names no revision.
    pub fn advance(&self, scan: &mut Scan) -> Result<(), RpcError> {
        self.check_intact(scan)?;
        scan.visit_slice(self).map_err(Failure::of_read)
    }

    /// Returns the result of a scan that needs no other step.
    ///
    /// # Errors
    ///
    /// As [`advance`](Self::advance).
    pub fn conclude(&self, scan: &Scan) -> Result<PendingRange, RpcError> {
        self.check_intact(scan)?;
        if !scan.is_importing {
            self.local.counts.note(scan.bounds.span(), scan.revision, scan.count);
        }

        let mut page = Page::new(scan.limits, self.values.reader());
        let left_out = scan.best.iter().find(|next| {
            let fits = page.admits(next.size_bytes(scan.limits.keys_only));
            if fits {
                page.push_at(next);
            }
            !fits
        });

        let mut found = page.finish(scan.count, left_out.map(|found| found.key()));
        if !scan.options.is_by_key_ascending() {
            found.reply.next_key = None;
        }

        // Otherwise the next page would visit these keys again, to subtract them.
        if let Some(next_key) = found.next_key()
            && scan.filters == Filters::default()
            && !scan.is_importing
        {
            let rest = Bounds { start: next_key.to_vec(), end: scan.bounds.end.clone() };
            let keys = scan.count.saturating_sub(found.pairs() as u64);
            self.local.counts.note(rest.span(), scan.revision, keys);
        }
        Ok(found)
    }

    /// Fails if versions that the scan needs may have been removed.
    fn check_intact(&self, scan: &Scan) -> Result<(), RpcError> {
        match scan.options.revision {
            _ if scan.revision >= self.links.intact() => Ok(()),
            Some(asked) => Err(RpcError::Compacted { asked, compacted: self.compacted_revision() }),
            // The request is valid, and its retry reads a later revision.
            None => Err(RpcError::Busy),
        }
    }
}

impl Scan {
    pub fn next_step(&self) -> ScanStep {
        if !self.unjudged.is_empty() {
            ScanStep::Load
        } else if self.rest.is_some() || self.surplus.is_some() {
            ScanStep::Advance
        } else {
            ScanStep::Conclude
        }
    }

    /// Returns the number of keys that the scan has visited.
    pub fn visited(&self) -> u64 {
        self.visited
    }

    /// Reads what the last slice needs from the disk. The store may apply entries meanwhile.
    ///
    /// # Errors
    ///
    /// As [`PendingRange::complete`].
    pub fn load(&mut self) -> Result<(), StoreError> {
        let mut file = self.file.take();
        let by_value = self.options.sort_by == SortBy::Value;
        let mut unjudged = std::mem::take(&mut self.unjudged);

        // In the order of the file, so that the kernel reads ahead.
        unjudged.sort_unstable_by_key(|candidate| candidate.seq);
        for mut candidate in unjudged {
            if let Some(file) = &mut file
                && (candidate.metadata.is_none() || by_value && candidate.value.is_none())
            {
                candidate.learn(file.read_put(candidate.seq)?, self.options.sort_by);
            }
            self.judge(candidate);
        }

        self.end_stride();
        Ok(())
    }

    fn visit_slice(&mut self, store: &Store) -> Result<(), Failure> {
        let index = &store.index;
        let values = store.values.reader();
        let work = |scan: &Self| scan.visited + scan.copied_bytes / BYTES_PER_KEY;
        let end = work(self) + store.local.slice_keys as u64;
        let max_stride = MAX_STRIDE_KEYS.min(store.local.slice_keys);
        // A stride is visited in ascending order, so only then is its rest beyond a full page.
        let ends_with_page = !self.is_counting && self.options.is_by_key_ascending();

        while work(self) < end {
            // First subtract the keys that a cached count includes, but the range does not.
            if let Some(stride) =
                next_stride(&mut self.surplus, max_stride, Direction::Ascending, index)
            {
                self.visited += 1 + index.count_retained(stride.span()) as u64;
                let keys = index.at(stride.span(), self.revision, &store.links).count();
                self.count = self.count.saturating_sub(keys as u64);
                continue;
            }

            let Some(stride) =
                next_stride(&mut self.rest, self.stride, self.options.direction, index)
            else {
                break;
            };
            self.stride = max_stride.min(2 * self.stride);
            self.visited += 1 + index.count_retained(stride.span()) as u64;
            for found in index.at(stride.span(), self.revision, &store.links) {
                self.count += u64::from(self.is_counting);
                if self.is_selecting {
                    self.offer(&found, &values)?;
                }
                if ends_with_page && self.best.overflows(0) {
                    break;
                }
            }

            if self.unjudged.is_empty() {
                self.end_stride();
            } else if self.options.sort_by == SortBy::Key
                && self.best.overflows(self.unjudged.len())
            {
                // The pairs that were set aside may fill the page, so load them first.
                break;
            }
        }

        if !self.unjudged.is_empty() {
            self.file = values.open_file();
        }
        Ok(())
    }

    /// Takes a pair as a candidate, sets it aside, or drops it.
    fn offer(&mut self, found: &KeyAt<'_>, values: &values::Reader<'_>) -> Result<(), RpcError> {
        let sort_by = self.options.sort_by;
        let is_judged = match found {
            KeyAt::Latest(it) if !self.filters.admit(it.live.created, it.modified) => return Ok(()),
            KeyAt::Latest(_) => sort_by != SortBy::Value,
            KeyAt::Superseded { .. } => {
                sort_by == SortBy::Key && self.filters == Filters::default()
            }
        };
        if is_judged {
            if self.best.may_take(found, None) {
                self.best.push(Candidate::of(found));
            }
            return Ok(());
        }

        let value_bytes = (found.pair_bytes() - found.key().len()) as u64;
        if sort_by == SortBy::Value {
            self.sorted_bytes += value_bytes;
            check_sortable(self.sorted_bytes)?;
        }
        self.copied_bytes += value_bytes;

        // A record that is in memory may not be in the file yet.
        let mut candidate = Candidate::of(found);
        match found {
            KeyAt::Latest(live) => candidate.value = live.value_in_memory(values),
            KeyAt::Superseded { seq, .. } => {
                if let Some(put) = values.put_in_memory(*seq) {
                    candidate.learn(put, sort_by);
                }
            }
        }

        // Comparing values is slow, so it is left to `load`, which may run on another thread.
        if candidate.metadata.is_none() || sort_by == SortBy::Value {
            self.unjudged.push(candidate);
        } else {
            self.judge(candidate);
        }
        Ok(())
    }

    /// Takes or drops a candidate that has everything which the filters and the order need.
    fn judge(&mut self, candidate: Candidate) {
        let metadata = candidate.metadata.as_ref();
        if metadata.is_some_and(|(modified, live)| self.filters.admit(live.created, *modified))
            && self.best.may_take(&candidate.found(), candidate.value.as_ref())
        {
            self.best.push(candidate);
        }
    }

    /// Decides what is left to do, when all visited pairs are judged.
    fn end_stride(&mut self) {
        let is_full = self.options.sort_by == SortBy::Key && self.best.overflows(0);
        if self.is_selecting && (is_full || self.rest.is_none()) {
            self.is_selecting = false;
            self.best.sort();
        }

        if self.is_selecting {
            self.best.prune();
        } else if !self.is_counting {
            self.rest = None;
        }
    }
}

/// Takes about `keys` keys off the end of `rest` at which a read in this direction begins.
fn next_stride(
    rest: &mut Option<Bounds>,
    keys: usize,
    direction: Direction,
    index: &Index,
) -> Option<Bounds> {
    let all = rest.take()?;
    let Some(border) = index.border(all.span(), keys, direction) else { return Some(all) };

    let border = border.as_slice().to_vec();
    let lower = Bounds { start: all.start, end: Some(border.clone()) };
    let upper = Bounds { start: border, end: all.end };

    let (next, later) = match direction {
        Direction::Ascending => (lower, upper),
        Direction::Descending => (upper, lower),
    };
    *rest = Some(later);
    Some(next)
}

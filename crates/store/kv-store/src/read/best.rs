//! [`Best`]: a top-k selection of the pairs of a reply. It takes any number of candidates, and
//! keeps only about twice as many as fit into the reply.

use std::cmp::Ordering;

use kv_proto::{Bytes, Direction, RangeOptions, Revision, SortBy};

use super::pending::{PageLimits, directed, first_of};
use super::rank;
use crate::mvcc::key::Key;
use crate::mvcc::live_key::{KeyAt, LiveKey};
use crate::mvcc::version::LiveVersion;
use crate::value_log::StoredPut;

/// A pair that the reply may have.
#[derive(Debug)]
pub(super) struct Candidate {
    key: Key,
    /// The sequence number of the record in the value log.
    pub(super) seq: u64,
    /// The size of the key and the value.
    size_bytes: u32,
    /// The revision of its put, and the other metadata, unless they are only in the record.
    pub(super) metadata: Option<(Revision, LiveVersion)>,
    /// The value, if the pairs are sorted by it.
    pub(super) value: Option<Bytes>,
}

impl Candidate {
    pub(super) fn of(found: &KeyAt<'_>) -> Self {
        let (seq, metadata) = match found {
            KeyAt::Latest(latest) => (latest.seq, Some((latest.modified, latest.live.clone()))),
            KeyAt::Superseded { seq, .. } => (*seq, None),
        };
        // A key and its value fit into one request, so their size fits into a `u32`.
        let size_bytes = u32::try_from(found.pair_bytes()).unwrap_or(u32::MAX);
        Self { key: found.key().into(), seq, size_bytes, metadata, value: None }
    }

    /// Takes the metadata from the candidate's record, and the value if the sort needs it.
    pub(super) fn learn(&mut self, put: StoredPut, sort_by: SortBy) {
        let StoredPut { modified, created, version, lease, value } = put;
        let value_bytes = u32::try_from(value.len()).unwrap_or(u32::MAX);
        self.metadata = Some((modified, LiveVersion { created, version, lease, value_bytes }));
        self.value = (sort_by == SortBy::Value).then_some(value);
    }

    /// Returns the pair as a lookup would.
    pub(super) fn found(&self) -> KeyAt<'_> {
        let key = self.key.as_slice();
        let seq = self.seq;
        match &self.metadata {
            Some((modified, live)) => {
                KeyAt::Latest(LiveKey { key, modified: *modified, seq, live })
            }
            None => KeyAt::Superseded { key, seq, size_bytes: self.size_bytes },
        }
    }
}

/// The first candidates in the order of a read.
#[derive(Debug)]
pub(super) struct Best {
    order: Order,
    limits: PageLimits,
    candidates: Vec<Candidate>,
    /// The size that the candidates would have in a reply.
    bytes: usize,
    /// The index of a candidate that does not fit any more. No later one can.
    left_out: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
struct Order(SortBy, Direction);

impl Order {
    /// Compares the pair `found`, which has `value`, with a candidate. Keys break ties.
    fn compare(self, found: &KeyAt<'_>, value: Option<&Bytes>, other: &Candidate) -> Ordering {
        let Self(sort_by, direction) = self;
        let by_key = || found.key().cmp(other.key.as_slice());

        let order = match (sort_by, found, &other.metadata) {
            (SortBy::Key, ..) => return directed(direction, by_key()),
            (SortBy::Value, ..) => value.cmp(&other.value.as_ref()),
            (_, KeyAt::Latest(one), Some((modified, live))) => {
                rank(one.modified, one.live, sort_by).cmp(&rank(*modified, live, sort_by))
            }
            // Only the order of the keys does without metadata.
            _ => Ordering::Equal,
        };
        directed(direction, order).then_with(by_key)
    }
}

impl Best {
    pub(super) fn new(options: &RangeOptions, limits: PageLimits) -> Self {
        let order = Order(options.sort_by, options.direction);
        Self { order, limits, candidates: Vec::new(), bytes: 0, left_out: None }
    }

    /// Returns whether a pair can still be in the reply, or be the first one behind it.
    pub(super) fn may_take(&self, found: &KeyAt<'_>, value: Option<&Bytes>) -> bool {
        self.left_out
            .is_none_or(|at| self.order.compare(found, value, &self.candidates[at]).is_lt())
    }

    pub(super) fn push(&mut self, candidate: Candidate) {
        self.bytes += candidate.found().size_bytes(self.limits.keys_only);
        self.candidates.push(candidate);
    }

    /// Returns whether there are more candidates than fit, if `further` ones of no size are added.
    pub(super) fn overflows(&self, further: usize) -> bool {
        let before_last = (self.candidates.len() + further).saturating_sub(1);
        !self.limits.admit(before_last, self.bytes)
    }

    /// Drops candidates if there are twice as many as fit. To sort them more often would cost more.
    pub(super) fn prune(&mut self) {
        if !self.limits.admit(self.candidates.len().saturating_sub(1) / 2, self.bytes / 2) {
            self.sort();
        }
    }

    /// Sorts the candidates, and keeps those that fit and one more.
    pub(super) fn sort(&mut self) {
        let Self { order, limits, .. } = *self;
        let compare = |one: &Candidate, other: &Candidate| {
            order.compare(&one.found(), one.value.as_ref(), other)
        };
        self.candidates = first_of(std::mem::take(&mut self.candidates), limits.max_pairs, compare);

        self.bytes = 0;
        self.left_out = self.candidates.iter().enumerate().position(|(at, candidate)| {
            self.bytes += candidate.found().size_bytes(limits.keys_only);
            !limits.admit(at, self.bytes)
        });
        if let Some(left_out) = self.left_out {
            self.candidates.truncate(left_out + 1);
        }
    }

    /// Returns the candidates: in order, after a [`sort`](Self::sort).
    pub(super) fn iter(&self) -> impl Iterator<Item = KeyAt<'_>> {
        self.candidates.iter().map(Candidate::found)
    }
}

//! Collects the pairs that fit into one reply.

use kv_proto::{Bytes, KeyValue, RangeReply};

use super::pending::{Missing, PageLimits, Part, PendingRange, Unread};
use crate::mvcc::live_key::{KeyAt, LiveKey};
use crate::value_log::StoredPut;
use crate::value_log::values::Reader;

/// The pairs of a reply, with their values if those are in memory.
pub(crate) struct Page<'v> {
    limits: PageLimits,
    values: Reader<'v>,
    kvs: Vec<KeyValue>,
    /// The size of the keys and values.
    bytes: usize,
    missing: Vec<Missing>,
    /// Whether a value was left out that is only in the file.
    has_unread: bool,
}

impl<'v> Page<'v> {
    pub(crate) fn new(limits: PageLimits, values: Reader<'v>) -> Self {
        Self { limits, values, kvs: Vec::new(), bytes: 0, missing: Vec::new(), has_unread: false }
    }

    /// Takes pairs up to the limits. The first key beyond them becomes `next_key`. The whole range
    /// has `count` keys.
    pub(crate) fn fill<'a>(
        mut self,
        count: u64,
        mut found: impl Iterator<Item = LiveKey<'a>>,
    ) -> PendingRange {
        let left_out = found.find(|next| !self.take(next));
        self.finish(count, left_out.map(|found| found.key))
    }

    /// Ends the page before the key `left_out`, if there is a further one. The whole range has
    /// `count` keys.
    pub(crate) fn finish(self, count: u64, left_out: Option<&[u8]>) -> PendingRange {
        let reply = RangeReply {
            count,
            kvs: self.kvs,
            more: left_out.is_some(),
            next_key: left_out.map(Bytes::from),
        };

        let is_complete = self.missing.is_empty() && !self.has_unread;
        let file = if is_complete { None } else { self.values.open_file() };
        PendingRange { reply, size_bytes: self.bytes, missing: self.missing, file, selection: None }
    }

    pub(crate) fn len(&self) -> usize {
        self.kvs.len()
    }

    /// Whether another pair of this size fits.
    pub(crate) fn admits(&self, size_bytes: usize) -> bool {
        self.limits.admit(self.kvs.len(), self.bytes + size_bytes)
    }

    /// Takes a pair if it fits.
    fn take(&mut self, found: &LiveKey<'_>) -> bool {
        let fits = self.admits(found.size_bytes(self.limits.keys_only));
        if fits {
            self.push(found);
        }
        fits
    }

    fn push(&mut self, found: &LiveKey<'_>) {
        let keys_only = self.limits.keys_only;
        let in_memory = || found.value_in_memory(&self.values);
        let value = if keys_only { Some(Bytes::default()) } else { in_memory() };
        if value.is_none() {
            self.miss(found.seq, Part::Value);
        }

        self.bytes += found.size_bytes(keys_only);
        self.kvs.push(found.to_key_value(value.unwrap_or_default()));
    }

    /// Takes a pair of an old revision.
    pub(crate) fn push_at(&mut self, found: &KeyAt<'_>) {
        let keys_only = self.limits.keys_only;
        let (key, seq) = match found {
            KeyAt::Latest(live) => return self.push(live),
            KeyAt::Superseded { key, seq, .. } => (*key, *seq),
        };

        let mut put = self.values.put_in_memory(seq);
        if put.is_none() {
            self.miss(seq, if keys_only { Part::Metadata } else { Part::Both });
        }
        if keys_only && let Some(put) = &mut put {
            put.value = Bytes::default();
        }

        self.bytes += found.size_bytes(keys_only);
        self.kvs.push(put.unwrap_or_else(StoredPut::missing).into_key_value(key.into()));
    }

    /// As [`push_at`](Self::push_at), but leaves out a value that can be read later, and returns
    /// where it is.
    pub(crate) fn push_without_value(&mut self, found: &KeyAt<'_>) -> Option<Unread> {
        let live = match found {
            KeyAt::Latest(live) if !self.limits.keys_only => live,
            _ => {
                self.push_at(found);
                return None;
            }
        };

        let value = live.value_in_memory(&self.values);
        let unread = Unread { seq: live.seq, bytes: live.live.value_bytes };
        let unread = value.is_none().then_some(unread);

        self.has_unread |= unread.is_some();
        self.bytes += live.size_bytes(unread.is_some());
        self.kvs.push(live.to_key_value(value.unwrap_or_default()));
        unread
    }

    /// Notes that `part` of the next pair must be read from the record `seq`.
    fn miss(&mut self, seq: u64, part: Part) {
        self.missing.push(Missing { at: self.kvs.len(), seq, part });
    }
}

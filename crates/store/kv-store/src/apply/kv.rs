//! Puts and deletes.

use kv_proto::LimitKind;
use kv_proto::span::Span;
use kv_proto::{
    Bytes, Delete, DeleteReply, KeyValue, LeaseChange, Part, Put, PutReply, Revision, RpcError,
};

use super::too_large;
use crate::error::{Failure, StoreError};
use crate::mvcc::keys::KeyHint;
use crate::mvcc::live_key::LiveKey;
use crate::mvcc::sweeps::DeletionTarget;
use crate::mvcc::version::{KeyId, LiveVersion};
use crate::store::Store;
use crate::value_log::values::Reader;
use crate::value_log::{PutRecord, Record};

impl Store {
    pub(super) fn put(
        &mut self,
        put: &Put<'_>,
        hint: Option<KeyHint>,
    ) -> Result<PutReply, Failure> {
        let id = self.key_id_for(put, hint)?;
        let old = self.index.found(put.key, id);
        let (prev, kept) = read_old(put, old, &self.values.reader())?;

        let value = put.value.or(kept.as_deref()).unwrap_or_default();
        let modified = self.replicated.revision.next();
        let new = successor(put, old.map(|old| old.live), modified, value)?;

        self.replicated.revision = modified;
        let record = Record { modified, sub: 0, key: put.key, put: Some(new) };
        self.change(id, &record);
        Ok(PutReply { prev })
    }

    /// Returns the id of the key of a put. Inserts a new key only if the put cannot be rejected for
    /// any reason any more: a rejected put must leave nothing in the index.
    fn key_id_for(&mut self, put: &Put<'_>, hint: Option<KeyHint>) -> Result<KeyId, RpcError> {
        self.check_lease(put.lease)?;
        if self.replicated.quotas.has_closed()
            && let Some(value) = put.value
        {
            self.check_quota(put.key, value.len())?;
        }

        if put.value.is_none() || put.lease == LeaseChange::Keep {
            return self.index.find(put.key).ok_or(RpcError::KeyNotFound);
        }
        Ok(self.index.find_or_insert(put.key, hint))
    }

    /// Checks that the lease exists that a put attaches its key to.
    pub(super) fn check_lease(&self, change: LeaseChange) -> Result<(), RpcError> {
        match change {
            LeaseChange::Attach(lease) if self.replicated.timed.leases.get(lease).is_none() => {
                Err(RpcError::LeaseNotFound { lease })
            }
            _ => Ok(()),
        }
    }

    pub(super) fn delete(&mut self, delete: &Delete<'_>) -> Result<DeleteReply, Failure> {
        let span = Span::parse(delete.key, delete.range_end)?;
        let prev = if delete.prev { self.removed_pairs(span)? } else { Vec::new() };

        // A single key is not counted first, which would search the index twice.
        if !delete.range_end.is_empty()
            && let count = self.index.count(span)
            && self.defers(count)
        {
            self.replicated.revision = self.replicated.revision.next();
            self.delete_later(DeletionTarget::Range(span), count, 0);
            return Ok(DeleteReply { deleted: count as u64, prev });
        }

        let removed = self.index.ids(span);
        let deleted = removed.len() as u64;
        if deleted > 0 {
            self.replicated.revision = self.replicated.revision.next();
        }

        for (place, (key, id)) in removed.into_iter().enumerate() {
            let modified = self.replicated.revision;
            // 2^32 keys do not fit into memory. If they did, only their order within the revision
            // would be lost.
            let sub = u32::try_from(place).unwrap_or(u32::MAX);
            self.change(id, &Record { modified, sub, key: key.as_slice(), put: None });
        }
        Ok(DeleteReply { deleted, prev })
    }

    /// Returns the pairs that a delete is about to remove, if they fit into one reply. A single
    /// pair always does.
    fn removed_pairs(&self, span: Span<'_>) -> Result<Vec<KeyValue>, Failure> {
        let limits = &self.replicated.limits;

        // Without `counts_deletions`, the size is checked first: the error is part of the digest.
        if self.rules().counts_deletions()
            && let count = self.index.count(span) as u64
            && count > limits.max_reply_pairs.max(1).into()
        {
            return Err(LimitKind::DeletedPairs
                .exceeded(count, limits.max_reply_pairs.into())
                .into());
        }

        let removed = || self.index.live(span);
        let (count, bytes) =
            removed().fold((0, 0), |(count, bytes), found| (count + 1, bytes + found.pair_bytes()));
        if count > 1 && bytes > limits.max_reply_bytes as usize {
            return Err(too_large(Part::PreviousPairs, bytes, limits.max_reply_bytes).into());
        }
        if count > limits.max_reply_pairs.max(1) {
            let limit = limits.max_reply_pairs;
            return Err(LimitKind::DeletedPairs.exceeded(count.into(), limit.into()).into());
        }

        let values = self.values.reader();
        let pair = |found: LiveKey<'_>| Ok(found.to_key_value(found.value(&values)?));
        Ok(removed().map(pair).collect::<Result<_, StoreError>>()?)
    }
}

/// Returns what a put needs of the old pair: the pair itself if it is asked for, and the value if
/// it is kept.
pub(super) fn read_old(
    put: &Put<'_>,
    old: Option<LiveKey<'_>>,
    values: &Reader<'_>,
) -> Result<(Option<KeyValue>, Option<Bytes>), Failure> {
    let prev = match old.filter(|_| put.prev) {
        Some(old) => Some(old.to_key_value(old.value(values)?)),
        None => None,
    };
    let kept = match (put.value, old) {
        (Some(_), _) => None,
        (None, Some(old)) => Some(old.value(values)?),
        (None, None) => return Err(RpcError::KeyNotFound.into()),
    };
    Ok((prev, kept))
}

/// Returns the new version of a key. Fails if the put keeps the lease of a key that does not exist.
pub(super) fn successor<'a>(
    put: &Put<'_>,
    old: Option<&LiveVersion>,
    modified: Revision,
    value: &'a [u8],
) -> Result<PutRecord<'a>, RpcError> {
    Ok(PutRecord {
        created: old.map_or(modified, |old| old.created),
        version: old.map_or(1, |old| old.version.saturating_add(1)),
        lease: match put.lease {
            LeaseChange::Detach => None,
            LeaseChange::Attach(lease) => Some(lease),
            LeaseChange::Keep => old.ok_or(RpcError::KeyNotFound)?.lease,
        },
        value,
        shared: None,
    })
}

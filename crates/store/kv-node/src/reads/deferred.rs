//! [`Deferred`]: the response to an applied write that waits for memory, without its values.
//!
//! The size of such a response is unknown until the write is applied, and applying must not wait.
//! Reserving the maximum beforehand would let a small node run only a few dozen transactions
//! concurrently. So the values are dropped, and read again from the pinned history at the
//! response's turn.
//!
//! The write was applied, so the response never becomes an error. At worst it lacks its pairs, like
//! the response to a retried write.

use kv_proto::{
    Bytes, Filters, KeyValue, OperationReply, Range, Revision, RpcReply, TransactionReply,
};
use kv_store::{Pin, Store, StoreError};

use crate::reply::{Reply, reply_bytes};

/// A value of up to this size stays, because the rest of its pair takes as much.
const KEPT_VALUE_BYTES: usize = 128;

#[derive(Debug)]
pub(super) struct Deferred {
    reply: Reply,
    /// For each pair in the order of [`pairs_of`], whether its value was dropped.
    is_dropped: Vec<bool>,
    /// Keeps the oldest revision that the write could read, and all later ones.
    pin: Pin,
}

impl Deferred {
    /// `store` must not have applied any entry since the write.
    pub(super) fn new(mut reply: Reply, store: &Store) -> Self {
        let drop_value = |pair: &mut KeyValue| {
            let is_large = pair.value.len() > KEPT_VALUE_BYTES;
            if is_large {
                pair.value = Bytes::default();
            }
            is_large
        };

        let is_dropped = pairs_of(&mut reply).into_iter().map(drop_value).collect();
        Self { reply, is_dropped, pin: store.pins().pin_at(store.compacted_revision()) }
    }

    /// Returns the memory that it takes while it waits.
    pub(super) fn size_bytes(&self) -> usize {
        reply_bytes(&self.reply.result)
    }

    /// Returns whether the node that has forwarded the write can read the pairs itself.
    pub(super) fn can_wait_at_follower(&self) -> bool {
        // A response without pairs does not show the branches of nested transactions.
        let is_nested = |reply: &OperationReply| matches!(reply, OperationReply::Transaction(_));
        self.reply.request_id.is_forwarded
            && !matches!(
                &self.reply.result,
                Ok((_, RpcReply::Transaction(outer))) if outer.replies.iter().any(is_nested)
            )
    }

    /// Reads the values again. Like the write itself, this may wait for the disk.
    pub(super) fn complete(mut self, store: &Store) -> Result<Reply, StoreError> {
        let pairs = pairs_of(&mut self.reply).into_iter().zip(&self.is_dropped);
        for (pair, _) in pairs.filter(|(_, is_dropped)| **is_dropped) {
            match read_value(store, pair, self.pin.revision())? {
                Some(value) => pair.value = value,
                None => return Ok(self.without_pairs()),
            }
        }
        Ok(self.reply)
    }

    /// Returns a response that only tells that the write was applied, and with what effect.
    pub(super) fn without_pairs(mut self) -> Reply {
        self.reply.result = self.reply.result.map(|(header, reply)| {
            (header, RpcReply::Outcome(kv_store::without_pairs(&Ok(reply))))
        });
        self.reply
    }
}

/// Returns whether a response is of a kind that can have pairs.
pub(super) fn has_pairs(reply: &Reply) -> bool {
    matches!(
        reply.result,
        Ok((_, RpcReply::Put(_) | RpcReply::Delete(_) | RpcReply::Transaction(_)))
    )
}

/// Returns the value of a pair that was current at `oldest` or later, unless the history is lost.
fn read_value(
    store: &Store,
    pair: &KeyValue,
    oldest: Revision,
) -> Result<Option<Bytes>, StoreError> {
    let mut range = Range::key(pair.key.to_vec());
    range.options.revision = Some(pair.mod_revision.max(oldest));
    let Ok(pending) = store.find_pinned(&range, &Filters::default()) else { return Ok(None) };

    let found = pending.complete()?.kvs.pop();
    Ok(found.filter(|it| it.mod_revision == pair.mod_revision).map(|it| it.value))
}

fn pairs_of(reply: &mut Reply) -> Vec<&mut KeyValue> {
    let mut pairs = Vec::new();
    match &mut reply.result {
        Ok((_, RpcReply::Put(put))) => pairs.extend(&mut put.prev),
        Ok((_, RpcReply::Delete(delete))) => pairs.extend(&mut delete.prev),
        Ok((_, RpcReply::Transaction(transaction))) => add_pairs(transaction, &mut pairs),
        _ => {}
    }
    pairs
}

fn add_pairs<'a>(transaction: &'a mut TransactionReply, pairs: &mut Vec<&'a mut KeyValue>) {
    for reply in &mut transaction.replies {
        match reply {
            OperationReply::Put(put) => pairs.extend(&mut put.prev),
            OperationReply::Delete(delete) => pairs.extend(&mut delete.prev),
            OperationReply::Range(range) => pairs.extend(&mut range.kvs),
            OperationReply::Transaction(nested) => add_pairs(nested, pairs),
            _ => {}
        }
    }
}

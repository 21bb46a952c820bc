//! [`Namespace`]: a prefix that is added to the keys of requests, and removed from replies.

use std::sync::Arc;

use kv_proto::span::TO_THE_END;
use kv_proto::{
    Bytes, Command, Delete, Event, KeyValue, LeaseReply, Limits, Operation, OperationReply,
    RangeReply, RpcError, RpcReply, Transaction, TransactionReply, Write, prefix_end,
};

/// The prefix of all keys of a client. The default is none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Namespace(Option<Arc<[u8]>>);

/// A key and a range end.
type Keys<'a> = (&'a [u8], &'a [u8]);

impl Namespace {
    /// Returns the namespace `prefix` within this one.
    pub(crate) fn join(&self, prefix: &[u8]) -> Self {
        let prefix = [self.prefix(), prefix].concat();
        Self((!prefix.is_empty()).then(|| prefix.into()))
    }

    pub(crate) fn prefix(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }

    /// Returns the key in the store. An empty key stays empty, and so remains an error or a marker.
    pub(crate) fn key(&self, key: &[u8]) -> Vec<u8> {
        if key.is_empty() { Vec::new() } else { [self.prefix(), key].concat() }
    }

    /// Returns the key and the range end in the store.
    pub(crate) fn span(&self, key: &[u8], range_end: &[u8]) -> (Vec<u8>, Vec<u8>) {
        // An open range ends with the namespace.
        let range_end =
            if range_end == TO_THE_END { prefix_end(self.prefix()) } else { self.key(range_end) };
        (self.key(key), range_end)
    }

    /// Validates and encodes a write, with the keys that it has in the store.
    pub(crate) fn encode(&self, write: &Write<'_>, limits: &Limits) -> Result<Vec<u8>, RpcError> {
        let mut bytes = Vec::new();
        write.validate(limits)?;
        if self.0.is_none() {
            return write.encode(&mut bytes).map(|()| bytes);
        }

        // A write borrows its keys, so the first pass creates them and the second one uses them.
        let mut spans = Vec::new();
        let mut write = write.clone();
        replace_keys(
            &mut write,
            &mut |keys| {
                spans.push(self.span(keys.0, keys.1));
                keys
            },
            None,
        )?;

        let mut spans = spans.iter().map(|(key, range_end)| (&**key, &**range_end));
        replace_keys(&mut write, &mut |keys| spans.next().unwrap_or(keys), Some(self))?;

        // The prefix may have made a key too long.
        write.validate(limits)?;
        write.encode(&mut bytes).map(|()| bytes)
    }

    /// Removes the prefix from all keys of a reply.
    pub(crate) fn strip(&self, reply: &mut RpcReply) {
        match reply {
            _ if self.0.is_none() => {}
            RpcReply::Put(put) => self.strip_pairs(&mut put.prev),
            RpcReply::Delete(delete) => self.strip_pairs(&mut delete.prev),
            RpcReply::Range(range) => self.strip_range(range),
            RpcReply::Transaction(transaction) => self.strip_transaction(transaction),
            RpcReply::Lease(LeaseReply::Remaining { keys, .. }) => {
                // Leases are not part of a namespace, and may have keys in several.
                keys.retain(|key| key.starts_with(self.prefix()));
                for key in keys {
                    self.strip_key(key);
                }
            }
            _ => {}
        }
    }

    pub(crate) fn strip_event(&self, event: &mut Event) {
        self.strip_pairs([&mut event.kv].into_iter().chain(&mut event.prev));
    }

    fn strip_transaction(&self, transaction: &mut TransactionReply) {
        for reply in &mut transaction.replies {
            match reply {
                OperationReply::Put(put) => self.strip_pairs(&mut put.prev),
                OperationReply::Delete(delete) => self.strip_pairs(&mut delete.prev),
                OperationReply::Range(range) => self.strip_range(range),
                OperationReply::Transaction(nested) => self.strip_transaction(nested),
                _ => {}
            }
        }
    }

    fn strip_range(&self, range: &mut RangeReply) {
        self.strip_pairs(&mut range.kvs);
        if let Some(key) = &mut range.next_key {
            self.strip_key(key);
        }
    }

    fn strip_pairs<'a>(&self, pairs: impl IntoIterator<Item = &'a mut KeyValue>) {
        for pair in pairs {
            self.strip_key(&mut pair.key);
        }
    }

    fn strip_key(&self, key: &mut Bytes) {
        if let Some(rest) = self.0.as_ref().and_then(|prefix| key.strip_prefix(&**prefix)) {
            *key = rest.into();
        }
    }
}

/// Replaces the borrowed keys of a write, always in the same order. The keys that it owns are moved
/// into the namespace `owned`.
fn replace_keys<'a>(
    write: &mut Write<'a>,
    replace: &mut dyn FnMut(Keys<'a>) -> Keys<'a>,
    owned: Option<&Namespace>,
) -> Result<(), RpcError> {
    match write {
        Write::Command(Command::Put(put)) => put.key = replace((put.key, &[])).0,
        Write::Command(Command::Delete(Delete { key, range_end, .. })) => {
            (*key, *range_end) = replace((key, range_end));
        }
        Write::Transaction(transaction) => replace_in_transaction(transaction, replace, owned)?,
        Write::Command(Command::Compact(_)) | Write::Lease(_) => {}
        _ => return Err(unsupported()),
    }
    Ok(())
}

fn replace_in_transaction<'a>(
    transaction: &mut Transaction<'a>,
    replace: &mut dyn FnMut(Keys<'a>) -> Keys<'a>,
    owned: Option<&Namespace>,
) -> Result<(), RpcError> {
    for compare in &mut transaction.compare {
        (compare.key, compare.range_end) = replace((compare.key, compare.range_end));
    }

    for operation in transaction.then.iter_mut().chain(&mut transaction.otherwise) {
        match operation {
            Operation::Put(put) => put.key = replace((put.key, &[])).0,
            Operation::Delete(Delete { key, range_end, .. }) => {
                (*key, *range_end) = replace((key, range_end));
            }
            Operation::Range(query) => {
                if let Some(namespace) = owned {
                    let range = &mut query.range;
                    (range.key, range.range_end) = namespace.span(&range.key, &range.range_end);
                }
            }
            Operation::Transaction(nested) => replace_in_transaction(nested, replace, owned)?,
            _ => return Err(unsupported()),
        }
    }
    Ok(())
}

fn unsupported() -> RpcError {
    RpcError::invalid("this write affects the whole store: use a client without a namespace")
}

//! The memory of responses: the maximum that admission reserves, and the actual size.

use kv_proto::auth::AuthCall;
use kv_proto::{
    Command, Delete, KeyValue, LeaseCommand, LeaseReply, Limits, Operation, OperationReply, Put,
    Range, Rpc, RpcReply, RpcResult, Transaction, TransactionReply, Write,
};

/// The size of a response without its keys and values: an estimate, rather too high.
const REPLY_BYTES: usize = 256;

/// The size of each pair in a response, without its key and value.
const PAIR_BYTES: usize = 128;

/// The largest response that the store keeps for duplicates of a write, with its pairs.
const KEPT_REPLY_BYTES: usize = 8 << 10;

/// Returns the memory of a response that is not encoded, as if it shared no value with others.
pub fn reply_bytes(result: &RpcResult) -> usize {
    let all = |pairs: &[KeyValue]| pairs.iter().map(pair_bytes).sum();
    let content = match result {
        Ok((_, RpcReply::Put(put))) => put.prev.as_ref().map_or(0, pair_bytes),
        Ok((_, RpcReply::Delete(delete))) => all(&delete.prev),
        Ok((_, RpcReply::Range(range))) => all(&range.kvs),
        Ok((_, RpcReply::Backup(piece))) => piece.bytes.len(),
        Ok((_, RpcReply::Log(reply))) => reply.entries.len(),
        Ok((_, RpcReply::Transaction(transaction))) => transaction_bytes(transaction),
        Ok((_, RpcReply::Lease(lease))) => lease_bytes(lease),
        Ok((_, RpcReply::Admin(reply))) => match &**reply {
            kv_proto::AdminReply::Report { text, .. } => text.len(),
            kv_proto::AdminReply::Quotas(report) => {
                let prefixes = report.prefixes.iter();
                prefixes.map(|it| size_of_val(it) + it.prefix.len() + it.rule.prefix.len()).sum()
            }
            _ => 0,
        },
        _ => 0,
    };
    REPLY_BYTES + content
}

fn lease_bytes(reply: &LeaseReply) -> usize {
    match reply {
        LeaseReply::Renewed { ttl_millis } => size_of_val(ttl_millis.as_slice()),
        LeaseReply::Remaining { keys, .. } => keys.iter().map(|key| PAIR_BYTES + key.len()).sum(),
        LeaseReply::Leases { ids, .. } => size_of_val(ids.as_slice()),
        LeaseReply::Expiries { leases, .. } => size_of_val(leases.as_slice()),
        _ => 0,
    }
}

fn transaction_bytes(transaction: &TransactionReply) -> usize {
    let all = |pairs: &[KeyValue]| pairs.iter().map(pair_bytes).sum();
    let replies = transaction.replies.iter().map(|reply| match reply {
        OperationReply::Put(put) => put.prev.as_ref().map_or(0, pair_bytes),
        OperationReply::Delete(delete) => all(&delete.prev),
        OperationReply::Range(range) => all(&range.kvs),
        OperationReply::Transaction(nested) => transaction_bytes(nested),
        _ => 0,
    });
    replies.map(|bytes| REPLY_BYTES + bytes).sum()
}

/// Returns the [`reply_bytes`] of a read with this number of pairs and size of keys and values.
pub(crate) fn range_reply_bytes(pairs: usize, keys_and_values_bytes: usize) -> usize {
    REPLY_BYTES + pairs * PAIR_BYTES + keys_and_values_bytes
}

fn pair_bytes(pair: &KeyValue) -> usize {
    PAIR_BYTES + pair.key.len() + pair.value.len()
}

/// Returns the maximum [`reply_bytes`] of the response to a write.
pub(crate) fn of_write(write: &Write<'_>, limits: &Limits) -> usize {
    let max = MaxSize(limits);
    let content = match write {
        Write::Command(Command::Put(put)) => max.put(put),
        Write::Command(Command::Delete(delete)) => max.delete(delete),
        // All replies of a transaction together have the limits of one. Replicas apply it under
        // the highest limits, whatever the settings are.
        Write::Transaction(transaction) => {
            let steps_bytes = limits.max_txn_steps() * REPLY_BYTES;
            max.transaction(transaction).min(steps_bytes + MaxSize(&Limits::highest()).whole_page())
        }
        Write::Lease(LeaseCommand::Renew { ids }) => size_of_val(ids.as_slice()),
        _ => 0,
    };
    REPLY_BYTES + content
}

/// Returns the maximum [`reply_bytes`] of the response to any other request.
pub(crate) fn of_call(call: &Rpc<'_>, limits: &Limits) -> usize {
    let max = MaxSize(limits);
    let content = match call {
        Rpc::Range(range) => max.range(range),
        Rpc::Query(query) => max.range(&query.range),
        Rpc::Auth(call) if !matches!(**call, AuthCall::Login(_)) => max.whole_page(),
        Rpc::Log(call) if call.after.is_some() => max.whole_page(),
        Rpc::Outcome(_) => KEPT_REPLY_BYTES,
        // A piece is much smaller than the largest page: see `kv_store::snapshot`.
        Rpc::Backup(_)
        | Rpc::Lease(_)
        | Rpc::Admin(kv_proto::AdminCall::Report(_) | kv_proto::AdminCall::Quotas) => {
            max.whole_page()
        }
        _ => 0,
    };
    REPLY_BYTES + content
}

/// The largest possible memory of the pairs in a response.
struct MaxSize<'a>(&'a Limits);

impl MaxSize<'_> {
    fn put(&self, put: &Put<'_>) -> usize {
        if put.prev { self.pair() } else { 0 }
    }

    fn delete(&self, delete: &Delete<'_>) -> usize {
        match delete {
            Delete { prev: false, .. } => 0,
            Delete { range_end: [], .. } => self.pair(),
            _ => self.whole_page(),
        }
    }

    fn range(&self, range: &Range) -> usize {
        let options = &range.options;
        match (options.count_only, range.range_end.is_empty()) {
            (true, _) => 0,
            (_, true) if options.keys_only => PAIR_BYTES + self.0.max_key_bytes as usize,
            (_, true) => self.pair(),
            _ => self.page(options.max_pairs(self.0), options.max_bytes(self.0)),
        }
    }

    /// Such a range is not cut into pages. It may take all that its transaction may return.
    fn range_in_transaction(&self, range: &Range) -> usize {
        let options = &range.options;
        if options.count_only || range.range_end.is_empty() {
            return self.range(range);
        }

        let pairs = options.max_pairs(self.0);
        let all_bytes = MaxSize(&Limits::highest()).pair();
        let asked_bytes = options.max_bytes.map_or(all_bytes, |bytes| bytes as usize);
        self.page(pairs, asked_bytes.min(all_bytes).min(pairs.saturating_mul(self.pair())))
    }

    fn transaction(&self, transaction: &Transaction<'_>) -> usize {
        let of_branch = |branch: &[Operation<'_>]| -> usize {
            let replies = branch.iter().map(|operation| match operation {
                Operation::Put(put) => self.put(put),
                Operation::Delete(delete) => self.delete(delete),
                Operation::Range(query) => self.range_in_transaction(&query.range),
                Operation::Transaction(nested) => self.transaction(nested),
                _ => self.whole_page(),
            });
            replies.map(|content| REPLY_BYTES + content).sum()
        };
        of_branch(&transaction.then).max(of_branch(&transaction.otherwise))
    }

    fn pair(&self) -> usize {
        PAIR_BYTES + self.0.max_key_bytes as usize + self.0.max_value_bytes as usize
    }

    fn page(&self, pairs: usize, bytes: usize) -> usize {
        pairs * PAIR_BYTES + bytes.max(self.pair())
    }

    fn whole_page(&self) -> usize {
        self.page(self.0.max_reply_pairs as usize, self.0.max_reply_bytes as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn max_of_range(change: impl Fn(&mut Range)) -> usize {
        let mut range = Range::prefix(b"key");
        change(&mut range);
        of_call(&Rpc::Range(range), &Limits::default())
    }

    fn max_of(write: &Write<'_>) -> usize {
        of_write(write, &Limits::default())
    }

    fn max_of_write(command: Command<'_>) -> usize {
        max_of(&Write::Command(command))
    }

    fn max_of_transaction(operations: Vec<Operation<'_>>) -> usize {
        max_of(&Write::Transaction(Transaction::new([], operations)))
    }

    #[test]
    fn one_range_reserves_all_that_a_transaction_may_return() {
        let mut range = Range::prefix(b"key");
        assert!(max_of_transaction(vec![range.clone().into()]) > 10 << 20);

        range.options.limit = Some(1);
        assert!(max_of_transaction(vec![range.into()]) < 2 << 20);
    }

    #[test]
    fn smaller_requests_reserve_less_memory() {
        let page = max_of_range(|_| {});
        assert!(page > 4 << 20);
        assert!(max_of_range(|range| range.range_end.clear()) < 2 << 20);
        assert!(max_of_range(|range| range.options.limit = Some(10)) < page);
        assert_eq!(max_of_range(|range| range.options.count_only = true), REPLY_BYTES);

        assert_eq!(max_of_write(Command::Put(Put::new(b"key", b"value"))), REPLY_BYTES);
        let put = Put { prev: true, ..Put::new(b"key", b"value") };
        assert!(max_of_write(Command::Put(put)) > 1 << 20);
        let delete = Delete { key: b"a", range_end: b"b", prev: true };
        assert_eq!(max_of_write(Command::Delete(delete)), page);

        assert!(max_of_transaction(vec![Put::new(b"key", b"value").into()]) < 1 << 10);
        let deletes = vec![delete.into(); 100];
        let largest = MaxSize(&Limits::highest()).whole_page();
        assert!(largest > 10 << 20);
        assert!((largest..largest + (2 << 20)).contains(&max_of_transaction(deletes)));
    }
}

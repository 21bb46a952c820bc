//! [`Bounds`]: the limits for the memory and number of clients.

use std::time::Duration;

use kv_proto::transaction::MAX_STEPS;
use kv_proto::{
    AnyCall, AnyReply, Call, ClusterSettings, Command, Delete, Error, KeyValue, LeaseCommand,
    LeaseReply, Limits, Operation, OperationReply, Put, Range, Reply as ProtoReply, Setting,
    Transaction, TransactionReply, Write,
};

use super::Reply;
use crate::cluster::settings::SettingsInForce;

/// The limits for one client, and for all clients together.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// The most clients at once. An idle client takes a few KiB.
    pub max_connections: usize,
    /// The memory of the answers to one client, in bytes: answers that it has not fetched, plus the
    /// largest possible answers to its requests in flight. At this limit its connection is not
    /// read, so the limit is exceeded by at most one answer.
    pub max_owed_bytes: usize,
    /// A request that takes this long is logged.
    pub slow_after: Duration,
    /// Has the limits for all connections together: [`Setting::MaxRequestMemory`], and
    /// [`Setting::MaxAnswerMemory`], for which a value counts in each answer that shares it.
    pub settings: SettingsInForce,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            max_connections: 16 << 10,
            max_owed_bytes: 64 << 20,
            slow_after: Duration::MAX,
            settings: SettingsInForce::new(&ClusterSettings::default()),
        }
    }
}

/// The memory of incomplete requests, and of answers that are not fetched, that each connection may
/// always use. So clients with small requests are served while others use up the rest.
pub const FREE_HELD_BYTES: usize = 64 << 10;

/// The memory that all connections use together, and its limit.
#[derive(Debug)]
pub(super) struct Held {
    total_bytes: usize,
    limit: Setting,
    settings: SettingsInForce,
}

impl Held {
    /// Starts at zero.
    pub(super) fn up_to(limit: Setting, settings: &SettingsInForce) -> Self {
        Self { total_bytes: 0, limit, settings: settings.clone() }
    }

    /// As [`change`](Self::change), for a connection that counts for `counted` bytes so far.
    pub(super) fn update(&mut self, counted: &mut usize, after: usize) -> bool {
        self.change(std::mem::replace(counted, after), after)
    }

    /// Notes that the memory of a connection has changed. Returns false if it has grown beyond the
    /// common limit: then the connection must be closed.
    pub(super) fn change(&mut self, before: usize, after: usize) -> bool {
        self.total_bytes = self.total_bytes.saturating_sub(before).saturating_add(after);
        let is_modest = after <= before || after <= FREE_HELD_BYTES;
        is_modest || self.fits(self.total_bytes)
    }

    /// Returns whether this many bytes alone are within the limit.
    pub(super) fn fits(&self, bytes: usize) -> bool {
        bytes as u64 <= self.settings.get(self.limit)
    }

    /// Describes the excess after [`change`](Self::change) has returned false. `what` takes the
    /// memory.
    #[cold]
    pub(super) fn exceeded(&self, what: &str, remedy: &str) -> Error {
        let excess = format!("{what} take {} bytes", self.total_bytes);
        self.limit.exceeded(self.settings.get(self.limit), &excess, remedy)
    }
}

/// The size of an answer without its keys and values: an estimate, rather too high.
const REPLY_BYTES: usize = 256;

/// The same for each pair in it.
const PAIR_BYTES: usize = 128;

/// The largest answer that the store keeps for copies of a write, with its pairs.
const KEPT_ANSWER_BYTES: usize = 8 << 10;

/// Returns the memory of an answer that is not encoded, as if it shared no value with others.
pub(crate) fn reply_bytes(reply: &Reply) -> usize {
    let all = |pairs: &[KeyValue]| pairs.iter().map(pair_bytes).sum();
    let content = match &reply.result {
        Ok((_, AnyReply::Reply(reply))) => match reply {
            ProtoReply::Put(put) => put.prev.as_ref().map_or(0, pair_bytes),
            ProtoReply::Delete(delete) => all(&delete.prev),
            ProtoReply::Range(range) => all(&range.kvs),
            ProtoReply::Backup(piece) => piece.bytes.len(),
            _ => 0,
        },
        Ok((_, AnyReply::Transaction(transaction))) => transaction_bytes(transaction),
        Ok((_, AnyReply::Lease(lease))) => lease_bytes(lease),
        _ => 0,
    };
    REPLY_BYTES + content
}

fn lease_bytes(reply: &LeaseReply) -> usize {
    match reply {
        LeaseReply::Renewed { ttl_millis } => size_of_val(ttl_millis.as_slice()),
        LeaseReply::Remaining { keys, .. } => keys.iter().map(|key| PAIR_BYTES + key.len()).sum(),
        LeaseReply::Leases { ids, .. } => size_of_val(ids.as_slice()),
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

/// Returns the same for a read with this number of pairs and this size of keys and values.
pub(crate) fn range_reply_bytes(pairs: usize, keys_and_values_bytes: usize) -> usize {
    REPLY_BYTES + pairs * PAIR_BYTES + keys_and_values_bytes
}

fn pair_bytes(pair: &KeyValue) -> usize {
    PAIR_BYTES + pair.key.len() + pair.value.len()
}

/// Returns the largest possible [`reply_bytes`] of the answer to a request. `write` is the decoded
/// write, if the request is one.
pub(super) fn most_reply_bytes(
    call: &AnyCall<'_>,
    write: Option<&Write<'_>>,
    limits: &Limits,
) -> usize {
    let most = Most(limits);
    let content = match (call, write) {
        (_, Some(Write::Command(Command::Put(put)))) => most.put(put),
        (_, Some(Write::Command(Command::Delete(delete)))) => most.delete(delete),
        (_, Some(Write::Transaction(transaction))) => {
            // All answers of a transaction together have the limits of one.
            let most_steps = MAX_STEPS * REPLY_BYTES;
            most.transaction(transaction).min(most_steps + most.whole_page())
        }
        (_, Some(Write::Lease(LeaseCommand::Renew { ids }))) => size_of_val(ids.as_slice()),
        (AnyCall::Call(Call::Range(range)), _) => most.range(range),
        (AnyCall::Query(query), _) => most.range(&query.range),
        (AnyCall::Outcome(_), _) => KEPT_ANSWER_BYTES,
        // A piece is much smaller than the largest page: see `kv_store::snapshot`.
        (AnyCall::Call(Call::Backup(_)) | AnyCall::Lease(_), _) => most.whole_page(),
        _ => 0,
    };
    REPLY_BYTES + content
}

/// The largest possible memory of the pairs in an answer.
struct Most<'a>(&'a Limits);

impl Most<'_> {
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

    fn transaction(&self, transaction: &Transaction<'_>) -> usize {
        let of_branch = |branch: &[Operation<'_>]| -> usize {
            let replies = branch.iter().map(|operation| match operation {
                Operation::Put(put) => self.put(put),
                Operation::Delete(delete) => self.delete(delete),
                Operation::Range(query) => self.range(&query.range),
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

/// Lets the operating system take only little beyond what it can send at once. It would otherwise
/// hold megabytes for each client that does not read, and no limit here would know of them.
pub(super) fn limit_unsent(stream: &mio::net::TcpStream) -> std::io::Result<()> {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(32 << 10)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Without a common limit, many requests whose last byte is missing would use up the memory.
    #[test]
    fn only_large_connections_are_closed_at_the_common_limit() {
        let limit = Setting::MaxRequestMemory;
        let settings = SettingsInForce::new(&[(limit, 3 << 20)].into_iter().collect());
        let mut held = Held::up_to(limit, &settings);
        assert!(held.change(0, 1 << 20));
        assert!(held.change(0, 2 << 20));
        assert!(!held.change(0, FREE_HELD_BYTES + 1), "there is no room");
        assert!(held.change(FREE_HELD_BYTES + 1, 0));
        assert!(held.change(0, FREE_HELD_BYTES), "it asks for little");
        assert!(held.change(2 << 20, 1 << 20), "it gives some back");
        assert!(held.change(0, 512 << 10), "there is room again");
    }

    fn most_of_range(change: impl Fn(&mut Range)) -> usize {
        let mut range = Range::prefix(b"key");
        change(&mut range);
        most_reply_bytes(&AnyCall::Call(Call::Range(range)), None, &Limits::default())
    }

    fn most_of(write: &Write<'_>) -> usize {
        let call = AnyCall::Call(Call::Write(&[]));
        most_reply_bytes(&call, Some(write), &Limits::default())
    }

    fn most_of_write(command: Command<'_>) -> usize {
        most_of(&Write::Command(command))
    }

    fn most_of_transaction(operations: Vec<Operation<'_>>) -> usize {
        most_of(&Write::Transaction(Transaction::new([], operations)))
    }

    #[test]
    fn smaller_requests_reserve_less_memory() {
        let page = most_of_range(|_| {});
        assert!(page > 4 << 20);
        assert!(most_of_range(|range| range.range_end.clear()) < 2 << 20);
        assert!(most_of_range(|range| range.options.limit = Some(10)) < page);
        assert_eq!(most_of_range(|range| range.options.count_only = true), REPLY_BYTES);
        assert_eq!(most_of_write(Command::Put(Put::new(b"key", b"value"))), REPLY_BYTES);
        let put = Put { prev: true, ..Put::new(b"key", b"value") };
        assert!(most_of_write(Command::Put(put)) > 1 << 20);
        let delete = Delete { key: b"a", range_end: b"b", prev: true };
        assert_eq!(most_of_write(Command::Delete(delete)), page);
        assert!(most_of_transaction(vec![Put::new(b"key", b"value").into()]) < 1 << 10);
        let deletes = vec![delete.into(); 100];
        assert!((page..page + (2 << 20)).contains(&most_of_transaction(deletes)));
    }
}

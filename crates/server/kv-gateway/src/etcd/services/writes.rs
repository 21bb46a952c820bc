//! Executes writes, and reads from the history the pairs that the node leaves out of a response.
//!
//! The node limits the response to a write, because every replica builds it while nothing else is
//! applied. It keeps even less for a write that is retried after a leader change. etcd's
//! clients know neither limit. But a write makes at most one revision, so each pair of its response
//! can be read at that revision or at the one before it.
//!
//! The same happens to a large response from the leader while either node lacks the memory for it.
//!
//! What this does not do: it cannot tell the branches of nested transactions whose first response
//! was lost. The client then learns that the outcome is unknown.

use std::collections::HashMap;
use std::sync::Arc;

use kv_node::reply::reply_bytes;
use kv_proto::span::Span;
use kv_proto::{
    Bytes, Command, Delete, DeleteReply, Filters, Header, KeyValue, Operation, OperationReply,
    Part, Put, PutReply, Query, Range, RangeReply, Revision, RpcError, RpcReply, RpcResult, SortBy,
    Transaction, TransactionReply, Write, WriteOutcome,
};
use tokio::sync::Semaphore;

use crate::calls::{Calls, unexpected};
use crate::etcd::basics::status::{Code, LEADER_LOST, Status};
use crate::etcd::large::assembly::Assembly;
use crate::etcd::large::ranges::{is_cut, read, sort_and_cut};
use crate::etcd::large::read_ahead::ReadAhead;
use crate::etcd::large::written::Written;
use crate::etcd::state::server::Etcd;
use crate::node::Node;

impl<N: Node> Etcd<N> {
    /// Executes a put, a delete or a transaction, and returns all pairs that it asks for.
    pub(crate) async fn write(&self, write: &Write<'_>) -> Result<(Header, RpcReply), Status> {
        // The revision is pinned before the write, because a compaction may follow it immediately.
        let pin = returns_ranges(write).then(|| self.calls.node().pin());
        let result = self.calls.write(write).await;

        let lacks_pairs = match (write, &result) {
            _ if self.lacks_memory_for(&result) => true,
            (Write::Transaction(asked), Ok((_, RpcReply::Transaction(reply)))) => {
                is_cut_short(asked, reply)
            }
            (_, Ok((_, reply))) => matches!(reply, RpcReply::Outcome(_)),
            (_, Err(error)) => matches!(
                error,
                RpcError::LimitExceeded { .. }
                    | RpcError::TooLarge { part: Part::PreviousPairs, .. }
            ),
        };
        if !lacks_pairs {
            return Ok(result?);
        }

        // A single pair waits for memory like any read, and holds none meanwhile.
        let is_small = pin.is_none() && result.is_ok() && !returns_several(write);
        let assembly = (!is_small).then_some(&self.shared.assembly);
        Box::pin(complete(&self.calls, write, result, assembly)).await
    }

    /// Returns whether the pairs of a response must be dropped, and read when there is memory.
    /// This node's own responses have waited for it, but the leader cannot know.
    pub(crate) fn lacks_memory_for(&self, result: &RpcResult) -> bool {
        let memory = &self.shared.memory;
        reply_bytes(result) > memory.small_bytes() && memory.used_bytes() >= memory.limit_bytes()
    }
}

/// Returns whether the node's limits, and not the client's, have ended a range of a transaction.
fn is_cut_short(asked: &Transaction<'_>, reply: &TransactionReply) -> bool {
    branch(asked, reply.succeeded).iter().zip(&reply.replies).any(|both| match both {
        (Operation::Range(query), OperationReply::Range(page)) => is_cut(query, page),
        (Operation::Transaction(nested), OperationReply::Transaction(nested_reply)) => {
            is_cut_short(nested, nested_reply)
        }
        _ => false,
    })
}

/// Returns whether the response to a write may have more pairs than it has operations.
pub(crate) fn returns_ranges(write: &Write<'_>) -> bool {
    fn of_delete(delete: &Delete<'_>) -> bool {
        delete.prev && !delete.range_end.is_empty()
    }

    fn of_transaction(transaction: &Transaction<'_>) -> bool {
        transaction.then.iter().chain(&transaction.otherwise).any(|operation| match operation {
            Operation::Delete(delete) => of_delete(delete),
            Operation::Range(query) => !query.range.range_end.is_empty(),
            Operation::Transaction(nested) => of_transaction(nested),
            _ => false,
        })
    }

    match write {
        Write::Command(Command::Delete(delete)) => of_delete(delete),
        Write::Transaction(transaction) => of_transaction(transaction),
        _ => false,
    }
}

/// Returns whether more than one operation of a write may return pairs.
fn returns_several(write: &Write<'_>) -> bool {
    fn count(transaction: &Transaction<'_>) -> usize {
        let of_operation = |operation: &Operation<'_>| match operation {
            Operation::Put(put) => put.prev.into(),
            Operation::Delete(delete) => delete.prev.into(),
            Operation::Transaction(nested) => count(nested),
            _ => 1,
        };
        let then: usize = transaction.then.iter().map(of_operation).sum();
        then.max(transaction.otherwise.iter().map(of_operation).sum())
    }

    matches!(write, Write::Transaction(transaction) if count(transaction) > 1)
}

/// Completes a response without pairs, or a rejection that the pairs may have caused. Reads the
/// pairs only with a permit of `assembly`, if that is given.
async fn complete<N: Node>(
    calls: &Calls<N>,
    write: &Write<'_>,
    result: RpcResult,
    assembly: Option<&Arc<Semaphore>>,
) -> Result<(Header, RpcReply), Status> {
    // A write without ranges has no pin yet, but its many single keys can exceed the limit too.
    let _pin = calls.node().pin();
    let asked = match write {
        Write::Transaction(transaction) => transaction.clone(),
        Write::Command(Command::Put(put)) => Transaction::new([], [(*put).into()]),
        Write::Command(Command::Delete(delete)) => Transaction::new([], [(*delete).into()]),
        _ => return Ok(result?),
    };

    // The caller had the rights for an applied write. It may lack those for the reads of a replay,
    // or have lost them since. After a rejection, only those reads check the right to the pairs.
    let reader = if result.is_ok() { &calls.as_node() } else { calls };

    // The outline is a reply without pairs, which shows the branches that were taken.
    let mut short = asked.clone();
    leave_out_pairs(&mut short);
    let (header, outline) = match result {
        // A rejection has changed nothing. If it has another reason, it comes again.
        Err(_) if short != asked => calls.write(&Write::Transaction(short)).await?,
        result => result?,
    };
    let (outline, is_change) = match outline {
        RpcReply::Transaction(mut outline) => {
            drop_pairs(&mut outline);
            let is_change = has_changed(&outline);
            (outline, is_change)
        }
        RpcReply::Put(put) => {
            drop(put);
            (TransactionReply::new(true, Vec::new()), true)
        }
        RpcReply::Delete(delete) => (TransactionReply::new(true, Vec::new()), delete.deleted > 0),
        RpcReply::Outcome(WriteOutcome::WithoutPairs { succeeded, deleted }) => {
            let puts = branch(&asked, succeeded).iter().any(|it| matches!(it, Operation::Put(_)));
            (TransactionReply::new(succeeded, Vec::new()), puts || deleted > 0)
        }
        _ => return Err(unexpected().into()),
    };

    let permit = match assembly {
        Some(assembly) => Arc::clone(assembly).acquire_owned().await.ok(),
        None => None,
    };
    let before = revision_before(&header, is_change);
    let mut history = Replay::new(reader, before, header.revision, count_writes(&asked, &outline));
    let mut reply = history.transaction(&asked, &outline).await.map_err(|error| match error {
        // The response is too large. After a change, no failure may read as a rejection.
        RpcError::InvalidArgument { .. } | RpcError::Busy if !is_change => error.into(),
        RpcError::InvalidArgument { reason } => applied_but(&header, &reason),
        RpcError::Busy => applied_but(&header, "the node lacks the memory for its response"),
        _ => LEADER_LOST,
    })?;

    // The next response must wait until this one is encoded and charged. The caller does both
    // before it yields, and only then can the new task run.
    tokio::spawn(async move { drop(permit) });

    if let Write::Transaction(_) = write {
        return Ok((header, RpcReply::Transaction(reply)));
    }
    match reply.replies.pop() {
        Some(OperationReply::Put(put)) => Ok((header, RpcReply::Put(put))),
        Some(OperationReply::Delete(delete)) => Ok((header, RpcReply::Delete(delete))),
        _ => Err(unexpected().into()),
    }
}

fn applied_but(header: &Header, reason: &str) -> Status {
    let applied = format!("the write was applied at revision {}", header.revision);
    Status::with_text(Code::Unknown, format!("etcdserver: {applied}, but {reason}"))
}

fn leave_out_pairs(transaction: &mut Transaction<'_>) {
    for operation in transaction.then.iter_mut().chain(&mut transaction.otherwise) {
        match operation {
            Operation::Put(put) => put.prev = false,
            Operation::Delete(delete) => delete.prev = false,
            // The read stays, because its revision may fail the transaction.
            Operation::Range(query) => query.range.options.count_only = true,
            Operation::Transaction(nested) => leave_out_pairs(nested),
            _ => {}
        }
    }
}

/// Frees the pairs of a reply. Many replies may have to wait for their turn to be completed.
fn drop_pairs(reply: &mut TransactionReply) {
    for reply in &mut reply.replies {
        match reply {
            OperationReply::Put(put) => put.prev = None,
            OperationReply::Delete(delete) => delete.prev = Vec::new(),
            OperationReply::Range(range) => range.kvs = Vec::new(),
            OperationReply::Transaction(nested) => drop_pairs(nested),
            _ => {}
        }
    }
}

/// Returns the pairs of an operation, but not those of a nested transaction.
fn pairs_of(reply: &OperationReply) -> &[KeyValue] {
    match reply {
        OperationReply::Put(put) => put.prev.as_slice(),
        OperationReply::Delete(delete) => &delete.prev,
        OperationReply::Range(range) => &range.kvs,
        _ => &[],
    }
}

fn branch<'t>(transaction: &'t Transaction<'t>, succeeded: bool) -> &'t [Operation<'t>] {
    if succeeded { &transaction.then } else { &transaction.otherwise }
}

/// Returns whether a transaction has changed a key.
pub(crate) fn has_changed(reply: &TransactionReply) -> bool {
    reply.replies.iter().any(|reply| match reply {
        OperationReply::Put(_) => true,
        OperationReply::Delete(delete) => delete.deleted > 0,
        OperationReply::Transaction(nested) => has_changed(nested),
        _ => false,
    })
}

/// Returns the revision that a write has found.
pub(crate) fn revision_before(header: &Header, is_change: bool) -> Revision {
    Revision::new(header.revision.get().saturating_sub(u64::from(is_change)))
}

/// The maximum number of keys whose values are read together, if only some of them are returned.
const KEYS_PER_READ: usize = 128;

/// Goes through the operations of an applied transaction, and reads what each of them saw.
struct Replay<'a, N: Node> {
    calls: &'a Calls<N>,
    before: Revision,
    after: Revision,
    /// The number of puts and deletes in the branches that were taken.
    writes: usize,
    /// The keys of the puts and deletes so far. No key changes twice, so these are as at `after`,
    /// and all others as at `before`.
    written: Written<'a>,
    ahead: ReadAhead,
}

fn count_writes(asked: &Transaction<'_>, outline: &TransactionReply) -> usize {
    let operations = branch(asked, outline.succeeded).iter().enumerate();
    let counts = operations.map(|(at, operation)| match (operation, outline.replies.get(at)) {
        (Operation::Put(_) | Operation::Delete(_), _) => 1,
        (Operation::Transaction(nested), Some(OperationReply::Transaction(reply))) => {
            count_writes(nested, reply)
        }
        _ => 0,
    });
    counts.sum()
}

/// Returns the delete that has the same previous pair as a put.
fn replaced_by<'a>(put: &Put<'a>) -> Delete<'a> {
    Delete { key: put.key, range_end: &[], prev: put.prev }
}

fn deleted_range(delete: &Delete<'_>) -> Range {
    let mut range = Range::new(delete.key.to_vec(), delete.range_end.to_vec());
    range.options.keys_only = !delete.prev;
    range
}

impl<'a, N: Node> Replay<'a, N> {
    fn new(calls: &'a Calls<N>, before: Revision, after: Revision, writes: usize) -> Self {
        Self {
            calls,
            before,
            after,
            writes,
            written: Written::default(),
            ahead: ReadAhead::default(),
        }
    }

    /// Announces the read of each operation that needs exactly one.
    fn expect_reads(
        &mut self,
        asked: &'a Transaction<'a>,
        outline: &TransactionReply,
        written: &mut Written<'a>,
    ) -> Result<(), RpcError> {
        for (at, operation) in branch(asked, outline.succeeded).iter().enumerate() {
            match (operation, outline.replies.get(at)) {
                (Operation::Put(put), _) => {
                    self.ahead.expect(self.before, deleted_range(&replaced_by(put)).into());
                    written.insert(Span::One(put.key));
                }
                (Operation::Delete(delete), _) => {
                    self.ahead.expect(self.before, deleted_range(delete).into());
                    written.insert(Span::parse(delete.key, delete.range_end)?);
                }
                (Operation::Range(query), _) => {
                    if let Some(revision) = self.revision_of(&query.range, written) {
                        self.ahead.expect(revision, query.clone());
                    }
                }
                (Operation::Transaction(nested), Some(OperationReply::Transaction(reply))) => {
                    self.expect_reads(nested, reply, written)?;
                }
                _ => return Err(unexpected()),
            }
        }
        Ok(())
    }

    /// Returns the revision that a read sees after these writes, unless it may see parts of two.
    fn revision_of(&self, range: &Range, written: &Written<'_>) -> Option<Revision> {
        range.options.revision.or_else(|| match range.span().ok()? {
            span if !written.overlaps(span) => Some(self.before),
            Span::One(_) => Some(self.after),
            _ if written.count() == self.writes => Some(self.after),
            _ => None,
        })
    }

    /// `outline` says which branches were taken.
    async fn transaction(
        &mut self,
        asked: &'a Transaction<'a>,
        outline: &TransactionReply,
    ) -> Result<TransactionReply, RpcError> {
        self.expect_reads(asked, outline, &mut Written::default())?;

        // No recursion: polling a hundred nested futures can overflow the stack.
        let mut outer = Vec::new();
        let mut asked = asked;
        let mut outline = outline;
        let mut replies = Vec::new();
        let mut assembly = Assembly::new(self.calls);

        loop {
            let at = replies.len();
            let reply = match (branch(asked, outline.succeeded).get(at), outline.replies.get(at)) {
                (Some(Operation::Put(put)), _) => {
                    let replaced = replaced_by(put);
                    OperationReply::Put(PutReply { prev: self.delete(replaced).await?.prev.pop() })
                }
                (Some(Operation::Delete(delete)), _) => {
                    OperationReply::Delete(self.delete(*delete).await?)
                }
                (Some(Operation::Range(query)), _) => {
                    OperationReply::Range(self.range(query).await?)
                }
                (
                    Some(Operation::Transaction(nested)),
                    Some(OperationReply::Transaction(nested_reply)),
                ) => {
                    outer.push((asked, outline, replies));
                    asked = nested;
                    outline = nested_reply;
                    replies = Vec::new();
                    continue;
                }
                (Some(_), _) => return Err(unexpected()),
                (None, _) => {
                    let finished = TransactionReply::new(outline.succeeded, replies);
                    let Some(parent) = outer.pop() else { return Ok(finished) };
                    (asked, outline, replies) = parent;
                    OperationReply::Transaction(finished)
                }
            };
            assembly.add_pairs(pairs_of(&reply))?;
            replies.push(reply);
        }
    }

    async fn delete(&mut self, delete: Delete<'a>) -> Result<DeleteReply, RpcError> {
        let pairs = self.unwritten(deleted_range(&delete)).await?;
        self.written.insert(Span::parse(delete.key, delete.range_end)?);
        let deleted = pairs.len() as u64;
        Ok(DeleteReply { deleted, prev: if delete.prev { pairs } else { Vec::new() } })
    }

    async fn range(&mut self, query: &Query) -> Result<RangeReply, RpcError> {
        let Query { range, filters, .. } = query;
        if let Some(revision) = self.revision_of(range, &self.written) {
            return self.read_at(revision, query.clone()).await;
        }

        let options = &range.options;
        let has_values = !options.keys_only && !options.count_only;
        // The values of the whole range may take far more memory than the response.
        let mut whole = Range::new(range.key.clone(), range.range_end.clone());
        let is_whole = options.limit.is_none() && *filters == Filters::default();
        whole.options.keys_only = options.sort_by != SortBy::Value && !(has_values && is_whole);
        let needs_values = has_values && whole.options.keys_only;

        let mut kvs = self.current(whole).await?;
        let count = kvs.len() as u64;
        let all: Vec<_> = kvs.iter().filter(|_| needs_values).map(|it| it.key.clone()).collect();
        kvs.retain(|pair| {
            !options.count_only && filters.admit(pair.create_revision, pair.mod_revision)
        });

        let mut reply = sort_and_cut(RangeReply { kvs, count, ..RangeReply::default() }, options);
        if needs_values {
            self.fill_values(&mut reply.kvs, all).await?;
        }
        Ok(reply)
    }

    /// Reads the values of `pairs`, which are a selection from the keys `all`.
    async fn fill_values(
        &mut self,
        pairs: &mut [KeyValue],
        mut all: Vec<Bytes>,
    ) -> Result<(), RpcError> {
        all.sort_unstable();
        let mut missing: HashMap<_, _> = pairs.iter_mut().map(|it| (it.key.clone(), it)).collect();
        let mut assembly = Assembly::new(self.calls);

        for keys in all.chunks(KEYS_PER_READ) {
            let mut selected = keys.iter().filter(|key| missing.contains_key(*key));
            let Some(first) = selected.next() else { continue };
            let end = [selected.next_back().unwrap_or(first), &[0][..]].concat();
            for found in self.current(Range::new(first.to_vec(), end)).await? {
                if let Some(pair) = missing.remove(&found.key) {
                    assembly.add(found.value.len())?;
                    // A copy, because it may share its buffer with the values around it.
                    pair.value = found.value.to_vec().into();
                }
            }
        }
        if missing.is_empty() { Ok(()) } else { Err(unexpected()) }
    }

    /// Returns the pairs as they are after the operations so far, in no order.
    async fn current(&mut self, range: Range) -> Result<Vec<KeyValue>, RpcError> {
        let mut pairs = self.read_at(self.after, range.clone().into()).await?.kvs;
        pairs.retain(|pair| self.written.contains(&pair.key));
        pairs.extend(self.unwritten(range).await?);
        Ok(pairs)
    }

    /// Returns the pairs that no operation has changed so far.
    async fn unwritten(&mut self, range: Range) -> Result<Vec<KeyValue>, RpcError> {
        let mut pairs = self.read_at(self.before, range.into()).await?.kvs;
        pairs.retain(|pair| !self.written.contains(&pair.key));
        Ok(pairs)
    }

    async fn read_at(
        &mut self,
        revision: Revision,
        mut query: Query,
    ) -> Result<RangeReply, RpcError> {
        query.range.options.revision = Some(revision);
        if let Some(reply) = self.ahead.take(self.calls, &query).await {
            return Ok(reply);
        }
        query.is_pinned = true;

        // A revision is the same on every node. A round of heartbeats for each of thousands of
        // operations would outlast the request.
        query.range.options.consistency = kv_proto::Consistency::Stale;
        match read(self.calls, query.clone()).await {
            Ok((_, reply)) => return Ok(reply),
            Err(too_large @ (RpcError::InvalidArgument { .. } | RpcError::Busy)) => {
                return Err(too_large);
            }
            Err(_) => {}
        }

        // This node may not have the revision yet.
        query.range.options.consistency = kv_proto::Consistency::Linearizable;
        Ok(read(self.calls, query).await?.1)
    }
}

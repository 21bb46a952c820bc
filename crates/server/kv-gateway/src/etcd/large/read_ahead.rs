//! [`ReadAhead`]: executes a known sequence of reads in batches.
//!
//! A request to the node costs far more than reading one key. So a batch is one read-only
//! transaction, whose response the node limits to the size of one page.
//!
//! This is only a cache. The caller executes each read that has no result here.

use std::collections::VecDeque;

use kv_proto::transaction::MAX_STEPS;
use kv_proto::{
    Operation, OperationReply, Query, RangeReply, Revision, RpcError, RpcReply, Setting,
    Transaction, Write,
};

use super::ranges::is_cut;
use crate::calls::Calls;
use crate::node::Node;

/// Fewer reads do not outweigh the round of heartbeats that a transaction needs.
const MIN_BATCH: usize = 32;

pub(crate) struct ReadAhead {
    expected: VecDeque<Query>,
    /// The results of the first reads in `expected`.
    results: VecDeque<OperationReply>,
    max_batch: usize,
}

impl Default for ReadAhead {
    fn default() -> Self {
        Self { expected: VecDeque::new(), results: VecDeque::new(), max_batch: MAX_STEPS }
    }
}

impl ReadAhead {
    /// Appends a read at `revision` to the sequence.
    pub(crate) fn expect(&mut self, revision: Revision, mut query: Query) {
        query.range.options.revision = Some(revision);
        self.expected.push_back(query);
    }

    /// Returns the complete result of `query`, if it is the next expected read and a batch has it.
    pub(crate) async fn take<N: Node>(
        &mut self,
        calls: &Calls<N>,
        query: &Query,
    ) -> Option<RangeReply> {
        if self.expected.front() != Some(query) {
            return None;
        }
        if self.results.is_empty() {
            self.read_batch(calls).await;
        }

        self.expected.pop_front();
        match self.results.pop_front()? {
            OperationReply::Range(reply) if !is_cut(query, &reply) => Some(reply),
            _ => None,
        }
    }

    async fn read_batch<N: Node>(&mut self, calls: &Calls<N>) {
        let limit = usize::try_from(calls.node().limit(Setting::MaxTxnOps)).unwrap_or(usize::MAX);
        self.max_batch = self.max_batch.min(limit);

        while let count @ MIN_BATCH.. = self.max_batch.min(self.expected.len()) {
            let reads = self.expected.range(..count).cloned().map(Operation::Range);
            let batch = Transaction::new([], reads.collect::<Vec<_>>());

            match calls.write(&Write::Transaction(batch)).await {
                Ok((_, RpcReply::Transaction(reply))) => {
                    self.results = reply.replies.into();
                    return;
                }
                Err(RpcError::LimitExceeded { .. }) => self.max_batch = count / 4,
                // Single reads need no leader, and can use a pinned revision after its compaction.
                _ => self.max_batch = 0,
            }
        }
    }
}

//! [`Activity`]: describes requests, responses, changes and watch events to the sampler of `top`.
//!
//! A request counts on the node that executes it, so one that is redirected or forwarded counts
//! once. The requests of the nodes themselves do not count.

use std::sync::Arc;
use std::time::Duration;

use kv_proto::{
    Command, KeyValue, LogCommand, Operation, OperationReply, Principal, RpcReply, Source,
    Transaction, TransactionReply, Write,
};
use kv_report::activity::{ActivityReport, Client, Counts, Growth, Keys, Row, Sampler};
use kv_store::{Auth, Need, SharedAuth, SizeChange};
use raft_core::Time;

use crate::replica::{Query, RequestId};
use crate::reply::{Replies, Reply, ReplySink};

/// Who has sent a request, or owns a watch.
pub(crate) type Sender = (Principal, Source);

/// The sampled activity of a node. Clones share the sample.
#[derive(Clone, Debug)]
pub struct Activity {
    sampler: Arc<Sampler>,
    auth: SharedAuth,
}

/// Samples the responses on their way to another sink.
#[derive(Debug)]
struct SampledReplies {
    activity: Activity,
    inner: Replies,
}

impl Activity {
    pub fn new(now: Time, auth: SharedAuth) -> Self {
        Self { sampler: Arc::new(Sampler::new(now.since(Time::ZERO))), auth }
    }

    /// Returns a sink that samples the size of the responses, and passes them to `replies`.
    pub fn sample_replies(&self, replies: Replies) -> Replies {
        Arc::new(SampledReplies { activity: self.clone(), inner: replies })
    }

    /// Returns the activity within the time `reach` with the open `watches`, as far as `viewer` may
    /// see them.
    pub fn report(
        &self,
        now: Time,
        reach: Duration,
        watches: ActivityReport,
        viewer: Principal,
    ) -> ActivityReport {
        let mut report = self.sampler.report(now.since(Time::ZERO), reach);
        report.rows.extend(watches.rows);
        report.is_estimate |= watches.is_estimate;
        report.merge_rows();

        restrict(&mut report, &self.auth.get(), viewer);
        report
    }

    /// Begins a period of the sample. Returns when the next one is due.
    pub(crate) fn begin_period(&self, now: Time) -> Time {
        Time::ZERO + self.sampler.begin_period(now.since(Time::ZERO))
    }

    #[inline]
    pub(crate) fn query(&self, nonce: u64, request: &RequestId, query: &Query) {
        self.sampler.offer(nonce, 0, || {
            let keys = match query {
                Query::Range(query) => Some(Keys::range(&query.range.key, &query.range.range_end)),
                Query::Transaction(bytes) => keys_of_write(&Write::decode(bytes).ok()?),
                Query::Lease(..) | Query::Renewal(_) | Query::Denied(_) => None,
                // The polling of the console and of `top` must not become the top client.
                _ => return None,
            };
            self.row(sender(request), keys, Counts { reads: 1.0, ..Counts::default() })
        });
    }

    #[inline]
    pub(crate) fn write(&self, nonce: u64, request: &RequestId, command: &[u8]) {
        self.sampler.offer(nonce, command.len(), || {
            let keys = match LogCommand::decode(command) {
                Ok(LogCommand::Write(write) | LogCommand::Identified(_, write)) => {
                    keys_of_write(&write)
                }
                _ => None,
            };
            let counts = Counts { writes: 1.0, bytes: float(command.len()), ..Counts::default() };
            self.row(sender(request), keys, counts)
        });
    }

    #[inline]
    pub(crate) fn change(&self, SizeChange { number, key, old_bytes, new_bytes }: SizeChange<'_>) {
        let size = |value: Option<u32>| value.map_or(0, |bytes| key.len() + bytes as usize);
        let old = size(old_bytes);
        let new = size(new_bytes);

        self.sampler.offer(number, old.abs_diff(new), || {
            let keys = i8::from(new_bytes.is_some()) - i8::from(old_bytes.is_some());
            let counts = Counts {
                changes: 1.0,
                grown_keys: Growth::exactly(keys.into()),
                grown_bytes: Growth::exactly(float(new) - float(old)),
                ..Counts::default()
            };
            Some(Row { client: None, keys: Some(Keys::key(key)), counts })
        });
    }

    /// Notes events of this size for a watch of a key and a range end.
    #[inline]
    pub(crate) fn events(&self, nonce: u64, owner: Sender, span: (&[u8], &[u8]), bytes: usize) {
        self.sampler.offer(nonce, bytes, || {
            let counts = Counts { bytes: float(bytes), ..Counts::default() };
            self.row(owner, Some(Keys::range(span.0, span.1)), counts)
        });
    }

    /// Describes a watch that stands for `count` of them.
    pub(crate) fn watches(&self, owner: Sender, span: (&[u8], &[u8]), count: usize) -> Option<Row> {
        let counts = Counts { watches: float(count), ..Counts::default() };
        self.row(owner, Some(Keys::range(span.0, span.1)), counts)
    }

    fn response(&self, Reply { request_id, result }: &Reply) {
        let Ok((_, reply)) = result else { return };

        let mut bytes = 0;
        visit_pairs(reply, &mut |pairs| {
            bytes += pairs.iter().map(|it| it.key.len() + it.value.len()).sum::<usize>();
        });
        if bytes == 0 {
            return;
        }

        let nonce = request_id.request ^ request_id.arrived_nanos.rotate_left(32);
        self.sampler.offer(nonce, bytes, || {
            // The request is gone by now, so its keys are inferred from the results.
            let mut keys = None;
            visit_pairs(reply, &mut |pairs| {
                let returned = pairs.iter().map(|pair| Keys::key(&pair.key));
                keys = union(keys.take().into_iter().chain(returned));
            });
            self.row(sender(request_id), keys, Counts { bytes: float(bytes), ..Counts::default() })
        });
    }

    /// Returns `None` for the request of a node, which has no client address, and for the polling
    /// of the console, which has no port.
    fn row(&self, (principal, source): Sender, keys: Option<Keys>, counts: Counts) -> Option<Row> {
        let address = Some(source.address().filter(|it| it.port() != 0)?);
        let user = self.auth.get().name_of(principal).map(str::to_owned);
        Some(Row { client: Some(Client { user, address }), keys, counts })
    }
}

impl ReplySink for SampledReplies {
    fn send(&self, replies: Vec<Reply>) {
        for reply in &replies {
            self.activity.response(reply);
        }
        self.inner.send(replies);
    }
}

/// Limits a report to what `viewer` may see. Root sees everything.
fn restrict(report: &mut ActivityReport, auth: &Auth, viewer: Principal) {
    if auth.authorize(viewer, Need::Root).is_err() {
        let may_read =
            |key: &[u8], end: &[u8]| auth.authorize(viewer, Need::Read(key, end)).is_ok();
        report.restrict(auth.name_of(viewer), may_read);
    }
}

fn sender(request: &RequestId) -> Sender {
    (request.principal, request.source)
}

#[expect(clippy::cast_precision_loss, reason = "sizes and counts are far below 2^52")]
fn float(number: usize) -> f64 {
    number as f64
}

fn union(all: impl Iterator<Item = Keys>) -> Option<Keys> {
    all.reduce(|all, next| all.and(&next))
}

fn keys_of_write(write: &Write<'_>) -> Option<Keys> {
    match write {
        Write::Command(Command::Put(put)) => Some(Keys::key(put.key)),
        Write::Command(Command::Delete(delete)) => Some(Keys::range(delete.key, delete.range_end)),
        Write::Transaction(transaction) => keys_of_transaction(transaction),
        Write::Command(Command::Compact(_)) | Write::Lease(_) | Write::Import(_) => None,
    }
}

/// Leaves out the comparisons, which often concern a lock elsewhere.
fn keys_of_transaction(transaction: &Transaction<'_>) -> Option<Keys> {
    union(transaction.then.iter().chain(&transaction.otherwise).filter_map(|it| match it {
        Operation::Put(put) => Some(Keys::key(put.key)),
        Operation::Delete(delete) => Some(Keys::range(delete.key, delete.range_end)),
        Operation::Range(query) => Some(Keys::range(&query.range.key, &query.range.range_end)),
        Operation::Transaction(nested) => keys_of_transaction(nested),
        _ => None,
    }))
}

fn visit_pairs(reply: &RpcReply, visit: &mut impl FnMut(&[KeyValue])) {
    match reply {
        RpcReply::Put(put) => visit(put.prev.as_slice()),
        RpcReply::Delete(delete) => visit(&delete.prev),
        RpcReply::Range(range) => visit(&range.kvs),
        RpcReply::Transaction(transaction) => visit_results(transaction, visit),
        _ => {}
    }
}

fn visit_results(transaction: &TransactionReply, visit: &mut impl FnMut(&[KeyValue])) {
    for reply in &transaction.replies {
        match reply {
            OperationReply::Put(put) => visit(put.prev.as_slice()),
            OperationReply::Delete(delete) => visit(&delete.prev),
            OperationReply::Range(range) => visit(&range.kvs),
            OperationReply::Transaction(nested) => visit_results(nested, visit),
            _ => {}
        }
    }
}

//! Serves the most frequent calls of gRPC without a task: puts, transactions and reads of one key.
//!
//! A task with its futures takes kilobytes. With a thousand requests in flight, these fall out of
//! the caches while they wait for the node, which costs more than all real work on the request. So
//! a call that needs to wait for nothing else makes its first attempt immediately, and leaves only
//! a callback behind.
//!
//! This file knows only success. After any other result, the ordinary handler starts from the
//! beginning, with the request that its stream still has, and finds its [`FirstAttempt`] made. So
//! retries, redirects and errors have one implementation.
//!
//! JSON requests, calls with a deadline below `MIN_TIMEOUT`, and redirected writes get a task.

use std::sync::Arc;
use std::time::Duration;

use etcd_messages::{PutRequest, RangeRequest, RangeResponse, RequestOpRequest, TxnRequest};
use hyper::body::Bytes;
use kv_http2::StreamHandle;
use kv_node::memory::ResponseMemory;
use kv_proto::{Command, Filters, RangeReply, RpcReply, Write};
use prost::Message;

use crate::calls::{Continuation, FirstAttempt};
use crate::etcd::basics::meters::Metered;
use crate::etcd::basics::paths::{GET, PUT, TXN};
use crate::etcd::encoding::decoding::FEW_ELEMENTS;
use crate::etcd::encoding::grpc::{self, Call, CallLimits};
use crate::etcd::services::kv::{put, query, range_response};
use crate::etcd::services::unary::Unary;
use crate::etcd::services::writes::returns_ranges;
use crate::etcd::state::server::Etcd;
use crate::node::Node;

/// A shorter deadline needs a timer. A longer one is left to the node and to the client.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A call whose first attempt is in flight.
struct Pending<N: Node> {
    etcd: Arc<Etcd<N>>,
    stream: StreamHandle,
    path: &'static str,
    timeout: Option<Duration>,
    request_bytes: usize,
    metered: Metered,
}

impl<N: Node> Etcd<N> {
    /// Begins a call, which then responds by itself. Returns `None` if it needs a task instead:
    /// nothing has happened then.
    pub(crate) fn begin_directly(self: &Arc<Self>, call: &Call) -> Option<()> {
        let path = [GET, PUT, TXN].into_iter().find(|path| *path == call.path.path())?;
        let CallLimits { timeout, needs_leader } = *call.limits.as_ref().ok()?;
        if timeout.is_some_and(|timeout| timeout < MIN_TIMEOUT)
            || (needs_leader && !self.calls.had_leader())
            || self.needs_cluster_id(path)
        {
            return None;
        }

        call.messages.peek_only(|message| {
            let request_bytes = message.len();
            let callback = || {
                let etcd = Arc::clone(self);
                let stream = call.stream().clone();
                let metered = self.meters().start(path);
                Pending { etcd, stream, path, timeout, request_bytes, metered }
            };

            match path {
                GET => {
                    let request = RangeRequest::decode(message).ok()?;
                    let query = query(&request).ok()?;
                    let is_plain = request.range_end.is_empty()
                        && query.filters == Filters::default()
                        && (!request.serializable || self.calls.is_caught_up());
                    if !is_plain {
                        return None;
                    }
                    self.calls.begin_read(query.range, timeout, callback)
                }
                PUT => {
                    let request = PutRequest::decode(message).ok()?;
                    let write = Write::Command(Command::Put(put(&request).ok()?));
                    self.calls.begin_write((&write, request_bytes), timeout, callback)
                }
                _ => {
                    let request = TxnRequest::decode(message).ok().filter(is_short)?;
                    let write = self.txn_write(&request).ok()?;
                    // A transaction that returns ranges needs a task, which pins its revision.
                    if returns_ranges(&write) {
                        return None;
                    }
                    self.calls.begin_write((&write, request_bytes), timeout, callback)
                }
            }
        })
    }
}

impl<N: Node> Continuation for Pending<N> {
    fn is_cancelled(&self) -> bool {
        !self.stream.is_open()
    }

    fn finish(self, mut first: FirstAttempt) {
        let etcd = &self.etcd;
        if etcd.lacks_memory_for(&first.result) {
            return self.start_over(first);
        }

        let (header, message): (_, Bytes) = match first.result {
            Ok((header, RpcReply::Put(reply))) => {
                (header, grpc::encode(&etcd.put_response(&header, reply)))
            }
            Ok((header, RpcReply::Transaction(reply))) => {
                (header, grpc::encode(&etcd.txn_response(&header, reply)))
            }
            Ok((header, RpcReply::Range(reply))) if is_small(&reply, &etcd.shared.memory) => {
                let response =
                    RangeResponse { header: Some(etcd.header(&header)), ..range_response(reply) };
                (header, grpc::encode(&response))
            }
            result => {
                first.result = result;
                return self.start_over(first);
            }
        };

        etcd.calls.conclude(first.write_id, first.leader, &header);
        etcd.meters().received_bytes.inc_by(self.request_bytes as u64);
        let response = Ok(Unary::new(message, &etcd.shared.memory));
        self.stream.respond(etcd.respond(self.path, response, self.metered));
    }
}

impl<N: Node> Pending<N> {
    /// Passes the call to the ordinary handler, together with the result of its first attempt.
    #[cold]
    fn start_over(self, first: FirstAttempt) {
        let Self { etcd, stream, path, timeout, metered, .. } = self;
        let timeout = timeout.map(|timeout| timeout.saturating_sub(first.began.elapsed()));
        // Nothing may reject the call now, because the first attempt may have been applied.
        let call = Call::again(path, CallLimits { timeout, needs_leader: false }, stream.clone());

        let calls = etcd.calls.after(first);
        let etcd = Arc::new(Etcd { calls, ..etcd.for_caller(etcd.calls.caller) });
        stream.respond_later(async move { etcd.serve_metered(call, metered).await });
    }
}

/// A longer transaction needs a task, which waits for the memory of its steps.
fn is_short(TxnRequest { compare, success, failure }: &TxnRequest) -> bool {
    let mut operations = success.iter().chain(failure);
    compare.len() + success.len() + failure.len() <= FEW_ELEMENTS
        && !operations.any(|it| matches!(it.request, Some(RequestOpRequest::RequestTxn(_))))
}

fn is_small(reply: &RangeReply, memory: &ResponseMemory) -> bool {
    !reply.more && reply.kvs.iter().all(|pair| pair.value.len() < memory.small_bytes())
}

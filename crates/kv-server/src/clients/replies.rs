//! [`Replies`]: sends answers from any thread to those that serve clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Instant;

use crossbeam_channel::{Receiver, Sender, unbounded};
use kv_gateway::{Connections, ResponseMemory};
use kv_proto::{Header, RpcError, RpcReply, RpcResponse};
use kv_store::SharedAuth;
use log::warn;
use mio::Waker;

use super::counters::ClientCounters;
use crate::admission::reply_bytes;
use crate::audit::AuditLog;
use crate::cluster::known_timeline::KnownTimeline;
use crate::output::halt::Halt;
use crate::replica::{Request, RequestId};
use crate::watches::Answer;

/// The answer to one request.
#[derive(Clone, Debug)]
pub struct Reply {
    /// The request.
    pub request_id: RequestId,
    /// The result.
    pub result: Result<(Header, RpcReply), RpcError>,
}

impl Reply {
    /// Returns the answer to a request that arrives while the server stops.
    pub(crate) fn shutting_down(request: &Request) -> Self {
        Self { request_id: request.waiter, result: Err(RpcError::ShuttingDown) }
    }

    /// Returns the answer as the protocol has it.
    pub(crate) fn into_response(self) -> RpcResponse {
        RpcResponse::new(self.request_id.request, self.result)
    }
}

/// A sender for answers. Its queue is unbounded, because the number of requests is bounded. The
/// thread that executes reads limits the memory: it checks [`Replies::transit_bytes`].
#[derive(Clone, Debug)]
pub struct Replies {
    threads: Arc<[Mailbox]>,
    /// Takes the answers to its requests.
    http: Connections,
    /// Counts those answers, because they do not pass a thread that serves clients.
    counters: Arc<ClientCounters>,
    /// The size of the answers in the queues, as if they shared no values.
    under_way_bytes: Arc<AtomicUsize>,
    /// Clients learn it ahead of the responses.
    pub(crate) timeline: KnownTimeline,
    /// The users and roles, for admission. They are at least as new as every response.
    pub(crate) auth: SharedAuth,
    pub(crate) audit: AuditLog,
    /// For a thread that cannot respond, because the store has failed.
    pub(crate) halt: Halt,
}

/// The way to one thread.
#[derive(Debug)]
struct Mailbox {
    replies: Sender<Vec<Reply>>,
    /// Answers to watches, each with its connection. The watches limit their size.
    of_watches: Sender<(u64, Answer)>,
    waker: Waker,
    /// The thread was woken and has not read the queue yet, so another system call to wake it is
    /// not needed.
    is_woken: Arc<AtomicBool>,
}

/// Memory that is reserved for answers that are not complete. It counts as under way until this is
/// dropped.
#[derive(Debug)]
pub(crate) struct ReservedBytes {
    bytes: usize,
    under_way_bytes: Arc<AtomicUsize>,
}

impl Drop for ReservedBytes {
    fn drop(&mut self) {
        self.under_way_bytes.fetch_sub(self.bytes, Ordering::Release);
    }
}

/// The receiver of the answers for one thread.
#[derive(Debug)]
pub(super) struct ReplyQueue {
    receiver: Receiver<Vec<Reply>>,
    of_watches: Receiver<(u64, Answer)>,
    under_way_bytes: Arc<AtomicUsize>,
    is_woken: Arc<AtomicBool>,
}

/// Creates a queue for the thread of each waker. `http` takes the answers for its clients.
pub(super) fn queues(
    wakers: Vec<Waker>,
    http: Connections,
    counters: Arc<ClientCounters>,
) -> (Replies, Vec<ReplyQueue>) {
    let under_way_bytes = Arc::new(AtomicUsize::new(0));
    let both_ends = |waker| {
        let ((replies, receiver), (watch_sender, of_watches)) = (unbounded(), unbounded());
        let (under_way_bytes, is_woken) = (Arc::clone(&under_way_bytes), Arc::default());
        let mailbox =
            Mailbox { replies, of_watches: watch_sender, waker, is_woken: Arc::clone(&is_woken) };
        (mailbox, ReplyQueue { receiver, of_watches, under_way_bytes, is_woken })
    };
    let (threads, queues): (Vec<_>, _) = wakers.into_iter().map(both_ends).unzip();
    let replies = Replies {
        threads: threads.into(),
        http,
        counters,
        under_way_bytes,
        timeline: KnownTimeline::default(),
        auth: SharedAuth::default(),
        audit: AuditLog::default(),
        halt: Halt::default(),
    };
    (replies, queues)
}

impl Replies {
    /// Sends answers.
    pub fn send(&self, mut replies: Vec<Reply>) {
        let is_http = |reply: &Reply| reply.request_id.connection == RequestId::GATEWAY;
        if replies.iter().any(is_http) {
            let (now, mut bytes) = (Instant::now(), 0);
            for reply in replies.iter().filter(|reply| is_http(reply)) {
                self.counters.answered(reply, now);
                bytes += reply_bytes(&reply.result);
            }
            let http = replies.extract_if(.., |reply| is_http(reply)).map(Reply::into_response);
            self.http.answer(http, self.reserve(bytes));
        }
        if self.threads.len() == 1 || replies.is_empty() {
            return self.send_to(0, replies);
        }
        let mut batches = vec![Vec::new(); self.threads.len()];
        for reply in replies {
            let RequestId { connection, request, .. } = reply.request_id;
            let number = if connection == RequestId::RENEWALS { request } else { connection };
            batches[self.thread_of(number)].push(reply);
        }
        batches.into_iter().enumerate().for_each(|(thread, batch)| self.send_to(thread, batch));
    }

    fn send_to(&self, thread: usize, replies: Vec<Reply>) {
        self.under_way_bytes.fetch_add(all_bytes(&replies), Ordering::Relaxed);
        // An error means that the thread has ended with the server, and all connections are closed.
        if !replies.is_empty() && self.threads[thread].replies.send(replies).is_ok() {
            self.wake(thread);
        }
    }

    /// Sends an answer to a watch of this connection.
    pub(super) fn send_to_watch(&self, connection: u64, answer: Answer) {
        let thread = self.thread_of(connection);
        if self.threads[thread].of_watches.send((connection, answer)).is_ok() {
            self.wake(thread);
        }
    }

    /// Returns the thread of a connection with this number.
    #[expect(clippy::cast_possible_truncation, reason = "below the number of threads")]
    pub(super) fn thread_of(&self, number: u64) -> usize {
        (number % self.threads.len() as u64) as usize
    }

    pub(super) fn threads(&self) -> usize {
        self.threads.len()
    }

    /// Returns the size of the responses that the thread of their protocol does not have yet.
    pub fn transit_bytes(&self) -> usize {
        self.under_way_bytes.load(Ordering::Acquire)
    }

    /// Returns the memory that large responses count against after their transit.
    pub(crate) fn memory(&self) -> &ResponseMemory {
        self.http.response_memory()
    }

    /// Reserves memory for answers that are being completed.
    pub(crate) fn reserve(&self, bytes: usize) -> ReservedBytes {
        self.under_way_bytes.fetch_add(bytes, Ordering::Relaxed);
        ReservedBytes { bytes, under_way_bytes: Arc::clone(&self.under_way_bytes) }
    }

    pub(super) fn wake(&self, thread: usize) {
        let Mailbox { waker, is_woken, .. } = &self.threads[thread];
        if !is_woken.swap(true, Ordering::AcqRel)
            && let Err(error) = waker.wake()
        {
            warn!("cannot wake a client thread: {error}");
        }
    }

    pub(super) fn wake_all(&self) {
        (0..self.threads()).for_each(|thread| self.wake(thread));
    }
}

impl ReplyQueue {
    /// Returns the next responses. They count as in transit until the reservation is dropped.
    pub(super) fn next_batch(&self) -> Option<(Vec<Reply>, ReservedBytes)> {
        // The flag is cleared before the queue is read, so that later answers wake the thread
        // again. This must be a swap, not a store: it is ordered with the swap in `wake`, so either
        // this call finds the new answer, or its sender finds the flag cleared.
        self.is_woken.swap(false, Ordering::AcqRel);
        let batch = self.receiver.try_recv().ok()?;
        let (bytes, under_way_bytes) = (all_bytes(&batch), Arc::clone(&self.under_way_bytes));
        Some((batch, ReservedBytes { bytes, under_way_bytes }))
    }

    /// Returns the next answer to a watch. Must be called after [`next_batch`](Self::next_batch),
    /// which clears the flag.
    pub(super) fn next_of_watches(&self) -> Option<(u64, Answer)> {
        self.of_watches.try_recv().ok()
    }
}

fn all_bytes(replies: &[Reply]) -> usize {
    replies.iter().map(|reply| reply_bytes(&reply.result)).sum()
}

#[cfg(test)]
mod tests {
    use kv_proto::{BackupPiece, RpcReply};
    use mio::{Poll, Token};

    use super::*;

    #[test]
    fn answers_count_as_under_way_until_they_are_received() {
        let poll = Poll::new().expect("a poll");
        let (replies, queues) = queues(
            vec![Waker::new(poll.registry(), Token(0)).expect("a waker")],
            kv_gateway::connections(1).0,
            Arc::new(ClientCounters::new(std::time::Duration::MAX)),
        );
        let bytes = vec![0; 1 << 20].into();
        let piece = BackupPiece { bytes, is_last: false, done: 0, total: 0 };
        let result = Ok((Header::default(), RpcReply::Backup(piece)));
        let reply = Reply { request_id: RequestId::default(), result };
        let reply_bytes = reply_bytes(&reply.result);
        replies.send(vec![reply; 2]);
        let reserved = replies.reserve(reply_bytes);
        assert_eq!(replies.transit_bytes(), 3 * reply_bytes);
        drop(reserved);
        let received = queues[0].next_batch();
        assert_eq!(replies.transit_bytes(), 2 * reply_bytes);
        drop(received);
        assert_eq!(replies.transit_bytes(), 0);
    }
}

//! [`Mailboxes`]: sends responses from any thread to those that serve clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{self, Wake};
use std::time::Instant;

use crossbeam_channel::{Receiver, Sender, unbounded};
use kv_gateway::Connections;
use kv_node::memory::InTransit;
use kv_node::replica::RequestId;
use kv_node::reply::{Reply, ReplySink, reply_bytes};
use kv_node::watches::WatchUpdate;
use log::warn;
use mio::Waker;

use crate::counters::ClientCounters;

/// Users filter their logs by this name, so it is independent of the module's path.
const LOG_TARGET: &str = "kv_server::clients::mailboxes";

/// Responses that count as in transit until they are dropped.
type Batch = (Vec<Reply>, InTransit);

/// The queues are unbounded, because the number of requests is bounded, and reads wait while too
/// much is in transit.
#[derive(Clone, Debug)]
pub(crate) struct Mailboxes {
    threads: Arc<[Mailbox]>,
    http: Connections,
    /// Counts the responses for the gateway, which do not pass a client thread.
    counters: Arc<ClientCounters>,
}

#[derive(Debug)]
struct Mailbox {
    replies: Sender<Batch>,
    /// Responses to watches, each with its connection. The watches limit their size.
    of_watches: Sender<(u64, WatchUpdate)>,
    /// The connections whose request has got its memory.
    resumed: Sender<usize>,
    waker: Waker,
    /// The thread was woken and has not read the queue yet, so another system call to wake it is
    /// not needed.
    is_woken: Arc<AtomicBool>,
}

/// The receiver of the responses for one thread.
#[derive(Debug)]
pub(crate) struct ReplyQueue {
    receiver: Receiver<Batch>,
    of_watches: Receiver<(u64, WatchUpdate)>,
    resumed: Receiver<usize>,
    is_woken: Arc<AtomicBool>,
}

/// Tells a thread to read one of its connections again.
struct Resume {
    mailboxes: Mailboxes,
    connection: usize,
}

/// Creates a queue for the thread of each waker. `http` takes the responses for its clients.
pub(crate) fn queues(
    wakers: Vec<Waker>,
    http: Connections,
    counters: Arc<ClientCounters>,
) -> (Mailboxes, Vec<ReplyQueue>) {
    let both_ends = |waker| {
        let (replies, receiver) = unbounded();
        let (watch_sender, of_watches) = unbounded();
        let (resume_sender, resumed) = unbounded();
        let is_woken = Arc::default();
        let mailbox = Mailbox {
            replies,
            of_watches: watch_sender,
            resumed: resume_sender,
            waker,
            is_woken: Arc::clone(&is_woken),
        };
        (mailbox, ReplyQueue { receiver, of_watches, resumed, is_woken })
    };

    let (threads, queues): (Vec<_>, _) = wakers.into_iter().map(both_ends).unzip();
    (Mailboxes { threads: threads.into(), http, counters }, queues)
}

impl ReplySink for Mailboxes {
    fn send(&self, mut replies: Vec<Reply>) {
        // The replies to HTTP requests go straight to the gateway.
        let is_http = |reply: &Reply| reply.request_id.connection == RequestId::GATEWAY;
        if replies.iter().any(is_http) {
            let now = Instant::now();
            let mut bytes = 0;
            for reply in replies.iter().filter(|reply| is_http(reply)) {
                self.counters.responded(reply, now);
                bytes += reply_bytes(&reply.result);
            }
            let http = replies.extract_if(.., |reply| is_http(reply)).map(Reply::into_response);
            self.http.respond(http, self.http.response_memory().reserve(bytes));
        }

        if self.threads.len() == 1 || replies.is_empty() {
            return self.send_to(0, replies);
        }

        // A combined renewal has no connection, so its request number identifies the thread.
        let mut batches = vec![Vec::new(); self.threads.len()];
        for reply in replies {
            let RequestId { connection, request, .. } = reply.request_id;
            let number = if connection == RequestId::RENEWALS { request } else { connection };
            batches[self.thread_of(number)].push(reply);
        }
        for (thread, batch) in batches.into_iter().enumerate() {
            self.send_to(thread, batch);
        }
    }
}

impl Mailboxes {
    fn send_to(&self, thread: usize, replies: Vec<Reply>) {
        if replies.is_empty() {
            return;
        }

        let bytes = replies.iter().map(|reply| reply_bytes(&reply.result)).sum();
        let reserved = self.http.response_memory().reserve(bytes);
        // An error means that the thread has ended with the server, and all connections are closed.
        if self.threads[thread].replies.send((replies, reserved)).is_ok() {
            self.wake(thread);
        }
    }

    /// Sends a response to a watch of this connection.
    pub(crate) fn send_to_watch(&self, connection: u64, response: WatchUpdate) {
        let thread = self.thread_of(connection);
        if self.threads[thread].of_watches.send((connection, response)).is_ok() {
            self.wake(thread);
        }
    }

    /// Returns a waker that makes the thread of this connection read it again.
    pub(crate) fn waker_for(&self, connection: usize) -> task::Waker {
        Arc::new(Resume { mailboxes: self.clone(), connection }).into()
    }

    /// Returns the thread of a connection with this number.
    #[expect(clippy::cast_possible_truncation, reason = "below the number of threads")]
    pub(crate) fn thread_of(&self, number: u64) -> usize {
        (number % self.threads.len() as u64) as usize
    }

    pub(crate) fn threads(&self) -> usize {
        self.threads.len()
    }

    pub(crate) fn wake(&self, thread: usize) {
        let Mailbox { waker, is_woken, .. } = &self.threads[thread];
        if !is_woken.swap(true, Ordering::AcqRel)
            && let Err(error) = waker.wake()
        {
            warn!(target: LOG_TARGET, "cannot wake a client thread: {error}");
        }
    }

    pub(crate) fn wake_all(&self) {
        (0..self.threads()).for_each(|thread| self.wake(thread));
    }
}

impl Wake for Resume {
    fn wake(self: Arc<Self>) {
        let thread = self.mailboxes.thread_of(self.connection as u64);
        if self.mailboxes.threads[thread].resumed.send(self.connection).is_ok() {
            self.mailboxes.wake(thread);
        }
    }
}

impl ReplyQueue {
    pub(crate) fn next_batch(&self) -> Option<Batch> {
        // The flag is cleared before the queue is read, so that later responses wake the thread
        // again. This must be a swap, not a store: it is ordered with the swap in `wake`, so either
        // this call finds the new response, or its sender finds the flag cleared.
        self.is_woken.swap(false, Ordering::AcqRel);
        self.receiver.try_recv().ok()
    }

    /// Returns the next response to a watch. Must be called after [`next_batch`](Self::next_batch),
    /// which clears the flag.
    pub(crate) fn next_of_watches(&self) -> Option<(u64, WatchUpdate)> {
        self.of_watches.try_recv().ok()
    }

    /// Returns the connections to read again. Must be called after `next_batch` too.
    pub(crate) fn resumed(&self) -> impl Iterator<Item = usize> {
        self.resumed.try_iter()
    }
}

#[cfg(test)]
mod tests {
    use kv_proto::{BackupPiece, Header, RpcReply};
    use mio::{Poll, Token};

    use super::*;

    #[test]
    fn responses_count_as_in_flight_until_they_are_received() {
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
        let memory = replies.http.response_memory();
        let received = queues[0].next_batch();
        assert_eq!(memory.transit_bytes(), 2 * reply_bytes);
        drop(received);
        assert_eq!(memory.transit_bytes(), 0);
    }
}

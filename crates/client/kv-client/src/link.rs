//! [`Link`]: one connection that carries the calls and watches of many tasks and threads.
//!
//! 1. No method blocks. One thread connects and then receives: it stores each response, and wakes
//!    the future that waits for it. Another thread writes whatever would block the caller.
//! 2. Requests beyond the server's limit wait in a queue. Until a request leaves that queue, it can
//!    be withdrawn and has certainly not been applied. Urgent requests leave it first.
//! 3. Silence is a property of the connection, not of a call. So a long queue at a busy node is not
//!    mistaken for a failure, and a hanging node is noticed even if every call is cancelled early.
//!    The time in which a large request or response is still passing does not count.
//! 4. A link that has been silent is retired, and takes no new calls: a router may have forgotten
//!    it, and the system would need many minutes to notice. Its requests still get their responses.
//!    A caller with little time leaves it earlier, without retiring it for the others.
//! 5. The connection closes when the link is dropped.
//!
//! A link does not retry, choose nodes, or know what a watch is.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, Write};
use std::net::Shutdown;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use std::{fmt, mem, thread};

use event_listener::Event;
use kv_proto::{Rpc, RpcError, RpcReply, RpcRequest, RpcResponse, Welcome};
use wire::transport::Transport;

use crate::answer::Answer;
use crate::attempt::{ATTEMPT_PARTS, Failure};
use crate::background::{locked, sleep, within};
use crate::connection::{ConnectionError, Connector, Receiver, queue_request};
use crate::deadline::Deadline;
use crate::endpoints::{Endpoints, MEMBERS_INTERVAL};
use crate::pin::{AwaitedTimeline, OpenError};

/// The lowest ID for [`Link::send`]. The IDs of calls count up from 1.
pub(crate) const FIRST_STREAM_ID: u64 = 1 << 62;

/// The first request on every connection asks for the members.
const MEMBERS_REQUEST: u64 = 1;

/// No further request leaves the queue while this much waits for the socket.
const MAX_BATCH_BYTES: usize = 64 << 10;

/// The system takes no more bytes while it has this many that it cannot send yet.
#[cfg(any(target_os = "linux", target_os = "android"))]
const MAX_UNSENT_BYTES: u32 = 64 << 10;

/// Up to this many requests in flight, a caller writes its own, which saves a thread switch. Beyond
/// it, the writing thread combines many in one system call.
const MAX_DIRECT_IN_FLIGHT: usize = 4;

/// How long an address counts as unreachable, so that many retrying calls cause few connects.
const UNREACHABLE_FOR: Duration = Duration::from_millis(20);

/// The timeout that the link's own requests carry.
const OWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Receives the responses to the requests of [`Link::send`], on the receiving thread.
pub(crate) trait Listener: fmt::Debug + Send + Sync {
    fn receive(&self, response: RpcResponse);
}

/// How long a caller lets a node be silent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SilenceLimits {
    /// After this time, the caller leaves the link.
    pub(crate) leave: Duration,
    /// After this time, the caller also retires the link for all others.
    pub(crate) retire: Duration,
}

impl SilenceLimits {
    /// Returns limits with which a caller retires a link as soon as it leaves it.
    pub(crate) fn both(limit: Duration) -> Self {
        Self { leave: limit, retire: limit }
    }
}

/// A connection to one node, which may still be opening.
#[derive(Debug)]
pub(crate) struct Link(Arc<Inner>);

/// The part of a link that its threads share.
#[derive(Debug)]
struct Inner {
    address: String,
    connector: Connector,
    /// How long each step of the handshake may take.
    step_timeout: Duration,
    /// The result of the handshake, once it has finished.
    opened: OnceLock<Result<Socket, OpenError>>,
    state: Mutex<LinkState>,
    /// Wakes the writing thread.
    has_output: Condvar,
    /// The link has opened, learned the members, or closed.
    changed: Event,
}

/// The sending half of an open connection.
#[derive(Debug)]
struct Socket {
    stream: AssertUnwindSafe<Arc<dyn Transport>>,
    welcome: Welcome,
    awaited: Option<AwaitedTimeline>,
}

#[derive(Debug)]
struct LinkState {
    last_id: u64,
    /// The calls that are queued, in flight, or waiting for their caller, by request ID.
    calls: HashMap<u64, CallSlot>,
    /// The frames that are not sent yet, in the order in which they will be.
    queue: BTreeMap<(Priority, u64), Vec<u8>>,
    /// The number of calls that have left the queue and have no response, even if cancelled.
    in_flight: usize,
    /// Bytes for the socket.
    out: Vec<u8>,
    writer: Writer,
    listener: Option<Weak<dyn Listener>>,
    /// Since when a response, or the handshake, has been awaited without anything arriving.
    silent_since: Instant,
    /// When the node was asked for a sign of life, if it has given none since.
    probed_at: Option<Instant>,
    members_asked: Instant,
    /// The response to [`MEMBERS_REQUEST`] has not arrived yet.
    awaits_members: bool,
    /// The highest term in any response.
    term: u64,
    is_retired: bool,
    closed: Option<Closed>,
}

/// When and why a connection has closed, or failed to open.
#[derive(Debug)]
struct Closed {
    at: Instant,
    reason: ConnectionError,
}

/// The state of the writing thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Writer {
    Idle,
    Woken,
    /// The thread is in the middle of a batch, so nobody else may write.
    Busy,
}

/// Which requests leave the queue first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// A lease must not expire because its client has many other requests.
    Urgent,
    Normal,
}

/// The slot in which a caller and its response meet.
#[derive(Debug)]
enum CallSlot {
    Waiting(Option<Waker>),
    Responded(Box<RpcResponse>),
    /// Nobody waits for the response.
    Detached,
}

impl Link {
    /// Begins to connect. The link adds the members that it learns of to `endpoints`.
    pub(crate) fn open(
        address: &str,
        connector: &Connector,
        endpoints: &Arc<Mutex<Endpoints>>,
        timeout: Duration,
    ) -> Self {
        let now = Instant::now();
        let state = LinkState {
            last_id: 0,
            calls: HashMap::new(),
            queue: BTreeMap::new(),
            in_flight: 0,
            out: Vec::new(),
            writer: Writer::Idle,
            listener: None,
            silent_since: now,
            probed_at: None,
            members_asked: now,
            awaits_members: true,
            term: 0,
            is_retired: false,
            closed: None,
        };
        let inner = Arc::new(Inner {
            address: address.into(),
            connector: connector.clone(),
            step_timeout: timeout,
            opened: OnceLock::new(),
            state: Mutex::new(state),
            has_output: Condvar::new(),
            changed: Event::new(),
        });

        let endpoints = Arc::clone(endpoints);
        let started = inner.spawn("kv-client read", move |inner| {
            let deadline = Deadline::after(timeout.saturating_mul(ATTEMPT_PARTS));
            if let Some(receiver) = inner.connect(&deadline.with_max_silence(timeout)) {
                inner.close(inner.receive_all(receiver, &endpoints));
            }
        });
        if let Err(error) = started {
            inner.fail_to_open(error.into());
        }

        Self(inner)
    }

    pub(crate) fn address(&self) -> &str {
        &self.0.address
    }

    /// Returns the highest term that the node has reported.
    pub(crate) fn term(&self) -> u64 {
        locked(&self.0.state).term
    }

    /// Returns whether the handshake has succeeded, even if the connection has closed since.
    pub(crate) fn has_opened(&self) -> bool {
        self.0.socket().is_ok()
    }

    /// Returns whether the link has been connecting for longer than `timeout`.
    pub(crate) fn is_overdue(&self, timeout: Duration) -> bool {
        self.0.opened.get().is_none() && locked(&self.0.state).silent_since.elapsed() > timeout
    }

    /// Returns whether a new call to this address should use this link.
    pub(crate) fn is_usable(&self) -> bool {
        let state = locked(&self.0.state);
        match &state.closed {
            Some(Closed {
                at,
                reason: ConnectionError::Unreachable(_) | ConnectionError::Waiting(_),
            }) => at.elapsed() < UNREACHABLE_FOR,
            Some(_) => false,
            None => {
                !state.is_retired
                    && self.0.socket().ok().is_none_or(|socket| socket.check().is_ok())
            }
        }
    }

    /// Lets new calls use another connection.
    pub(crate) fn retire(&self) {
        locked(&self.0.state).is_retired = true;
    }

    /// Waits for the handshake. Fails if the node is silent for too long, which includes its
    /// silence before this call.
    pub(crate) async fn ready(&self, limits: SilenceLimits) -> Result<&Welcome, OpenError> {
        let limit = limits.leave;
        let is_opening = self.0.opened.get().is_none();
        if is_opening && limit >= self.0.step_timeout / 4 * 3 {
            // The handshake has about the same timeout. Rely on that one, which progress resets.
            self.until(|_| self.0.opened.get()).await;
        } else if is_opening {
            let waited = locked(&self.0.state).silent_since.elapsed();
            within(limit.saturating_sub(waited), self.until(|_| self.0.opened.get())).await;
        }

        let socket = match self.0.opened.get() {
            Some(opened) => opened.as_ref().map_err(Clone::clone)?,
            None => return Err(ConnectionError::TimedOut.into()),
        };
        if locked(&self.0.state).has_timed_out(limits) {
            return Err(ConnectionError::TimedOut.into());
        }
        Ok(&socket.welcome)
    }

    /// Waits until the node has responded to the first request for the members.
    pub(crate) async fn members_known(&self) {
        self.until(|state| (!state.awaits_members || state.closed.is_some()).then_some(())).await;
    }

    /// Waits until the connection is closed, and returns the reason.
    pub(crate) async fn closed(&self) -> ConnectionError {
        self.until(|state| state.closed.as_ref().map(|closed| closed.reason.clone())).await
    }

    /// Waits until `check` returns a value. It runs again whenever [`Inner::changed`] is notified.
    async fn until<T>(&self, check: impl Fn(&LinkState) -> Option<T>) -> T {
        loop {
            // Listens first, so that a change right after the check is not missed.
            let changed = self.0.changed.listen();
            if let Some(found) = check(&locked(&self.0.state)) {
                return found;
            }
            changed.await;
        }
    }

    /// Waits until the node has owed a response for too long without sending anything. Returns
    /// false if the deadline passes first.
    ///
    /// After half of that time, the node is asked for its status. If it responds, it is merely
    /// slow, and the others probably are too; or it is partitioned, and will return an error.
    pub(crate) async fn silence(&self, limits: SilenceLimits, deadline: &Deadline) -> bool {
        let limit = limits.leave;
        let half = limit / 2;
        while let Some(left) = deadline.remaining() {
            let pause = {
                let mut state = locked(&self.0.state);
                // A node that owes no response is not silent.
                let silent = if state.in_flight > 0 { state.silent_since } else { Instant::now() };

                if state.probed_at.is_none() && silent.elapsed() >= half {
                    state.probed_at = Some(Instant::now());
                    self.0.ask_for_members(&mut state);
                    self.0.flush(&mut state);
                }

                if state.has_timed_out(limits) {
                    return true;
                }
                state.time_left(limit).unwrap_or_else(|| half.saturating_sub(silent.elapsed()))
            };
            sleep(pause.min(left)).await;
        }
        false
    }

    /// Asks for the members, which also gives a quiet node something to respond to.
    pub(crate) fn ping(&self) {
        let mut state = locked(&self.0.state);
        self.0.ask_for_members(&mut state);
        self.0.flush(&mut state);
    }

    /// Queues a request on a link that is [ready](Self::ready).
    pub(crate) fn request(
        &self,
        call: Rpc<'_>,
        deadline: &Deadline,
        priority: Priority,
    ) -> Result<Response<'_>, Failure> {
        let mut state = locked(&self.0.state);
        if let Some(closed) = &state.closed {
            return Err(Failure::NotSent(closed.reason.clone()));
        }

        if state.members_asked.elapsed() >= MEMBERS_INTERVAL {
            self.0.ask_for_members(&mut state);
        }

        let queued = self.0.queue(&mut state, call, deadline, priority, CallSlot::Waiting(None));
        self.0.flush(&mut state);
        Ok(Response { link: &self.0, id: queued?, priority })
    }

    /// Sets the receiver of the responses to [`send`](Self::send).
    pub(crate) fn listen(&self, listener: Weak<dyn Listener>) {
        locked(&self.0.state).listener = Some(listener);
    }

    /// Sends a request that has any number of responses, and that the server does not count as in
    /// flight. Fails only if the request is too large: a lost connection shows in `closed`.
    pub(crate) fn send(&self, id: u64, call: Rpc<'_>) -> Result<(), ConnectionError> {
        self.0.socket()?;
        let mut state = locked(&self.0.state);

        if state.closed.is_none() {
            let request =
                RpcRequest::new(id, Deadline::after(OWN_TIMEOUT).remaining_millis(), call);
            queue_request(&request, &mut state.out)?;
            self.0.wake_writer(&mut state);
        }
        Ok(())
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.0.close(ConnectionError::Lost("the client closed the connection".into()));
    }
}

impl Socket {
    /// Fails if the node has turned out not to belong to the client's cluster.
    fn check(&self) -> Result<(), ConnectionError> {
        self.awaited.as_ref().map_or(Ok(()), AwaitedTimeline::check)
    }
}

impl Inner {
    fn spawn(
        self: &Arc<Self>,
        name: &str,
        work: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) -> Result<(), ConnectionError> {
        let inner = Arc::clone(self);
        match thread::Builder::new().name(name.into()).spawn(move || work(&inner)) {
            Ok(_) => Ok(()),
            Err(error) => Err(ConnectionError::Lost(format!("cannot start a thread: {error}"))),
        }
    }

    /// Returns the socket, if the handshake has succeeded.
    fn socket(&self) -> Result<&Socket, ConnectionError> {
        match self.opened.get() {
            Some(Ok(socket)) => Ok(socket),
            Some(Err(_)) | None => Err(ConnectionError::TimedOut),
        }
    }

    /// Opens the connection, and returns its receiving half.
    fn connect(self: &Arc<Self>, deadline: &Deadline) -> Option<Receiver> {
        let opened = self
            .connector
            .open_pinned(&self.address, deadline)
            .and_then(|mut connection| Ok((connection.take_receiver()?, connection)));
        let (receiver, connection) = match opened {
            Ok(halves) => halves,
            Err(error) => {
                self.fail_to_open(error);
                return None;
            }
        };

        // Without a limit the kernel buffers megabytes, and `write` cannot measure the transfer.

        #[cfg(any(target_os = "linux", target_os = "android"))]
        let _ = socket2::SockRef::from(&connection).set_tcp_notsent_lowat(MAX_UNSENT_BYTES);
        let socket = Socket {
            stream: AssertUnwindSafe(connection.stream()),
            welcome: connection.welcome().clone(),
            awaited: receiver.awaited.clone(),
        };

        let mut state = locked(&self.state);
        // The link may have been dropped meanwhile. Otherwise `close` will find the socket.
        if state.closed.is_some() {
            return None;
        }
        self.opened.get_or_init(|| Ok(socket));
        self.ask_for_members(&mut state);
        self.flush(&mut state);
        drop(state);
        self.changed.notify(usize::MAX);

        if let Err(error) = self.spawn("kv-client write", |inner| inner.write_all()) {
            self.close(error);
            return None;
        }
        Some(receiver)
    }

    fn fail_to_open(&self, error: OpenError) {
        let reason = error.clone().flatten();

        // Closed first, so that a caller who sees the error does not get this link again.
        locked(&self.state).closed.get_or_insert(Closed { at: Instant::now(), reason });
        self.opened.get_or_init(|| Err(error));
        self.changed.notify(usize::MAX);
    }

    /// Adds a request to the queue, and returns its ID. [`flush`](Self::flush) sends it.
    fn queue(
        &self,
        state: &mut LinkState,
        call: Rpc<'_>,
        deadline: &Deadline,
        priority: Priority,
        slot: CallSlot,
    ) -> Result<u64, ConnectionError> {
        let socket = self.socket()?;
        socket.check()?;

        let id = state.last_id + 1;
        let mut frame = Vec::new();
        let request = RpcRequest::new(id, deadline.remaining_millis(), call);
        queue_request(&request, &mut frame)?;

        state.last_id = id;
        state.queue.insert((priority, id), frame);
        state.calls.insert(id, slot);
        Ok(id)
    }

    /// Queues a request for the members, and renews the client's token with it.
    fn ask_for_members(&self, state: &mut LinkState) {
        state.members_asked = Instant::now();
        let deadline = Deadline::after(OWN_TIMEOUT);

        // The first request follows the login, so the token needs no renewal yet.
        let is_first = state.last_id < MEMBERS_REQUEST;
        let renewal = self.connector.config.renewal().filter(|_| !is_first);
        for call in [Rpc::Status].into_iter().chain(renewal) {
            // If the link is not usable, the next call finds out.
            let _ = self.queue(state, call, &deadline, Priority::Urgent, CallSlot::Detached);
        }
    }

    /// Sends as many queued requests as the server's limit allows, without blocking.
    fn flush(&self, state: &mut LinkState) {
        let Ok(socket) = self.socket() else { return };
        if state.writer == Writer::Busy || state.closed.is_some() {
            return;
        }

        state.dequeue(socket);
        // An error is ignored here, because the writing thread will get it again.
        if !state.out.is_empty()
            && state.in_flight <= MAX_DIRECT_IN_FLIGHT
            && let Ok(count) = socket.stream.send_now(&state.out)
        {
            state.out.drain(..count);
            state.dequeue(socket);
        }

        if state.out.is_empty() {
            // One large value must not occupy its memory for the life of the connection.
            state.out.shrink_to(2 * MAX_BATCH_BYTES);
        } else {
            self.wake_writer(state);
        }
    }

    fn wake_writer(&self, state: &mut LinkState) {
        if state.writer == Writer::Idle {
            state.writer = Writer::Woken;
            self.has_output.notify_one();
        }
    }

    /// Writes whatever is left to the writing thread, until the connection ends.
    fn write_all(&self) {
        let Ok(socket) = self.socket() else { return };
        let mut state = locked(&self.state);
        let mut batch = Vec::new();

        while state.closed.is_none() {
            state.dequeue(socket);
            if state.out.is_empty() {
                state.writer = Writer::Idle;
                state = self.has_output.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            }

            state.writer = Writer::Busy;
            mem::swap(&mut batch, &mut state.out);
            drop(state);

            if self.write(&**socket.stream, &batch).is_err() {
                // The receiving thread closes the link, after the responses that have arrived.
                let _ = socket.stream.socket().shutdown(Shutdown::Both);
                return;
            }

            batch.clear();
            batch.shrink_to(2 * MAX_BATCH_BYTES);
            state = locked(&self.state);
        }
    }

    /// Writes a batch. The node cannot respond to what it has not received, so the time that this
    /// takes is not silence. At a node that hangs, a write either takes no time or never ends.
    fn write(&self, mut stream: &dyn Transport, batch: &[u8]) -> io::Result<()> {
        for piece in batch.chunks(MAX_BATCH_BYTES) {
            let began = Instant::now();
            stream.write_all(piece)?;
            let took = began.elapsed();

            let mut state = locked(&self.state);
            let now = Instant::now();
            state.silent_since = now.min(state.silent_since + took);
            state.probed_at = state.probed_at.map(|at| now.min(at + took));
        }
        Ok(())
    }

    /// Dispatches responses until the connection ends. Returns the reason.
    fn receive_all(&self, mut receiver: Receiver, endpoints: &Mutex<Endpoints>) -> ConnectionError {
        loop {
            let response = match receiver.advance() {
                Ok(Some(RpcResponse::Closing { error })) => return error.into(),
                Ok(Some(response)) => response,
                Ok(None) => {
                    locked(&self.state).end_silence();
                    continue;
                }
                Err(error) => return error,
            };

            match &response {
                RpcResponse::Done { reply: RpcReply::Status(status), .. } => {
                    locked(endpoints).learn_members(status);
                }
                RpcResponse::Done { reply, .. } => self.connector.config.note_renewal(reply),
                _ => {}
            }
            self.dispatch(response);
        }
    }

    /// Passes a response on. Wakers and the listener run without the lock, which they may need.
    fn dispatch(&self, response: RpcResponse) {
        let Some(id) = response.id() else { return };
        let mut state = locked(&self.state);
        state.end_silence();
        if let RpcResponse::Done { header, .. } = &response {
            state.term = state.term.max(header.term);
        }

        if id >= FIRST_STREAM_ID {
            let listener = state.listener.clone();
            drop(state);
            if let Some(listener) = listener.and_then(|weak| weak.upgrade()) {
                listener.receive(response);
            }
            return;
        }

        let waker = match state.calls.get_mut(&id) {
            Some(CallSlot::Waiting(waker)) => {
                let waker = waker.take();
                state.calls.insert(id, CallSlot::Responded(Box::new(response)));
                waker
            }
            Some(CallSlot::Detached) => {
                state.calls.remove(&id);
                None
            }
            // Only a faulty server responds twice, or to an unknown ID.
            Some(CallSlot::Responded(_)) | None => return,
        };

        state.in_flight = state.in_flight.saturating_sub(1);
        state.awaits_members &= id != MEMBERS_REQUEST;
        self.flush(&mut state);
        drop(state);

        if id == MEMBERS_REQUEST {
            self.changed.notify(usize::MAX);
        }
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Ends the connection and both threads, and wakes every caller.
    fn close(&self, reason: ConnectionError) {
        let mut state = locked(&self.state);
        state.closed.get_or_insert(Closed { at: Instant::now(), reason });
        let waiting = state.calls.values_mut().filter_map(|call| match call {
            CallSlot::Waiting(waker) => waker.take(),
            CallSlot::Responded(_) | CallSlot::Detached => None,
        });
        let wakers: Vec<_> = waiting.collect();
        drop(state);

        if let Ok(socket) = self.socket() {
            let _ = socket.stream.socket().shutdown(Shutdown::Both);
        }
        self.has_output.notify_one();
        self.changed.notify(usize::MAX);
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl LinkState {
    /// Returns how much longer a node that was asked for a sign of life may be silent. A caller
    /// with a shorter limit may have asked it early.
    fn time_left(&self, limit: Duration) -> Option<Duration> {
        let for_probe = (limit / 2).saturating_sub(self.probed_at?.elapsed());
        Some(for_probe.max(limit.saturating_sub(self.silent_since.elapsed())))
    }

    /// Returns true if the caller should leave the link, and retires it if that is due.
    fn has_timed_out(&mut self, limits: SilenceLimits) -> bool {
        self.is_retired |= self.time_left(limits.retire) == Some(Duration::ZERO);
        self.time_left(limits.leave) == Some(Duration::ZERO)
    }

    fn end_silence(&mut self) {
        self.silent_since = Instant::now();
        self.probed_at = None;
    }

    /// Moves requests from the queue to the output, up to the server's limit.
    fn dequeue(&mut self, socket: &Socket) {
        let max_in_flight = socket.welcome.limits.max_in_flight.max(1) as usize;

        while self.in_flight < max_in_flight
            && self.out.len() < MAX_BATCH_BYTES
            && let Some((_, frame)) = self.queue.pop_first()
        {
            if self.in_flight == 0 {
                self.silent_since = Instant::now();
            }
            self.in_flight += 1;
            self.out.extend_from_slice(&frame);
        }
    }
}

/// The future response to a request. Dropping it withdraws the request if that is still queued.
#[derive(Debug)]
pub(crate) struct Response<'a> {
    link: &'a Inner,
    id: u64,
    priority: Priority,
}

impl Response<'_> {
    /// Stops waiting, and returns what that means for the request.
    pub(crate) fn time_out(self) -> Failure {
        if self.cancel() {
            return Failure::TimedOut;
        }
        Failure::NoResponse(ConnectionError::TimedOut.to_string())
    }

    /// Withdraws the request, or discards its response. Returns true if it was still queued.
    fn cancel(&self) -> bool {
        let mut state = locked(&self.link.state);
        let was_queued = state.queue.remove(&(self.priority, self.id)).is_some();
        let call = state.calls.remove(&self.id);

        if !was_queued && matches!(call, Some(CallSlot::Waiting(_) | CallSlot::Detached)) {
            // The request counts towards the server's limit until its response arrives.
            state.calls.insert(self.id, CallSlot::Detached);
        }

        // The waker in `call` is dropped without the lock.
        drop(state);
        was_queued
    }
}

impl Future for Response<'_> {
    type Output = Result<Answer<RpcReply>, Failure>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut state = locked(&self.link.state);
        let call = state.calls.remove(&self.id);
        if let Some(CallSlot::Responded(response)) = call {
            let result = response.into_result().map_err(Failure::Rejected);
            return Poll::Ready(result.map(|(header, reply)| Answer { header, reply }));
        }

        let Some(Closed { reason, .. }) = &state.closed else {
            state.calls.insert(self.id, CallSlot::Waiting(Some(context.waker().clone())));
            drop(state);
            return Poll::Pending;
        };

        let failure = if state.queue.contains_key(&(self.priority, self.id)) {
            Failure::NotSent(reason.clone())
        } else if *reason == RpcError::ShuttingDown.into() {
            // A server responds to all requests that it has accepted before it shuts down.
            Failure::Rejected(RpcError::ShuttingDown)
        } else {
            Failure::NoResponse(reason.to_string())
        };
        Poll::Ready(Err(failure))
    }
}

impl Drop for Response<'_> {
    fn drop(&mut self) {
        self.cancel();
    }
}

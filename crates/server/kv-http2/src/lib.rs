//! The server's side of HTTP/2 (RFC 9113).
//!
//! With a general library, HTTP/2 costs a request more than replicating it does, and the memory of
//! stalled streams has no common limit. This server has only what a node needs:
//!
//! * `Session` is the state of one connection, without its socket: bytes in, bytes out. `frame`,
//!   `hpack` and `head` are the formats that it reads and writes.
//! * [`serve`] moves the bytes, and passes each request to the [`Service`], which may start a task
//!   for it. All responses that are ready at the same moment leave in one write.
//! * A task with more content than the output holds writes to the socket itself. If it waited for
//!   another turn, a busy thread would accept writes faster than it sends their events.
//! * [`Memory`] limits the bytes that open streams and unsent responses hold. `inflow` grants a
//!   client only the windows for which the node has memory, and `blockage` keeps that from
//!   stopping a proxy.
//!
//! A connection is closed if it floods the server with stream resets, sends endless headers, or
//! stalls in the handshake. Headers that are merely too large fail only their request. Responses
//! are never compressed.
//!
//! Not here: server push, a client's priorities, `CONNECT`, and the upgrade from HTTP/1.1.
//! Trailers of requests are dropped.
//!
//! This crate is internal: its API may change in any release.

mod blockage;
mod body;
mod check_timer;
mod frame;
mod head;
mod hpack;
mod inflow;
mod memory;
mod pings;
#[cfg(test)]
mod properties;
mod session;
mod socket;
#[cfg(test)]
mod tests;
mod throughput;
#[cfg(test)]
mod upload_properties;
mod wait_limit;

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use http_body_util::BodyExt;
use hyper::body::{Body as _, Bytes};
use hyper::{Method, Response};
use kv_node::request_memory::{Exhausted, Login, SMALL_REQUEST_BYTES, STALL_CHECK_INTERVAL};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{Sleep, sleep, timeout};

use self::check_timer::CheckTimer;
use self::frame::{Code, StreamId, Violation};
use self::hpack::{GRPC_OK, GRPC_TYPE, plain};
use self::pings::Pings;
use self::session::{EXCESS_INTERVAL, EndStream, STOPPING, Session};
use self::throughput::Throughput;

pub use self::body::{Body, Streamed};
pub use self::frame::has_request;
pub use self::head::{Fields, Head};
pub use self::memory::{Exceeded, Memory, StreamKind, WrittenBytes};
pub use self::session::Limits;
pub use self::socket::Socket;
pub use self::wait_limit::WaitLimit;

/// How long a connection still accepts requests that its client sent before it knew of a stop.
pub const GRACE_PERIOD: Duration = Duration::from_millis(250);

/// The maximum number of bytes that are read from a connection before the others have their turn.
const READ_BYTES: usize = 64 << 10;

thread_local! {
    /// All connections of a thread read into this, so thousands of idle ones keep no buffer, and a
    /// busy one allocates none. It also has space for the incomplete frame before the new bytes.
    static INPUT: RefCell<Vec<u8>> =
        RefCell::new(vec![0; frame::HEADER_BYTES + frame::MAX_PAYLOAD_BYTES + READ_BYTES]);
}

/// How long a client may take to fetch the last frames of its connection.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

pub trait Service: Send + Sync + 'static {
    /// Begins to serve a request, and sees to it that its stream gets a response.
    fn begin(self: &Arc<Self>, head: Head, stream: StreamHandle);

    /// Returns the limits that are in force now.
    fn limits(&self) -> Limits;

    fn ping_interval(&self) -> Option<Duration> {
        None
    }
}

/// Serves a connection of which `input` was read already. After `stop`, it accepts only the
/// requests that are in flight, and ends with the last response.
pub async fn serve(
    socket: impl Into<Socket>,
    input: Vec<u8>,
    service: Arc<impl Service>,
    memory: Memory,
    head_timeout: Duration,
    stop: impl Future,
) -> io::Result<()> {
    let socket = Arc::new(Mutex::new(socket.into()));
    let session = Arc::new(SharedSession {
        session: Mutex::new(Session::new(memory, service.limits())),
        socket: Arc::downgrade(&socket),
    });
    let mut connection = Connection {
        socket,
        input: Vec::new(),
        session,
        pings: service.ping_interval().map(Pings::new),
        service,
        head_timeout,
        head_timer: None,
        upload_timer: CheckTimer::new(STALL_CHECK_INTERVAL),
        blockage_timer: CheckTimer::new(blockage::CHECK_INTERVAL),
        excess_timer: CheckTimer::new(EXCESS_INTERVAL),
        throughput: Throughput::new(Instant::now()),
    };

    let streams = OpenStreams(Arc::clone(&connection.session));
    let served = async {
        connection.receive(&input)?;
        drop(input);
        tokio::select! {
            biased;
            ended = poll_fn(|context| connection.poll(context)) => return ended,
            _ = stop => {}
        }

        // Shut down gracefully: requests that the client has sent already may still arrive.
        connection.session.lock().announce_stop();
        let polled = poll_fn(|context| connection.poll(context));
        if let Ok(ended) = timeout(GRACE_PERIOD, polled).await {
            return ended;
        }

        connection.session.lock().go_away(Code::NoError, STOPPING);
        poll_fn(|context| connection.poll(context)).await
    };
    let result = served.await;

    drop(streams);
    // The client may have left, or may never read.
    let _ = timeout(CLOSE_TIMEOUT, Box::pin(connection.close())).await;
    result
}

/// Closes all streams when it is dropped, so that they also end if [`serve`] is cancelled.
struct OpenStreams(Arc<SharedSession>);

impl Drop for OpenStreams {
    fn drop(&mut self) {
        self.0.lock().close_streams();
    }
}

/// A session that its connection shares with the tasks of its requests. All of them run on one
/// thread, so that none waits for the lock.
#[derive(Debug)]
struct SharedSession {
    session: Mutex<Session>,
    /// A request that outlives its connection must not keep the socket open.
    socket: Weak<Mutex<Socket>>,
}

impl SharedSession {
    fn lock(&self) -> MutexGuard<'_, Session> {
        lock(&self.session)
    }

    fn poll_flush(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(socket) = self.socket.upgrade() else { return Poll::Ready(Ok(())) };
        let mut socket = lock(&socket);
        let mut session = self.lock();

        let mut written = 0;
        while !session.output().is_empty() {
            let rest = &session.output()[written..];
            let polled = Pin::new(&mut *socket).poll_write(context, rest);
            if let Poll::Ready(Ok(count @ 1..)) = polled {
                written += count;
                // TLS takes the output in pieces. Removing each piece would move all later ones.
                if count < rest.len() {
                    continue;
                }
            }

            session.on_written(std::mem::take(&mut written));
            match polled? {
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(_) => {}
                Poll::Pending => {
                    session.on_socket_full();
                    return Poll::Pending;
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Connection<S> {
    socket: Arc<Mutex<Socket>>,
    /// The beginning of the next frame.
    input: Vec<u8>,
    session: Arc<SharedSession>,
    pings: Option<Pings>,
    service: Arc<S>,
    head_timeout: Duration,
    /// Runs while the handshake, or the head of this stream, is incomplete.
    head_timer: Option<(StreamId, Pin<Box<Sleep>>)>,
    /// Runs while the connection may hold a part of the budget.
    upload_timer: CheckTimer,
    /// Runs while uploads that wait for memory could block other streams.
    blockage_timer: CheckTimer,
    /// Runs while responses wait beyond the connection's share of memory.
    excess_timer: CheckTimer,
    throughput: Throughput,
}

impl<S: Service> Connection<S> {
    /// Moves bytes in both directions. Is ready when the connection ends.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.session.lock().grant_windows(self.throughput.bytes_per_round());
        let _ = self.session.poll_flush(context)?;
        self.poll_checks(context);

        let mut session = self.session.lock();
        if session.is_finished() {
            return Poll::Ready(Ok(()));
        }
        session.wake_for_output(context.waker());
        let takes_input = session.takes_input();
        drop(session);

        if let Some((_, timer)) = &mut self.head_timer
            && timer.as_mut().poll(context).is_ready()
        {
            let late = Violation(Code::ProtocolError, "handshake or request headers timed out");
            return Poll::Ready(Err(self.fail(late)));
        }

        if takes_input {
            self.poll_pings(context);
            if ready!(self.poll_read(context))? == 0 {
                return Poll::Ready(Ok(()));
            }
            if let Some(pings) = &mut self.pings {
                pings.on_input();
            }

            // Continues after the new requests and the other connections.
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    fn poll_pings(&mut self, context: &mut Context<'_>) {
        if self.pings.as_mut().is_some_and(|pings| pings.poll(context).is_ready()) {
            self.session.lock().ping();
        }
    }

    fn poll_checks(&mut self, context: &mut Context<'_>) {
        let mut session = self.session.lock();
        while session.may_hold_memory() && self.upload_timer.is_due(context) {
            session.drop_stalled_uploads();
            session.check_rest();
        }
        while session.may_be_blocked() && self.blockage_timer.is_due(context) {
            session.check_blockage();
        }
        while session.may_have_excess() && self.excess_timer.is_due(context) {
            session.check_excess();
        }
    }

    /// Reads once, and starts the requests that have arrived. Returns the number of new bytes.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        ready!(lock(&self.socket).poll_read_ready(context))?;
        INPUT.with_borrow_mut(|input| {
            let kept = self.input.len();
            let mut space = ReadBuf::new(&mut input[kept..kept + READ_BYTES]);
            ready!(Pin::new(&mut *lock(&self.socket)).poll_read(context, &mut space))?;
            let count = space.filled().len();

            input[..kept].copy_from_slice(&self.input);
            Poll::Ready(self.receive(&input[..kept + count]).map(|()| count))
        })
    }

    /// Takes the whole frames of the input, and starts the requests in them.
    fn receive(&mut self, input: &[u8]) -> io::Result<()> {
        let mut requests = Vec::new();
        self.session.lock().set_limits(self.service.limits());
        let received = self.session.lock().receive(input, &mut requests);
        let taken = received.map_err(|violation| self.fail(violation))?;
        self.input = input[taken..].to_vec();

        let has_acknowledged = self.session.lock().has_acknowledged_settings();
        self.throughput.on_input(Instant::now(), taken, has_acknowledged);

        for (id, head) in requests {
            let session = Arc::clone(&self.session);
            let wants_body = head.method != Method::HEAD;
            self.service.begin(head, StreamHandle { session, id, wants_body });
        }

        let awaited = self.session.lock().awaited_head();
        if awaited != self.head_timer.as_ref().map(|(id, _)| *id) {
            self.head_timer = awaited.map(|id| (id, Box::pin(sleep(self.head_timeout))));
        }
        Ok(())
    }

    /// Tells the client why its connection ends.
    fn fail(&self, Violation(code, reason): Violation) -> io::Error {
        self.session.lock().go_away(code, reason);
        io::Error::new(io::ErrorKind::InvalidData, reason)
    }

    async fn close(self) -> io::Result<()> {
        poll_fn(|context| self.session.poll_flush(context)).await?;

        let Some(Ok(mut socket)) = Arc::into_inner(self.socket).map(Mutex::into_inner) else {
            return Ok(());
        };
        socket.shutdown().await?;
        // A socket that is closed with unread bytes is reset, and its last frames may be lost.
        tokio::io::copy(&mut socket, &mut tokio::io::sink()).await.map(drop)
    }
}

/// One stream of a connection, through which a service reads the request and responds.
#[derive(Clone, Debug)]
pub struct StreamHandle {
    session: Arc<SharedSession>,
    id: StreamId,
    wants_body: bool,
}

impl StreamHandle {
    /// Sends the response, without a task if it can.
    pub fn respond(&self, response: Response<Body>) {
        if let Body::Message(message) = response.body()
            && response.headers().is_empty()
            && self.session.lock().send_message(self.id, message)
        {
            return;
        }
        self.respond_later(std::future::ready(response));
    }

    /// Starts a task that sends the response. The future is dropped if the client cancels.
    pub fn respond_later(&self, response: impl Future<Output = Response<Body>> + Send + 'static) {
        // In a box, so that a long stream does not keep the memory of its beginning.
        let send = self.clone().send(Box::pin(response));
        self.session.lock().start(self.id, || tokio::spawn(send).abort_handle());
    }

    /// Lets the content of the response overtake that of the connection's other streams.
    pub fn mark_urgent(&self) {
        self.session.lock().mark_urgent(self.id);
    }

    /// Returns whether the stream can still take a response.
    pub fn is_open(&self) -> bool {
        self.session.lock().has_stream(self.id)
    }

    /// Shows `look` the content of the request, if all of it has arrived and has its memory. The
    /// content stays unread.
    pub fn peek_whole<T>(&self, look: impl FnOnce(Bytes) -> Option<T>) -> Option<T> {
        let content = Bytes::from(std::mem::take(self.session.lock().whole_content(self.id)?));
        let seen = look(content.clone());
        if let Some(unread) = self.session.lock().whole_content(self.id) {
            // This copies nothing, because the clone is gone.
            *unread = content.into();
        }
        seen
    }

    async fn send(self, response: impl Future<Output = Response<Body>>) {
        let mut body = {
            let (head, body) = response.await.into_parts();
            let is_message = matches!(body, Body::Message(_));
            let fields = is_message.then_some(GRPC_TYPE).into_iter().chain(plain(&head.headers));
            let is_last = body.is_end_stream() || !self.wants_body;
            let end_stream = if is_last { EndStream::Yes } else { EndStream::No };
            self.session.lock().send_fields(self.id, Some(head.status), fields, end_stream);
            if is_last {
                return;
            }
            body
        };

        if let Body::Message(message) = &mut body {
            self.send_data(std::mem::take(message)).await;
            return self.session.lock().send_fields(self.id, None, [GRPC_OK], EndStream::Yes);
        }

        while let Some(Ok(frame)) = body.frame().await {
            let content = match frame.into_trailers() {
                Ok(it) => {
                    return self.session.lock().send_fields(
                        self.id,
                        None,
                        plain(&it),
                        EndStream::Yes,
                    );
                }
                Err(frame) => frame.into_data().unwrap_or_default(),
            };
            self.send_data(content).await;
        }
        self.session.lock().send_end(self.id);
    }

    /// Returns a future that is ready when all of the content is in the output.
    fn send_data(&self, content: Bytes) -> impl Future<Output = ()> {
        let is_sent = self.session.lock().send_data(self.id, content);
        poll_fn(move |context| {
            if is_sent {
                return Poll::Ready(());
            }

            if self.session.lock().needs_flush() {
                // The output has woken the connection, which handles a full or broken socket.
                let _ = self.session.poll_flush(context);
            }
            self.session.lock().poll_sent(self.id, context)
        })
    }

    /// Returns the next bytes of the request, or `None` after the last ones. Loses nothing if it is
    /// cancelled.
    ///
    /// The caller expects its current message to have `message_bytes`. If the rest of that gets no
    /// memory within `limit`, this fails with [`io::ErrorKind::OutOfMemory`].
    pub fn data(
        &self,
        message_bytes: usize,
        limit: &mut WaitLimit,
    ) -> impl Future<Output = Option<io::Result<Bytes>>> {
        self.within(limit, move |session, id, context| {
            session.poll_data(id, message_bytes, context)
        })
    }

    /// Waits until the request has this much memory. Keeps its place if it is cancelled.
    pub async fn reserve(&self, bytes: usize, limit: &mut WaitLimit) -> Result<(), Exhausted> {
        if bytes <= SMALL_REQUEST_BYTES {
            return Ok(());
        }
        self.within(limit, |session, id, context| session.poll_reserve(id, bytes, context)).await
    }

    /// Runs `poll` until it is ready, and makes it fail if it waits for memory beyond `limit`.
    fn within<T>(
        &self,
        limit: &mut WaitLimit,
        poll: impl Fn(&mut Session, StreamId, &Context<'_>) -> Poll<T>,
    ) -> impl Future<Output = T> {
        poll_fn(move |context| {
            let mut session = self.session.lock();
            let polled = poll(&mut session, self.id, context);
            let is_late = limit.is_exceeded(session.waits_for_memory(self.id), context);
            if polled.is_ready() || !is_late {
                return polled;
            }

            session.drop_content(self.id);
            poll(&mut session, self.id, context)
        })
    }

    /// Reads the rest of the request, and drops it.
    pub async fn discard(&self) -> io::Result<()> {
        // Content that is dropped immediately needs no memory.
        let mut limit = WaitLimit::default();
        while let Some(data) = self.data(0, &mut limit).await {
            self.release(data?.len());
        }
        Ok(())
    }

    /// Returns the announced size of a request that was not read yet.
    pub fn content_length(&self) -> Option<u64> {
        self.session.lock().content_length(self.id)
    }

    /// Returns whether the request's [login](Self::set_login) would change nothing: the request is
    /// complete and small, and its connection has had a login.
    pub fn is_free(&self) -> bool {
        self.session.lock().is_free(self.id)
    }

    /// Chooses the pool of the request's memory, before it is read.
    pub fn set_login(&self, login: Login) {
        self.session.lock().set_login(self.id, login);
    }

    /// Counts bytes that the task has derived from the request, and has [reserved](Self::reserve).
    pub fn hold(&self, bytes: usize) {
        self.session.lock().hold(self.id, bytes);
    }

    /// Notes that this many bytes of the request are not in memory any more. The others count until
    /// the stream ends.
    pub fn release(&self, bytes: usize) {
        self.session.lock().release(self.id, bytes);
    }
}

/// The configuration of property tests. `PROPTEST_CASES` and `PROPTEST_RNG_SEED` override it.
#[cfg(test)]
fn seeded() -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, RngSeed};
    Config { rng_seed: RngSeed::Fixed(1), ..Config::default() }
}

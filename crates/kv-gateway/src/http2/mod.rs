//! The server's side of HTTP/2 (RFC 9113).
//!
//! With a general library, HTTP/2 costs a request more than replicating it does, and the memory of
//! stalled streams has no common limit. This server has only what a node needs:
//!
//! * [`Session`] is the state of one connection, without its socket: bytes in, bytes out. `frame`,
//!   `hpack` and `head` are the formats that it reads and writes.
//! * [`serve`] moves the bytes, and starts one task for each request. The answers of all tasks that
//!   are ready at the same moment leave in one write.
//! * [`Memory`] limits the bytes that requests and unsent answers hold.
//!
//! Not here: server push, priorities, `CONNECT`, and the upgrade from HTTP/1.1. Trailers of
//! requests are dropped.

mod frame;
mod head;
mod hpack;
mod memory;
#[cfg(test)]
mod properties;
mod session;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::{Body as _, Bytes};
use hyper::{Method, Request, Response};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Sleep, sleep, timeout};

use self::frame::{Code, StreamId, Violation};
use self::session::{STOPPING, Session};
use crate::body::Body;
use crate::drain::GRACE_PERIOD;
use crate::socket::Socket;

pub(crate) use self::memory::Memory;
pub(crate) use self::session::{Exceeded, Limits};

/// The most bytes that are read from a connection before the others have their turn.
const READ_BYTES: usize = 64 << 10;

/// How long a client may take to fetch the last frames of its connection.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// Answers requests.
pub(crate) trait Service: Send + Sync + 'static {
    /// Returns the answer. The future is dropped if the client cancels the request.
    fn answer(
        self: Arc<Self>,
        request: Request<StreamHandle>,
    ) -> impl Future<Output = Response<Body>> + Send + 'static;

    /// Returns the limits that are in force now.
    fn limits(&self) -> Limits;
}

/// Serves a connection of which `input` was read already. After `stop`, it accepts only the
/// requests that are in flight, and ends with the last answer.
pub(crate) async fn serve(
    socket: impl Into<Socket>,
    input: Vec<u8>,
    service: Arc<impl Service>,
    memory: Memory,
    head_timeout: Duration,
    stop: impl Future,
) -> io::Result<()> {
    let session = Shared(Arc::new(Mutex::new(Session::new(memory, service.limits()))));
    let mut connection = Connection {
        socket: socket.into(),
        input,
        session,
        service,
        head_timeout,
        head_timer: None,
    };
    let served = async {
        connection.receive()?;
        tokio::select! {
            biased;
            ended = poll_fn(|context| connection.poll(context)) => return ended,
            _ = stop => {}
        }
        connection.session.lock().announce_stop();
        let polled = poll_fn(|context| connection.poll(context));
        if let Ok(ended) = timeout(GRACE_PERIOD, polled).await {
            return ended;
        }
        connection.session.lock().go_away(Code::NoError, STOPPING);
        poll_fn(|context| connection.poll(context)).await
    };
    let result = served.await;
    connection.session.lock().close_streams();
    // The client may have left, or may never read.
    let _ = timeout(CLOSE_TIMEOUT, Box::pin(connection.close())).await;
    result
}

/// A session that its connection shares with the tasks of its requests. All of them run on one
/// thread, so that none waits for the lock.
#[derive(Clone, Debug)]
struct Shared(Arc<Mutex<Session>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Session> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Connection<S> {
    socket: Socket,
    /// The beginning of the next frame.
    input: Vec<u8>,
    session: Shared,
    service: Arc<S>,
    head_timeout: Duration,
    /// Runs while the handshake, or the head of this stream, is incomplete.
    head_timer: Option<(StreamId, Pin<Box<Sleep>>)>,
}

impl<S: Service> Connection<S> {
    /// Moves bytes in both directions. Is ready when the connection ends.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let _ = self.poll_flush(context)?;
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
            if ready!(self.poll_read(context))? == 0 {
                return Poll::Ready(Ok(()));
            }
            self.receive()?;
            // Continues after the new requests and the other connections.
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let read = self.socket.poll_read_ready(context)?;
        let read = if read.is_ready() {
            self.input.reserve(READ_BYTES);
            pin!(self.socket.read_buf(&mut self.input)).poll(context)
        } else {
            Poll::Pending
        };
        if read.is_pending() {
            // Thousands of idle connections must not keep a buffer each.
            self.input.shrink_to_fit();
        }
        read
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut session = self.session.lock();
        while !session.output().is_empty() {
            match Pin::new(&mut self.socket).poll_write(context, session.output())? {
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(count) => session.on_written(count),
                Poll::Pending => {
                    session.on_socket_full();
                    return Poll::Pending;
                }
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Takes the whole frames of the input, and starts the requests in them.
    fn receive(&mut self) -> io::Result<()> {
        let mut requests = Vec::new();
        self.session.lock().set_limits(self.service.limits());
        let received = self.session.lock().receive(&self.input, &mut requests);
        let taken = received.map_err(|violation| self.fail(violation))?;
        self.input = self.input[taken..].to_vec();
        let mut session = self.session.lock();
        for (id, request) in requests {
            session.start(id, || {
                let stream = StreamHandle { session: self.session.clone(), id };
                let wants_body = request.method() != Method::HEAD;
                let request = request.map(|()| stream.clone());
                // In a box, so that a long stream does not keep the memory of its beginning.
                let answer = Box::pin(Arc::clone(&self.service).answer(request));
                tokio::spawn(stream.send(answer, wants_body)).abort_handle()
            });
        }
        let awaited = session.awaited_head();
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

    async fn close(&mut self) -> io::Result<()> {
        poll_fn(|context| self.poll_flush(context)).await?;
        self.socket.shutdown().await?;
        // A socket that is closed with unread bytes is reset, and its last frames may be lost.
        tokio::io::copy(&mut self.socket, &mut tokio::io::sink()).await.map(drop)
    }
}

/// One request with its answer.
#[derive(Clone, Debug)]
pub(crate) struct StreamHandle {
    session: Shared,
    id: StreamId,
}

impl StreamHandle {
    async fn send(self, answer: impl Future<Output = Response<Body>>, wants_body: bool) {
        let mut body = {
            let (head, body) = answer.await.into_parts();
            let is_last = body.is_end_stream() || !wants_body;
            self.session.lock().send_fields(self.id, Some(head.status), &head.headers, is_last);
            if is_last {
                return;
            }
            body
        };
        while let Some(Ok(frame)) = body.frame().await {
            if let Some(trailers) = frame.trailers_ref() {
                return self.session.lock().send_fields(self.id, None, trailers, true);
            }
            let is_sent =
                self.session.lock().send_data(self.id, frame.into_data().unwrap_or_default());
            if !is_sent {
                poll_fn(|context| self.session.lock().poll_sent(self.id, context)).await;
            }
        }
        self.session.lock().send_end(self.id);
    }

    /// Returns the next bytes of the request, or `None` after the last ones.
    pub(crate) fn poll_data(&self, context: &Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        self.session.lock().poll_data(self.id, context)
    }

    /// Counts more memory for the request. Without any, it resets the stream and returns false.
    pub(crate) fn hold(&self, bytes: usize) -> bool {
        self.session.lock().hold(self.id, bytes)
    }

    /// Notes that this many bytes of the request are not in memory any more. The others count until
    /// the stream ends.
    pub(crate) fn release(&self, bytes: usize) {
        self.session.lock().release(self.id, bytes);
    }
}

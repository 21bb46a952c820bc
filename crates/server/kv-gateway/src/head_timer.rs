//! [`HeadTimer`]: limits the time for the head of an HTTP/1 request, but not the time before it.
//!
//! hyper starts its timeout as soon as the previous response is sent, and so closes idle
//! connections. A client that reuses one at that moment cannot know whether its write was applied.
//! With this timer, the timeout starts at the first byte. TCP keepalive finds lost clients.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use tokio::io::{AsyncRead, ReadBuf};

/// The timer of one connection. hyper asks it for one timeout per request.
#[derive(Debug)]
pub(crate) struct HeadTimer {
    /// Bytes were read since the latest timeout was created.
    has_input: Arc<AtomicBool>,
    is_first: AtomicBool,
}

/// A reader that tells its [`HeadTimer`] when bytes arrive.
#[derive(Debug)]
pub(crate) struct Watched<R> {
    reader: R,
    has_input: Arc<AtomicBool>,
}

impl HeadTimer {
    /// Returns the timer for a connection, and the reader to use in place of `reader`.
    pub(crate) fn watching<R>(reader: R) -> (Self, Watched<R>) {
        let has_input = Arc::default();
        let watched = Watched { reader, has_input: Arc::clone(&has_input) };
        (Self { has_input, is_first: AtomicBool::new(true) }, watched)
    }
}

impl Timer for HeadTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        // The first timeout starts immediately: a connection is handed over to the gateway only
        // after its first bytes.
        let is_first = self.is_first.swap(false, Ordering::Relaxed);
        self.has_input.store(is_first, Ordering::Relaxed);
        Box::pin(Timeout { has_input: Arc::clone(&self.has_input), duration, started: None })
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(deadline.saturating_duration_since(Instant::now()))
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Watched<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.reader).poll_read(context, buffer);
        self.has_input.fetch_or(read.is_ready(), Ordering::Relaxed);
        read
    }
}

struct Timeout {
    has_input: Arc<AtomicBool>,
    duration: Duration,
    started: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl Sleep for Timeout {}

impl Future for Timeout {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if !self.has_input.load(Ordering::Relaxed) {
            // No waker is needed: hyper polls this after each read that leaves the head incomplete.
            return Poll::Pending;
        }

        let duration = self.duration;
        let started = self.started.get_or_insert_with(|| Box::pin(tokio::time::sleep(duration)));
        started.as_mut().poll(context)
    }
}

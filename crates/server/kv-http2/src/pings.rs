//! [`Pings`]: the timer for pinging a silent client (RFC 9113, section 6.7).
//!
//! Unlike TCP's keepalive probes, a ping passes through a TCP proxy. So the proxy does not close
//! the connection as idle, and notices when the client's machine is gone.
//!
//! A missing reply closes nothing: a healthy client may be paused, or read only during its calls.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

pub(crate) struct Pings {
    interval: Duration,
    timer: Pin<Box<Sleep>>,
    heard_at: Instant,
    awaits_reply: bool,
}

impl Pings {
    pub(crate) fn new(interval: Duration) -> Self {
        let timer = Box::pin(sleep(interval));
        Self { interval, timer, heard_at: Instant::now(), awaits_reply: false }
    }

    /// Any input counts as a reply, because the acknowledgement may be behind a large request.
    pub(crate) fn on_input(&mut self) {
        self.heard_at = Instant::now();
        self.awaits_reply = false;
    }

    /// Is ready when a ping is due. Must be polled again after input.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        // A client could take a backlog of unread pings for a flood.
        if self.awaits_reply {
            return Poll::Pending;
        }

        loop {
            ready!(self.timer.as_mut().poll(context));

            // A busy connection moves its timer once per interval, instead of at every read.
            let left = self.interval.saturating_sub(self.heard_at.elapsed());
            if left.is_zero() {
                self.awaits_reply = true;
                return Poll::Ready(());
            }
            self.timer.set(sleep(left));
        }
    }
}

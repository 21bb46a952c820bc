//! [`Pings`]: the timer for pinging a silent client (RFC 9113, section 6.7).
//!
//! Unlike TCP's keepalive probes, a ping passes through a TCP proxy. So the proxy does not close
//! the connection as idle, and the node notices a client that has failed behind it.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

/// When silent HTTP/2 clients are pinged.
#[derive(Clone, Copy, Debug)]
pub struct Keepalive {
    /// The silence before a ping.
    pub interval: Duration,
    /// The further silence after which the connection is closed.
    pub timeout: Duration,
}

pub(super) struct Pings {
    keepalive: Keepalive,
    timer: Pin<Box<Sleep>>,
    heard_at: Instant,
    awaits_reply: bool,
}

/// What a client's silence calls for.
pub(super) enum Due {
    Ping,
    Close,
}

impl Pings {
    pub(super) fn new(keepalive: Keepalive) -> Self {
        let timer = Box::pin(sleep(keepalive.interval));
        Self { keepalive, timer, heard_at: Instant::now(), awaits_reply: false }
    }

    /// Any input counts as a reply, because the acknowledgement may be behind a large request.
    pub(super) fn on_input(&mut self) {
        self.heard_at = Instant::now();
        if std::mem::take(&mut self.awaits_reply) {
            self.timer.set(sleep(self.keepalive.interval));
        }
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Due> {
        loop {
            ready!(self.timer.as_mut().poll(context));
            if self.awaits_reply {
                return Poll::Ready(Due::Close);
            }

            // A busy connection moves its timer once per interval, instead of at every read.
            let left = self.keepalive.interval.saturating_sub(self.heard_at.elapsed());
            if left.is_zero() {
                self.awaits_reply = true;
                self.timer.set(sleep(self.keepalive.timeout));
                return Poll::Ready(Due::Ping);
            }
            self.timer.set(sleep(left));
        }
    }
}

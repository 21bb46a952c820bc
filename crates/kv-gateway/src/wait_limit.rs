//! [`WaitLimit`]: how long an HTTP request waits for memory.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use kv_node::request_memory::{Wait, max_wait};
use tokio::time::{Instant, Sleep, sleep, sleep_until};

/// The default allows no wait.
#[derive(Debug, Default)]
pub(crate) struct WaitLimit {
    /// Follows from the client's deadline, if it has sent one.
    ends_at: Option<Instant>,
    /// Otherwise, each wait may take this long. The time of the upload itself does not count.
    server_timeout: Duration,
    timer: Option<Pin<Box<Sleep>>>,
}

impl WaitLimit {
    /// Returns the limit of a request that has just arrived.
    pub(crate) fn new(client_timeout: Option<Duration>, server_timeout: Duration) -> Self {
        let ends_at = client_timeout.map(|timeout| Instant::now() + max_wait(timeout));
        Self { ends_at, server_timeout, timer: None }
    }

    /// Returns whether the request has waited for too long. Must follow each attempt to get memory.
    pub(crate) fn is_exceeded(&mut self, wait: Option<Wait>, context: &mut Context<'_>) -> bool {
        // On a thin link, the wait for a turn replaces the time of a slower, concurrent upload.
        let is_limited = wait.is_some_and(|wait| wait == Wait::Memory || self.ends_at.is_some());
        if !is_limited {
            self.timer = None;
            return false;
        }

        let start = || match self.ends_at {
            Some(at) => Box::pin(sleep_until(at)),
            None => Box::pin(sleep(self.server_timeout)),
        };
        self.timer.get_or_insert_with(start).as_mut().poll(context).is_ready()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use super::*;

    async fn is_exceeded_soon(client_timeout: Option<Duration>, wait: Wait) -> bool {
        let mut limit = WaitLimit::new(client_timeout, Duration::ZERO);
        let mut is_exceeded = false;
        for _ in 0..2 {
            sleep(Duration::from_millis(5)).await;
            is_exceeded = poll_fn(|it| Poll::Ready(limit.is_exceeded(Some(wait), it))).await;
        }
        is_exceeded
    }

    #[tokio::test]
    async fn only_the_clients_deadline_ends_the_wait_for_a_turn() {
        assert!(is_exceeded_soon(None, Wait::Memory).await);
        assert!(is_exceeded_soon(Some(Duration::ZERO), Wait::Turn).await);
        assert!(!is_exceeded_soon(None, Wait::Turn).await);
    }
}

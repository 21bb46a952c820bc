//! [`WaitLimit`]: how long an HTTP request waits for memory.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use kv_node::request_memory::max_wait;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

/// The default allows no wait.
#[derive(Debug, Default)]
pub struct WaitLimit {
    /// Follows from the client's deadline, if it has sent one.
    ends_at: Option<Instant>,
    /// Otherwise, each wait may take this long. The time of the upload itself does not count.
    server_timeout: Duration,
    timer: Option<Pin<Box<Sleep>>>,
}

impl WaitLimit {
    /// Returns the limit of a request that has just arrived.
    pub fn new(client_timeout: Option<Duration>, server_timeout: Duration) -> Self {
        let ends_at = client_timeout.map(|timeout| Instant::now() + max_wait(timeout));
        Self { ends_at, server_timeout, timer: None }
    }

    /// Returns whether the request has waited for too long. Must follow each attempt to get memory.
    pub fn is_exceeded(&mut self, is_waiting: bool, context: &mut Context<'_>) -> bool {
        if !is_waiting {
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

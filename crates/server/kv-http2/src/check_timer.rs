//! [`CheckTimer`]: the timer of a periodic check that most connections never need.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Sleep, sleep};

/// Runs only while it is polled, so an idle connection has no timer.
pub(crate) struct CheckTimer {
    interval: Duration,
    running: Option<Pin<Box<Sleep>>>,
}

impl CheckTimer {
    pub(crate) fn new(interval: Duration) -> Self {
        Self { interval, running: None }
    }

    /// Returns true once for each interval. The next interval begins with the next call.
    pub(crate) fn is_due(&mut self, context: &mut Context<'_>) -> bool {
        let timer = self.running.get_or_insert_with(|| Box::pin(sleep(self.interval)));
        if timer.as_mut().poll(context).is_pending() {
            return false;
        }

        self.running = None;
        // The connection sends the frames of the check in its next turn.
        context.waker().wake_by_ref();
        true
    }
}

//! [`QueuePace`]: how long a write takes after it has left a busy queue.
//!
//! While writes are queued, the window is full. So a write is applied about when another window of
//! bytes has left the queue behind it, whether disks, links or the state machine set the pace.

use std::time::Duration;

use raft_core::Time;

/// Measures *rounds*, in each of which one window of bytes leaves the queue.
#[derive(Debug, Default)]
pub(super) struct QueuePace {
    round_began: Option<Time>,
    released_bytes: u64,
    last_round: Duration,
    previous_round: Duration,
}

impl QueuePace {
    pub(super) fn on_released(&mut self, now: Time, bytes: u64, window_bytes: u64) {
        let began = *self.round_began.get_or_insert(now);
        self.released_bytes = self.released_bytes.saturating_add(bytes);

        if self.released_bytes >= window_bytes {
            self.previous_round = self.last_round;
            self.last_round = now.since(began);
            self.round_began = Some(now);
            self.released_bytes = 0;
        }
    }

    /// Returns the shorter of the last two rounds, so that a single pause does not count.
    pub(super) fn round(&self) -> Duration {
        self.last_round.min(self.previous_round)
    }
}

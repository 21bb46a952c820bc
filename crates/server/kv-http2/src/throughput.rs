//! [`Throughput`]: how much a client sends in one round trip, which sizes its connection's window.
//!
//! The content inside the node cannot tell: most of a distant client's requests are on the wire.

use std::time::{Duration, Instant};

#[derive(Debug)]
pub(crate) struct Throughput {
    /// The time until the client acknowledged the first settings. It includes any delay of either
    /// side, which only makes the window larger than necessary.
    round_trip: Option<Duration>,
    round_began: Instant,
    current_bytes: usize,
    previous_bytes: usize,
}

impl Throughput {
    /// `now` is when the first settings are sent.
    pub(crate) fn new(now: Instant) -> Self {
        Self { round_trip: None, round_began: now, current_bytes: 0, previous_bytes: 0 }
    }

    /// Counts the input of a client that has, or has not yet, acknowledged the settings.
    pub(crate) fn on_input(&mut self, now: Instant, bytes: usize, has_acknowledged: bool) {
        let elapsed = now.duration_since(self.round_began);
        if has_acknowledged && elapsed >= *self.round_trip.get_or_insert(elapsed) {
            self.round_began = now;
            self.previous_bytes = std::mem::take(&mut self.current_bytes);
        }
        self.current_bytes = self.current_bytes.saturating_add(bytes);
    }

    /// Returns the bytes of the busier one of the last two rounds with any input.
    pub(crate) fn bytes_per_round(&self) -> usize {
        self.current_bytes.max(self.previous_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_traffic_fills_a_long_round_trip_and_not_a_short_one() {
        let bytes_per_round = |round_trip_millis: u64| {
            let start = Instant::now();
            let mut throughput = Throughput::new(start);
            for millis in round_trip_millis..1000 {
                throughput.on_input(start + Duration::from_millis(millis), 1000, true);
            }
            throughput.bytes_per_round()
        };
        assert_eq!([1, 300].map(bytes_per_round), [1000, 300_000]);
    }
}

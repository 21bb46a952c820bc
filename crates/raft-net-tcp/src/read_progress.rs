//! [`ReadProgress`]: decides what a reader reports while pings and heartbeats wait behind a large
//! message, or behind many small ones.

use std::time::{Duration, Instant};

/// How many pongs a busy reader sends within the silence timeout, at least.
const PONGS_PER_SILENCE: u32 = 3;

/// An incomplete frame counts as arriving for this fraction of the silence timeout after its latest
/// bytes. On a congested link, TCP delivers nothing while it replaces a lost packet.
const STALLS_PER_SILENCE: u32 = 5;

/// What the reader has found after one read, which may have timed out.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Received {
    pub(crate) ping: bool,
    pub(crate) message: bool,
    pub(crate) partial_frame: bool,
    /// How long no bytes have arrived.
    pub(crate) silence: Duration,
}

#[derive(Debug)]
pub(crate) struct ReadProgress {
    keepalive_interval: Duration,
    last_pong: Instant,
    /// When to report the incomplete frame next, if there is one.
    next_report: Option<Instant>,
}

impl ReadProgress {
    pub(crate) fn new(now: Instant, keepalive_interval: Duration) -> Self {
        Self { keepalive_interval, last_pong: now, next_report: None }
    }

    /// Returns true if the peer needs a pong. Those without a ping are rare, because they distort
    /// the peer's measurement of the round trip.
    pub(crate) fn is_pong_due(
        &mut self,
        now: Instant,
        received: Received,
        silence_timeout: Duration,
    ) -> bool {
        let is_busy = received.silence.is_zero() && (received.message || received.partial_frame);
        let is_overdue = now >= self.last_pong + silence_timeout / PONGS_PER_SILENCE;

        let is_due = received.ping || (is_busy && is_overdue);
        if is_due {
            self.last_pong = now;
        }
        is_due
    }

    /// Returns true if the application must learn that a message is still arriving.
    pub(crate) fn is_report_due(
        &mut self,
        now: Instant,
        received: Received,
        silence_timeout: Duration,
    ) -> bool {
        if received.message || !received.partial_frame {
            self.next_report = None;
        }
        if !received.partial_frame || received.silence > silence_timeout / STALLS_PER_SILENCE {
            return false;
        }

        // On a fast link, the frame is complete before its first report.
        let next_report = self.next_report.get_or_insert(now + self.keepalive_interval);
        let is_due = now >= *next_report;
        if is_due {
            *next_report = now + self.keepalive_interval;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(25);
    const TIMEOUT: Duration = Duration::from_secs(5);

    /// Returns the numbers of pongs and of reports for one read per interval, for five seconds.
    fn count(received_after: impl Fn(Duration) -> Received) -> (u32, u32) {
        let start = Instant::now();
        let mut progress = ReadProgress::new(start, INTERVAL);
        let mut pongs = 0;
        let mut reports = 0;
        for elapsed in (0..200).map(|reads| reads * INTERVAL) {
            let received = received_after(elapsed);
            pongs += u32::from(progress.is_pong_due(start + elapsed, received, TIMEOUT));
            reports += u32::from(progress.is_report_due(start + elapsed, received, TIMEOUT));
        }
        (pongs, reports)
    }

    #[test]
    fn a_frame_is_reported_while_it_grows_and_for_a_second_after_it_has_stalled() {
        let growing = Received { partial_frame: true, ..Received::default() };
        assert_eq!(count(|_| growing), (2, 199));
        assert_eq!(count(|silence| Received { silence, ..growing }), (0, 40));
    }

    #[test]
    fn a_backlog_of_messages_needs_only_pongs_and_keepalives_need_nothing() {
        let backlog = Received { message: true, partial_frame: true, ..Received::default() };
        assert_eq!(count(|_| backlog), (2, 0));
        assert_eq!(count(|_| Received::default()), (0, 0));
    }
}

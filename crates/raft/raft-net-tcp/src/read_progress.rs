//! [`ReadProgress`]: decides what a reader reports while pings and heartbeats wait behind a large
//! message, or behind many small ones.

use std::time::{Duration, Instant};

/// How many pongs a busy reader sends within the silence timeout, at least.
const PONGS_PER_SILENCE: u32 = 3;

/// An incomplete frame counts as arriving for this fraction of the silence timeout after its latest
/// bytes. On a congested link, TCP delivers nothing while it replaces a lost packet.
const STALLS_PER_SILENCE: u32 = 5;

/// The allowed stall grows by this multiple of the time for which the frame has been arriving. So
/// only a link that has proven to be slow can delay a failover by much.
const STALL_GROWTH: u32 = 4;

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
    /// When the incomplete frame began, if there is one.
    frame_start: Option<Instant>,
    last_report: Instant,
}

impl ReadProgress {
    pub(crate) fn new(now: Instant, keepalive_interval: Duration) -> Self {
        Self { keepalive_interval, last_pong: now, frame_start: None, last_report: now }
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
            self.frame_start = None;
        }
        if !received.partial_frame {
            return false;
        }

        let frame_start = *self.frame_start.get_or_insert(now);
        let arrived_for = (now - frame_start).saturating_sub(received.silence);
        if received.silence > silence_timeout / STALLS_PER_SILENCE + arrived_for * STALL_GROWTH {
            return false;
        }

        // On a fast link, the frame is complete before its first report.
        let is_due = now >= self.last_report.max(frame_start) + self.keepalive_interval;
        if is_due {
            self.last_report = now;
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
    fn a_frame_is_reported_while_it_grows_and_may_stall_for_longer_the_slower_it_is() {
        let growing = Received { partial_frame: true, ..Received::default() };
        assert_eq!(count(|_| growing), (2, 199));
        assert_eq!(count(|silence| Received { silence, ..growing }), (0, 40));

        let stalls_later = |elapsed: Duration| Received {
            silence: elapsed.saturating_sub(20 * INTERVAL),
            ..growing
        };
        assert_eq!(count(stalls_later), (0, 20 + 40 + 80));
    }

    #[test]
    fn a_backlog_of_messages_needs_only_pongs_and_keepalives_need_nothing() {
        let backlog = Received { message: true, partial_frame: true, ..Received::default() };
        assert_eq!(count(|_| backlog), (2, 0));
        assert_eq!(count(|_| Received::default()), (0, 0));
    }
}

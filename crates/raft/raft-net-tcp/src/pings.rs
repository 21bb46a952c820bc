//! Detects a dead peer by its missing replies to pings, and measures the round trip.
//!
//! Both count in keepalive intervals rather than in time, so that a pause of this process
//! is not mistaken for the silence of the peer. Only one ping is in flight at a time, so that each
//! reply belongs to a known ping.
//!
//! A distant peer replies late and is not dead: the allowed silence grows with the distance. It
//! also doubles whenever it was exceeded, until the peer responds steadily again.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::config::{MAX_WAIT, Timing};

/// How many replies are combined into one measurement of the round trip. The fastest one counts:
/// slow replies result from busy processes and lost packets rather than from the distance.
const REPLIES_PER_MEASUREMENT: u32 = 8;

/// How many round trips longer a distant peer may be silent: TCP needs that long to notice a lost
/// packet and send it again.
const ROUND_TRIPS_OF_SILENCE: u32 = 2;

/// How many pings a responsive peer gets within the silence timeout. With a ping in every interval,
/// pings would be most of the traffic of an idle cluster.
const PINGS_PER_SILENCE: u32 = 10;

/// How often the limits are doubled, at most.
const MAX_DOUBLINGS: u32 = 3;

/// How slowly a peer responds. It outlives a connection.
#[derive(Debug, Default)]
pub(crate) struct Distance {
    /// The round trip: how many intervals a reply takes beyond the first one.
    intervals: AtomicU32,
    /// How often the limits have been doubled: see [`back_off`](Self::back_off).
    doublings: AtomicU32,
}

impl Distance {
    /// Uses the duration of the handshake as an estimate, until there are replies to pings.
    pub(crate) fn estimate(&self, handshake_took: Duration, timing: &Timing) {
        let intervals = handshake_took.as_nanos() / timing.keepalive_interval.as_nanos().max(1);
        self.intervals.store(u32::try_from(intervals).unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    /// Returns how long the peer may be silent before its connection is closed.
    pub(crate) fn silence_timeout(&self, timing: &Timing) -> Duration {
        self.extend(timing.silence_timeout, timing)
    }

    /// Returns how long the peer's host may take to respond to [`Due::CheckHost`].
    pub(crate) fn host_timeout(&self, timing: &Timing) -> Duration {
        self.extend(timing.connect_timeout / 2, timing)
    }

    /// Doubles the limits, because the peer has exceeded one and may only be slow.
    pub(crate) fn back_off(&self) {
        let doublings = self.doublings.load(Ordering::Relaxed) + 1;
        self.doublings.store(doublings.min(MAX_DOUBLINGS), Ordering::Relaxed);
    }

    fn extend(&self, limit: Duration, timing: &Timing) -> Duration {
        let intervals = self.intervals.load(Ordering::Relaxed);
        let round_trip = timing.keepalive_interval.saturating_mul(intervals);
        let factor = 1 << self.doublings.load(Ordering::Relaxed);
        (limit * factor + round_trip * ROUND_TRIPS_OF_SILENCE).min(MAX_WAIT)
    }
}

/// The pings on one connection.
#[derive(Debug, Default)]
pub(crate) struct Pings {
    /// The time between two pings once the round trip is measured.
    period: Duration,
    /// What is left of the period since the last ping.
    until_ping: Duration,
    is_measured: bool,
    /// Intervals since the ping in flight; 0 if there is none.
    waited: u32,
    /// How many of the latest of these intervals had no bytes from the peer on any connection.
    quiet: u32,
    has_checked_host: bool,
    /// The number of replies in the current measurement of the round trip.
    replies: u32,
    /// The fewest intervals that one of these replies took.
    fastest: Option<u32>,
}

/// What to do at the end of an interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    /// Send nothing: the peer has replied, and the next ping is not due yet.
    Nothing,
    /// Send a ping.
    Ping,
    /// Send an empty frame: a ping is still in flight.
    Keepalive,
    /// Check that the peer's host is reachable: nothing has come from there for a while.
    CheckHost,
    /// Close the connection: the peer was silent for too long.
    End,
}

impl Pings {
    /// Derives the ping period from the shorter silence timeout. A peer without discovery
    /// announces none, and gets a ping in every interval.
    pub(crate) fn new(timing: &Timing, peer_silence_timeout: Option<Duration>) -> Self {
        let silence_timeout = peer_silence_timeout.unwrap_or_default().min(timing.silence_timeout);
        Self { period: silence_timeout / PINGS_PER_SILENCE, ..Self::default() }
    }

    /// Records the reply to the ping in flight. Returns a new measurement of the round trip, in
    /// intervals, rounded up, if it is complete.
    pub(crate) fn note_pong(&mut self, distance: &Distance) -> Option<u32> {
        self.note_traffic();
        let took = std::mem::take(&mut self.waited);
        let fastest = self.fastest.map_or(took, |fastest| fastest.min(took));
        self.replies += 1;
        if self.replies < REPLIES_PER_MEASUREMENT {
            self.fastest = Some(fastest);
            return None;
        }

        self.replies = 0;
        self.fastest = None;
        self.is_measured = true;
        distance.doublings.store(0, Ordering::Relaxed);
        distance.intervals.store(fastest.saturating_sub(1), Ordering::Relaxed);
        Some(fastest)
    }

    /// Records that bytes have come from the peer. That shows nothing about this connection, which
    /// a firewall may have dropped, but the host is reachable.
    pub(crate) fn note_traffic(&mut self) {
        self.quiet = 0;
        self.has_checked_host = false;
    }

    /// Ends an interval, and returns what to do now.
    pub(crate) fn next(&mut self, distance: &Distance, timing: &Timing) -> Due {
        let interval = timing.keepalive_interval;
        self.until_ping = self.until_ping.saturating_sub(interval);
        if self.is_measured && self.waited == 0 && !self.until_ping.is_zero() {
            return Due::Nothing;
        }

        if interval * self.waited >= distance.silence_timeout(timing) {
            return Due::End;
        }
        if !self.has_checked_host && interval * self.quiet > distance.host_timeout(timing) / 2 {
            self.has_checked_host = true;
            return Due::CheckHost;
        }

        self.waited += 1;
        self.quiet += 1;
        if self.waited > 1 {
            return Due::Keepalive;
        }

        self.until_ping = self.period;
        Due::Ping
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a connection whose peer replies after `takes` intervals, `replies` times. Returns
    /// what was due in each interval, and the last measurement.
    fn talk(distance: &Distance, takes: u32, replies: u32) -> (Vec<Due>, Option<u32>) {
        let timing = Timing::for_heartbeat(Duration::from_millis(50));
        let mut pings = Pings::default();
        let mut dues = Vec::new();
        let mut measurement = None;
        for _ in 0..replies {
            for _ in 0..takes {
                dues.push(pings.next(distance, &timing));
            }
            measurement = pings.note_pong(distance).or(measurement);
        }
        (dues, measurement)
    }

    #[test]
    fn a_silent_peer_has_its_host_checked_once_and_is_given_up_after_five_seconds() {
        let (dues, _) = talk(&Distance::default(), 202, 1);
        let steps = dues.into_iter().enumerate().filter(|(_, due)| *due != Due::Keepalive);
        assert_eq!(
            steps.collect::<Vec<_>>(),
            [(0, Due::Ping), (21, Due::CheckHost), (201, Due::End)]
        );
    }

    #[test]
    fn the_limit_doubles_up_to_a_cap_until_the_peer_responds_steadily() {
        let timing = Timing::for_heartbeat(Duration::from_millis(50));
        let distance = Distance::default();
        for seconds in [10, 20, 40, 40] {
            distance.back_off();
            talk(&distance, 1, 1);
            assert_eq!(distance.silence_timeout(&timing), Duration::from_secs(seconds));
        }

        talk(&distance, 1, REPLIES_PER_MEASUREMENT);
        assert_eq!(distance.silence_timeout(&timing), timing.silence_timeout);
    }

    #[test]
    fn a_peer_far_away_that_answers_is_kept() {
        let timing = Timing::for_heartbeat(Duration::from_millis(50));
        let distance = Distance::default();
        distance.estimate(Duration::from_millis(160), &timing);
        assert_eq!(distance.silence_timeout(&timing), Duration::from_millis(5000 + 2 * 150));
        let (dues, measurement) = talk(&distance, 7, REPLIES_PER_MEASUREMENT);
        assert!(!dues.contains(&Due::End), "{dues:?}");
        assert_eq!(measurement, Some(7));
        let (dues, _) = talk(&distance, 300, 1);
        assert_eq!(dues.iter().position(|due| *due == Due::End), Some(201 + 2 * 6));
    }

    /// Returns how many pings a prompt peer gets in this many intervals.
    fn count_pings(pings: &mut Pings, timing: &Timing, intervals: u32) -> u32 {
        let distance = Distance::default();
        let mut count = 0;
        for _ in 0..intervals {
            match pings.next(&distance, timing) {
                Due::Ping => {
                    count += 1;
                    pings.note_pong(&distance);
                }
                due => assert_eq!(due, Due::Nothing),
            }
        }
        count
    }

    #[test]
    fn pings_slow_down_as_far_as_both_silence_timeouts_allow() {
        let timing = Timing::for_heartbeat(Duration::from_millis(50));
        for (peer_seconds, expected) in [(None, 200), (Some(1), 50), (Some(5), 10), (Some(60), 10)]
        {
            let mut pings = Pings::new(&timing, peer_seconds.map(Duration::from_secs));
            assert_eq!(
                count_pings(&mut pings, &timing, REPLIES_PER_MEASUREMENT),
                REPLIES_PER_MEASUREMENT
            );
            assert_eq!(count_pings(&mut pings, &timing, 200), expected, "{peer_seconds:?}");
        }
    }

    #[test]
    fn a_peer_that_falls_silent_between_pings_is_noticed_within_one_more_period() {
        let timing = Timing::for_heartbeat(Duration::from_millis(50));
        let mut pings = Pings::new(&timing, Some(timing.silence_timeout));
        count_pings(&mut pings, &timing, REPLIES_PER_MEASUREMENT);

        let dues = (0..=220).map(|at| (at, pings.next(&Distance::default(), &timing)));
        let steps = dues.filter(|(_, due)| !matches!(due, Due::Nothing | Due::Keepalive));
        assert_eq!(
            steps.collect::<Vec<_>>(),
            [(19, Due::Ping), (40, Due::CheckHost), (220, Due::End)]
        );
    }

    #[test]
    fn the_fastest_answer_counts() {
        let distance = Distance::default();
        let mut pings = Pings::default();
        let timing = Timing::for_heartbeat(Duration::from_millis(50));
        let mut measurements = Vec::new();
        for reply in 0..REPLIES_PER_MEASUREMENT {
            for _ in 0..=reply % 3 {
                pings.next(&distance, &timing);
            }
            measurements.extend(pings.note_pong(&distance));
        }
        assert_eq!(measurements, [1]);
        assert_eq!(distance.silence_timeout(&timing), timing.silence_timeout);
    }
}

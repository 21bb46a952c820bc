//! Schedules the requests of a run.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::interrupt;

const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// The measured part of a run: a number of requests, or a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunLength {
    Total(u64),
    For(Duration),
}

/// The schedule of a run, shared by all of its threads.
#[derive(Debug)]
pub(crate) struct Schedule {
    /// Time of the first request.
    start: Instant,
    /// Requests that are due earlier belong to the warm-up and are not measured.
    measured_from: Instant,
    length: RunLength,
    /// Requests per second, or `None` in a closed loop.
    rate: Option<u32>,
    /// Number of requests taken so far. In an open loop it includes the warm-up.
    taken: AtomicU64,
}

/// What the schedule tells a thread that can send a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextRequest {
    /// Send one now. It was due at this time.
    Due(Instant),
    /// The next request is due at this time.
    At(Instant),
    Over,
}

impl Schedule {
    /// Creates a schedule that begins at `start`.
    pub(crate) fn new(
        start: Instant,
        warm_up: Duration,
        length: RunLength,
        rate: Option<u32>,
    ) -> Self {
        Self { start, measured_from: start + warm_up, length, rate, taken: AtomicU64::new(0) }
    }

    pub(crate) fn measured_from(&self) -> Instant {
        self.measured_from
    }

    /// Takes the next request if it is due.
    pub(crate) fn take(&self, now: Instant) -> NextRequest {
        if interrupt::is_pending() {
            return NextRequest::Over;
        }

        match self.rate {
            None => self.take_closed(now),
            Some(rate) => self.take_open(now, rate),
        }
    }

    pub(crate) fn is_over(&self, now: Instant) -> bool {
        if interrupt::is_pending() {
            return true;
        }

        let taken = self.taken.load(Ordering::Relaxed);
        match (self.rate, self.length) {
            (Some(rate), _) => self.is_past_the_end(taken, self.due(taken, rate), rate),
            (None, RunLength::Total(total)) => now >= self.measured_from && taken >= total,
            (None, RunLength::For(duration)) => now >= self.measured_from + duration,
        }
    }

    /// Returns the minimum duration of a run that was not interrupted.
    pub(crate) fn duration(&self) -> Duration {
        match self.length {
            RunLength::Total(_) => Duration::ZERO,
            RunLength::For(duration) => duration,
        }
    }

    /// Returns how many requests of the total were never taken, or 0 if the user interrupted the
    /// run.
    pub(crate) fn remaining(&self) -> u64 {
        let RunLength::Total(total) = self.length else { return 0 };
        if interrupt::is_pending() {
            return 0;
        }

        let all = total + self.rate.map_or(0, |rate| self.warm_up_requests(rate));
        all.saturating_sub(self.taken.load(Ordering::Relaxed))
    }

    fn take_closed(&self, now: Instant) -> NextRequest {
        match self.length {
            _ if now < self.measured_from => NextRequest::Due(now),
            RunLength::For(duration) if now - self.measured_from >= duration => NextRequest::Over,
            RunLength::For(_) => NextRequest::Due(now),
            RunLength::Total(total) => {
                let is_over = self.taken.fetch_add(1, Ordering::Relaxed) >= total;
                if is_over { NextRequest::Over } else { NextRequest::Due(now) }
            }
        }
    }

    fn take_open(&self, now: Instant, rate: u32) -> NextRequest {
        let mut number = self.taken.load(Ordering::Relaxed);
        loop {
            let due = self.due(number, rate);
            if self.is_past_the_end(number, due, rate) {
                return NextRequest::Over;
            }
            if due > now {
                return NextRequest::At(due);
            }

            // Another thread may have taken this request meanwhile.
            match self.taken.compare_exchange_weak(
                number,
                number + 1,
                Ordering::Relaxed,
                Ordering::Relaxed,
            ) {
                Ok(_) => return NextRequest::Due(due),
                Err(other) => number = other,
            }
        }
    }

    fn is_past_the_end(&self, number: u64, due: Instant, rate: u32) -> bool {
        match self.length {
            RunLength::For(duration) => due >= self.measured_from + duration,
            RunLength::Total(total) => number >= total + self.warm_up_requests(rate),
        }
    }

    /// Returns the number of requests that are due during the warm-up.
    fn warm_up_requests(&self, rate: u32) -> u64 {
        let warm_up = (self.measured_from - self.start).as_nanos() * u128::from(rate);
        u64::try_from(warm_up.div_ceil(NANOS_PER_SECOND)).unwrap_or(u64::MAX / 2)
    }

    fn due(&self, number: u64, rate: u32) -> Instant {
        let nanos = u128::from(number) * NANOS_PER_SECOND / u128::from(rate);
        self.start + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(start: Instant, millis: u64) -> Instant {
        start + Duration::from_millis(millis)
    }

    /// Takes everything that is due up to `until`, and also returns what follows.
    fn drain(schedule: &Schedule, until: Instant) -> (Vec<Instant>, NextRequest) {
        let mut due = Vec::new();
        loop {
            match schedule.take(until) {
                NextRequest::Due(at) => due.push(at),
                other => return (due, other),
            }
        }
    }

    #[test]
    fn an_open_loop_is_due_at_fixed_moments_however_late_it_is_asked() {
        let start = Instant::now();
        let schedule = Schedule::new(start, Duration::ZERO, RunLength::Total(4), Some(1_000));

        let (due, then) = drain(&schedule, after(start, 2));
        assert_eq!(due, [start, after(start, 1), after(start, 2)]);
        assert_eq!(then, NextRequest::At(after(start, 3)));
        assert_eq!(drain(&schedule, after(start, 99)), (vec![after(start, 3)], NextRequest::Over));
    }

    #[test]
    fn the_total_counts_what_is_measured_and_not_the_warm_up() {
        let start = Instant::now();
        let warm_up = Duration::from_millis(5);
        let schedule = Schedule::new(start, warm_up, RunLength::Total(10), Some(1_000));

        let (due, then) = drain(&schedule, after(start, 1_000));
        assert_eq!((due.len(), then), (15, NextRequest::Over));
        assert_eq!(due.iter().filter(|at| **at >= schedule.measured_from()).count(), 10);

        let closed = Schedule::new(start, warm_up, RunLength::Total(10), None);
        assert_eq!(closed.take(after(start, 4)), NextRequest::Due(after(start, 4)));
        assert_eq!(drain(&closed, after(start, 5)).0.len(), 10);
        assert!(closed.is_over(after(start, 5)) && schedule.is_over(start));
    }

    #[test]
    fn a_duration_ends_both_kinds_of_loop() {
        let start = Instant::now();
        let second = RunLength::For(Duration::from_secs(1));
        let open = Schedule::new(start, Duration::ZERO, second, Some(100));
        let (due, then) = drain(&open, after(start, 5_000));
        assert_eq!((due.len(), then), (100, NextRequest::Over));

        let closed = Schedule::new(start, Duration::ZERO, second, None);
        assert_eq!(closed.take(after(start, 999)), NextRequest::Due(after(start, 999)));
        assert_eq!(closed.take(after(start, 1_000)), NextRequest::Over);
        assert!(!closed.is_over(after(start, 999)) && closed.is_over(after(start, 1_000)));
    }

    /// No node could serve requests from the middle of the run until after its end. The requests
    /// that became due meanwhile must still be sent.
    #[test]
    fn an_open_loop_is_not_over_before_everything_that_was_due_was_asked() {
        let start = Instant::now();
        let second = RunLength::For(Duration::from_secs(1));
        let schedule = Schedule::new(start, Duration::ZERO, second, Some(100));

        assert_eq!(drain(&schedule, after(start, 500)).0.len(), 51);
        assert!(!schedule.is_over(after(start, 3_000)));
        assert_eq!(drain(&schedule, after(start, 3_000)).0.len(), 49);
        assert!(schedule.is_over(after(start, 3_000)));
    }
}

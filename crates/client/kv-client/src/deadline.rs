//! Deadlines for operations.

use std::time::{Duration, Instant};

/// Longer than any caller waits, and short enough to add to any `Instant` without an overflow.
const LONGEST: Duration = Duration::from_hours(365 * 24);

/// Minimum duration that [`Deadline::part`] leaves for one attempt.
const SHORTEST_PART: Duration = Duration::from_millis(100);

/// The time by which an operation must finish, together with its start time.
#[derive(Clone, Copy, Debug)]
pub struct Deadline {
    began: Instant,
    allowed: Duration,
    /// How long a connection may make no progress.
    max_silence: Duration,
}

impl Deadline {
    /// Creates a deadline `allowed` from now, capped at one year.
    pub fn after(allowed: Duration) -> Self {
        Self { began: Instant::now(), allowed: allowed.min(LONGEST), max_silence: LONGEST }
    }

    /// Returns the same deadline for I/O that also times out after `max_silence` without progress.
    /// A node that hangs is then left early, while a slow one gets all of the time.
    pub(crate) fn with_max_silence(&self, max_silence: Duration) -> Self {
        // A socket rejects a timeout of zero.
        Self { max_silence: max_silence.max(Duration::from_millis(1)), ..*self }
    }

    /// Returns a deadline that is at most `timeout` from now.
    pub(crate) fn at_most(&self, timeout: Duration) -> Self {
        let left = self.remaining().unwrap_or_default();
        Self::after(left.min(timeout)).with_max_silence(self.max_silence)
    }

    /// Returns how long the next step of I/O may block, or `None` after the deadline.
    pub(crate) fn next_wait(&self) -> Option<Duration> {
        self.remaining().map(|left| left.min(self.max_silence))
    }

    /// Returns the remaining time, or `None` after the deadline. Never returns zero.
    pub fn remaining(&self) -> Option<Duration> {
        self.allowed.checked_sub(self.began.elapsed()).filter(|left| !left.is_zero())
    }

    /// Returns the remaining milliseconds, rounded up, for a request's timeout field.
    pub fn remaining_millis(&self) -> u32 {
        let left = self.remaining().unwrap_or_default();
        u32::try_from(left.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX)
    }

    /// Returns a deadline after `1 / parts` of the remaining time, to leave time for a retry. It is
    /// long enough for one attempt, unless the remaining time is not.
    #[must_use]
    pub fn part(&self, parts: u32) -> Self {
        let left = self.remaining().unwrap_or_default();
        let part_of = |whole: Duration| (whole / parts.max(1)).max(SHORTEST_PART).min(whole);

        Self::after(part_of(left)).with_max_silence(part_of(self.max_silence))
    }

    /// Returns the total duration, from start to end.
    pub fn allowed(&self) -> Duration {
        self.allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_beyond_every_clock_is_a_year_away() {
        let deadline = Deadline::after(Duration::MAX);
        assert_eq!(deadline.allowed(), LONGEST);
        assert_eq!(deadline.remaining_millis(), u32::MAX);
    }

    #[test]
    fn a_deadline_that_has_passed_leaves_nothing() {
        let deadline = Deadline::after(Duration::ZERO);
        assert_eq!(deadline.remaining(), None);
        assert_eq!(deadline.remaining_millis(), 0);
        assert_eq!(deadline.part(3).allowed(), Duration::ZERO);
    }

    #[test]
    fn a_part_is_never_too_short_for_an_attempt() {
        assert_eq!(Deadline::after(Duration::from_millis(150)).part(3).allowed(), SHORTEST_PART);
        assert!(Deadline::after(Duration::from_mins(1)).part(3).allowed() > SHORTEST_PART);
    }
}

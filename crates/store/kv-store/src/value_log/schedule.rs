//! [`Schedule`]: when a batch that is not full is committed.
//!
//! A commit is expensive. The log has every change already, so a small batch waits for a minute,
//! unless something depends on its commit. `docs/internals/design/storage.md` lists those cases.

use std::time::{Duration, Instant};

/// The longest time that a change waits for its commit.
const LONG_DELAY: Duration = Duration::from_mins(1);

/// The delay if something depends on the commit. A shorter one would cost more syncs, which delay
/// those of the log on the same disk.
const SHORT_DELAY: Duration = Duration::from_millis(500);

/// This much garbage is worth a commit, without which its disk space is not freed. Smaller amounts
/// are not, because a leader may compact every second.
const GARBAGE_BYTES: u64 = 1 << 20;

/// This much log is worth an immediate commit, without which it is not compacted. During the short
/// delay, a fast client can fill a small disk with entries that store nothing. Entries that store
/// their values fill a batch earlier.
const LOG_BYTES: u64 = 8 << 20;

#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// When the waiting changes are committed at the latest, once the writer has seen them.
    due_at: Option<Instant>,
    is_requested: bool,
    garbage_bytes: u64,
    log_bytes: u64,
    /// Near a full disk, every commit may free space, or reveal that there is none.
    pub(super) is_space_low: bool,
}

impl Schedule {
    /// Gives the waiting changes the short delay.
    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    /// As [`request`](Self::request), for changes whose entries take `bytes` in the log.
    pub(super) fn add_log(&mut self, bytes: u64) {
        self.request();
        self.log_bytes += bytes;
    }

    pub(super) fn add_garbage(&mut self, bytes: u64) {
        self.garbage_bytes += bytes;
    }

    /// Returns whether the short delay applies.
    pub(super) fn is_soon(&self) -> bool {
        self.is_requested || self.is_space_low || self.garbage_bytes >= GARBAGE_BYTES
    }

    /// Returns how long the waiting changes may wait for their commit.
    pub(super) fn delay(&self) -> Duration {
        if self.log_bytes >= LOG_BYTES {
            Duration::ZERO
        } else if self.is_soon() {
            SHORT_DELAY
        } else {
            LONG_DELAY
        }
    }

    /// Returns when the waiting changes are due. A delay begins with the first call that sees it.
    pub(super) fn due_at(&mut self, now: Instant) -> Instant {
        let latest = now + self.delay();
        let due_at = self.due_at.map_or(latest, |earlier| earlier.min(latest));

        self.due_at = Some(due_at);
        due_at
    }

    /// Notes that the writer has taken the waiting changes.
    pub(super) fn begin_batch(&mut self) {
        *self = Self { is_space_low: self.is_space_low, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn later_changes_do_not_postpone_a_commit() {
        let start = Instant::now();
        let mut schedule = Schedule::default();

        for seconds in [0, 1, 59, 61] {
            assert_eq!(schedule.due_at(start + seconds * SECOND), start + 60 * SECOND);
        }
    }

    #[test]
    fn a_request_shortens_the_delay_of_one_batch() {
        let start = Instant::now();
        let later = start + 10 * SECOND;
        let mut schedule = Schedule::default();
        schedule.due_at(start);

        schedule.request();
        assert_eq!(schedule.due_at(later), later + SHORT_DELAY);

        schedule.begin_batch();
        assert_eq!(schedule.due_at(later), later + LONG_DELAY);
    }

    #[test]
    fn a_log_that_grows_quickly_is_committed_without_a_delay() {
        let now = Instant::now();
        let mut schedule = Schedule::default();

        schedule.add_log(LOG_BYTES - 1);
        assert_eq!(schedule.due_at(now), now + SHORT_DELAY);
        schedule.add_log(1);
        assert_eq!(schedule.due_at(now), now);

        schedule.begin_batch();
        schedule.add_log(1);
        assert_eq!(schedule.due_at(now), now + SHORT_DELAY);
    }
}

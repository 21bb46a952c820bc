//! [`Backoff`]: the waits between attempts.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// Exponential backoff with jitter: the delay doubles with each attempt, and is shortened by up to
/// half at random, so that processes that failed together do not retry together.
#[derive(Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    /// The next delay, before jitter.
    next: Duration,
    /// Hashes `drawn` into a random number.
    random: RandomState,
    /// How many delays have been returned.
    drawn: u64,
}

impl Backoff {
    /// Creates a backoff whose first delay is about `min`, and whose maximum delay is `max`.
    pub fn new(min: Duration, max: Duration) -> Self {
        Self {
            min,
            max,
            next: min,
            // The keys of the hasher are random: the standard library has no other source.
            random: RandomState::new(),
            drawn: 0,
        }
    }

    /// Returns the delay before the next attempt.
    pub fn next_wait(&mut self) -> Duration {
        let wait = self.next;
        self.next = (wait * 2).min(self.max);

        self.drawn += 1;
        let random = u32::try_from(self.random.hash_one(self.drawn) % 1024).unwrap_or(0);
        let jitter = wait / 2 * random / 1024;

        wait.saturating_sub(jitter)
    }

    /// Resets to the minimum delay, after a success.
    pub fn reset(&mut self) {
        self.next = self.min;
    }

    /// Skips to the maximum delay, for failures that frequent retries would not fix.
    pub fn jump_to_max(&mut self) {
        self.next = self.max;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_up_to_the_longest_and_start_again() {
        let ms = Duration::from_millis;
        let mut backoff = Backoff::new(ms(20), ms(1000));
        for full in [20, 40, 80, 160, 320, 640, 1000, 1000] {
            let wait = backoff.next_wait();
            assert!(wait > ms(full) / 2 && wait <= ms(full), "{wait:?} of {full}");
        }

        backoff.reset();
        assert!(backoff.next_wait() <= ms(20));

        backoff.jump_to_max();
        assert!(backoff.next_wait() > ms(500));
    }

    #[test]
    fn two_processes_do_not_wait_equally_long() {
        let waits = |mut backoff: Backoff| -> Vec<Duration> {
            (0..8).map(|_| backoff.next_wait()).collect()
        };
        let new = || Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
        assert_ne!(waits(new()), waits(new()));
    }
}

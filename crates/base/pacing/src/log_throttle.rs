//! [`LogThrottle`]: a rate limit for log messages.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How many keys are remembered. Other processes may choose the keys, and must not fill the memory.
const MAX_KEYS: usize = 1024;

/// Allows one message per key and interval. For a single message, use `()` as the key.
#[derive(Debug)]
pub struct LogThrottle<K = ()> {
    interval: Duration,
    max_keys: usize,
    /// When a message was last allowed.
    last: BTreeMap<K, Instant>,
}

impl<K: Ord> LogThrottle<K> {
    /// Creates a throttle that allows the first message of each key.
    pub const fn new(interval: Duration) -> Self {
        Self::with_max_keys(interval, MAX_KEYS)
    }

    /// Creates a throttle that allows the messages of at most `max_keys` keys per interval.
    pub const fn with_max_keys(interval: Duration, max_keys: usize) -> Self {
        Self { interval, max_keys, last: BTreeMap::new() }
    }

    /// Returns true if a message with this key is allowed now. The next one is then allowed after
    /// the interval.
    pub fn is_due(&mut self, key: K, now: Instant) -> bool {
        let interval = self.interval;
        let is_recent = |last: &Instant| now.duration_since(*last) < interval;
        if self.last.get(&key).is_some_and(is_recent) {
            return false;
        }

        if self.last.len() >= self.max_keys {
            self.last.retain(|_, last| is_recent(last));
        }
        // With too many recent keys, new ones stay silent: a flood of messages would be worse.
        if self.last.len() >= self.max_keys {
            return false;
        }

        self.last.insert(key, now);
        true
    }

    /// Allows the next message of each matching key immediately.
    pub fn reset(&mut self, matches: impl Fn(&K) -> bool) {
        self.last.retain(|key, _| !matches(key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_mins(1);

    #[test]
    fn allows_the_first_message_of_a_key_and_the_next_after_the_interval() {
        let start = Instant::now();
        let mut throttle = LogThrottle::new(MINUTE);

        assert!(throttle.is_due("a", start));
        assert!(!throttle.is_due("a", start));
        assert!(throttle.is_due("b", start));
        assert!(!throttle.is_due("a", start + MINUTE / 2));
        assert!(throttle.is_due("a", start + MINUTE));
        assert!(!throttle.is_due("a", start + MINUTE));
    }

    #[test]
    fn allows_a_message_again_after_a_reset() {
        let start = Instant::now();
        let mut throttle = LogThrottle::new(MINUTE);
        assert!(throttle.is_due("a", start) && throttle.is_due("b", start));

        throttle.reset(|key| *key == "a");
        assert!(throttle.is_due("a", start));
        assert!(!throttle.is_due("b", start));
    }

    #[test]
    fn remembers_a_limited_number_of_keys() {
        let start = Instant::now();
        let mut throttle = LogThrottle::new(MINUTE);

        let due = (0..5000).filter(|key| throttle.is_due(*key, start)).count();
        assert_eq!(due, MAX_KEYS);
        assert!(throttle.is_due(5000, start + MINUTE), "room again");
    }
}

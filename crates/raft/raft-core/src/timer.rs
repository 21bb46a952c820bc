//! The election timer (paper §5.2), and the small seeded generator behind it: the core has no
//! source of randomness of its own, so the same inputs give the same actions.
//!
//! A follower restarts its timer with every message of its leader, and the timer hardly ever
//! expires. So a restart only records the time, and the deadline is computed on demand.

use core::time::Duration;

use crate::config::Config;
use crate::types::Time;

const NEVER: Time = Time::from_nanos(u64::MAX);

/// Decides when a node without a leader campaigns. Every restart draws a new random timeout.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ElectionTimer {
    /// The seed mixed with the node id, so that nodes with the same seed draw different timeouts.
    origin: u64,
    is_set: bool,
    set_at: Time,
    /// An upper bound on the deadline, until the timer is restarted.
    limit: Time,
    /// The [back-off](crate::backoff) of the minimum timeout.
    extension: Duration,
}

impl ElectionTimer {
    /// Returns a timer that was never started, and is due immediately.
    pub(crate) fn due_at(now: Time, config: &Config) -> Self {
        let origin = scramble(scramble(config.seed) ^ config.id.get());
        Self { origin, is_set: false, set_at: now, limit: NEVER, extension: Duration::ZERO }
    }

    /// Starts the timer, with a minimum timeout that is longer than configured by `extension`.
    pub(crate) fn set(&mut self, now: Time, extension: Duration) {
        self.is_set = true;
        self.set_at = now;
        self.limit = NEVER;
        self.extension = extension;
    }

    /// Postpones the running timer by `delay`, and raises its extension.
    pub(crate) fn extend(&mut self, delay: Duration, extension: Duration) {
        self.set_at = self.set_at + delay;
        self.extension = self.extension.max(extension);
    }

    /// Makes the timer due at `limit`, if that is earlier. The campaign delay is still added.
    pub(crate) fn shorten(&mut self, limit: Time) {
        self.limit = self.limit.min(limit);
    }

    /// Whether [`shorten`](Self::shorten) has made the running timer due earlier.
    pub(crate) fn is_shortened(&self, config: &Config) -> bool {
        let full = Self { limit: NEVER, ..self.clone() };
        self.due(config) < full.due(config)
    }

    /// Returns the deadline. The start time selects the random timeout, so Raft groups that share
    /// their nodes and seeds still draw different timeouts, and do not all elect the same node.
    pub(crate) fn due(&self, config: &Config) -> Time {
        if !self.is_set {
            return self.set_at;
        }

        let number = scramble(self.origin ^ self.set_at.as_nanos());
        let min = config.election_timeout_min.saturating_add(self.extension);
        let max = longest_timeout(config, self.extension);
        let expires_at = self.set_at + between(min, max, number);

        expires_at.min(self.limit) + config.campaign_delay
    }

    /// Restarts the timer at time zero: see [`normal_form`](crate::normal_form).
    pub(crate) fn normalise(&mut self) {
        self.set(Time::ZERO, Duration::ZERO);
    }
}

/// Returns the maximum timeout that belongs to this extension of the minimum. The range widens too,
/// because slow nodes need more time between their campaigns to avoid a split vote.
pub(crate) fn longest_timeout(config: &Config, extension: Duration) -> Duration {
    config.election_timeout_max.saturating_add(extension * 2)
}

/// One step of SplitMix64: a different number for each number, without a pattern.
fn scramble(number: u64) -> u64 {
    let mut z = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Maps `number` to a duration in `min..max`. Returns `min` if that range is empty.
fn between(min: Duration, max: Duration, number: u64) -> Duration {
    let width = max.saturating_sub(min).as_nanos();
    match u64::try_from(width).unwrap_or(u64::MAX) {
        0 => min,
        width => min + Duration::from_nanos(number % width),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::NodeId;

    fn config(id: u64, seed: u64) -> Config {
        Config { seed, ..Config::new(NodeId::new(id)) }
    }

    fn draw(config: &Config, now: Time) -> Duration {
        let mut timer = ElectionTimer::due_at(Time::ZERO, config);
        timer.set(now, Duration::ZERO);
        timer.due(config).since(now)
    }

    #[test]
    fn timeouts_lie_in_their_range_and_differ_between_nodes_seeds_and_moments() {
        let now = Time::from_millis(1000);
        for n in 0..1000 {
            let config = config(1 + n % 7, n);
            let min = config.election_timeout_min;
            let max = config.election_timeout_max;
            let drawn = draw(&config, Time::from_millis(n));
            assert!((min..max).contains(&drawn), "seed {n} drew {drawn:?}");
        }

        let drawn = draw(&config(1, 1), now);
        assert_ne!(drawn, draw(&config(1, 2), now));
        assert_ne!(drawn, draw(&config(2, 1), now));
        assert_ne!(drawn, draw(&config(1, 1), Time::from_millis(1001)));

        let min = Duration::from_millis(150);
        assert_eq!(between(min, min, 77), min);
    }

    #[test]
    fn one_that_was_never_set_is_due_at_once() {
        let now = Time::from_millis(5);
        assert_eq!(ElectionTimer::due_at(now, &config(1, 3)).due(&config(1, 3)), now);
    }
}

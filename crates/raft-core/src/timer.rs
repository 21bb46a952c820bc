//! The election timer (paper §5.2), and the small seeded generator behind it: the core has no
//! source of randomness of its own, so the same inputs give the same actions.
//!
//! A follower sets its timer with every message of its leader, and hardly ever does it go off. So
//! to set it is to note the moment; when that makes it due is worked out when somebody asks.

use core::time::Duration;

use crate::config::Config;
use crate::types::Time;

const NEVER: Time = Time::from_nanos(u64::MAX);

/// When a node that hears of no leader campaigns: after a time drawn afresh whenever it is set.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ElectionTimer {
    /// Where the random numbers begin: different on each node, even if all have one seed.
    origin: u64,
    is_set: bool,
    set_at: Time,
    /// It is due at this time at the latest, until it is set again.
    limit: Time,
    /// The [back-off](crate::backoff) of the minimum timeout.
    extension: Duration,
}

impl ElectionTimer {
    /// A timer that was never set: it is due at once.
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

    /// Makes it due at `limit`, if that is earlier. The campaign delay is still added.
    pub(crate) fn shorten(&mut self, limit: Time) {
        self.limit = self.limit.min(limit);
    }

    /// Whether [`shorten`](Self::shorten) has made the running timer due earlier.
    pub(crate) fn is_shortened(&self, config: &Config) -> bool {
        let full = Self { limit: NEVER, ..self.clone() };
        self.due(config) < full.due(config)
    }

    /// When it goes off. The moment at which it was set picks the random number: so groups that
    /// share their nodes and their seeds draw different ones, and not all elect the same node.
    pub(crate) fn due(&self, config: &Config) -> Time {
        if !self.is_set {
            return self.set_at;
        }
        let number = scramble(self.origin ^ self.set_at.as_nanos());
        let min = config.election_timeout_min.saturating_add(self.extension);
        let max = longest_timeout(config, self.extension);
        (self.set_at + between(min, max, number)).min(self.limit) + config.campaign_delay
    }

    /// As it is when it has just been set, at the origin of time.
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

/// The duration from `min` up to, but not including, `max` that `number` picks; `min` if that is no
/// range.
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
            let (min, max) = (config.election_timeout_min, config.election_timeout_max);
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

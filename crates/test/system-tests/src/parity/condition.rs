//! [`Condition`]: the lasting faults that a seed selects.

use std::fmt;
use std::time::Duration;

use kv_testkit::faults::Link;

use super::random::Random;

// Severe values are rare, because a condition that stops etcd shows nothing.
const SYNC_MS: [u64; 13] = [0, 0, 0, 0, 20, 50, 100, 100, 250, 250, 550, 1000, 2000];
const ROUND_TRIP_MS: [u64; 7] = [0, 0, 0, 20, 80, 200, 400];
const MEGABITS_PER_SECOND: [Option<u32>; 6] = [None, None, None, Some(20), Some(5), Some(2)];
const PAUSE_AND_PERIOD_MS: [Option<(u64, u64)>; 6] =
    [None, None, None, Some((70, 100)), Some((250, 1000)), Some((400, 3000))];
const DNS_OUTAGE: [bool; 3] = [false, false, true];

/// Faults that apply to all members alike. The default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Condition {
    pub(super) sync: Duration,
    pub(super) round_trip: Duration,
    pub(super) megabits_per_second: Option<u32>,
    pub(super) throttling: Option<Throttling>,
    pub(super) has_dns_outage: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Throttling {
    pub(super) pause: Duration,
    pub(super) period: Duration,
}

impl Condition {
    /// Draws at least one fault. Seed 0 is the control, and has none.
    pub(super) fn draw(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let mut condition = Self::default();

        while seed != 0 && condition == Self::default() {
            condition = Self {
                sync: Duration::from_millis(random.pick(&SYNC_MS)),
                round_trip: Duration::from_millis(random.pick(&ROUND_TRIP_MS)),
                megabits_per_second: random.pick(&MEGABITS_PER_SECOND),
                throttling: random.pick(&PAUSE_AND_PERIOD_MS).map(|(pause, period)| Throttling {
                    pause: Duration::from_millis(pause),
                    period: Duration::from_millis(period),
                }),
                has_dns_outage: random.pick(&DNS_OUTAGE),
            };
        }
        condition
    }

    pub(super) fn link(&self) -> Link {
        Link { delay: self.round_trip / 2, megabits_per_second: self.megabits_per_second }
    }

    /// Returns the time that a value needs to reach one follower, be synced and be acknowledged.
    pub(super) fn minimum_put_time(&self, bytes: usize) -> Duration {
        self.round_trip + self.link().transmission_time(bytes) + self.sync
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut faults = Vec::new();
        if !self.sync.is_zero() {
            faults.push(format!("sync {} ms", self.sync.as_millis()));
        }
        if !self.round_trip.is_zero() {
            faults.push(format!("RTT {} ms", self.round_trip.as_millis()));
        }
        if let Some(rate) = self.megabits_per_second {
            faults.push(format!("{rate} Mbit/s"));
        }
        if let Some(Throttling { pause, period }) = self.throttling {
            faults.push(format!("paused {} of {} ms", pause.as_millis(), period.as_millis()));
        }
        if self.has_dns_outage {
            faults.push("no DNS".into());
        }

        if faults.is_empty() { f.write_str("no fault") } else { f.write_str(&faults.join(", ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The known losses and the manual refer to conditions by seed.
    #[test]
    fn a_seed_keeps_its_condition() {
        assert_eq!(Condition::draw(0).to_string(), "no fault");
        assert_eq!(Condition::draw(1).to_string(), "sync 100 ms, paused 400 of 3000 ms");
        assert_eq!(Condition::draw(2).to_string(), "sync 250 ms, 20 Mbit/s");
    }

    #[test]
    fn every_seed_but_the_control_has_a_fault() {
        assert!((1..1000).all(|seed| Condition::draw(seed) != Condition::default()));
    }

    #[test]
    fn forty_seeds_cover_every_value_and_are_mostly_moderate() {
        let drawn: Vec<_> = (1..=40).map(Condition::draw).collect();

        for sync in SYNC_MS.map(Duration::from_millis) {
            assert!(drawn.iter().any(|it| it.sync == sync), "{sync:?}");
        }
        for round_trip in ROUND_TRIP_MS.map(Duration::from_millis) {
            assert!(drawn.iter().any(|it| it.round_trip == round_trip), "{round_trip:?}");
        }
        for rate in MEGABITS_PER_SECOND {
            assert!(drawn.iter().any(|it| it.megabits_per_second == rate), "{rate:?}");
        }
        for (pause, _) in PAUSE_AND_PERIOD_MS.into_iter().flatten() {
            let mut throttlings = drawn.iter().filter_map(|it| it.throttling);
            assert!(throttlings.any(|it| it.pause == Duration::from_millis(pause)), "{pause}");
        }

        assert!(drawn.iter().any(|it| it.has_dns_outage && it.throttling.is_some()));
        assert!(drawn.iter().filter(|it| it.sync < Duration::from_secs(1)).count() >= 30);
    }
}

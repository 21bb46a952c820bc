//! [`Timing`]: the timeouts, intervals and delays of a node, in three presets, and their bounds.

use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;
use raft_core::{Config, ConfigError, NodeId};

/// How many round trips must fit into the shortest election timeout.
const ROUND_TRIPS_PER_ELECTION: u32 = 3;

/// A preset: one at full speed, two for watching the cluster work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum TimingMode {
    /// Elects a new leader within about 300 ms
    #[default]
    Fast,
    /// Ten times slower, for debugging
    Debug,
    /// Slow enough to watch each election and each commit
    Demo,
}

/// The timings of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The longest idle wait of the event loop.
    pub event_loop_delay: Duration,
    /// The loop handles messages and requests only at that interval, to make them visible.
    pub is_paced: bool,
    /// Time between a leader's heartbeats.
    pub heartbeat_interval: Duration,
    /// The shortest wait without a leader before an election.
    pub election_timeout_min: Duration,
    /// The longest such wait.
    pub election_timeout_max: Duration,
    /// An artificial delay of every message to another node.
    pub network_delay: Duration,
    /// An artificial delay of every reply to a client.
    pub client_delay: Duration,
}

impl TimingMode {
    /// Returns the values of this preset.
    pub(crate) fn timing(self) -> Timing {
        let millis = Duration::from_millis;
        let (event_loop, heartbeat, min, max) = match self {
            Self::Fast => (10, 50, 150, 300),
            Self::Debug => (100, 500, 1500, 3000),
            Self::Demo => (1000, 2000, 5000, 10_000),
        };
        Timing {
            event_loop_delay: millis(event_loop),
            is_paced: self != Self::Fast,
            heartbeat_interval: millis(heartbeat),
            election_timeout_min: millis(min),
            election_timeout_max: millis(max),
            network_delay: Duration::ZERO,
            client_delay: Duration::ZERO,
        }
    }
}

impl Timing {
    /// Checks the values against each other, like raft-core at its start.
    ///
    /// # Errors
    ///
    /// The broken bound, with its values and their flags.
    pub(crate) fn validate(&self) -> Result<(), TimingError> {
        let mut config = Config::new(NodeId::new(1));
        self.apply_to(&mut config);
        config.validate().map_err(TimingError::Bound)?;

        if self.event_loop_delay.is_zero() {
            return Err(TimingError::ZeroEventLoopDelay);
        }
        if self.is_paced && self.event_loop_delay >= self.heartbeat_interval {
            return Err(TimingError::EventLoopTooSlow {
                event_loop_delay: self.event_loop_delay,
                heartbeat_interval: self.heartbeat_interval,
            });
        }
        Ok(())
    }

    /// Returns the longest round trip between two nodes for which these timings are suitable. A
    /// candidate needs two round trips, and some time for disks, before the election timeout of
    /// another node.
    pub(crate) fn longest_round_trip(&self) -> Duration {
        self.election_timeout_min / ROUND_TRIPS_PER_ELECTION
    }

    /// Returns the time within which a node that starts in a healthy cluster knows a leader. Fast
    /// elections do not shorten the DNS lookups and TLS handshakes before them.
    pub(crate) fn time_to_find_leader(&self) -> Duration {
        self.election_timeout_max.max(Duration::from_secs(1))
    }

    /// Returns flags that are suitable for this round trip.
    pub(crate) fn flags_for(round_trip: Duration) -> String {
        let heartbeat = round_trip.as_millis().max(1);
        let min = 10 * heartbeat;
        let max = 20 * heartbeat;
        format!(
            "--heartbeat-interval {heartbeat}ms --election-timeout-min {min}ms \
             --election-timeout-max {max}ms"
        )
    }

    /// Copies the values that raft-core needs.
    pub(crate) fn apply_to(&self, config: &mut Config) {
        config.heartbeat_interval = self.heartbeat_interval;
        config.election_timeout_min = self.election_timeout_min;
        config.election_timeout_max = self.election_timeout_max;
    }
}

/// Values that contradict each other.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimingError {
    /// A bound between heartbeats and elections.
    #[error("{}", with_remedy(.0))]
    Bound(ConfigError),
    /// The loop would never sleep.
    #[error("--event-loop-delay is zero: it must be at least 1ms")]
    ZeroEventLoopDelay,
    /// A paced loop would handle heartbeats more slowly than they arrive.
    #[error(
        "the event loop would handle messages every {event_loop_delay:?}, but heartbeats arrive \
         every {heartbeat_interval:?}: lower --event-loop-delay or raise --heartbeat-interval"
    )]
    EventLoopTooSlow {
        /// The time between two iterations.
        event_loop_delay: Duration,
        /// The time between two heartbeats.
        heartbeat_interval: Duration,
    },
}

/// Describes a broken bound, with the flags that can fix it.
fn with_remedy(error: &ConfigError) -> String {
    let flags = match error {
        ConfigError::ZeroHeartbeat => "--heartbeat-interval",
        ConfigError::HeartbeatTooSlow { .. } => "--heartbeat-interval or --election-timeout-min",
        ConfigError::EmptyElectionRange { .. } => {
            "--election-timeout-min or --election-timeout-max"
        }
        ConfigError::NoLease { .. } | ConfigError::ZeroLimit { .. } => return error.to_string(),
    };
    format!("{error}; change {flags}")
}

/// A [`duration`](units::duration) in a flag: at most a day.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span(pub Duration);

impl FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let span = units::duration(text)?;
        if span > LONGEST {
            return Err("must not be longer than a day".to_owned());
        }
        Ok(Self(span))
    }
}

/// The longest duration in a flag. Sums of such durations never overflow.
const LONGEST: Duration = Duration::from_hours(24);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_preset_is_valid() {
        for mode in [TimingMode::Fast, TimingMode::Debug, TimingMode::Demo] {
            assert_eq!(mode.timing().validate(), Ok(()), "{mode:?}");
        }
    }

    #[test]
    fn a_broken_bound_names_its_values_and_flags() {
        let mut timing = TimingMode::Fast.timing();
        timing.heartbeat_interval = Duration::from_millis(80);
        let said = timing.validate().unwrap_err().to_string();
        assert!(said.contains("80ms") && said.contains("150ms"), "{said}");
        assert!(said.contains("--heartbeat-interval"), "{said}");

        let mut timing = TimingMode::Fast.timing();
        timing.election_timeout_max = Duration::from_millis(150);
        let said = timing.validate().unwrap_err().to_string();
        assert!(said.contains("--election-timeout-max"), "{said}");

        let mut timing = TimingMode::Demo.timing();
        timing.event_loop_delay = timing.heartbeat_interval;
        let said = timing.validate().unwrap_err().to_string();
        assert!(said.contains("every 2s") && said.contains("--event-loop-delay"), "{said}");
    }

    #[test]
    fn the_flags_for_a_round_trip_are_valid_and_suitable() {
        for millis in [0, 1, 25, 80, 400, 3000] {
            let round_trip = Duration::from_millis(millis);
            let flags = Timing::flags_for(round_trip);
            let words: Vec<&str> = flags.split(' ').collect();
            let value = |flag| {
                let at = words.iter().position(|word| *word == flag).expect("it is advised");
                words[at + 1].parse::<Span>().expect("a duration").0
            };
            let timing = Timing {
                heartbeat_interval: value("--heartbeat-interval"),
                election_timeout_min: value("--election-timeout-min"),
                election_timeout_max: value("--election-timeout-max"),
                ..TimingMode::Fast.timing()
            };
            assert_eq!(timing.validate(), Ok(()), "{flags}");
            assert!(timing.longest_round_trip() >= round_trip, "{flags}");
        }
    }

    #[test]
    fn durations_are_at_most_a_day() {
        let read = |text: &str| text.parse::<Span>().map(|span| span.0);
        assert_eq!(read("50ms"), Ok(Duration::from_millis(50)));
        assert_eq!(read("24h"), Ok(Duration::from_hours(24)));
        for bad in ["-1", "2d", "1441m"] {
            assert!(read(bad).is_err(), "{bad:?} was taken");
        }
    }
}

//! Poor but healthy hardware, and the check that a cluster makes progress on it.
//!
//! A fault ends, and the cluster only has to recover afterwards. A timeout that is too short for a
//! slow disk passes such a test. [`Conditions`] never end, so the cluster has to work while they
//! last.

use std::time::Duration;

use raft_core::{Term, Time};

use super::rng::Rng;
use super::violation::{Checked, Violation, check};

/// How long a cluster may take to settle on a leader and serve its clients.
const TIME_LIMIT: Duration = Duration::from_mins(3);

/// How many elections that may take. The shortest simulated timeouts must double eight times.
const MAX_ELECTIONS: u64 = 20;

/// How many probes in a row one leader must serve.
const STABLE_PROBES: u32 = 3;

/// The time from the start of one pause to the start of the next.
const PAUSE_PERIOD: Duration = Duration::from_secs(2);

/// The speed of all disks, links and processors of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Conditions {
    /// The duration of the slowest sync. The fastest sync takes half as long.
    pub sync: Duration,
    /// The round-trip time between any two nodes.
    pub round_trip: Duration,
    /// The bandwidth of each link.
    pub bytes_per_second: u32,
    /// How long the leader's process stands still in every two seconds, as under a CPU limit.
    pub pause: Duration,
}

impl Conditions {
    /// Draws the conditions of a seed.
    pub fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed, "conditions");
        Self {
            sync: Duration::from_millis(rng.pick(&[2, 30, 100, 100, 550, 2000])),
            round_trip: Duration::from_millis(rng.pick(&[1, 1, 20, 80, 250, 600])),
            bytes_per_second: rng.pick(&[125_000, 1_250_000, 125_000_000]),
            pause: Duration::from_millis(rng.pick(&[0, 0, 0, 100, 400, 700])),
        }
    }

    /// Draws the duration of one sync.
    pub fn sync_time(&self, rng: &mut Rng) -> Duration {
        rng.between(self.sync / 2, self.sync)
    }
}

/// A simulated cluster whose faults have ended, as [`check_progress`] drives it.
#[expect(clippy::missing_errors_doc, reason = "each error is a rule that the cluster has violated")]
pub trait SlowCluster {
    /// Returns the simulated time.
    fn now(&self) -> Time;

    /// Returns the term of the current leader, if there is one.
    fn leader_term(&self) -> Option<Term>;

    /// Slows down all disks and links for the rest of the run.
    fn slow_down(&mut self, conditions: Conditions);

    /// Kills the leader, if there is one, and restarts the process after `downtime`.
    fn kill_leader(&mut self, downtime: Duration) -> Checked;

    /// Pauses the leader's process, if there is a leader.
    fn pause_leader(&mut self, duration: Duration);

    /// Starts a probe: requests that need a quorum, and are retried until they succeed.
    fn start_probe(&mut self);

    /// Handles the next event. Returns true if the latest probe has succeeded.
    fn advance(&mut self) -> Result<bool, Violation>;
}

/// Slows a cluster down to the conditions of `seed`, and kills its leader.
///
/// # Errors
///
/// If the cluster does not elect a leader that stays and serves clients, or violates one of its
/// own rules.
pub fn check_progress(cluster: &mut impl SlowCluster, seed: u64) -> Checked {
    let conditions = Conditions::draw(seed);
    let downtime = Rng::new(seed, "downtime").around(conditions.sync * 4);
    let first_term = cluster.leader_term();
    let deadline = cluster.now() + TIME_LIMIT;

    cluster.slow_down(conditions);
    cluster.kill_leader(downtime)?;
    cluster.start_probe();

    let mut tenure = Tenure::default();
    let mut next_pause = cluster.now();
    while !tenure.is_stable(conditions) {
        let is_served = cluster.advance()?;
        let now = cluster.now();

        let term = cluster.leader_term();
        if term != tenure.term {
            tenure = Tenure { term, ..Tenure::default() };
        }
        if is_served && tenure.probes < STABLE_PROBES {
            tenure.probes += 1;
            cluster.start_probe();
        }
        if now >= next_pause && !conditions.pause.is_zero() {
            next_pause = now + PAUSE_PERIOD;
            tenure.pauses += 1;
            cluster.pause_leader(conditions.pause);
        }

        let terms = first_term.zip(term);
        let elections = terms.map_or(0, |(first, last)| last.get().saturating_sub(first.get()));
        let is_in_time = now <= deadline && elections <= MAX_ELECTIONS;
        check(is_in_time, "a slow cluster elects a leader that stays and serves", || {
            format!("{conditions:?} since {first_term:?}, and now {tenure:?}")
        })?;
    }
    Ok(())
}

/// What has happened under the current leader.
#[derive(Debug, Default)]
struct Tenure {
    term: Option<Term>,
    /// The probes that have succeeded.
    probes: u32,
    /// The pauses that have begun.
    pauses: u32,
}

impl Tenure {
    fn is_stable(&self, conditions: Conditions) -> bool {
        let has_survived_a_pause = conditions.pause.is_zero() || self.pauses > 1;
        self.term.is_some() && self.probes >= STABLE_PROBES && has_survived_a_pause
    }
}

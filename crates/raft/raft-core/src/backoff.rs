//! The election back-off: longer timeouts for a cluster that is slower than its configuration.
//!
//! A timeout that is too short shows in one way: elections follow each other. Campaigns expire
//! before their votes arrive, or each new leader is soon taken for dead. Every voter sees these
//! elections, so all voters back off together, without a message.
//!
//! 1. The first election changes nothing. Each further election doubles the timeouts.
//! 2. The wait for the result of a vote grows by at most [`MAX_VOTE_EXTENSION`].
//! 3. The wait for a silent leader grows only until the minimum timeout is [`MAX_SILENCE`].
//!    Heartbeats need no disk, and this wait decides how long a real failover takes.
//! 4. Once there is a leader, the back-off drops to the limit of rule 3. It then halves after each
//!    [`HALF_LIFE`] in which the configured timeout would have been long enough.
//!
//! A timeout that causes no election counts when the leader turns out to be alive. So a follower or
//! a learner on a jittery link backs off, and a long partition counts only once. Read leases, and
//! the promise that they rely on, always use the configured timeout: see [`lease`](crate::lease).
//!
//! The back-off adds twice as much to the maximum timeout as to the minimum, so that the random
//! range widens too. Requested transfers do not count as elections. The back-off is not stored.

use core::time::Duration;

use crate::config::Config;
use crate::types::Time;

/// Enough for a voter whose syncs take two seconds, and whose vote waits behind other writes.
const MAX_VOTE_EXTENSION: Duration = Duration::from_secs(8);

/// etcd's default election timeout.
const MAX_SILENCE: Duration = Duration::from_secs(1);

const HALF_LIFE: Duration = Duration::from_mins(1);

/// How much longer than configured a node waits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Backoff {
    /// The minimum election timeout that recent elections call for; zero if there were none.
    timeout: Duration,
    /// When `timeout` last changed, or was last needed.
    calm_since: Time,
}

impl Backoff {
    /// Notes an election, a needless attempt at one, or the resignation of a leader.
    pub(crate) fn on_election(&mut self, now: Time, config: &Config) {
        let configured = config.election_timeout_min;
        let limit = configured.saturating_add(MAX_VOTE_EXTENSION);

        self.timeout = self.timeout.saturating_mul(2).clamp(configured, limit);
        self.calm_since = now;
    }

    /// Notes that a leader and its followers are in contact, and were so before at `previous`.
    #[inline]
    pub(crate) fn on_contact(&mut self, now: Time, previous: Time, config: &Config) {
        if !self.timeout.is_zero() {
            self.decay(now, now.since(previous), config.election_timeout_min);
        }
    }

    fn decay(&mut self, now: Time, silence: Duration, configured: Duration) {
        // The election has succeeded, so the long wait for votes is no longer needed.
        self.timeout = self.timeout.min(MAX_SILENCE.max(configured));

        if silence > configured {
            // Without the back-off, this silence could have caused an election.
            self.calm_since = now;
        } else if now.since(self.calm_since) >= HALF_LIFE {
            let half = self.timeout / 2;
            self.timeout = if half < configured { Duration::ZERO } else { half };
            self.calm_since = now;
        }
    }

    /// Returns the extension of the minimum timeout while a node waits for a heartbeat, or for the
    /// replies to a heartbeat or a pre-vote.
    #[inline]
    pub(crate) fn silence_extension(&self, config: &Config) -> Duration {
        self.timeout.min(MAX_SILENCE).saturating_sub(config.election_timeout_min)
    }

    /// Returns the extension of the minimum timeout while a node waits for the result of a vote.
    pub(crate) fn vote_extension(&self, config: &Config) -> Duration {
        self.timeout.saturating_sub(config.election_timeout_min)
    }
}

//! [`StandbyProgress`]: how far a standby is behind its source.

use std::time::Duration;

use kv_proto::standby::{Exposure, Phase, Problem, Standby};
use serde::{Deserialize, Serialize};

/// The state of a standby, without the addresses of its source, because metrics need no login.
///
/// The node computes the ages, so they keep growing when the mirror has died.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StandbyProgress {
    pub phase: Phase,
    pub is_copying: bool,
    pub source_revision: u64,
    /// The time since a mirror or a switch last wrote to the standby.
    pub silence_seconds: u64,
    /// The mirror has found a listener of this node that is more open than the source.
    pub is_more_open: bool,
    /// `None` once the source is drained.
    pub lag: Option<Duration>,
    pub problem: Option<Problem>,
    pub comparison: Option<LastComparison>,
}

/// The last comparison of a standby with its source. `kv-cli status -o json` shows these fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LastComparison {
    pub revision: u64,
    pub differences: u64,
    pub age_seconds: u64,
}

impl StandbyProgress {
    pub fn of(standby: &Standby, exposure: Option<Exposure>, now_unix_millis: u64) -> Self {
        let seconds_since = |unix_millis| now_unix_millis.saturating_sub(unix_millis) / 1000;
        let lag = Duration::from_millis(standby.lag_millis(now_unix_millis));

        Self {
            phase: standby.phase,
            is_copying: standby.is_copying,
            source_revision: standby.source_revision.get(),
            silence_seconds: seconds_since(standby.written_unix_millis),
            is_more_open: exposure == Some(Exposure::MoreOpen),
            lag: standby.is_following().then_some(lag),
            problem: standby.problem,
            comparison: standby.comparison.map(|comparison| LastComparison {
                revision: comparison.revision.get(),
                differences: comparison.differences,
                age_seconds: seconds_since(comparison.unix_millis),
            }),
        }
    }

    /// Returns true while the cluster rejects the writes of applications.
    pub fn is_closed(&self) -> bool {
        self.phase != Phase::Open
    }
}

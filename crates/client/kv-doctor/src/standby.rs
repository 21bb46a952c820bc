//! [`StandbyReport`]: the state of a closed standby, and the findings about its mirror.
//!
//! It comes from the reports of the nodes, which need neither a quorum nor a mirror that still
//! runs.

use std::fmt;

use kv_client::kv_proto::standby::{Phase, Problem};
use kv_report::{LastComparison, StandbyProgress};
use serde::Serialize;

use crate::details::reports;
use crate::finding::{Availability, Finding};
use crate::observation::Observation;

/// The alert `QuorateStandbyLagging` uses the same limit.
const MAX_LAG_SECONDS: f64 = 60.0;

/// A mirror that works writes many times in this period.
const MAX_SILENCE_SECONDS: u64 = 10;

const SEE_LOG: &str = "see the log of 'kv-cli migrate mirror'";

const END_SWITCH: &str = "if it was interrupted, finish it with 'kv-cli migrate switch', or run \
                          'kv-cli migrate switch --cancel'";

const REMEDIES: [(Problem, &str); 6] = [
    (
        Problem::Unreachable,
        "check the source and the network; if the source is lost, run 'kv-cli migrate promote'",
    ),
    (Problem::Denied, "give the mirror the credentials of a source user with the role root"),
    (Problem::OtherCluster, "correct --from-etcd, or mirror that cluster into a new standby"),
    (Problem::WentBack, "back up this standby, and mirror the source into a new one"),
    (Problem::DoesNotFit, "run 'kv-cli migrate check', and see the mirror's log"),
    (
        Problem::MoreOpen,
        "protect the standby like its source, or start the mirror with --allow-more-open",
    ),
];

/// The fields that `kv-cli migrate status` also has are named alike.
#[derive(Debug, Serialize)]
pub struct StandbyReport {
    phase: &'static str,
    is_copying: bool,
    /// `None` once the source is drained.
    lag_seconds: Option<f64>,
    comparison: Option<LastComparison>,
    #[serde(skip)]
    silence_seconds: u64,
    #[serde(skip)]
    problem: Option<Problem>,
    /// The nodes that are more open than the source.
    #[serde(skip)]
    exposed_nodes: Vec<u64>,
}

impl StandbyReport {
    /// Returns `None` unless the cluster is a closed standby.
    pub(crate) fn of(seen: &Observation) -> Option<Self> {
        let details = &seen.details;

        // To a node that is cut off, a working mirror looks dead.
        let latest = reports(details).max_by_key(|(_, it)| it.raft.applied_index);
        let standby = latest.map_or(seen.standby, |(_, it)| it.standby);
        let standby = standby.filter(StandbyProgress::is_closed)?;

        let is_exposed = |it: StandbyProgress| it.is_closed() && it.is_more_open;
        let exposed = reports(details).filter(|(_, it)| it.standby.is_some_and(is_exposed));

        Some(Self {
            phase: standby.phase.name(),
            is_copying: standby.is_copying,
            lag_seconds: standby.lag.map(|lag| lag.as_secs_f64()),
            comparison: standby.comparison,
            silence_seconds: standby.silence_seconds,
            problem: standby.problem,
            exposed_nodes: exposed.map(|(id, _)| id).collect(),
        })
    }

    pub(crate) fn findings(&self) -> impl Iterator<Item = Finding> {
        let progress = self.unfinished_switch().or_else(|| self.stalled_mirror());
        let copy = self.is_copying.then(|| {
            Finding::new(
                None,
                "the standby is copying its source, so its keys are incomplete",
                "wait for the mirror; 'kv-cli migrate status' shows its progress",
            )
        });
        let difference = self.comparison.filter(|it| it.differences > 0).map(|comparison| {
            Finding::new(
                None,
                format!("the standby differs from its source: {}", comparison_text(comparison)),
                "the mirror's log names keys; if the source's members agree with each other \
                 ('etcdctl endpoint hashkv --cluster'), mirror the source into a new standby",
            )
        });

        let exposures = self.exposed_nodes.iter().map(|id| {
            Finding::new(
                Some(*id),
                "the node admits callers that the standby's source rejects",
                "protect the listener that the mirror's log names, or start the mirror with \
                 --allow-more-open",
            )
        });

        [progress, copy, difference].into_iter().flatten().chain(exposures)
    }

    fn unfinished_switch(&self) -> Option<Finding> {
        let problem = if self.phase == Phase::Switching.name() {
            "a switch is in progress, and may have frozen the source"
        } else if self.phase == Phase::Drained.name() {
            "a switch has frozen the source, and has not opened the standby yet"
        } else {
            return None;
        };
        Some(Finding::new(None, problem, END_SWITCH).causing(Availability::RejectsWrites))
    }

    /// Returns the most specific reason why the standby is behind its source.
    fn stalled_mirror(&self) -> Option<Finding> {
        if let Some(problem) = self.problem {
            let known = REMEDIES.into_iter().find(|(known, _)| *known == problem);
            let remedy = known.map_or(SEE_LOG, |(_, remedy)| remedy);
            return Some(Finding::new(None, problem.to_string(), remedy));
        }

        if self.silence_seconds > MAX_SILENCE_SECONDS {
            let silence = age_text(self.silence_seconds);
            return Some(Finding::new(
                None,
                format!("no mirror has written to the standby for {silence}"),
                "start 'kv-cli migrate mirror', or see its log",
            ));
        }

        let lag = self.lag_seconds.filter(|lag| *lag > MAX_LAG_SECONDS && !self.is_copying)?;
        let problem = format!("the standby is {} behind its source", lag_text(lag));
        Some(Finding::new(None, problem, SEE_LOG))
    }
}

impl fmt::Display for StandbyReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "read-only standby: {}", self.phase)?;
        if let Some(seconds) = self.lag_seconds {
            write!(f, ", lag {}", lag_text(seconds))?;
        }

        match self.comparison {
            Some(comparison) => write!(f, "; last comparison: {}", comparison_text(comparison)),
            None => f.write_str("; not compared yet"),
        }
    }
}

fn comparison_text(comparison: LastComparison) -> String {
    let result = match comparison.differences {
        0 => "equal".to_owned(),
        1 => "1 key differed".to_owned(),
        count => format!("{count} keys differed"),
    };
    let age = age_text(comparison.age_seconds);
    format!("{result} at revision {}, {age} ago", comparison.revision)
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is a duration")]
fn lag_text(seconds: f64) -> String {
    if seconds < 10.0 { format!("{seconds:.1} s") } else { age_text(seconds as u64) }
}

fn age_text(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3600),
    }
}

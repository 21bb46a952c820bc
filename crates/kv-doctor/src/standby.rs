//! [`StandbyReport`]: the state of a closed standby, and the findings about its mirror.
//!
//! The report comes from the metrics, which need neither a quorum nor a mirror that still runs.

use std::fmt;

use kv_client::kv_proto::standby::{Phase, Problem};
use serde::Serialize;

use crate::finding::{Availability, Finding};
use crate::metrics::Metrics;
use crate::observation::Details;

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
    phase: String,
    is_copying: bool,
    /// `None` once the source is drained.
    lag_seconds: Option<f64>,
    comparison: Option<Comparison>,
    #[serde(skip)]
    silence_seconds: u64,
    /// The name of a [`Problem`]. A newer node may have names that are unknown here.
    #[serde(skip)]
    cause: Option<String>,
    /// The nodes that are more open than the source.
    #[serde(skip)]
    exposed_nodes: Vec<u64>,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Comparison {
    revision: u64,
    differences: u64,
    age_seconds: u64,
}

impl StandbyReport {
    /// Returns `None` unless the cluster is a closed standby.
    pub(crate) fn of(details: &[Details]) -> Option<Self> {
        // To a node that is cut off, a working mirror looks dead.
        let all = details.iter().filter_map(|node| node.metrics.as_ref());
        let metrics = all.max_by_key(|metrics| whole(metrics, "kv_raft_applied_index"))?;

        let is_exposed = |node: &&Details| {
            node.metrics.as_ref().is_some_and(|it| whole(it, "kv_standby_more_open") == Some(1))
        };

        let phase = metrics.label("kv_standby_phase", "phase");
        Some(Self {
            phase: phase.filter(|phase| *phase != Phase::Open.name())?.to_owned(),
            is_copying: whole(metrics, "kv_standby_copying")? > 0,
            lag_seconds: metrics.number("kv_standby_lag_seconds"),
            comparison: Comparison::of(metrics),
            silence_seconds: whole(metrics, "kv_standby_silence_seconds")?,
            cause: metrics.label("kv_standby_problem", "cause").map(str::to_owned),
            exposed_nodes: details.iter().filter(is_exposed).map(|node| node.id).collect(),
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
                format!("the standby differs from its source: {comparison}"),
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
        if let Some(cause) = &self.cause {
            let known = REMEDIES.into_iter().find(|(problem, _)| problem.name() == cause);
            let (problem, remedy) = known.unwrap_or((Problem::Other, SEE_LOG));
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
            Some(comparison) => write!(f, "; last comparison: {comparison}"),
            None => f.write_str("; not compared yet"),
        }
    }
}

impl Comparison {
    fn of(metrics: &Metrics) -> Option<Self> {
        Some(Self {
            revision: whole(metrics, "kv_standby_comparison_revision")?,
            differences: whole(metrics, "kv_standby_comparison_differences")?,
            age_seconds: whole(metrics, "kv_standby_comparison_age_seconds")?,
        })
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.differences {
            0 => f.write_str("equal")?,
            1 => f.write_str("1 key differed")?,
            count => write!(f, "{count} keys differed")?,
        }
        write!(f, " at revision {}, {} ago", self.revision, age_text(self.age_seconds))
    }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is a count")]
fn whole(metrics: &Metrics, name: &str) -> Option<u64> {
    metrics.number(name).map(|number| number as u64)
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

//! `migrate status`: prints what the standby knows, so it needs neither mirror nor source.

use std::io::Write;
use std::time::Duration;

use etcd_migrate::checks::{self, Concern, StandbyView};
use kv_client::Client;
use kv_client::kv_proto::standby::{Phase, Standby};
use serde::Serialize;

use super::concerns::{self, Row};
use crate::cluster::health::observe_with_settings;
use crate::escape;
use crate::failure::Failure;
use crate::output::{self, Format};

/// A mirror that works writes several times in this period.
const MAX_SILENCE: Duration = Duration::from_secs(10);

#[derive(Serialize)]
struct StatusOutput<'a> {
    phase: &'static str,
    source: &'a [String],
    revision: u64,
    source_revision: u64,
    is_copying: bool,
    /// `None` once the standby has everything that the source will ever have.
    lag_seconds: Option<f64>,
    problem: Option<String>,
    comparison: Option<Comparison>,
    concerns: Vec<Row<'a>>,
}

#[derive(Serialize)]
struct Comparison {
    revision: u64,
    differences: u64,
    age_seconds: u64,
}

pub(super) fn run(
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let answer = client.standby()?;
    let Some(state) = &answer.reply.standby else {
        let why = "this cluster is not a standby: 'kv-cli migrate mirror' makes a new cluster one";
        return Err(Failure::Usage(why.into()));
    };

    let concerns = if state.is_closed() { check(client, state) } else { Vec::new() };
    let mut report =
        StatusOutput::new(state, answer.header.revision.get(), answer.reply.unix_millis);
    report.concerns = concerns::rows(&concerns);

    let text = escape::visible(report.describe(state.phase).as_bytes());
    output::result(out, format, &text, &report)
}

/// A user who may read the status gets it, even if the checks need more.
fn check(client: &Client, state: &Standby) -> Vec<Concern> {
    let view = StandbyView::of(client, state, observe_with_settings);
    view.and_then(|mut view| checks::of_standby(&mut view)).unwrap_or_else(|error| {
        output::warn(&format!("cannot check whether a switch would work: {error}"));
        Vec::new()
    })
}

impl<'a> StatusOutput<'a> {
    fn new(state: &'a Standby, revision: u64, now_unix_millis: u64) -> Self {
        let age = |unix_millis| Duration::from_millis(now_unix_millis.saturating_sub(unix_millis));
        let lag = Duration::from_millis(state.lag_millis(now_unix_millis));

        let silence = age(state.written_unix_millis);
        let is_abandoned = state.phase == Phase::Mirroring && silence > MAX_SILENCE;
        let problem = match state.problem {
            Some(problem) => Some(problem.to_string()),
            None => is_abandoned.then(|| {
                let silence = seconds_text(silence.as_secs());
                format!("no mirror has written for {silence}: is 'kv-cli migrate mirror' running?")
            }),
        };

        Self {
            phase: state.phase.name(),
            source: &state.source.endpoints,
            revision,
            source_revision: state.source_revision.get(),
            is_copying: state.is_copying,
            lag_seconds: state.is_following().then_some(lag.as_secs_f64()),
            problem,
            comparison: state.comparison.map(|comparison| Comparison {
                revision: comparison.revision.get(),
                differences: comparison.differences,
                age_seconds: age(comparison.unix_millis).as_secs(),
            }),
            concerns: Vec::new(),
        }
    }

    fn describe(&self, phase: Phase) -> String {
        let remark = match phase {
            Phase::Switching | Phase::Drained => {
                "; 'kv-cli migrate switch' finishes, or cancels with --cancel"
            }
            _ if self.is_copying => "; the copy is incomplete",
            _ => "",
        };
        let comparison = match self.comparison {
            None => "none yet".into(),
            Some(Comparison { revision, differences, age_seconds }) => {
                let result = if differences == 0 {
                    "equal".into()
                } else {
                    format!("{differences} keys differ")
                };
                format!("{result} at revision {revision}, {} ago", seconds_text(age_seconds))
            }
        };

        let mut lines = vec![
            format!("Phase:       {}{remark}", self.phase),
            format!("Source:      {}", self.source.join(",")),
            format!("Revision:    {} (source: {})", self.revision, self.source_revision),
        ];
        lines.extend(self.lag_seconds.map(|seconds| format!("Lag:         {seconds:.1}s")));
        lines.push(format!("Comparison:  {comparison}"));
        lines.extend(self.problem.iter().map(|problem| format!("Problem:     {problem}")));
        lines.extend(self.concerns.iter().map(|row| row.line("Comparison:  ".len())));
        lines.join("\n")
    }
}

fn seconds_text(seconds: u64) -> String {
    if seconds == 0 { "0s".into() } else { units::duration_text(Duration::from_secs(seconds)) }
}

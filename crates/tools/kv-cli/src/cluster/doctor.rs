//! `doctor`: prints the cluster's problems and risks, each with a remedy. `kv-doctor` finds them.

use std::io::Write;

use kv_client::Client;
use kv_doctor::{Availability, Finding, StandbyReport, Verdict, diagnose, warnings};
use serde::Serialize;

use crate::cluster::health;
use crate::escape;
use crate::failure::Failure;
use crate::output::{self, Format, written};

/// Runs `doctor`. Fails if there is something to fix.
pub(crate) fn run(
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut observation = health::observe(client)?;
    health::add_configuration(client, &mut observation);

    let Verdict { state: health, standby, .. } = Verdict::of(&observation);
    let findings = &diagnose(&observation);
    let nodes = observation.cluster.nodes.len();
    let warnings = &warnings(&observation);
    print(&DoctorOutput { nodes, health, standby, findings, warnings }, format, out)?;

    match findings.len() {
        0 => Ok(()),
        _ if health == Availability::Unavailable => Err(Failure::NoQuorum),
        1 => Err(Failure::Unhealthy("found 1 problem".into())),
        count => Err(Failure::Unhealthy(format!("found {count} problems"))),
    }
}

fn print(report: &DoctorOutput<'_>, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    if format == Format::Json {
        return written(output::json(out, report));
    }

    let DoctorOutput { nodes, findings, warnings, .. } = *report;
    if let Some(standby) = &report.standby {
        written(writeln!(out, "{}", escape::visible(standby.to_string().as_bytes())))?;
    }
    if findings.is_empty() {
        written(writeln!(out, "all {nodes} nodes are healthy"))?;
    }

    let mut rows = findings.iter().chain(warnings).map(|finding| {
        [&finding.place(), &finding.problem, &finding.remedy]
            .map(|text| escape::visible(text.as_bytes()))
    });
    written(match format {
        _ if findings.is_empty() && warnings.is_empty() => Ok(()),
        Format::Table => output::rows(out, format, ["place", "problem", "remedy"], rows),
        _ => rows.try_for_each(|[place, problem, remedy]| {
            writeln!(out, "{place}: {problem}\n  {remedy}")
        }),
    })
}

#[derive(Serialize)]
struct DoctorOutput<'a> {
    nodes: usize,
    health: Availability,
    #[serde(skip_serializing_if = "Option::is_none")]
    standby: Option<StandbyReport>,
    /// Problems, which fail the command.
    findings: &'a [Finding],
    /// Risks, which do not affect the exit code.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    warnings: &'a [Finding],
}

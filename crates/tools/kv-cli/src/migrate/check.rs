//! `migrate check`: prints the survey of a running etcd.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use etcd_migrate::Etcd;
use etcd_migrate::checks::{self, SourceView};
use etcd_migrate::source::Source;
use etcd_migrate::survey::Survey;
use kv_client::kv_proto::Setting;
use serde::Serialize;

use super::concerns::{self, Row};
use crate::args::migrate::SourceArgs;
use crate::auth::password::etcd_access;
use crate::escape;
use crate::failure::Failure;
use crate::output::{self, Format};

/// The holder of a shorter lease may give it up during the pause of a switch.
const SAFE_LEASE_SECONDS: u64 = 10;

#[derive(Serialize)]
struct CheckOutput<'a> {
    revision: u64,
    keys: u64,
    data_bytes: u64,
    leases: u64,
    shortest_lease_seconds: Option<u64>,
    users: usize,
    is_auth_enabled: bool,
    memory_bytes: u64,
    disk_bytes: u64,
    settings: BTreeMap<&'static str, u64>,
    problem_count: u64,
    problems: &'a [String],
    /// The names that the certificates of a standby should cover.
    certificate_names: BTreeSet<String>,
    oldest_revision: Option<u64>,
    /// An upper bound for the busiest member.
    connections: Option<u64>,
    quota_bytes: Option<u64>,
    concerns: Vec<Row<'a>>,
}

pub(super) fn run(args: &SourceArgs, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let mut source = Etcd::new(&args.from_etcd, &etcd_access(&args.credentials())?)?;
    // Fails for a release that cannot be mirrored.
    source.auth_version()?;
    let survey = Survey::of(&mut source)?;

    let mut view = SourceView::of(&mut source)?;
    let concerns = checks::of_source(&mut view);
    let settings = needed_settings(&survey, &mut view);

    // The revision is read last, so that no compaction can have passed it.
    let oldest_revision = view.oldest_revision();
    let revision = source.revision()?;

    let report = CheckOutput {
        revision,
        keys: survey.keys,
        data_bytes: survey.data_bytes,
        leases: survey.leases,
        shortest_lease_seconds: survey.shortest_lease_seconds,
        users: survey.users,
        is_auth_enabled: survey.is_auth_enabled,
        memory_bytes: survey.memory_bytes(),
        disk_bytes: survey.disk_bytes(),
        settings: settings.iter().map(|(setting, value)| (setting.name(), *value)).collect(),
        problem_count: survey.misfits,
        problems: &survey.examples,
        certificate_names: view.certificate_names(),
        oldest_revision,
        connections: view.most_connections(),
        quota_bytes: view.quota_bytes(),
        concerns: concerns::rows(&concerns),
    };
    let text = escape::visible(describe(&report, &settings).as_bytes());
    output::result(out, format, &text, &report)?;

    match survey.misfits {
        0 => Ok(()),
        count => Err(Failure::Unhealthy(format!(
            "{count} of etcd's keys, users and roles would not fit: change or delete them in etcd"
        ))),
    }
}

/// Returns the settings that etcd's data needs, or that etcd has raised.
fn needed_settings(survey: &Survey, view: &mut SourceView) -> BTreeMap<Setting, u64> {
    let raised = view.raised_limits().unwrap_or_else(|error| {
        output::warn(&format!("cannot measure etcd's request limits: {error}"));
        Vec::new()
    });

    let mut settings = BTreeMap::new();
    for (setting, value) in survey.settings().into_iter().chain(raised) {
        let highest = settings.entry(setting).or_default();
        *highest = value.max(*highest);
    }
    settings
}

fn describe(report: &CheckOutput<'_>, settings: &BTreeMap<Setting, u64>) -> String {
    let shortest = match report.shortest_lease_seconds {
        None => String::new(),
        Some(seconds @ SAFE_LEASE_SECONDS..) => format!(", the shortest with a TTL of {seconds}s"),
        Some(seconds) => {
            format!(", the shortest with a TTL of {seconds}s: its holder may lose it in a switch")
        }
    };
    let history = match report.oldest_revision {
        None => String::new(),
        Some(1) => ", never compacted".into(),
        Some(oldest) => format!(", compacted up to {oldest}"),
    };
    let auth = if report.is_auth_enabled { "enabled" } else { "disabled" };

    let mut lines = vec![
        format!("Revision:      {}{history}", report.revision),
        format!("Keys:          {}, with {}", report.keys, output::size(report.data_bytes)),
        format!("Leases:        {}{shortest}", report.leases),
        format!("Users:         {}, authentication is {auth}", report.users),
    ];
    lines.extend(report.quota_bytes.map(|bytes| match bytes {
        0 => "Quota:         none".to_owned(),
        _ => format!("Quota:         {}", output::size(bytes)),
    }));
    lines.extend(report.connections.map(|count| format!("Connections:   up to {count} a member")));
    if !report.certificate_names.is_empty() {
        let names: Vec<_> = report.certificate_names.iter().map(String::as_str).collect();
        lines.push(format!("TLS names:     {}", names.join(", ")));
    }

    let memory = output::size(report.memory_bytes);
    let disk = output::size(report.disk_bytes);
    lines.push(format!("A node needs:  {memory} of memory and {disk} of disk space"));
    for (&setting, &value) in settings {
        let value = kv_report::setting_text(setting, value);
        lines.push(format!("Raise a limit: kv-cli config set {} {value}", setting.name()));
    }

    lines.extend(report.problems.iter().map(|example| format!("Does not fit:  {example}")));
    if report.problem_count == 0 {
        lines.push("All keys, leases and users fit.".into());
    }
    lines.extend(report.concerns.iter().map(|row| row.line("Raise a limit: ".len())));
    lines.join("\n")
}

//! `migrate check`: prints the survey of a running etcd.

use std::collections::BTreeMap;
use std::io::Write;

use kv_migrate::Etcd;
use kv_migrate::survey::Survey;
use serde::Serialize;

use crate::args::migrate::SourceArgs;
use crate::auth::password::etcd_access;
use crate::failure::Failure;
use crate::output::{self, Format};

/// The holder of a shorter lease may give it up during the pause of a switch.
const SAFE_LEASE_SECONDS: u64 = 10;

#[derive(Serialize)]
struct Report<'a> {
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
}

pub(super) fn run(args: &SourceArgs, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let mut source = Etcd::new(&args.from_etcd, &etcd_access(&args.credentials())?)?;
    // Fails for a release that cannot be mirrored.
    source.auth_version()?;
    let survey = Survey::of(&mut source)?;

    let report = Report {
        revision: survey.revision,
        keys: survey.keys,
        data_bytes: survey.data_bytes,
        leases: survey.leases,
        shortest_lease_seconds: survey.shortest_lease_seconds,
        users: survey.users,
        is_auth_enabled: survey.is_auth_enabled,
        memory_bytes: survey.memory_bytes(),
        disk_bytes: survey.disk_bytes(),
        settings: survey
            .settings()
            .iter()
            .map(|(setting, value)| (setting.name(), *value))
            .collect(),
        problem_count: survey.misfits,
        problems: &survey.examples,
    };
    output::result(out, format, &describe(&survey), &report)?;

    match survey.misfits {
        0 => Ok(()),
        count => Err(Failure::Unhealthy(format!(
            "{count} of etcd's keys, users and roles would not fit: change or delete them in etcd"
        ))),
    }
}

fn describe(survey: &Survey) -> String {
    let shortest = match survey.shortest_lease_seconds {
        None => String::new(),
        Some(seconds @ SAFE_LEASE_SECONDS..) => format!(", the shortest with a TTL of {seconds}s"),
        Some(seconds) => {
            format!(", the shortest with a TTL of {seconds}s: its holder may lose it in a switch")
        }
    };
    let auth = if survey.is_auth_enabled { "enabled" } else { "disabled" };
    let memory = output::size(survey.memory_bytes());
    let disk = output::size(survey.disk_bytes());

    let mut lines = vec![
        format!("Revision:      {}", survey.revision),
        format!("Keys:          {}, with {}", survey.keys, output::size(survey.data_bytes)),
        format!("Leases:        {}{shortest}", survey.leases),
        format!("Users:         {}, authentication is {auth}", survey.users),
        format!("A node needs:  {memory} of memory and {disk} of disk space"),
    ];
    for (setting, value) in survey.settings() {
        let value = flags::setting_text(setting, value);
        lines.push(format!("Raise a limit: kv-cli config set {} {value}", setting.name()));
    }

    lines.extend(survey.examples.iter().map(|example| format!("Does not fit:  {example}")));
    if survey.misfits == 0 {
        lines.push("All keys, leases and users fit.".into());
    }
    lines.join("\n")
}

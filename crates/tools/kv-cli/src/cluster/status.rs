//! Prints the status of all nodes: a table for people, an object for programs.

use std::collections::BTreeSet;
use std::io::Write;

use comfy_table::Table;
use kv_client::kv_proto::admin::Health;
use kv_client::kv_proto::{NodeStatus, Role, Sending};
use kv_client::{Client, ClusterStatus, NodeRow};
use kv_doctor::{Availability, Finding, Leader, Observation, StandbyReport, Survey, Verdict};
use serde::Serialize;

use crate::args::commands::Required;
use crate::cluster::health;
use crate::escape;
use crate::failure::Failure;
use crate::output::{self, Format, written};

/// Table cell of an unreachable node.
const NOTHING: &str = "-";

/// Runs `status`, and also fails if a node that is `required` does not respond.
pub(crate) fn check(
    required: Option<Required>,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    // Copies the endpoints first, because the client is about to add those of all members.
    let named = client.endpoints().all().to_vec();
    run(client, format, out)?;

    let addresses = match required {
        None => return Ok(()),
        Some(Required::Endpoints) => &named,
        Some(Required::Members) => client.endpoints().all(),
    };
    match addresses.iter().find(|address| client.status(address).is_err()) {
        Some(address) => Err(Failure::Unhealthy(format!("{address} does not respond"))),
        None => Ok(()),
    }
}

/// Runs `status`. Fails if the cluster cannot serve, rejects writes, or has split. Lesser problems
/// are only warnings. A member that is down fails the command only with `--require members`.
pub(crate) fn run(
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let observation = health::observe(client)?;
    let Observation { cluster, survey, .. } = &observation;
    let verdict = Verdict::of(&observation);

    written(match format {
        Format::Text | Format::Table => {
            let table = table(cluster, output::terminal_columns());
            let mut lines = vec![table.to_string(), summary(&observation, &verdict)];
            lines.extend(data_summary(cluster, survey));
            lines.extend(verdict.standby.as_ref().map(StandbyReport::to_string));
            lines.extend(warnings(cluster, &verdict));

            let text = escape::visible(lines.join("\n").as_bytes());
            output::line(out, text.as_bytes())
        }
        Format::Json => output::json(out, &JsonStatus::new(cluster, survey, &verdict)),
    })?;

    match (verdict.state, verdict.findings.first()) {
        (Availability::Unavailable, _) => Err(Failure::NoQuorum),
        (Availability::RejectsWrites | Availability::Split, Some(worst)) => {
            Err(Failure::Unhealthy(format!("{}: {}", worst.place(), worst.problem)))
        }
        _ => Ok(()),
    }
}

/// Returns a table with one row per node. On a narrow terminal, it leaves out the borders and
/// padding.
fn table(cluster: &ClusterStatus, terminal_columns: Option<usize>) -> Table {
    let mut table = output::table([
        "node", "role", "term", "leader", "commit", "applied", "last", "raft", "clients",
    ]);
    for row in &cluster.nodes {
        table.add_row(cells(row));
    }
    output::fit(&mut table, terminal_columns);
    table
}

fn cells(row: &NodeRow) -> [String; 9] {
    let status = row.status.as_ref().ok();
    let number = |of: fn(&NodeStatus) -> u64| {
        status.map_or_else(|| NOTHING.to_owned(), |status| of(status).to_string())
    };
    let leader = status.and_then(|status| status.leader);

    [
        row.member.id.to_string(),
        if row.waiting_reason().is_some() { "waiting".into() } else { role(row).into() },
        number(|status| status.term),
        leader.map_or_else(|| NOTHING.into(), |leader| leader.to_string()),
        number(|status| status.commit_index),
        number(|status| status.applied_index),
        number(|status| status.last_index),
        row.member.raft_address.clone(),
        row.member.client_address.clone().unwrap_or_else(|| NOTHING.into()),
    ]
}

fn role(row: &NodeRow) -> &'static str {
    row.status.as_ref().map_or("down", |status| status.role.name())
}

/// Says how many nodes are up and which one leads, and why any node is not ready.
fn summary(observation: &Observation, verdict: &Verdict) -> String {
    let cluster = &observation.cluster;
    let needed = observation.majority();
    let up = cluster.nodes.iter().filter(|row| row.status.is_ok()).count();
    let all = cluster.nodes.len();
    let leads = match verdict.leader {
        Some(Leader { id, term }) => format!("node {id} leads in term {term}"),
        None if observation.voters().count() < needed => {
            format!("no quorum: reads and writes are unavailable until {needed} nodes are up")
        }
        None => "no leader: reads and writes wait for an election".into(),
    };

    let mut lines = vec![format!("{up} of {all} nodes up; {leads}")];
    for row in &cluster.nodes {
        if let Some(reason) = row.waiting_reason() {
            lines.push(format!("node {} is waiting: {reason}", row.member.id));
        } else if let Err(reason) = &row.status {
            lines.push(format!("node {} is down: {reason}", row.member.id));
        }
        for sending in row.status.iter().flat_map(|node| &node.sending) {
            lines.push(describe_transfer(row.member.id, sending));
        }
    }
    lines.join("\n")
}

/// Returns a line about the data and the versions.
fn data_summary(cluster: &ClusterStatus, survey: &Survey) -> Option<String> {
    let Health { revision, keys, size_in_use, .. } = survey.reference()?;
    let size = output::size(*size_in_use);
    let plural = if *keys == 1 { "" } else { "s" };

    let statuses = cluster.nodes.iter().filter_map(|row| row.status.as_ref().ok());
    let versions: BTreeSet<_> = statuses.map(|status| status.version.as_str()).collect();
    let versions = Vec::from_iter(versions).join(" and ");

    Some(format!(
        "revision {revision}, {keys} key{plural}, {size} with history; version {versions}"
    ))
}

/// Returns a line for each finding, except for the nodes that the summary lists as down.
fn warnings(cluster: &ClusterStatus, verdict: &Verdict) -> impl Iterator<Item = String> {
    let is_down = |id| cluster.nodes.iter().any(|row| row.member.id == id && row.status.is_err());
    let findings =
        verdict.findings.iter().filter(move |finding| !finding.node.is_some_and(is_down));
    findings.map(|finding| {
        format!("WARNING: {}: {}; {}", finding.place(), finding.problem, finding.remedy)
    })
}

/// Describes a snapshot transfer, which tells an operator when the receiving node will be up to
/// date.
fn describe_transfer(from: u64, sending: &Sending) -> String {
    let Sending { to, bytes, done, total, .. } = *sending;
    let percent = u128::from(done.min(total)) * 100 / u128::from(total.max(1));
    let sent = output::size(bytes);

    format!(
        "node {from} is sending a snapshot to node {to}, which is too far behind for the log: \
         {sent} so far, {percent}%"
    )
}

/// Returns the id and the term of the leader. If several nodes report that they lead, the latest
/// term counts.
pub(crate) fn leader(cluster: &ClusterStatus) -> Option<(u64, u64)> {
    let leaders = cluster.nodes.iter().filter_map(|row| {
        let status = row.status.as_ref().ok()?;
        (status.role == Role::Leader).then_some((row.member.id, status.term))
    });
    leaders.max_by_key(|(_, term)| *term)
}

#[derive(Serialize)]
struct JsonStatus<'a> {
    /// Hexadecimal, as the servers' flags and logs have it.
    cluster_id: String,
    health: Availability,
    nodes: Vec<JsonNode>,
    /// Hexadecimal too.
    #[serde(skip_serializing_if = "Option::is_none")]
    timeline: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    feature_level: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    size_in_use: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    standby: Option<&'a StandbyReport>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    findings: &'a [Finding],
}

/// The numbers of an unreachable node are null.
#[derive(Serialize)]
struct JsonNode {
    id: u64,
    address: String,
    client_address: Option<String>,
    role: &'static str,
    term: Option<u64>,
    leader: Option<u64>,
    commit_index: Option<u64>,
    applied_index: Option<u64>,
    last_index: Option<u64>,
    version: Option<String>,
    disk: Option<&'static str>,
    /// Hexadecimal, because many JSON parsers keep only 53 bits of a number.
    state_digest: Option<String>,
    /// Snapshots for nodes that lack log entries which this node no longer has.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    sending: Vec<Sending>,
    /// The nodes with a different state, if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    differs_from: Option<Vec<u64>>,
    /// Whether a majority has a different state, so that this node serves no requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    is_outvoted: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// What the node waits for. Its role is "down", as scripts expect of a node that cannot serve.
    #[serde(skip_serializing_if = "Option::is_none")]
    waiting: Option<String>,
}

impl<'a> JsonStatus<'a> {
    fn new(cluster: &ClusterStatus, survey: &Survey, verdict: &'a Verdict) -> Self {
        let health = survey.reference();
        Self {
            cluster_id: format!("{:016x}", cluster.cluster_id),
            health: verdict.state,
            nodes: cluster.nodes.iter().map(JsonNode::from).collect(),
            timeline: health.and_then(|health| health.timeline).map(|id| format!("{id:016x}")),
            feature_level: health.map(|health| health.feature_level),
            revision: health.map(|health| health.revision.get()),
            keys: health.map(|health| health.keys),
            size_in_use: health.map(|health| health.size_in_use),
            standby: verdict.standby.as_ref(),
            findings: &verdict.findings,
        }
    }
}

impl From<&NodeRow> for JsonNode {
    fn from(row: &NodeRow) -> Self {
        let status = row.status.as_ref().ok();
        Self {
            id: row.member.id,
            address: row.member.raft_address.clone(),
            client_address: row.member.client_address.clone(),
            role: role(row),
            term: status.map(|status| status.term),
            leader: status.and_then(|status| status.leader),
            commit_index: status.map(|status| status.commit_index),
            applied_index: status.map(|status| status.applied_index),
            last_index: status.map(|status| status.last_index),
            version: status.map(|status| status.version.clone()),
            disk: status.map(|status| status.disk.name()),
            state_digest: status.map(|status| format!("{:016x}", status.state_digest)),
            sending: status.map_or_default(|status| status.sending.clone()),
            differs_from: row.difference.as_ref().map(|difference| difference.others.clone()),
            is_outvoted: row.difference.as_ref().map(|difference| difference.is_outvoted),
            reason: row.status.as_ref().err().map(ToString::to_string),
            waiting: row.waiting_reason().map(str::to_owned),
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_client::kv_proto::{DiskState, Member};

    use super::*;

    fn three_nodes() -> ClusterStatus {
        let node = |id: u16| {
            let raft_address = format!("127.0.0.1:{}", 8079 + id);
            let client_address = Some(format!("127.0.0.1:{}", 9079 + id));
            let member = Member { id: id.into(), raft_address, client_address };
            let status = NodeStatus {
                member: member.clone(),
                role: Role::Candidate,
                term: 12,
                leader: Some(2),
                commit_index: 1_000_000,
                applied_index: 1_000_000,
                last_index: 1_000_000,
                state_digest: 0,
                version: "0.1.0".to_owned(),
                disk: DiskState::Fine,
                sending: Vec::new(),
            };
            NodeRow { member, status: Ok(status), difference: None }
        };
        ClusterStatus { cluster_id: 1, nodes: [1, 2, 3].map(node).to_vec() }
    }

    /// With its borders, each row would wrap on a terminal with the usual 80 columns.
    #[test]
    fn the_table_fits_a_narrow_terminal() {
        let status = three_nodes();
        let columns = |terminal| {
            let table = table(&status, terminal);
            table.lines().map(|line| line.chars().count()).max().expect("it has lines")
        };

        assert_eq!(columns(None), columns(Some(120)));
        assert!(columns(None) > 80 && columns(Some(80)) <= 80);

        let narrow = table(&status, Some(80)).to_string();
        assert!(narrow.contains("candidate 12   2      1000000"), "{narrow}");
    }
}

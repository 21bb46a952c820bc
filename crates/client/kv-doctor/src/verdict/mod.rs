//! [`Verdict`]: whether a cluster serves requests now, and if not, why.
//!
//! `kv-cli status`, `doctor` and the console all show this verdict, and have no rules of their own.
//!
//! 1. Every state but [`Available`](Availability::Available) has a finding, with a reason and a
//!    remedy.
//! 2. The verdict needs no request that is restricted to root.
//!
//! It does not cover risks for the future, which are in `checks`, or the limits that reject a
//! single request, such as its size or `max-leases`.
//!
//! The verdict follows from what the nodes report. If fewer than a majority confirm the leader, a
//! linearizable read decides whether the cluster is available.
//!
//! Full disks block writes if the leader or the quorum lacks space, and stalled disks if no
//! majority has a disk that responds. A cluster is degraded while a node:
//!
//! - is down, is waiting, has no leader, or cannot connect to another node;
//! - has no complete state, has diverged, or lags;
//! - has a full or slow disk, is at its connection limit, or holds back the feature level;
//! - has sent no report, so that it may have any of these problems unnoticed.

use std::net::SocketAddr;

use kv_client::NodeRow;
use kv_client::kv_proto::admin::Alarm;
use kv_client::kv_proto::{DiskState, NodeStatus};
use kv_report::{Limit, Report, Resource};

use crate::details::{Unexamined, reports};
use crate::finding::{Availability, Finding};
use crate::limits::LimitRow;
use crate::observation::{Leader, Observation};
use crate::standby::StandbyReport;
use crate::survey::WAITING_REMEDY;

/// A node that is this many entries behind does not keep up.
const MAX_LAG_ENTRIES: u64 = 10_000;

/// The `NOSPACE` alarm clears itself below this fraction of its limit.
const CLEARING_FRACTION: f64 = 0.95;

const LINK_REMEDY: &str = "check the Raft addresses, firewalls and peer certificates; the logs of \
                           the nodes have the reason";

/// After each election, restart or partition, a healthy node lacks a leader for a moment.
const LEADERLESS_REMEDY: &str = "wait for the leader's next heartbeat; if none arrives, check that \
                                 the leader can reach this node";

#[derive(Debug)]
pub struct Verdict {
    pub state: Availability,
    /// `None` without a quorum.
    pub leader: Option<Leader>,
    /// The reasons for the state, the worst first.
    pub findings: Vec<Finding>,
    /// A closed standby rejects writes by design, so that alone does not change its state.
    pub standby: Option<StandbyReport>,
}

impl Verdict {
    pub fn of(seen: &Observation) -> Self {
        let leader = seen.leader();
        let standby = StandbyReport::of(seen);

        let mut findings = Vec::new();
        if leader.is_none() {
            findings.push(no_quorum(seen));
        }
        findings.extend(seen.survey.findings(&seen.cluster));
        match &standby {
            Some(standby) => findings.extend(standby.findings()),
            None => findings.extend(import(seen)),
        }
        findings.extend(full_disks(seen, leader));
        if leader.is_some() && seen.has_stalled() {
            findings.push(stalled_disks());
        }

        let alarms = seen.survey.reference().into_iter().flat_map(|it| &it.alarms);
        findings.extend(alarms.map(|alarm| raised_alarm(*alarm, seen, leader)));

        for row in &seen.cluster.nodes {
            match &row.status {
                Ok(node) => {
                    findings.extend(divergence(row, seen, leader));
                    examine_node(node, seen, &mut findings);
                    examine_links(node, seen, leader, &mut findings);
                }
                Err(reason) => findings.push(unresponsive_node(row, reason)),
            }
        }

        // These come last, because a known problem is the better summary of a degraded cluster.
        findings.extend(seen.up().filter_map(|node| unexamined_node(node.member.id, seen)));

        findings.sort_by_key(|it| std::cmp::Reverse(it.effect));
        let state = findings.first().map_or(Availability::Available, |worst| worst.effect);
        Self { state, leader, findings, standby }
    }

    /// Returns the findings that would remain if a standby opened now.
    pub fn findings_apart_from_mirror(&self) -> impl Iterator<Item = &Finding> {
        let of_mirror: Vec<_> = self.standby.iter().flat_map(StandbyReport::findings).collect();
        self.findings.iter().filter(move |finding| !of_mirror.contains(finding))
    }
}

fn no_quorum(seen: &Observation) -> Finding {
    let up = seen.voters().count();
    let needed = seen.majority();
    let remedy = if up < needed {
        format!(
            "start or reconnect the other nodes: a quorum needs {needed} voters; they may be \
             cut off only from here, so ask one of them too; if they are lost for good, see \
             the manual, docs/repair/runbooks.md#the-quorum-is-permanently-lost"
        )
    } else {
        "wait for the election; if no node wins it, check that the nodes can reach each other"
            .into()
    };

    let problem = "reads and writes are unavailable because there is no leader with a quorum";
    Finding::new(None, problem, remedy).causing(Availability::Unavailable)
}

/// Finds out whether full disks stop the writes of the whole cluster.
fn full_disks(seen: &Observation, leader: Option<Leader>) -> Option<Finding> {
    let (full, others): (Vec<_>, Vec<_>) =
        seen.voters().partition(|node| node.disk == DiskState::Full);
    let lacks_majority = !full.is_empty() && others.len() < seen.majority();
    let is_leader_full = full.iter().any(|node| leader.is_some_and(|it| it.id == node.member.id));

    (lacks_majority || is_leader_full).then(|| {
        Finding::new(
            None,
            "writes fail because the leader or a majority of nodes is out of disk space",
            format!("{}: writes resume automatically", Resource::Disk.remedy()),
        )
        .causing(Availability::RejectsWrites)
    })
}

fn stalled_disks() -> Finding {
    Finding::new(
        None,
        "writes hang because the disks that a majority needs do not respond",
        "look for a frozen file system or a failing volume: writes resume automatically",
    )
    .causing(Availability::RejectsWrites)
}

fn raised_alarm(alarm: Alarm, seen: &Observation, leader: Option<Leader>) -> Finding {
    let (cause, remedy) = match alarm {
        Alarm::NoSpace => lack_of_space(seen, leader),
        _ => (
            ": a client has frozen the cluster, or reported a corrupt state".into(),
            "if 'etcdctl alarm list' shows an ID that begins with 9080 and is no member's, \
             'kv-cli migrate' has frozen the cluster: finish that migration, or use its --cancel. \
             Otherwise, replace the listed node if its state is wrong, then run \
             'etcdctl alarm disarm'"
                .into(),
        ),
    };

    let rejected = if alarm == Alarm::NoSpace { "writes that add data" } else { "all writes" };
    let problem = format!("the alarm {} rejects {rejected}{cause}", alarm.name());
    Finding::new(None, problem, remedy).causing(Availability::RejectsWrites)
}

/// Returns the cause of the `NOSPACE` alarm, which the alarm does not record, and its remedy.
#[expect(clippy::cast_precision_loss, reason = "a rough comparison")]
fn lack_of_space(seen: &Observation, leader: Option<Leader>) -> (String, String) {
    const DISARM: &str = "run 'etcdctl alarm disarm'";
    let holds_alarm = |limit: &Limit| {
        let exceeds = |(used, max)| used as f64 > CLEARING_FRACTION * max as f64;
        matches!(limit.resource, Resource::Quota | Resource::Memory)
            && limit.used_and_max().is_some_and(exceeds)
    };

    // The leader raises and clears the alarm, by its own values.
    if let Some(Leader { id, .. }) = leader
        && let Some(report) = seen.report_of(id)
    {
        let table = report.limits();
        if let Some(limit) = table.iter().find(|it| holds_alarm(it)) {
            let LimitRow { text, remedy, .. } = LimitRow::new(limit, id, report, seen);
            return (format!(": {text}"), format!("{remedy}; if the alarm stays, {DISARM}"));
        }

        if !table.is_empty() {
            let cause = ", although the store is within its quota and its memory limit";
            return (cause.into(), DISARM.into());
        }
    }

    let remedy = format!(
        "delete keys and compact, raise the quota with 'kv-cli config set', or add memory if the \
         nodes' logs ask for it; if the alarm stays, {DISARM}"
    );
    (String::new(), remedy)
}

fn unresponsive_node(row: &NodeRow, reason: &str) -> Finding {
    let id = Some(row.member.id);
    if let Some(reason) = row.waiting_reason() {
        return Finding::new(id, format!("waiting: {reason}"), WAITING_REMEDY);
    }

    let address = row.member.client_address.as_deref().unwrap_or(&row.member.raft_address);
    let mut remedy = format!("check that kv-server is running at {address}, and read its log");

    // A node that listens on loopback cannot report that to another machine.
    if address.parse::<SocketAddr>().is_err() && !address.contains("localhost") {
        remedy.push_str("; /etc/hosts on its machine must not map that name to loopback");
    }
    Finding::new(id, format!("unreachable: {reason}"), remedy)
}

/// Reports a node that has responded, but has sent no report.
fn unexamined_node(id: u64, seen: &Observation) -> Option<Finding> {
    const RETRY: &str = "try again, and check that its client address leads to it from here";

    let (reason, remedy) = match seen.details_of(id).map(|it| &it.report) {
        Some(Ok(_)) => return None,
        Some(Err(Unexamined::EarlierRelease)) => {
            ("it runs an earlier release", "upgrade it, or examine it with the kv-cli of 0.5.0")
        }
        Some(Err(Unexamined::Failed(why))) => (why.as_str(), RETRY),
        None => ("its client address is unknown", RETRY),
    };
    Some(Finding::new(Some(id), format!("not examined: {reason}"), remedy))
}

/// A standby imports while it copies its source, and only a report tells the two apart.
fn import(seen: &Observation) -> Option<Finding> {
    let mut finding = seen.survey.import()?;
    if reports(&seen.details).next().is_none() {
        finding.remedy.insert_str(0, "unless this is a standby that copies its source, ");
    }
    Some(finding)
}

/// Reports a node whose database differs from others, unless the node belongs to the majority.
fn divergence(row: &NodeRow, seen: &Observation, leader: Option<Leader>) -> Option<Finding> {
    let is_outvoted = |id: &u64| {
        let row = seen.cluster.nodes.iter().find(|row| row.member.id == *id);
        // Only root can compare digests, so the report is the evidence for other users.
        row.and_then(|row| row.difference.as_ref()).is_some_and(|it| it.is_outvoted)
            || seen.report_of(*id).is_some_and(|it| it.store.is_corrupt)
    };

    let id = row.member.id;
    let problem = match &row.difference {
        // This node is one of the majority.
        Some(difference) if !is_outvoted(&id) && difference.others.iter().all(is_outvoted) => {
            return None;
        }
        Some(difference) => {
            let others: Vec<_> = difference.others.iter().map(u64::to_string).collect();
            let nodes = if others.len() == 1 { "node" } else { "nodes" };
            let others = others.join(", ");
            let index = difference.index;
            format!("the state differs from that of {nodes} {others} at index {index}")
        }
        None if is_outvoted(&id) => "the state differs from that of the majority".into(),
        None => return None,
    };

    if !is_outvoted(&id) {
        let remedy =
            "no majority decides which is correct: save a snapshot of each and compare them";
        return Some(Finding::new(Some(id), problem, remedy));
    }

    // Every write goes through the leader, until it has transferred its leadership.
    let leads = leader.is_some_and(|it| it.id == id);
    let finding = Finding::new(
        Some(id),
        format!("{problem}, so it has stopped serving"),
        "stop it, move its data directory aside, and start it with --rejoin",
    );
    Some(finding.causing(if leads { Availability::RejectsWrites } else { Availability::Degraded }))
}

fn examine_node(node: &NodeStatus, seen: &Observation, findings: &mut Vec<Finding>) {
    let id = node.member.id;
    let mut report = |problem: &str, remedy| findings.push(Finding::new(Some(id), problem, remedy));

    match node.disk {
        DiskState::Fine => {}
        DiskState::Slow => report(
            "a disk write took longer than the election timeout",
            "use a dedicated disk, or one with a faster fdatasync",
        ),
        DiskState::Full => report(
            "the disk is full, so writes that add data or a snapshot are rejected",
            Resource::Disk.remedy(),
        ),
    }

    let committed = seen.up().map(|node| node.commit_index).max().unwrap_or_default();
    let lag = committed.saturating_sub(node.applied_index);
    if lag > MAX_LAG_ENTRIES && node.sending.is_empty() {
        report(
            &format!("replication is lagging by {lag} entries"),
            "check whether its disk or CPU is slower than those of the other nodes",
        );
    }

    let table = seen.report_of(id).map_or_default(Report::limits);
    let connections = table.iter().find(|it| it.resource == Resource::Connections);
    if let Some((open, max)) = connections.and_then(Limit::used_and_max)
        && open >= max
    {
        report(
            &format!("it refuses new clients, because all {max} connections are in use"),
            Resource::Connections.remedy(),
        );
    }
}

/// Looks for a node that responds here, but is cut off from others.
fn examine_links(
    node: &NodeStatus,
    seen: &Observation,
    leader: Option<Leader>,
    findings: &mut Vec<Finding>,
) {
    let id = node.member.id;
    if seen.cut_off.contains(&id) {
        let problem = "the demo has cut it off from the others";
        findings.push(Finding::new(Some(id), problem, "press Heal, or type 'demo heal'"));
    } else if leader.is_some() && node.leader.is_none() {
        // Without a quorum no node has a leader, which `no_quorum` reports once.
        let problem = "it has no leader, unlike the others";
        findings.push(Finding::new(Some(id), problem, LEADERLESS_REMEDY));
    }

    findings.extend(seen.awaited_by(id).map(|peer| {
        Finding::new(
            Some(id),
            format!(
                "it has lost acknowledged entries, and counts towards no quorum until node {peer} \
                 responds"
            ),
            format!(
                "start node {peer}; if it is lost, remove it, or without a quorum run 'kv-server \
                 recover' on the node with the longest log"
            ),
        )
    }));

    let connected = |peer| Some(seen.report_of(id)?.peer(peer)?.is_connected);
    // A peer that is down has its own finding.
    let lost = seen.up().map(|peer| peer.member.id).filter(|peer| connected(*peer) == Some(false));
    let lost: Vec<_> = lost.map(|peer| format!("node {peer}")).collect();
    if !lost.is_empty() {
        let problem = format!("it cannot connect to {}", lost.join(" and "));
        findings.push(Finding::new(Some(id), problem, LINK_REMEDY));
    }
}

#[cfg(test)]
mod tests;

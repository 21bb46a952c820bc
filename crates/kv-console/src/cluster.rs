//! The members: what each one reports, and the diagnosis of all reports.
//!
//! A member responds to this node for any caller, so each call checks the caller first.

use std::collections::HashMap;
use std::thread;
use std::time::{Duration, SystemTime};

use kv_client::{ClusterStatus, NodeRow};
use kv_doctor::{Details, Endpoint, Metrics, Survey, diagnose, setting_text, unprotected_ports};
use kv_proto::admin::ReportTopic;
use kv_proto::{
    AdminCall, AdminReply, Member, NodeStatus, Range, Rpc, RpcReply, Setting,
    TIMELINE_SINCE_VERSION,
};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::failure::{Failure, Result};
use crate::json::Number;
use crate::node::{Node, Peer, Requests};

/// The beginnings of the metrics that the page shows.
const SHOWN_METRICS: [&str; 6] = [
    "kv_request_seconds_bucket",
    "kv_log_sync_seconds_bucket",
    "kv_store_",
    "kv_log_size_bytes",
    "kv_disk_free_bytes",
    "kv_client_connections{",
];

type Asked<T> = std::result::Result<T, String>;

#[derive(Deserialize)]
pub(crate) struct Since {
    /// By node, the time of the last step that the page has.
    after: HashMap<u64, u64>,
}

#[derive(Deserialize)]
pub(crate) struct Transfer {
    to: Number,
}

pub(crate) fn overview(node: &impl Node) -> Result {
    let members = node.status()?.1.members;
    let AdminReply::Membership(membership) = node.admin(AdminCall::Membership)? else {
        return Err(Failure::unexpected());
    };
    let profiles = node.inspect(kv_store::Store::member_profiles).unwrap_or_default();
    let reports = ask_all(node, &members, |_, peer| Ok((status(peer)?, metrics(peer)?)));
    let rows = members.iter().zip(reports).map(|(member, report)| {
        let (status, metrics) = report.as_ref().ok().map(|it| (&it.0, it.1.as_ref())).unzip();
        let shown = metrics.flatten().map(|metrics| {
            let is_shown = |name: &str| SHOWN_METRICS.iter().any(|it| name.starts_with(it));
            let samples = metrics.samples().iter().filter(|(name, _)| is_shown(name));
            samples.map(|(name, value)| (name.clone(), json!(value))).collect::<Map<_, _>>()
        });
        json!({
            "id": member.id.to_string(),
            "name": profiles.0.get(&member.id).map(|profile| &profile.name),
            "raftAddress": member.raft_address,
            "clientAddress": member.client_address,
            "isLearner": membership.learners.contains(&member.id),
            "error": report.as_ref().err(),
            "status": status.map(|status| json!({
                "role": status.role.name(),
                "term": status.term,
                "commit": status.commit_index,
                "applied": status.applied_index,
                "last": status.last_index,
                "version": status.version,
                "disk": status.disk.name(),
            })),
            "metrics": shown,
        })
    });
    Ok(json!({ "members": rows.collect::<Value>() }))
}

/// Returns the new steps of each member, or `null` for one that does not respond.
pub(crate) fn steps(node: &impl Node, Since { after }: &Since) -> Result {
    documents(node, |id| ReportTopic::RaftSteps {
        after_micros: after.get(&id).copied().unwrap_or_default(),
    })
}

/// Returns the slow requests of each member, in the same form.
pub(crate) fn slow_requests(node: &impl Node) -> Result {
    documents(node, |_| ReportTopic::SlowRequests)
}

fn documents(node: &impl Node, topic: impl Fn(u64) -> ReportTopic + Sync) -> Result {
    // They name keys and users.
    node.require_root()?;
    let members = node.status()?.1.members;
    let reports = ask_all(node, &members, |member, peer| report(peer, topic(member.id)));
    let document = |(member, report): (&Member, Asked<Option<(SystemTime, String)>>)| {
        let document = report.ok().flatten().and_then(|(_, text)| text.parse::<Value>().ok());
        (member.id.to_string(), document.unwrap_or_default())
    };
    Ok(members.iter().zip(reports).map(document).collect())
}

pub(crate) fn doctor(node: &impl Node) -> Result {
    let (header, own) = node.status()?;
    let is_root = node.require_root().is_ok();
    // A denial takes a quorum too.
    let can_serve =
        node.retry(&Rpc::Range(Range::key(b"\0"))).err().is_none_or(|it| it.is_denial());
    let reports = ask_all(node, &own.members, |member, peer| {
        let (status, metrics) = (status(peer)?, metrics(peer)?);
        let health = match current(peer, AdminCall::Health)? {
            Some(AdminReply::Health(health)) => Some(health),
            _ => None,
        };
        let difference = match is_root.then(|| peer.call(Rpc::Digests)).transpose()? {
            Some((_, RpcReply::Digests(digests))) => digests.difference,
            _ => None,
        };
        let clock = metrics.as_ref().and_then(|it| it.clock_offset(SystemTime::now()));
        let settings = match can_serve.then(|| current(peer, AdminCall::Settings)) {
            Some(Ok(Some(AdminReply::Settings { in_force, .. }))) => Some(in_force),
            _ => None,
        };
        let (id, limits) = (member.id, Some(peer.welcome().limits));
        let (address, cluster_id) = (member.raft_address.clone(), peer.welcome().cluster_id);
        let details = Details { id, limits, metrics, clock, settings };
        Ok((Endpoint { address, cluster_id, status, health }, difference, details))
    });
    let mut cluster = ClusterStatus { cluster_id: header.cluster_id, nodes: Vec::new() };
    let mut survey = Survey { cluster_id: header.cluster_id, ..Survey::default() };
    let mut all_details = Vec::new();
    for (member, report) in own.members.into_iter().zip(reports) {
        cluster.nodes.push(match report {
            Ok((endpoint, difference, details)) => {
                let status = Ok(endpoint.status.clone());
                survey.endpoints.push(endpoint);
                all_details.push(details);
                NodeRow { member, status, difference }
            }
            Err(why) => NodeRow { member, status: Err(why), difference: None },
        });
    }
    let findings = diagnose(&cluster, can_serve, &all_details, &survey);
    let rows = findings.into_iter().chain(unprotected_ports(&all_details));
    let rows =
        rows.map(|it| json!({ "place": it.place(), "problem": it.problem, "remedy": it.remedy }));
    Ok(json!({ "findings": rows.collect::<Value>(), "nodes": cluster.nodes.len() }))
}

pub(crate) fn settings(node: &impl Node) -> Result {
    let AdminReply::Settings { set, in_force } = node.admin(AdminCall::Settings)? else {
        return Err(Failure::unexpected());
    };
    let row = |&setting: &Setting| {
        let value = setting_text(setting, in_force.limit(setting));
        json!({ "name": setting.name(), "value": value, "isSet": set.get(setting).is_some() })
    };
    Ok(json!({ "settings": Setting::ALL.iter().map(row).collect::<Value>() }))
}

pub(crate) fn transfer_leadership(node: &impl Node, transfer: &Transfer) -> Result {
    node.admin(AdminCall::TransferLeadership { to: Some(transfer.to.0) })?;
    Ok(json!({}))
}

/// Asks all members concurrently, so that the timeouts of those that are down do not add up.
pub(crate) fn ask_all<T: Send>(
    node: &impl Node,
    members: &[Member],
    ask: impl Fn(&Member, &mut dyn Peer) -> Asked<T> + Sync,
) -> Vec<Asked<T>> {
    thread::scope(|scope| {
        let start = |member| {
            let ask = &ask;
            let work = move || node.with_member(member, |peer| ask(member, peer));
            thread::Builder::new().name("console".into()).spawn_scoped(scope, work)
        };
        let threads: Vec<_> = members.iter().map(start).collect();
        let results = threads.into_iter().map(|thread| match thread {
            Ok(thread) => thread.join().unwrap_or_else(|_| Err("the request has failed".into())),
            Err(why) => Err(why.to_string()),
        });
        results.collect()
    })
}

fn status(peer: &mut dyn Peer) -> Asked<NodeStatus> {
    match peer.call(Rpc::Status)? {
        (_, RpcReply::Status(status)) => Ok(status.node),
        _ => Err("a response of an unexpected kind".into()),
    }
}

fn metrics(peer: &mut dyn Peer) -> Asked<Option<Metrics>> {
    Ok(report(peer, ReportTopic::Metrics)?.map(|(time, text)| Metrics::new(&text, Some(time))))
}

pub(crate) fn report(
    peer: &mut dyn Peer,
    topic: ReportTopic,
) -> Asked<Option<(SystemTime, String)>> {
    Ok(match current(peer, AdminCall::Report(topic))? {
        Some(AdminReply::Report { unix_millis, text }) => {
            Some((SystemTime::UNIX_EPOCH + Duration::from_millis(unix_millis), text))
        }
        _ => None,
    })
}

/// Sends a request, unless the member runs an earlier release: that could not decode it.
pub(crate) fn current(peer: &mut dyn Peer, call: AdminCall) -> Asked<Option<AdminReply>> {
    if peer.welcome().version < TIMELINE_SINCE_VERSION {
        return Ok(None);
    }
    Ok(match peer.call(Rpc::Admin(call))? {
        (_, RpcReply::Admin(reply)) => Some(*reply),
        _ => None,
    })
}

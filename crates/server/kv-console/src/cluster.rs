//! The members: what each one reports, and the diagnosis of all reports.
//!
//! A member responds to this node for any caller, so each call checks the caller first.

use std::collections::HashMap;
use std::thread;
use std::time::SystemTime;

use kv_client::{ClusterStatus, NodeRow};
use kv_doctor::{
    Details, Endpoint, Finding, LimitRow, Observation, Survey, Verdict, diagnose, limit_rows,
    warnings,
};
use kv_proto::admin::ReportTopic;
use kv_proto::{
    AdminCall, AdminReply, ClusterSettings, Difference, Member, Rpc, RpcReply, Setting,
};
use kv_report::{setting_origin, setting_text};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::failure::{Failure, Result};
use crate::json::Number;
use crate::members::{MemberResult, admin, ask_all, report};
use crate::node::{Node, Peer, Requests};
use crate::{demo, trends};

#[derive(Deserialize)]
pub(crate) struct Since {
    /// By node, the time of the last step that the page has.
    after: HashMap<u64, u64>,
}

#[derive(Deserialize)]
pub(crate) struct Transfer {
    to: Number,
}

/// Returns the verdict and the members. The page asks for it every second.
pub(crate) fn overview(node: &impl Node) -> Result {
    let seen = observe(node)?;
    let verdict = Verdict::of(&seen);

    // A node whose state has diverged rejects this, but must still show the cluster.
    let profiles = node.inspect(kv_store::Store::member_profiles).unwrap_or_default();
    let rows = seen.cluster.nodes.iter().map(|NodeRow { member, status, .. }| {
        let details = seen.details.iter().find(|it| it.id == member.id);
        let report = details.and_then(Details::examined);
        let used = report.map(|it| it.store.size_bytes.saturating_add(it.log.size_bytes));
        let sync = report.map(|it| it.recent.sync_p99_seconds).filter(|seconds| *seconds > 0.0);

        json!({
            "id": member.id.to_string(),
            "name": profiles.0.get(&member.id).map(|profile| &profile.name),
            "raftAddress": member.raft_address,
            "clientAddress": member.client_address,
            "isLearner": seen.learners.contains(&member.id),
            "isCutOff": seen.cut_off.contains(&member.id),
            "error": status.as_ref().err().map(ToString::to_string),
            "status": status.as_ref().ok().map(|status| json!({
                "role": status.role.name(),
                "term": status.term,
                "commit": status.commit_index,
                "applied": status.applied_index,
                "version": status.version,
                "disk": status.disk.name(),
                "usedBytes": used,
                "freeBytes": report.and_then(|it| it.store.free_bytes),
                "syncMillis": sync.map(|seconds| seconds * 1e3),
            })),
        })
    });

    let near_limits = limit_rows(&seen).into_iter().filter_map(|row| row.finding());
    let content = seen.survey.reference();
    Ok(json!({
        "state": verdict.state,
        "standby": verdict.standby.as_ref().map(ToString::to_string),
        "findings": verdict.findings.iter().map(finding).collect::<Value>(),
        "nearLimits": near_limits.map(|it| finding(&it)).collect::<Value>(),
        "leader": verdict.leader.map(|it| json!({ "id": it.id.to_string(), "term": it.term })),
        "content": content.map(|it| json!({ "keys": it.keys, "revision": it.revision.get() })),
        "members": rows.collect::<Value>(),
    }))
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
    // These reports name keys and users.
    node.require(kv_store::Need::Root)?;

    let members = node.status()?.1.members;
    let reports = ask_all(node, &members, |member, peer| report(peer, topic(member.id)));
    Ok(by_id(&members, reports).into())
}

/// Parses the members' reports. A member without a report gets `null`.
fn by_id(members: &[Member], reports: Vec<MemberResult<Option<String>>>) -> Map<String, Value> {
    let mut documents = Map::new();
    for (member, report) in members.iter().zip(reports) {
        let document = report.ok().flatten().and_then(|text| text.parse::<Value>().ok());
        documents.insert(member.id.to_string(), document.unwrap_or_default());
    }
    documents
}

/// Returns the graphs and the events of all members.
pub(crate) fn trends(node: &impl Node) -> Result {
    let members = node.status()?.1.members;
    let reports = ask_all(node, &members, |_, peer| report(peer, ReportTopic::Trends));

    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    Ok(trends::combine(by_id(&members, reports), now.try_into().unwrap_or_default()))
}

pub(crate) fn doctor(node: &impl Node) -> Result {
    let mut seen = observe(node)?;
    add_settings(node, &mut seen);
    let principal = node.principal();
    seen.lease_holders =
        node.inspect(move |store| store.lease_holders(principal)).unwrap_or_default();

    let findings = [diagnose(&seen), warnings(&seen)];
    let rows: Value = findings.iter().flatten().map(finding).collect();
    let limits: Value = limit_rows(&seen).iter().map(limit).collect();
    Ok(json!({ "findings": rows, "limits": limits, "nodes": seen.cluster.nodes.len() }))
}

fn limit(row: &LimitRow) -> Value {
    json!({
        "node": row.node.map(|id| id.to_string()),
        "text": row.text,
        "usedPercent": row.used_percent,
        "isNear": row.is_near,
    })
}

fn finding(it: &Finding) -> Value {
    json!({ "place": it.place(), "problem": it.problem, "remedy": it.remedy, "effect": it.effect })
}

/// Collects what the verdict needs. Any user may see all of it, so no denial enters the audit log.
fn observe(node: &impl Node) -> Result<Observation> {
    let mut seen = ask_members(node)?.recheck_stall(|pause| {
        thread::sleep(pause);
        ask_members(node)
    })?;

    // Reports from just before and just after a leader change would look like a split.
    if seen.survey.has_two_leaders() {
        seen = ask_members(node)?;
    }

    if seen.needs_read() && serves_reads(node, &seen) {
        // The read may have waited for an election, so the reports may name a former leader.
        seen = ask_members(node)?;
        seen.has_read = true;
    }

    if seen.needs_settings() {
        add_settings(node, &mut seen);
    }
    Ok(seen)
}

/// Reads the settings, which is linearizable and needs no permission for a key. One attempt is
/// enough, because the page asks again.
fn serves_reads(node: &impl Node, seen: &Observation) -> bool {
    // This node may be the only one that is cut off from the leader.
    let led = seen.voters().filter(|it| it.leader.is_some()).max_by_key(|it| it.term);
    led.is_some_and(|it| node.with_member(&it.member, settings_in_force).is_ok())
}

fn ask_members(node: &impl Node) -> Result<Observation> {
    let (header, own) = node.status()?;
    let reports = ask_all(node, &own.members, ask_member);

    let cluster = ClusterStatus { cluster_id: header.cluster_id, nodes: Vec::new() };
    let survey = Survey { cluster_id: header.cluster_id, ..Survey::default() };
    let mut seen = Observation::new(cluster, survey, Vec::new());
    seen.cut_off = demo::partitioned(node);
    if let Ok((_, RpcReply::Admin(reply))) = node.send(&Rpc::Admin(AdminCall::Membership))
        && let AdminReply::Membership(membership) = *reply
    {
        seen.learners = membership.learners;
    }

    for (member, report) in own.members.into_iter().zip(reports) {
        seen.cluster.nodes.push(match report {
            Ok((endpoint, difference, details)) => {
                let status = Ok(endpoint.status.clone());
                // If a cut-off node claims to lead, the claim is stale, and no sign of a split.
                if !seen.cut_off.contains(&member.id) {
                    seen.survey.endpoints.push(endpoint);
                }
                seen.details.push(details);
                NodeRow { member, status, difference }
            }
            Err(why) => NodeRow { member, status: Err(why.into()), difference: None },
        });
    }
    Ok(seen)
}

fn ask_member(
    member: &Member,
    peer: &mut dyn Peer,
) -> MemberResult<(Endpoint, Option<Difference>, Details)> {
    let (_, RpcReply::Status(status)) = peer.call(Rpc::Status)? else {
        return Err("a response of an unexpected kind".into());
    };
    let health = match admin(peer, AdminCall::Health)? {
        Some(AdminReply::Health(health)) => Some(health),
        _ => None,
    };

    let difference = match peer.call(Rpc::Digests)? {
        (_, RpcReply::Digests(digests)) => digests.difference,
        _ => None,
    };

    let version = peer.welcome().version;
    let details = Details::request(member.id, version, |call| peer.call(call).map(|it| it.1))?;

    let cluster_id = peer.welcome().cluster_id;
    let address = member.raft_address.clone();
    Ok((Endpoint { address, cluster_id, status: status.node, health }, difference, details))
}

fn add_settings(node: &impl Node, seen: &mut Observation) {
    // Reading the settings is linearizable: without a quorum and a leader, it could only time out.
    if seen.leader().is_none() {
        return;
    }
    let has_leader = |row: &&NodeRow| row.status.as_ref().is_ok_and(|it| it.leader.is_some());
    let rows = seen.cluster.nodes.iter().filter(has_leader);
    let members: Vec<_> = rows.map(|row| row.member.clone()).collect();

    let reports = ask_all(node, &members, |_, peer| settings_in_force(peer));
    for (member, settings) in members.iter().zip(reports) {
        if let Some(details) = seen.details.iter_mut().find(|it| it.id == member.id) {
            details.settings = settings.ok().flatten();
        }
    }
}

pub(crate) fn settings(node: &impl Node) -> Result {
    let AdminReply::Settings { set, in_force } = node.admin(AdminCall::Settings)? else {
        return Err(Failure::unexpected());
    };

    let row = |&setting: &Setting| {
        let value = setting_text(setting, in_force.limit(setting));
        let origin = setting_origin(setting, set.get(setting));
        json!({ "name": setting.name(), "value": value, "origin": origin })
    };
    Ok(json!({ "settings": Setting::ALL.iter().map(row).collect::<Value>() }))
}

pub(crate) fn transfer_leadership(node: &impl Node, transfer: &Transfer) -> Result {
    node.admin(AdminCall::TransferLeadership { to: Some(transfer.to.0) })?;
    Ok(json!({}))
}

fn settings_in_force(peer: &mut dyn Peer) -> MemberResult<Option<ClusterSettings>> {
    Ok(match admin(peer, AdminCall::Settings)? {
        Some(AdminReply::Settings { in_force, .. }) => Some(in_force),
        _ => None,
    })
}

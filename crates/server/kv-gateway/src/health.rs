//! Reports whether the node is healthy, in etcd's words: its clients and probes compare them.

use std::fmt::Write;

use hyper::StatusCode;
use kv_proto::admin::Alarm;
use kv_report::{Awaited, Report};
use serde_json::json;

use crate::gate::Gate;
use crate::node::{Node, NodeQueries};

const INCOMPLETE: &str = "the node has no complete state yet";

/// A question about the health of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// Whether the threads of the node run. An orchestrator restarts the node if not.
    Live,
    /// Whether the node serves requests. An orchestrator sends it no clients if not.
    Ready,
}

/// The query string of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Parameters<'a>(pub(crate) &'a str);

impl Parameters<'_> {
    fn all(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")))
    }

    fn has(&self, name: &str) -> bool {
        self.all().any(|(other, _)| other == name)
    }

    fn is(&self, name: &str, value: &str) -> bool {
        self.all().any(|pair| pair == (name, value))
    }
}

/// Serves `/health`.
pub(crate) async fn health<N: Node>(
    node: &NodeQueries<N>,
    gate: &Gate,
    parameters: Parameters<'_>,
) -> (StatusCode, String) {
    verdict(problem(node, gate, parameters).await)
}

/// Returns the response to `/health` of a node that is unhealthy for `reason`, or healthy.
pub(crate) fn verdict(reason: Option<String>) -> (StatusCode, String) {
    let (status, word) = match &reason {
        None => (StatusCode::OK, "true"),
        Some(_) => (StatusCode::SERVICE_UNAVAILABLE, "false"),
    };
    // The word is a string, not a boolean: etcd's clients depend on it.
    (status, json!({ "health": word, "reason": reason.unwrap_or_default() }).to_string())
}

async fn problem<N: Node>(
    node: &NodeQueries<N>,
    gate: &Gate,
    parameters: Parameters<'_>,
) -> Option<String> {
    let range_error = |why| format!("RANGE ERROR:etcdserver: {why}");
    let report = match node.report().await {
        Ok(report) => report,
        Err(why) => return Some(range_error(why)),
    };

    let mut alarms = report.all_alarms().into_iter().map(|(kind, _)| kind.name());
    if let Some(name) = alarms.find(|name| !parameters.is("exclude", name)) {
        return Some(format!("ALARM {name}"));
    }

    if parameters.is("serializable", "true") {
        return report.store.is_incomplete.then(|| format!("RANGE ERROR:etcdserver: {INCOMPLETE}"));
    }
    if report.raft.leader.is_none() {
        return Some("RAFT NO LEADER".to_owned());
    }
    if let Err(closed) = gate.pass(node).await {
        return Some(closed.to_string());
    }
    if let Err(why) = node.confirm_read().await {
        return Some(range_error(why));
    }

    // A new node may have learned only during those waits that it is to become a voter.
    if !report.raft.is_learner && report.awaited.is_none() {
        return None;
    }
    match node.report().await {
        Ok(report) => report.awaited.map(|awaited| awaited.to_string()),
        Err(why) => Some(range_error(why)),
    }
}

/// One check of a probe: its name, and why it failed.
type Check = (&'static str, Result<(), String>);

/// Serves `/livez` and `/readyz`. `only` is the name of a single check. Returns `None` if there is
/// no such check.
pub(crate) async fn probe<N: Node>(
    node: &NodeQueries<N>,
    gate: &Gate,
    probe: Probe,
    only: Option<&str>,
    parameters: Parameters<'_>,
) -> Option<(StatusCode, String)> {
    let names = check_names(probe, only, parameters)?;
    let passed = match probe {
        Probe::Live => Ok(()),
        Probe::Ready => gate.pass(node).await.map_err(|closed| closed.to_string()),
    };
    let report = node.report().await.map_err(|why| why.to_string());

    let mut checks: Vec<Check> = Vec::new();
    for name in names {
        let outcome = match name {
            "linearizable_read" if passed.is_err() => passed.clone(),
            "linearizable_read" => node.confirm_read().await.map_err(|why| why.to_string()),
            // The report may have a more precise reason.
            "serializable_read" => check(probe, name, &report).and(passed.clone()),
            name => check(probe, name, &report),
        };
        checks.push((name, outcome));
    }
    Some(render(checks, parameters))
}

/// Like [`probe`], for a node that has not started and waits for `reason`.
pub(crate) fn probe_waiting(
    reason: &str,
    probe: Probe,
    only: Option<&str>,
    parameters: Parameters<'_>,
) -> Option<(StatusCode, String)> {
    let names = check_names(probe, only, parameters)?;

    // No check of readiness can pass without a node. The reason may be long, so it appears once,
    // and preferably not beside `data_corruption`, where it would be a false alarm.
    let explained = names.iter().find(|name| **name != "data_corruption").or(names.first());
    let check = |name: &&'static str| match probe {
        Probe::Live => (*name, Ok(())),
        Probe::Ready if Some(name) == explained => (*name, Err(reason.to_owned())),
        Probe::Ready => (*name, Err("the node has not started".to_owned())),
    };
    Some(render(names.iter().map(check).collect(), parameters))
}

/// Returns the checks that a request asks for, or `None` if `only` is no check.
fn check_names(
    probe: Probe,
    only: Option<&str>,
    parameters: Parameters<'_>,
) -> Option<Vec<&'static str>> {
    let names: &[&str] = match probe {
        Probe::Live => &["serializable_read"],
        Probe::Ready => {
            &["data_corruption", "serializable_read", "linearizable_read", "non_learner"]
        }
    };
    if only.is_some_and(|only| !names.contains(&only)) {
        return None;
    }

    let asked = names.iter().copied().filter(|name| match only {
        Some(only) => *name == only,
        None => !parameters.is("exclude", name),
    });
    Some(asked.collect())
}

fn render(checks: Vec<Check>, parameters: Parameters<'_>) -> (StatusCode, String) {
    let mut text = String::new();
    let is_healthy = checks.iter().all(|(_, outcome)| outcome.is_ok());
    if !is_healthy || parameters.has("verbose") {
        for (name, outcome) in checks {
            // Writing to a string cannot fail.
            let _ = match outcome {
                Ok(()) => writeln!(text, "[+]{name} ok"),
                Err(why) => writeln!(text, "[-]{name} failed: {why}"),
            };
        }
    }

    if is_healthy {
        (StatusCode::OK, text + "ok\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, text)
    }
}

/// Runs a check that needs only the report.
fn check(probe: Probe, name: &str, report: &Result<Report, String>) -> Result<(), String> {
    let report = report.as_ref().map_err(Clone::clone)?;
    match name {
        "data_corruption" if report.store.is_corrupt || report.alarms.has(Alarm::Corrupt) => {
            Err("alarm activated: CORRUPT".to_owned())
        }
        // A node with an incomplete state is still live: after a restart, it would begin again.
        "serializable_read" if report.store.is_incomplete && probe == Probe::Ready => {
            Err(INCOMPLETE.to_owned())
        }
        "serializable_read" if !report.raft.awaited_members.is_empty() && probe == Probe::Ready => {
            let members = report.raft.awaited_members.iter().map(|id| format!("node {id}"));
            let members = members.collect::<Vec<_>>().join(" and ");
            Err(format!("the node has lost acknowledged entries, and waits for {members}"))
        }
        "serializable_read"
            if report.awaited == Some(Awaited::Credentials) && probe == Probe::Ready =>
        {
            Err(Awaited::Credentials.to_string())
        }
        "non_learner" if report.raft.is_learner => Err("not supported for learner".to_owned()),
        _ => Ok(()),
    }
}

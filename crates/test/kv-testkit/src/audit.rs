//! Reads the audit log of a node.

use kv_client::Client;
use kv_proto::audit::AuditFilter;
use serde_json::Value;

use crate::{Cluster, wait_for, wait_for_ok};

/// Returns the records of a node, oldest first, once it has applied what the leader has.
#[track_caller]
pub fn records(cluster: &Cluster, root: &mut Client, node: usize) -> Vec<Value> {
    // On a busy machine, the login can outlast the short timeout of a status request.
    let nodes = wait_for_ok("the status", || root.cluster_status()).nodes.into_iter();
    let committed = nodes.filter_map(|it| Some(it.status.ok()?.applied_index)).max().unwrap();

    // A node that has just restarted may reject the call until it has caught up.
    let all = AuditFilter::Records { keys: None, user: None, since_unix_millis: 0 };
    let page = wait_for("the records", || {
        let page = root.audit(&cluster.client_address(node), &all, u32::MAX);
        page.ok().filter(|page| page.recorded_index >= committed)
    });

    let parse = |line: &String| serde_json::from_str::<Value>(line).unwrap();
    let mut records: Vec<_> = page.lines.iter().rev().map(parse).collect();

    // A client probes a slow node with a status request. So on a busy machine, the connection that
    // enables authentication may send one before it has logged in.
    let enabling = records.iter().filter(|it| it["action"] == "auth-enable");
    let addresses: Vec<_> = enabling.map(|it| it["address"].clone()).collect();
    records.retain(|it| {
        it["detail"] != "status: not logged in" || !addresses.contains(&it["address"])
    });
    records
}

/// Returns user, action, key and detail of the records with one of these actions.
pub fn select(records: &[Value], actions: &[&str]) -> Vec<String> {
    let text = |record: &Value| {
        let fields = ["user", "action", "key", "detail"].map(|name| record[name].as_str());
        fields.into_iter().flatten().collect::<Vec<_>>().join(" ")
    };
    records
        .iter()
        .filter(|it| actions.iter().any(|action| it["action"] == *action))
        .map(text)
        .collect()
}

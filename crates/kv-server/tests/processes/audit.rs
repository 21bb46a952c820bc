//! The audit log on real nodes.

use std::fs;

use kv_client::{Client, Kv};
use kv_gateway::etcd::messages::{
    PutRequest, SnapshotRequest, WatchCreateRequest, WatchRequest, WatchRequestRequestUnion,
};
use kv_proto::audit::AuditFilter;
use kv_proto::auth::ROOT;
use kv_proto::{
    Delete, LeaseChange, LeaseCommand, LeaseId, Put, Revision, RpcError, Setting, Transaction,
    Watch,
};
use serde_json::Value;

use crate::etcd::client::Client as EtcdClient;
use crate::node::{Cluster, wait_for};
use crate::snapshots::{MANY, SHORT_LOG, is_log_cut, put_many};
use crate::users::{PASSWORD, add_users, code, config, endpoints, secured, token};

const PUT: &str = "/etcdserverpb.KV/Put";

/// Returns all records of a node, oldest first, once it has applied what the leader has.
fn records(cluster: &Cluster, root: &mut Client, id: usize) -> Vec<Value> {
    let all = AuditFilter::Records { keys: None, user: None, since_unix_millis: 0 };
    // A node has little time to respond, and the login may wait for other password checks.
    let committed = wait_for("the status", || root.cluster_status().ok()).nodes.into_iter();
    let committed = committed.filter_map(|it| Some(it.status.ok()?.applied_index)).max().unwrap();
    let page = wait_for("the records", || {
        let page = root.audit(&cluster.client_address(id), &all, u32::MAX);
        page.ok().filter(|page| page.recorded_index >= committed)
    });
    page.lines.iter().rev().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns user, action, key and detail of the records with one of these actions.
fn select(records: &[Value], actions: &[&str]) -> Vec<String> {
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

#[test]
fn every_node_records_the_author_of_each_change_through_both_protocols() {
    let (cluster, mut root) = secured(3);
    let ann = Kv::with_config(endpoints(&cluster, 3), config("ann")).unwrap();
    ann.put("ann/native", "hush").unwrap();
    // At least two of them forward the write.
    for id in 1..=3 {
        let mut etcd = EtcdClient::connect(&cluster.client_address(id)).unwrap();
        let token = token(&mut etcd, "ann");
        let put = PutRequest {
            key: format!("ann/{id}").into(),
            value: "hush".into(),
            ..PutRequest::default()
        };
        assert_eq!(code(&mut etcd, PUT, Some(&token), &put), 0);
    }
    let both = [Delete::key(b"ann/1").into(), Put::new(b"\xff", b"hush").into()];
    let revision = root.transaction(&Transaction::new([], both)).unwrap().header.revision;
    let lease = LeaseId::new(7);
    root.change_leases(&LeaseCommand::Grant { id: Some(lease), ttl_millis: 1 << 20 }).unwrap();
    let mut leased = Put::new(b"leased", b"");
    leased.lease = LeaseChange::Attach(lease);
    root.transaction(&Transaction::new([], [leased.into()])).unwrap();
    root.change_leases(&LeaseCommand::Revoke { id: lease }).unwrap();
    root.set_password("ann", "hush".into()).unwrap();
    let replicated = |records: &[Value]| -> Vec<Value> {
        records.iter().filter(|it| it["node"].is_null()).cloned().collect()
    };
    let first = replicated(&records(&cluster, &mut root, 1));
    assert_eq!(
        select(&first, &["put", "delete", "user-passwd", "auth-enable"]),
        [
            "auth-enable",
            "ann put ann/native",
            "ann put ann/1",
            "ann put ann/2",
            "ann put ann/3",
            "root delete ann/1",
            "root put /w==",
            "root put leased",
            "root delete leased its lease was revoked",
            "root user-passwd ann",
        ]
    );
    assert!(first.iter().all(|it| it["address"].as_str().unwrap().starts_with("127.")));
    assert_eq!(first.iter().filter(|it| it["revision"] == revision.get()).count(), 2);
    for id in 1..=3 {
        assert_eq!(replicated(&records(&cluster, &mut root, id)), first);
        let files = fs::read_dir(cluster.data(id).join("audit")).unwrap();
        let text: String =
            files.map(|it| fs::read_to_string(it.unwrap().path()).unwrap()).collect();
        for secret in ["hush", PASSWORD, "$2"] {
            assert!(!text.contains(secret) && !cluster.said(id).contains(secret), "{secret}");
        }
    }
}

#[test]
fn logins_denials_and_backups_are_recorded_once_and_a_flood_is_only_counted() {
    let (mut cluster, mut root) = secured(1);
    let address = cluster.client_address(1);
    let ann = Kv::with_config([&address], config("ann")).unwrap();
    ann.put("other", "").unwrap_err();
    assert!(ann.watch(Watch::key("other")).and_then(|mut it| it.next().unwrap()).is_err());
    let mut etcd = EtcdClient::connect(&address).unwrap();
    let [as_ann, as_root] = ["ann", ROOT].map(|user| token(&mut etcd, user));
    let put = PutRequest { key: "other".into(), ..PutRequest::default() };
    assert_eq!(code(&mut etcd, PUT, Some(&as_ann), &put), 7);
    let create = WatchCreateRequest { key: "other".into(), ..WatchCreateRequest::default() };
    let create = Some(WatchRequestRequestUnion::CreateRequest(create));
    code(
        &mut etcd,
        "/etcdserverpb.Watch/Watch",
        Some(&as_ann),
        &WatchRequest { request_union: create },
    );
    for token in [&as_ann, &as_root] {
        code(&mut etcd, "/etcdserverpb.Maintenance/Snapshot", Some(token), &SnapshotRequest {});
    }
    // Someone types the password in place of the name.
    Client::with_config([&address], config(PASSWORD)).unwrap().users().unwrap_err();
    let found = records(&cluster, &mut root, 1);
    let denials = ["ann denied other put: no permission", "ann denied other watch: no permission"];
    let rest = ["ann denied administration: no permission", "root backup", "login-failed"];
    assert_eq!(
        select(&found, &["denied", "backup", "login-failed"]),
        [&denials[..], &denials, &rest].concat()
    );
    assert!(select(&found, &["login"]).contains(&"ann login".to_owned()));

    for _ in 0..250 {
        assert_eq!(code(&mut etcd, PUT, None, &put), 3);
    }
    // The flood does not hide the denial of a user.
    let put = PutRequest { key: "real".into(), ..PutRequest::default() };
    assert_eq!(code(&mut etcd, PUT, Some(&as_ann), &put), 7);
    drop(etcd);
    cluster.stop(1);
    cluster.restart(1);
    let found = records(&cluster, &mut root, 1);
    let denied: Vec<_> = found.iter().filter(|it| it["action"] == "denied").collect();
    assert_eq!(denied.iter().map(|it| it["count"].as_u64().unwrap_or(1)).sum::<u64>(), 256);
    assert!(denied.len() < 256 && denied.iter().any(|it| it["key"] == "real"));
    assert!(select(&found, &["gap"])[0].contains("only counted"));
}

#[test]
fn a_user_who_floods_the_log_displaces_only_its_own_records_and_leaves_a_gap() {
    let (cluster, mut root) = secured(1);
    root.change_settings([(Setting::AuditSize, Some(1 << 20))].into_iter().collect()).unwrap();
    root.put(b"billing", b"").unwrap();
    let mut ann = Client::with_config(endpoints(&cluster, 1), config("ann")).unwrap();
    let keys: Vec<_> = (0..100).map(|it| format!("ann/{}{it}", "\x01".repeat(4000))).collect();
    let puts: Vec<_> = keys.iter().map(|key| Put::new(key.as_bytes(), b"").into()).collect();
    let puts = Transaction::new([], puts);
    let revision = wait_for("records to be dropped", || {
        let revision = ann.transaction(&puts).unwrap().header.revision;
        let found = records(&cluster, &mut root, 1);
        found.iter().any(|it| it["dropped"].is_u64()).then_some(revision)
    });
    let found = records(&cluster, &mut root, 1);
    let kept = select(&found, &["user-add", "put", "gap"]);
    assert_eq!(kept[..3], ["user-add root", "user-add ann", "root put billing"]);
    assert!(kept[3].starts_with("ann gap") && found.iter().all(|it| it.to_string().len() < 4096));
    // Keys that differ only behind the recorded part are still told apart.
    let writers = AuditFilter::Writers { key: keys[7].clone().into(), since: revision };
    assert_eq!(ann.audit(&cluster.client_address(1), &writers, 10).unwrap().lines.len(), 1);
}

#[test]
fn only_root_reads_the_log_and_a_reader_of_a_key_learns_only_its_writers() {
    let (cluster, mut root) = secured(1);
    let address = cluster.client_address(1);
    root.put(b"ann/k", b"").unwrap();
    root.put(b"ann/kk", b"").unwrap();
    let ann = Client::with_config([&address], config("ann")).unwrap();
    let writers = |key: &str| AuditFilter::Writers { key: key.into(), since: Revision::ZERO };
    let own = Some((b"ann/k".to_vec(), Vec::new()));
    for filter in
        [writers("other"), AuditFilter::Records { keys: own, user: None, since_unix_millis: 0 }]
    {
        let error = ann.audit(&address, &filter, 10).unwrap_err();
        assert_eq!(error.rpc_error(), Some(RpcError::NotPermitted));
    }
    let lines = ann.audit(&address, &writers("ann/k"), 10).unwrap().lines;
    assert!(lines.len() == 1 && lines[0].contains(ROOT) && !lines[0].contains("127."), "{lines:?}");
}

#[test]
fn a_restart_repeats_no_record_and_whatever_is_missing_is_marked() {
    let (mut cluster, mut root) = add_users(Cluster::start_with(3, &SHORT_LOG), 3);
    let id = cluster.leader() % 3 + 1;
    let set_size = |root: &mut Client, size| {
        root.change_settings([(Setting::AuditSize, size)].into_iter().collect()).unwrap();
    };
    root.put(b"before", b"").unwrap();
    records(&cluster, &mut root, id);
    cluster.stop(id);
    cluster.restart(id);
    root.put(b"after", b"").unwrap();
    let seen = |records: &[Value]| -> Vec<String> {
        let mut seen = select(records, &["put", "gap"]);
        seen.iter_mut().filter(|it| it.starts_with("gap")).for_each(|it| it.truncate(3));
        seen.dedup_by(|one, other| one == "gap" && other == "gap");
        seen
    };
    assert_eq!(seen(&records(&cluster, &mut root, id)), ["put before", "put after"]);

    // The node gets these writes as a snapshot.
    cluster.kill(id);
    put_many(&cluster, 0, MANY);
    let leader = cluster.leader();
    wait_for("the log to be cut", || is_log_cut(&cluster, leader).then_some(()));
    cluster.restart(id);
    let found = seen(&records(&cluster, &mut root, id));
    assert_eq!(found[..3], ["put before", "put after", "gap"]);

    set_size(&mut root, Some(0));
    root.put(b"unrecorded", b"").unwrap();
    set_size(&mut root, None);
    root.put(b"last", b"").unwrap();
    assert!(
        seen(&records(&cluster, &mut root, leader)).ends_with(&["gap".into(), "put last".into()])
    );
}

//! The audit log across nodes, crashes and snapshots.

use std::fs;

use etcd_messages::PutRequest;
use kv_client::{Client, Kv};
use kv_proto::{Delete, LeaseChange, LeaseCommand, LeaseId, Put, Setting, Transaction};
use kv_testkit::audit::{records, select};
use kv_testkit::grpc::Client as EtcdClient;
use kv_testkit::users::{PASSWORD, add_users, config, enable_auth, status_code, token};
use kv_testkit::{Cluster, wait_until};
use serde_json::Value;

use crate::storage::snapshots::{MANY, SHORT_LOG, is_log_compacted, put_many};

const PUT: &str = "/etcdserverpb.KV/Put";

#[test]
fn every_node_records_the_author_of_each_change_through_both_protocols() {
    let cluster = Cluster::start(3);
    let mut root = enable_auth(&cluster);
    let ann = Kv::with_config(cluster.endpoints(), config("ann")).unwrap();
    ann.put("ann/native", "hush").unwrap();

    // At least two of the nodes forward the write.
    for id in 1..=3 {
        let mut etcd = EtcdClient::connect(&cluster.client_address(id)).unwrap();
        let token = token(&mut etcd, "ann");
        let put = PutRequest {
            key: format!("ann/{id}").into(),
            value: "hush".into(),
            ..PutRequest::default()
        };
        assert_eq!(status_code(&mut etcd, PUT, Some(&token), &put), 0);
    }

    let both = [Delete::key(b"ann/1").into(), Put::new(b"\xff", b"hush").into()];
    let revision = root.transaction(&Transaction::new([], both)).unwrap().header.revision;

    let lease = LeaseId::new(7);
    root.change_leases(&LeaseCommand::Grant { id: Some(lease), ttl_millis: 1 << 20 }).unwrap();
    let mut leased = Put::new(b"leased", b"");
    leased.lease = LeaseChange::Attach(lease);
    _ = root.transaction(&Transaction::new([], [leased.into()])).unwrap();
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
        let files = fs::read_dir(cluster.data_dir(id).join("audit")).unwrap();
        let text: String =
            files.map(|it| fs::read_to_string(it.unwrap().path()).unwrap()).collect();
        for secret in ["hush", PASSWORD, "$2"] {
            assert!(!text.contains(secret) && !cluster.log(id).contains(secret), "{secret}");
        }
    }
}

#[test]
fn a_restart_repeats_no_record_and_whatever_is_missing_is_marked() {
    let mut cluster = Cluster::start_with(3, &SHORT_LOG);
    let mut root = add_users(&cluster);
    let id = cluster.leader() % 3 + 1;
    let set_size = |root: &mut Client, size| {
        root.change_settings([(Setting::AuditSize, size)].into_iter().collect()).unwrap();
    };

    root.put(b"before", b"").unwrap();
    records(&cluster, &mut root, id);
    cluster.stop(id);
    cluster.restart(id);
    root.put(b"after", b"").unwrap();

    // Lists the puts, and each run of gaps as one "gap".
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
    wait_until("the log to be cut", || is_log_compacted(&cluster, leader));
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

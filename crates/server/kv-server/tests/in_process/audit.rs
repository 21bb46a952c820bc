//! The audit log: what it records, how it limits floods, and who may read it.

use etcd_messages::{
    AlarmAction, AlarmRequest, AlarmType, PutRequest, SnapshotRequest, WatchCreateRequest,
    WatchRequest, WatchRequestRequestUnion,
};
use kv_client::{Client, Kv};
use kv_proto::admin::Alarm;
use kv_proto::audit::AuditFilter;
use kv_proto::auth::ROOT;
use kv_proto::{AlarmCommand, Put, Revision, Rpc, RpcError, Setting, Transaction, Watch};
use kv_testkit::audit::{records, select};
use kv_testkit::grpc::Client as EtcdClient;
use kv_testkit::native::RawClient;
use kv_testkit::users::{PASSWORD, config, enable_auth, status_code, token};
use kv_testkit::{Cluster, wait_for};

const PUT: &str = "/etcdserverpb.KV/Put";

#[test]
fn logins_denials_and_backups_are_recorded_once_and_a_flood_is_only_counted() {
    let mut cluster = Cluster::in_process(1);
    let mut root = enable_auth(&cluster);
    let address = cluster.client_address(1);
    let ann = Kv::with_config([&address], config("ann")).unwrap();
    ann.put("other", "").unwrap_err();
    assert!(ann.watch(Watch::key("other")).and_then(|mut it| it.next().unwrap()).is_err());
    let mut etcd = EtcdClient::connect(&address).unwrap();
    let [as_ann, as_root] = ["ann", ROOT].map(|user| token(&mut etcd, user));
    let put = PutRequest { key: "other".into(), ..PutRequest::default() };
    assert_eq!(status_code(&mut etcd, PUT, Some(&as_ann), &put), 7);
    let create = WatchCreateRequest { key: "other".into(), ..WatchCreateRequest::default() };
    let create = Some(WatchRequestRequestUnion::CreateRequest(create));
    status_code(
        &mut etcd,
        "/etcdserverpb.Watch/Watch",
        Some(&as_ann),
        &WatchRequest { request_union: create },
    );
    for token in [&as_ann, &as_root] {
        status_code(
            &mut etcd,
            "/etcdserverpb.Maintenance/Snapshot",
            Some(token),
            &SnapshotRequest {},
        );
    }
    RawClient::call(&address, Rpc::Status).unwrap_err();
    // Someone types the password in place of the name.
    Client::with_config([&address], config(PASSWORD)).unwrap().users().unwrap_err();
    let found = records(&cluster, &mut root, 1);
    let denials = ["ann denied other put: no permission", "ann denied other watch: no permission"];
    let rest = [
        "ann denied administration: no permission",
        "root backup",
        "denied status: not logged in",
        "login-failed",
    ];
    assert_eq!(
        select(&found, &["denied", "backup", "login-failed"]),
        [&denials[..], &denials, &rest].concat()
    );
    assert!(select(&found, &["login"]).contains(&"ann login".to_owned()));

    for _ in 0..250 {
        assert_eq!(status_code(&mut etcd, PUT, None, &put), 3);
    }
    // The flood does not hide the denial of a user.
    let put = PutRequest { key: "real".into(), ..PutRequest::default() };
    assert_eq!(status_code(&mut etcd, PUT, Some(&as_ann), &put), 7);
    drop(etcd);
    cluster.stop(1);
    cluster.restart(1);
    let found = records(&cluster, &mut root, 1);
    let denied: Vec<_> = found.iter().filter(|it| it["action"] == "denied").collect();
    assert_eq!(denied.iter().map(|it| it["count"].as_u64().unwrap_or(1)).sum::<u64>(), 257);
    assert!(denied.len() < 257 && denied.iter().any(|it| it["key"] == "real"));
    assert!(select(&found, &["gap"])[0].contains("only counted"));
}

#[test]
fn a_change_of_alarms_is_recorded_once_through_either_protocol() {
    let cluster = Cluster::in_process(1);
    cluster.wait_for_features();
    let mut etcd = EtcdClient::connect(&cluster.client_address(1)).unwrap();
    let member_id = kv_testkit::etcd::member_id(&mut etcd, 9);
    let mut root = enable_auth(&cluster);
    let as_root = token(&mut etcd, ROOT);

    let raise = AlarmCommand::Raise { kind: Alarm::NoSpace, member: 9, clears_itself: false };
    root.change_alarms(raise).unwrap();
    let disarm = AlarmRequest {
        action: AlarmAction::Deactivate as i32,
        member_id,
        alarm: AlarmType::Nospace as i32,
    };
    assert_eq!(
        status_code(&mut etcd, "/etcdserverpb.Maintenance/Alarm", Some(&as_root), &disarm),
        0
    );

    assert_eq!(
        select(&records(&cluster, &mut root, 1), &["alarm"]),
        ["root alarm raise NOSPACE for node 9", "root alarm disarm NOSPACE for node 9"]
    );
}

#[test]
fn a_user_who_floods_the_log_displaces_only_its_own_records_and_leaves_a_gap() {
    let cluster = Cluster::in_process(1);
    let mut root = enable_auth(&cluster);
    root.change_settings([(Setting::AuditSize, Some(1 << 20))].into_iter().collect()).unwrap();
    root.put(b"billing", b"").unwrap();
    let mut ann = Client::with_config(cluster.endpoints(), config("ann")).unwrap();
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
    let cluster = Cluster::in_process(1);
    let mut root = enable_auth(&cluster);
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

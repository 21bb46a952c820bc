//! Users, roles and tokens, through the native protocol and gRPC.

use std::thread;

use etcd_messages::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LockRequest, PutRequest, StatusRequest,
    WatchCreateRequest, WatchRequest, WatchRequestRequestUnion, WatchResponse,
};
use kv_client::{Client, Credentials, Kv};
use kv_proto::auth::{AuthCommand, AuthError, ROOT, Right};
use kv_proto::{LeaseCommand, LeaseId, RpcError, Setting, Watch};
use kv_testkit::grpc::Client as EtcdClient;
use kv_testkit::users::{config, enable_auth, grant_to_ann, status_code, token};
use kv_testkit::{Cluster, TIMEOUT, wait_for, wait_until};

#[test]
fn every_method_of_etcd_that_needs_root_denies_others() {
    let cluster = Cluster::in_process(1);
    enable_auth(&cluster);
    let mut etcd = EtcdClient::connect(&cluster.client_address(1)).unwrap();
    let ann = token(&mut etcd, "ann");

    let open = ["Authenticate", "AuthStatus"];
    let for_users = ["Status", "MemberList", "Alarm"];
    // These reject an empty request for its form, or have tests of their own.
    let skipped = ["UserAdd", "RoleAdd", "RoleGrantPermission"];

    let mut count = 0;
    for line in include_str!("../../../kv-gateway/src/etcd/api.tsv").lines() {
        let ["rpc", package, service, method, ..] = line.split('\t').collect::<Vec<_>>()[..] else {
            continue;
        };
        let is_of_root =
            ["Auth", "Cluster", "Maintenance"].contains(&service) || method == "Compact";
        if !is_of_root || open.contains(&method) || skipped.contains(&method) {
            continue;
        }

        let path = format!("/{package}.{service}/{method}");
        let codes = [None, Some("forged"), Some(&*ann)]
            .map(|it| status_code(&mut etcd, &path, it, &StatusRequest {}));
        assert_eq!(codes, [3, 16, if for_users.contains(&method) { 0 } else { 7 }], "{path}");
        count += 1;
    }
    assert_eq!(count, 26);
}

#[test]
fn a_token_works_on_every_node_and_a_fresh_grant_is_never_denied() {
    let cluster = Cluster::in_process(3);
    let mut root = enable_auth(&cluster);
    let mut nodes = [1, 2, 3].map(|id| EtcdClient::connect(&cluster.client_address(id)).unwrap());
    let ann = token(&mut nodes[0], "ann");
    for round in 0..30 {
        let key = format!("{round}/");
        let node = &mut nodes[round % 3];
        let put = PutRequest { key: key.clone().into(), ..PutRequest::default() };
        assert_eq!(status_code(node, "/etcdserverpb.KV/Put", Some(&ann), &put), 7);
        grant_to_ann(&mut root, Right::Write, &key);
        assert_eq!(status_code(node, "/etcdserverpb.KV/Put", Some(&ann), &put), 0);
    }
}

#[test]
fn watches_end_with_their_right_before_any_further_event() {
    let cluster = Cluster::in_process(3);
    let mut root = enable_auth(&cluster);
    let follower = cluster.client_address(wait_for("a follower", || {
        (1..=3).find(|id| {
            root.status(&cluster.client_address(*id))
                .is_ok_and(|it| it.reply.node.leader.is_some_and(|leader| leader != *id as u64))
        })
    }));
    let mut native =
        Kv::with_config([&follower], config("ann")).unwrap().watch(Watch::key("ann/k")).unwrap();
    let mut etcd = EtcdClient::connect(&follower).unwrap();
    let ann = token(&mut etcd, "ann");
    let mut stream = etcd.open("/etcdserverpb.Watch/Watch", &[("token", &ann)]).unwrap();
    let create = WatchCreateRequest { key: "ann/k".into(), ..WatchCreateRequest::default() };
    let create =
        WatchRequest { request_union: Some(WatchRequestRequestUnion::CreateRequest(create)) };
    stream.send(&create);
    let mut next = || stream.receive::<WatchResponse>().unwrap().unwrap();
    assert!(next().created);
    root.put(b"ann/k", b"allowed").unwrap();
    assert_eq!(
        (&*native.next().unwrap().unwrap().kv.value, next().events.len()),
        (&b"allowed"[..], 1)
    );
    grant_to_ann(&mut root, Right::Write, "ann/");
    root.put(b"ann/k", b"secret").unwrap();
    assert_eq!(native.next().unwrap().unwrap_err().rpc_error(), Some(RpcError::NotPermitted));
    let ended = next();
    assert!(ended.canceled && ended.cancel_reason.ends_with("permission denied"), "{ended:?}");
    // With a new password, the whole stream ends, so that its client logs in again.
    grant_to_ann(&mut root, Right::Read, "ann/");
    stream.send(&create);
    assert!(!stream.receive::<WatchResponse>().unwrap().unwrap().canceled);
    root.set_password("ann", "another".into()).unwrap();
    assert_eq!(stream.receive::<WatchResponse>().unwrap_err().code, 14);

    // So it does with the key that has signed its token.
    let of_root = token(&mut etcd, ROOT);
    let mut stream = etcd.open("/etcdserverpb.Watch/Watch", &[("token", &of_root)]).unwrap();
    stream.send(&create);
    assert!(stream.receive::<WatchResponse>().unwrap().unwrap().created);
    for change in [AuthCommand::Disable, AuthCommand::Enable] {
        root.change_auth(change).unwrap();
    }
    root.put(b"ann/k", b"secret").unwrap();
    assert_eq!(stream.receive::<WatchResponse>().unwrap_err().code, 14);
}

#[test]
fn no_stream_or_connection_prolongs_a_token_beyond_its_maximum_age() {
    let cluster = Cluster::in_process_with(1, &["--auth-token-max-age", "6s"]);
    let mut root = enable_auth(&cluster);
    let grant = LeaseCommand::Grant { id: Some(LeaseId::new(1)), ttl_millis: 600_000 };
    root.change_leases(&grant).unwrap();
    let mut etcd = EtcdClient::connect(&cluster.client_address(1)).unwrap();
    let token = token(&mut etcd, ROOT);
    let mut stream = etcd.open("/etcdserverpb.Lease/LeaseKeepAlive", &[("token", &token)]).unwrap();
    let mut config = config(ROOT);
    config.credentials = Some(Credentials::Token(token.into()));
    let mut native = Client::with_config(cluster.endpoints(), config).unwrap();
    let ended = wait_for("the end of the renewals", || {
        _ = native.put(b"key", b"");
        stream.send(&LeaseKeepAliveRequest { id: 1 });
        stream.receive::<LeaseKeepAliveResponse>().err()
    });
    assert!(ended.to_string().contains("invalid auth token"), "{ended}");
    let denied = native.put(b"key", b"").unwrap_err();
    assert_eq!(denied.rpc_error(), Some(AuthError::InvalidToken.into()));
    // With a password, a client logs in again.
    root.put(b"key", b"").unwrap();
}

#[test]
fn a_forbidden_renewal_does_not_fail_the_others_of_its_batch() {
    let cluster = Cluster::in_process(1);
    let mut root = enable_auth(&cluster);
    let address = cluster.client_address(1);
    let mut ann = Client::with_config([&address], config("ann")).unwrap();
    for (client, id) in [(&mut ann, 1), (&mut root, 2)] {
        let id = Some(LeaseId::new(id));
        client.change_leases(&LeaseCommand::Grant { id, ttl_millis: 600_000 }).unwrap();
    }
    let mut etcd = EtcdClient::connect(&address).unwrap();
    let ann = token(&mut etcd, "ann");
    let mut stream = etcd.open("/etcdserverpb.Lease/LeaseKeepAlive", &[("token", &ann)]).unwrap();
    for id in [1, 1, 1, 2, 1] {
        stream.send(&LeaseKeepAliveRequest { id });
    }
    for _ in 0..3 {
        assert_eq!(stream.receive::<LeaseKeepAliveResponse>().unwrap().unwrap().ttl, 600);
    }
    assert_eq!(stream.receive::<LeaseKeepAliveResponse>().unwrap_err().code, 7);
}

#[test]
fn a_token_in_use_is_renewed_for_the_other_nodes() {
    let cluster = Cluster::in_process(3);
    let mut root = enable_auth(&cluster);
    root.change_settings([(Setting::AuthTokenTtl, Some(12_000))].into_iter().collect()).unwrap();
    let mut config = config("ann");
    let first = Client::with_config(cluster.endpoints(), config.clone()).unwrap().token().unwrap();
    config.credentials = Some(Credentials::Token(first.clone()));
    let mut ann = Client::with_config(cluster.endpoints(), config.clone()).unwrap();
    let renewed =
        wait_for("a successor", || ann.put(b"ann/k", b"").map(|_| config.renewed_token()).unwrap());
    assert_ne!(renewed, first);
    for address in cluster.endpoints() {
        let mut etcd = EtcdClient::connect(&address).unwrap();
        let status = status_code(
            &mut etcd,
            "/etcdserverpb.Maintenance/Status",
            Some(renewed.expose()),
            &StatusRequest {},
        );
        assert_eq!(status, 0);
    }
}

#[test]
fn a_follower_denies_an_action_as_soon_as_root_is_revoked() {
    let cluster = Cluster::in_process(3);
    let mut root = enable_auth(&cluster);
    let mut nodes = [1, 2, 3].map(|id| EtcdClient::connect(&cluster.client_address(id)).unwrap());
    let ann = token(&mut nodes[0], "ann");
    for round in 0..30 {
        let user = || "ann".to_owned();
        let role = || ROOT.to_owned();
        let node = &mut nodes[round % 3];
        let mut defragment = || {
            status_code(node, "/etcdserverpb.Maintenance/Defragment", Some(&ann), &StatusRequest {})
        };
        root.change_auth(AuthCommand::GrantRole { user: user(), role: role() }).unwrap();
        assert_eq!(defragment(), 0);
        root.change_auth(AuthCommand::RevokeRole { user: user(), role: role() }).unwrap();
        assert_eq!(defragment(), 7);
    }
}

#[test]
fn a_waiter_that_loses_its_login_leaves_the_queue_of_the_lock() {
    let cluster = Cluster::in_process(1);
    let mut root = enable_auth(&cluster);
    let kv = Kv::with_config(cluster.endpoints(), config(ROOT)).unwrap();
    let _held = kv.lock("ann/lock", TIMEOUT).unwrap();
    let mut etcd = EtcdClient::connect(&cluster.client_address(1)).unwrap();
    let ann = token(&mut etcd, "ann");
    let queued = |count| wait_until("the queue", || kv.count("ann/lock/").unwrap() == count);
    thread::scope(|scope| {
        let lock = LockRequest { name: "ann/lock".into(), lease: 0 };
        let waiter =
            scope.spawn(move || status_code(&mut etcd, "/v3lockpb.Lock/Lock", Some(&ann), &lock));
        queued(2);
        root.set_password("ann", "another".into()).unwrap();
        assert_eq!(waiter.join().unwrap(), 16);
    });
    queued(1);
}

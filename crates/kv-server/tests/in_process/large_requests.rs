//! Requests above the default limits, which `max-request-bytes` and `max-txn-ops` allow.

use kv_client::Client;
use kv_gateway::etcd::messages::{PutRequest, PutResponse};
use kv_proto::{Compare, Put, Range, RpcError, Setting, Transaction, Watch};
use kv_testkit::etcd::{PUT, connect, failure};
use kv_testkit::grpc::Failure;
use kv_testkit::http::{console_call, post};
use kv_testkit::{Cluster, TIMEOUT, users, wait_until};
use serde_json::json;

const DEFAULT: u64 = 3 << 19;
const LARGEST: usize = 10 << 20;

fn level(cluster: &Cluster, node: usize) -> u32 {
    let health = cluster.client().health(&cluster.client_address(node)).unwrap();
    health.reply.feature_level
}

/// Changes a setting, and waits until `node` follows the change.
fn set(cluster: &Cluster, node: usize, setting: Setting, value: u64) {
    cluster.set(setting, value);
    cluster.client_of(node).get(b"any").unwrap();
}

fn grpc_put(cluster: &Cluster, node: usize, value_bytes: usize) -> Result<PutResponse, Failure> {
    let value = vec![b'v'; value_bytes].into();
    let put = PutRequest { key: "key".into(), value, prev_kv: true, ..PutRequest::default() };
    connect(cluster, node).call(PUT, &put)
}

#[test]
fn the_largest_value_passes_a_follower_and_stays_readable_under_a_lower_limit() {
    let cluster = Cluster::in_process(3);
    let follower = cluster.leader() % 3 + 1;
    let kv = cluster.kv();
    let value = vec![7; LARGEST];
    kv.put("key", &value).unwrap_err();

    // The client keeps the connection that it has opened under the default limit.
    set(&cluster, follower, Setting::MaxRequestBytes, LARGEST as u64);
    let first = kv.put("key", &value).unwrap();
    assert!(grpc_put(&cluster, follower, LARGEST).unwrap().prev_kv.unwrap().value == value);
    let too_large = failure(3, "etcdserver: request is too large");
    assert_eq!(grpc_put(&cluster, follower, LARGEST + 1).unwrap_err(), too_large);

    set(&cluster, follower, Setting::MaxRequestBytes, DEFAULT);
    assert_eq!(grpc_put(&cluster, follower, 1_800_000).unwrap_err(), too_large);
    kv.put("key", &value).unwrap_err();

    let kv = cluster.kv();
    assert_eq!(kv.get("key").unwrap().unwrap().value.len(), LARGEST);
    _ = kv.transaction(&Transaction::new([], [Range::key("key").into()])).unwrap();

    let mut watch =
        kv.watch(Watch::key("key").from_revision(first.next()).with_previous()).unwrap();
    let event = watch.next_within(TIMEOUT).unwrap().unwrap();
    assert_eq!([event.kv.value.len(), event.prev.unwrap().value.len()], [LARGEST; 2]);
}

#[test]
fn a_transaction_may_fill_its_comparisons_and_both_branches() {
    let cluster = Cluster::in_process(1);
    cluster.set(Setting::MaxTxnOps, 1365);
    assert_eq!(level(&cluster, 1), 6, "a rollback is still possible");
    cluster.set(Setting::MaxTxnOps, 16_384);
    assert_eq!(level(&cluster, 1), 7);

    let keys: Vec<_> = (0..16_384).map(|number| format!("key/{number}").into_bytes()).collect();
    let mut transaction = Transaction::default();
    for key in &keys {
        transaction.compare.push(Compare::missing(key));
        transaction.then.push(Put::new(key, b"v").into());
        transaction.otherwise.push(Range::key(key.clone()).into());
    }

    let kv = cluster.kv();
    assert!(kv.transaction(&transaction).unwrap().reply.succeeded);
    assert_eq!(kv.count("key/").unwrap(), 16_384);
}

#[test]
fn json_and_the_console_follow_the_limit() {
    let cluster = Cluster::in_process(1);
    let address = cluster.client_address(1);
    cluster.set(Setting::MaxRequestBytes, 4 << 20);

    // 3 MiB in base64.
    let value = "dnZ2".repeat(1 << 20);
    let put = json!({ "key": "YQ==", "value": value });
    assert_eq!(post(&address, "/v3/kv/put", &put.to_string()).0, 200);

    let save = json!({ "key": "Yg==", "value": value, "expected": "0" });
    assert_eq!(console_call(&address, None, "save", &save).0, 200);
    let (_, shown) = console_call(&address, None, "get", &json!({ "key": "Yg==" }));
    assert!(shown["pair"]["value"] == value);
}

#[test]
fn the_default_limits_hold_until_every_member_has_confirmed_the_level() {
    let mut cluster = Cluster::in_process(3);
    cluster.wait_for_features();
    let leader = cluster.leader();
    let stopped = leader % 3 + 1;
    cluster.stop(stopped);

    set(&cluster, leader, Setting::MaxRequestBytes, 4 << 20);
    let native = cluster.client().put(b"key", &vec![0; 3 << 20]).unwrap_err().to_string();
    let grpc = grpc_put(&cluster, leader, 3 << 20).unwrap_err().to_string();
    for error in [native, grpc] {
        assert!(error.contains("a member is down or runs an older release"), "{error}");
    }

    cluster.restart(stopped);
    wait_until("the level", || cluster.numbers().all(|node| level(&cluster, node) == 7));
    grpc_put(&cluster, leader, 3 << 20).unwrap();
}

const RAISED_LIMITS: &str = "--set=max-request-bytes=4MiB,max-txn-ops=16384";

/// Returns a cluster whose flags raise the limits only from its second start, as after an upgrade
/// from a release that has ignored them.
fn upgraded_cluster(size: usize) -> Cluster {
    let mut cluster = Cluster::in_process(size);
    cluster.wait_for_features();
    for node in cluster.numbers() {
        cluster.stop(node);
    }
    for node in cluster.numbers() {
        cluster.restart_with(node, &[RAISED_LIMITS]);
    }

    for node in cluster.numbers() {
        wait_until("the flags to be stored", || {
            let [stored, _] = cluster.client_of(node).settings().unwrap().reply;
            stored.get(Setting::MaxRequestBytes).is_some()
        });
    }
    grpc_put(&cluster, 1, 1_500_000).unwrap();
    assert_eq!(level(&cluster, cluster.leader()), 6);

    // The leader may have responded in place of a follower that lacks the settings.
    cluster.wait_until_equal();
    cluster
}

fn long_read() -> Transaction<'static> {
    let reads: Vec<_> = (0..5000).map(|_| Range::key("missing").into()).collect();
    Transaction::new([], reads)
}

#[test]
fn the_first_large_request_after_an_upgrade_raises_the_level_and_succeeds() {
    let cluster = upgraded_cluster(3);
    let leader = cluster.leader();
    grpc_put(&cluster, leader % 3 + 1, 3 << 20).unwrap();
    assert_eq!(level(&cluster, leader), 7);

    upgraded_cluster(1).kv().put("key", vec![7; 3 << 20]).unwrap();
    _ = upgraded_cluster(1).kv().transaction(&long_read()).unwrap();
}

#[test]
fn setting_a_limit_again_after_an_upgrade_raises_the_level() {
    let cluster = upgraded_cluster(1);
    cluster.set(Setting::MaxRequestBytes, 4 << 20);
    assert_eq!(level(&cluster, 1), 7);
}

#[test]
fn a_request_that_is_rejected_anyway_does_not_raise_the_level() {
    let cluster = upgraded_cluster(1);
    let too_large = failure(3, "etcdserver: request is too large");
    assert_eq!(grpc_put(&cluster, 1, (4 << 20) + 1).unwrap_err(), too_large);

    let mut root = users::enable_auth(&cluster);
    let mut ann = Client::with_config(cluster.endpoints(), users::config("ann")).unwrap();
    let change = [(Setting::MaxRequestBytes, Some(4 << 20))].into_iter().collect();
    for error in [
        ann.put(b"key", &vec![7; 3 << 20]).unwrap_err(),
        ann.transaction(&long_read()).unwrap_err(),
        ann.change_settings(change).unwrap_err(),
    ] {
        assert_eq!(error.rpc_error(), Some(RpcError::NotPermitted));
    }

    // A rise would precede this write in the log.
    root.put(b"key", b"").unwrap();
    let health = root.health(&cluster.client_address(1)).unwrap();
    assert_eq!(health.reply.feature_level, 6);
}

#[test]
fn adding_the_flags_in_a_rolling_restart_raises_the_level() {
    let mut cluster = Cluster::in_process(3);
    cluster.wait_for_features();

    let follower = cluster.leader() % 3 + 1;
    cluster.stop(follower);
    cluster.restart_with(follower, &[RAISED_LIMITS]);
    wait_until("the level", || level(&cluster, follower) == 7);
}

#[test]
fn a_new_cluster_takes_the_level_that_its_flags_need() {
    let cluster = Cluster::in_process_with(1, &[RAISED_LIMITS]);
    wait_until("the level", || level(&cluster, 1) == 7);
}

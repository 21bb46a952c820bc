//! Requests above the default limits, which `max-request-bytes` and `max-txn-ops` allow.

use etcd_messages::{PutRequest, PutResponse};
use kv_proto::{Compare, Put, Range, Setting, Transaction, Watch};
use kv_testkit::etcd::{PUT, connect, failure};
use kv_testkit::grpc::Failure;
use kv_testkit::http::{console_call, post};
use kv_testkit::{Cluster, TIMEOUT};
use serde_json::json;

const DEFAULT: u64 = 3 << 19;
const LARGEST: usize = 10 << 20;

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
    cluster.set(Setting::MaxTxnOps, 16_384);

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
fn a_limit_can_be_raised_while_a_member_is_down() {
    let mut cluster = Cluster::in_process(3);
    let leader = cluster.leader();
    let stopped = leader % 3 + 1;
    cluster.stop(stopped);

    set(&cluster, leader, Setting::MaxRequestBytes, 4 << 20);
    cluster.kv().put("key", vec![7; 3 << 20]).unwrap();
    grpc_put(&cluster, leader, 3 << 20).unwrap();

    cluster.restart(stopped);
    cluster.wait_until_equal();
}

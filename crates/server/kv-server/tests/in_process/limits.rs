//! The limits among the settings: each is in force at once, and its error names it.

use std::fmt::{Debug, Display};

use etcd_messages::{RangeRequest, RequestOp, RequestOpRequest, TxnRequest, TxnResponse};
use kv_proto::{
    Delete, LeaseCommand, LeaseId, Range, Rpc, RpcError, RpcReply, RpcRequest, RpcResponse,
    Setting, Transaction, Watch, WatchEnd, WatchReply,
};
use kv_testkit::http::metrics;
use kv_testkit::native::RawClient;
use kv_testkit::{Cluster, wait_for};

#[track_caller]
fn assert_beyond(result: Result<impl Debug, impl Display>, setting: Setting, limit: u64) {
    let said = result.expect_err("it is beyond the limit").to_string();
    assert!(said.contains(&format!("limit of {limit}:")), "{said}");
    assert!(said.contains(setting.name()), "{said}");
}

fn wait_for_metric(cluster: &Cluster, id: usize, name: &str, expected: f64) {
    let value = || metrics(&cluster.client_address(id)).value(name);
    wait_for(name, || ((value() - expected).abs() < 0.5).then_some(()));
}

#[test]
fn every_replica_refuses_the_same_leases_and_transactions() {
    let mut cluster = Cluster::in_process(3);
    cluster.set(Setting::MaxLeases, 2);
    // This node applies all of it later, when the limits are others.
    cluster.stop(3);
    let mut client = cluster.client();
    let grant = |id| LeaseCommand::Grant { id: Some(LeaseId::new(id)), ttl_millis: 3_600_000 };
    client.change_leases(&grant(1)).unwrap();
    client.change_leases(&grant(2)).unwrap();
    assert_beyond(client.change_leases(&grant(3)), Setting::MaxLeases, 2);
    client.change_leases(&LeaseCommand::Revoke { id: LeaseId::new(1) }).unwrap();
    client.change_leases(&grant(4)).unwrap();

    let deletes = |count| Transaction::new([], vec![Delete::key(b"key").into(); count]);
    _ = client.transaction(&deletes(128)).unwrap();
    assert_beyond(client.transaction(&deletes(129)), Setting::MaxTxnOps, 128);
    cluster.set(Setting::MaxTxnOps, 200);
    _ = client.transaction(&deletes(200)).unwrap();
    let nested = Transaction::new([], []).or_else([deletes(201).into()]);
    assert_beyond(client.transaction(&nested), Setting::MaxTxnOps, 200);

    cluster.set(Setting::MaxLeases, 100);
    cluster.restart(3);
    cluster.wait_until_equal();
    wait_for_metric(&cluster, 3, "kv_leases", 2.0);
    wait_for_metric(&cluster, 3, "etcd_debugging_lease_granted_total", 3.0);
    wait_for_metric(&cluster, 3, "etcd_debugging_lease_revoked_total", 1.0);
}

#[test]
fn clients_of_etcd_have_the_same_limit_of_operations_also_after_a_restart() {
    let mut cluster = Cluster::in_process(1);
    cluster.set(Setting::MaxTxnOps, 200);
    cluster.stop(1);
    cluster.restart(1);
    cluster.client().get(b"key").unwrap();
    let mut etcd = kv_testkit::grpc::Client::connect(&cluster.client_address(1)).unwrap();
    let range = RangeRequest { key: "key".into(), ..RangeRequest::default() };
    let read = RequestOp { request: Some(RequestOpRequest::RequestRange(range)) };
    let mut txn = |count| {
        let request = TxnRequest { success: vec![read.clone(); count], ..TxnRequest::default() };
        etcd.call::<TxnResponse>("/etcdserverpb.KV/Txn", &request)
    };
    txn(200).unwrap();
    wait_for_metric(&cluster, 1, "kv_request_seconds_count{operation=\"transaction\"}", 1.0);
    assert!(txn(201).unwrap_err().message.contains("too many operations"));
}

fn next_answer(connection: &mut RawClient) -> RpcResponse {
    RpcResponse::decode(&connection.receive().expect("an answer")).unwrap()
}

fn watch(connection: &mut RawClient, id: u64) -> Result<(), RpcError> {
    let mut frame = Vec::new();
    RpcRequest::new(id, 30_000, Rpc::Watch(Watch::key("key"))).write(&mut frame).unwrap();
    connection.send(&frame);
    match next_answer(connection) {
        RpcResponse::Done { reply: RpcReply::Watch(WatchReply::Created), .. } => Ok(()),
        RpcResponse::Done {
            reply: RpcReply::Watch(WatchReply::Ended(WatchEnd::Failed(error))),
            ..
        } => Err(error),
        other => panic!("{other:?}"),
    }
}

#[test]
fn watches_are_limited_on_each_connection_and_on_the_node() {
    let cluster = Cluster::in_process(1);
    cluster.set(Setting::MaxStreams, 2);
    cluster.set(Setting::MaxWatches, 3);
    let [mut first, mut second] = [(); 2].map(|()| RawClient::greeted(&cluster.client_address(1)));
    watch(&mut first, 1).unwrap();
    watch(&mut first, 2).unwrap();
    assert_beyond(watch(&mut first, 3), Setting::MaxStreams, 2);
    watch(&mut second, 1).unwrap();
    assert_beyond(watch(&mut second, 2), Setting::MaxWatches, 3);
    drop(first);
    wait_for_metric(&cluster, 1, "etcd_debugging_mvcc_watcher_total", 1.0);
    watch(&mut second, 2).unwrap();
    cluster.client().put(b"key", b"value").unwrap();
    wait_for_metric(&cluster, 1, "etcd_debugging_mvcc_events_total", 2.0);
}

#[test]
fn a_watch_that_arrives_with_the_end_of_its_connection_does_not_stay() {
    let cluster = Cluster::in_process(1);
    cluster.set(Setting::MaxWatches, 1);
    let mut first = RawClient::greeted(&cluster.client_address(1));
    let mut frames = Vec::new();
    RpcRequest::new(1, 30_000, Rpc::Watch(Watch::key("key"))).write(&mut frames).unwrap();
    frames.extend_from_slice(b"this is no frame, and ends the connection");
    first.send(&frames);
    first.assert_closed("it has sent garbage");
    watch(&mut RawClient::greeted(&cluster.client_address(1)), 1).unwrap();
}

#[test]
fn a_client_that_reads_gets_more_large_responses_than_fit_into_the_limit() {
    let cluster = Cluster::in_process(1);
    cluster.set(Setting::MaxAnswerMemory, 4 << 20);
    cluster.client().put(b"key", &vec![7; 1 << 20]).unwrap();
    let mut client = RawClient::greeted(&cluster.client_address(1));
    let mut frames = Vec::new();
    for id in 0..48 {
        RpcRequest::new(id, 300_000, Rpc::Range(Range::key("key"))).write(&mut frames).unwrap();
    }
    client.send(&frames);
    for _ in 0..48 {
        next_answer(&mut client).into_result().unwrap();
    }
}

#[test]
fn history_beyond_its_size_is_compacted() {
    let cluster = Cluster::in_process(1);
    cluster.set(Setting::KeepSize, 50_000);
    let mut client = cluster.client();
    let mut put = || client.put(b"key", &[7; 10_000]).unwrap().header.revision;
    let revisions: Vec<_> = (0..20).map(|_| put()).collect();
    let mut read = |revision| {
        let mut range = Range::key(b"key");
        range.options.revision = Some(revision);
        client.range(&range)
    };
    let error = wait_for("a compaction", || read(revisions[10]).err());
    assert!(matches!(error, kv_client::Error::Server(RpcError::Compacted { .. })), "{error}");
    read(revisions[18]).expect("the latest versions stay");
}

//! Limits that a node names in its log when a client exceeds them.

use kv_proto::{Range, Rpc, RpcRequest, Setting};
use kv_testkit::native::{RawClient, write_put};
use kv_testkit::{Cluster, wait_for};

#[test]
fn a_client_that_fetches_no_responses_is_closed_and_the_log_names_the_limit() {
    let cluster = Cluster::start(1);
    cluster.set(Setting::MaxAnswerMemory, 4 << 20);
    cluster.client().put(b"key", &vec![7; 1 << 20]).unwrap();

    let mut stalled = RawClient::greeted(&cluster.client_address(1));
    let mut frames = Vec::new();
    for id in 0..64 {
        let call = Rpc::Range(Range::key("key"));
        RpcRequest::new(id, 30_000, call).write(&mut frames).unwrap();
    }
    stalled.send(&frames);

    let is_warning = |line: &str| line.contains("disconnecting") && line.contains("answer-memory");
    wait_for("a warning", || cluster.log(1).lines().any(is_warning).then_some(()));
    stalled.assert_closed("it is beyond the limit");
    cluster.client().get(b"key").unwrap();
}

#[test]
fn bytes_in_flight_are_limited_and_the_limit_can_always_be_raised_again() {
    let cluster = Cluster::start(1);
    let address = cluster.client_address(1);
    let value = vec![7; 500_000];
    cluster.set(Setting::MaxRequestMemory, 4 << 20);

    let mut frame = Vec::new();
    write_put(&mut frame, 1, b"key", &value);
    let mut connections: Vec<_> = (0..64).map(|_| RawClient::greeted(&address)).collect();
    for connection in &mut connections {
        connection.send(&frame[..100_000]);
    }
    cluster.wait_for_log(1, "max-request-memory");

    cluster.set(Setting::MaxRequestMemory, 64 << 20);
    cluster.client().put(b"key", &value).unwrap();
}

#[test]
fn a_slow_request_is_logged() {
    // A request is slow if it takes longer than the maximum election timeout.
    let mut cluster = Cluster::unstarted(1).with_preset_timing();
    cluster.restart_with(1, &["--client-delay", "310ms"]);

    cluster.client().get(b"key").unwrap();
    cluster.wait_for_log(1, "a slow range took ");
}

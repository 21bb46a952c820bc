//! Calls with etcd's `require-leader` option survive a handover.

use std::thread;

use etcd_messages::{WatchCreateRequest, WatchRequest, WatchRequestRequestUnion, WatchResponse};
use kv_testkit::faults::Tracer;
use kv_testkit::grpc::Client;
use kv_testkit::http::get;
use kv_testkit::{Cluster, programs, run, wait_until};

#[test]
fn a_watch_that_arrives_during_a_handover_is_created() {
    // No election timeout expires, and a call may wait for three of them.
    let timing = ["--election-timeout-min=30s", "--election-timeout-max=31s"];
    let cluster = Cluster::start_with(3, &timing);
    let target = cluster.leader() % 3 + 1;
    let address = cluster.client_address(target);
    cluster.kv().put("key", "value").unwrap();
    cluster.wait_until_equal();
    wait_until("readiness", || get(&address, "/readyz").0 == 200);

    // The target has no leader while it stores its own vote.
    let _slow_disk = Tracer::attach(cluster.pid(target), "fsync,fdatasync:delay_enter=1000000");
    let mut transfer = programs::cli(&cluster.endpoints());
    transfer.args(["transfer-leader", &target.to_string()]);
    let transfer = thread::spawn(move || run(&mut transfer));

    let watch = WatchCreateRequest { key: "key".into(), ..WatchCreateRequest::default() };
    let request_union = Some(WatchRequestRequestUnion::CreateRequest(watch));
    let request = WatchRequest { request_union };
    let mut client = Client::connect(&address).unwrap();
    wait_until("the new leader", || {
        let needs_leader = [("hasleader", "true")];
        let mut stream = client.open("/etcdserverpb.Watch/Watch", &needs_leader).unwrap();
        stream.send(&request);
        assert!(stream.receive::<WatchResponse>().unwrap().unwrap().created);

        cluster.status(target).unwrap().leader == Some(target as u64)
    });
    transfer.join().unwrap();
}

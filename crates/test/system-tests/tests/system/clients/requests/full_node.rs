//! Ordinary clients of a small node whose keys and idle connections leave it little memory.

use std::net::TcpStream;

use etcd_messages::WatchRequestRequestUnion::CreateRequest;
use etcd_messages::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, SortTarget,
};
use kv_testkit::etcd::watch::{ask, create, keys};
use kv_testkit::etcd::{PUT, RANGE, connect, put, range};
use kv_testkit::{Cluster, grpc};

use super::mixes::{MEGABYTE, fill, fill_index, small_node};

const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// The values of the sorted list.
const VALUES: usize = 8;

#[test]
fn idle_connections_take_no_watches_from_another_client() {
    let _turn = crate::memory_turn();
    let cluster = small_node();
    fill_index(&cluster, 40);

    let mut client = connect(&cluster, 1);
    let mut watch = client.open(WATCH, &[]).unwrap();
    let _idle: Vec<_> =
        (0..3900).map(|_| TcpStream::connect(cluster.client_address(1)).unwrap()).collect();

    let key: &str = "k".repeat(4000).leak();
    for _ in 0..1000 {
        let created = create(&mut watch, keys(key, ""));
        assert!(!created.canceled, "{}", created.cancel_reason);
    }
}

#[test]
fn idle_connections_fail_neither_a_small_burst_nor_a_slow_reader() {
    let _turn = crate::memory_turn();
    let cluster = small_node();
    fill_index(&cluster, 72);
    fill(&cluster, VALUES, MEGABYTE);

    let [mut proxy, mut slow_reader] = [(); 2].map(|()| connect(&cluster, 1));
    let greeted = |_| {
        let mut client = connect(&cluster, 1);
        client.call::<RangeResponse>(RANGE, &range("small", "")).unwrap();
        client
    };
    let _idle: Vec<_> = (0..900).map(greeted).collect();

    forward_a_burst(&mut proxy);
    read_a_sorted_list_slowly(&cluster, &mut slow_reader);
}

#[test]
fn a_client_whose_watch_is_rejected_keeps_its_lease_and_can_retry() {
    const UNAVAILABLE: u16 = 14;
    let _turn = crate::memory_turn();
    let cluster = small_node();
    fill_index(&cluster, 72);

    let mut watchers = Vec::new();
    let rejection = (0..1500).find_map(|_| {
        let watcher = watchers.push_mut(connect(&cluster, 1));
        (0..6).try_for_each(|_| leave_watch_open(watcher)).err()
    });
    let rejection = rejection.expect("the watches exceed the node's memory");
    assert_eq!(rejection.code, UNAVAILABLE, "{rejection}");
    assert!(rejection.message.contains("add memory"), "{rejection}");

    let client = watchers.last_mut().unwrap();
    let mut probe = client.open("/livez", &[(":method", "GET")]).unwrap();
    probe.finish();
    probe.wait_for_head().unwrap();
    drop(probe);

    let grant = LeaseGrantRequest { id: 7, ttl: 600 };
    client.call::<()>("/etcdserverpb.Lease/LeaseGrant", &grant).unwrap();

    let mut renewals = client.open("/etcdserverpb.Lease/LeaseKeepAlive", &[]).unwrap();
    renewals.send(&LeaseKeepAliveRequest { id: grant.id });
    assert_eq!(renewals.receive::<LeaseKeepAliveResponse>().unwrap().unwrap().ttl, grant.ttl);
}

fn leave_watch_open(client: &mut grpc::Client) -> Result<(), grpc::Failure> {
    let mut stream = client.open(WATCH, &[])?;
    ask(&mut stream, CreateRequest(keys("key", "")));
    stream.wait_for_head()?;

    // The stream borrows the client, and would be reset if it were dropped.
    std::mem::forget(stream);
    Ok(())
}

/// Acts as a proxy in which one waiting upload blocks all.
fn forward_a_burst(proxy: &mut grpc::Client) {
    const UPLOADS: usize = 12;
    const FRAME_BYTES: usize = 16 << 10;
    let request = grpc::encode(&PutRequest { value: vec![7; MEGABYTE].into(), ..put("key", "") });

    let mut calls = proxy.open_many_with(PUT, &[("grpc-timeout", "30S")], UPLOADS).unwrap();
    for frame in request.chunks(FRAME_BYTES) {
        for call in &mut calls {
            call.forward(request.slice_ref(frame));
        }
    }

    for call in &mut calls {
        call.receive::<PutResponse>().unwrap();
    }
}

fn read_a_sorted_list_slowly(cluster: &Cluster, reader: &mut grpc::Client) {
    let mut list = reader.open(RANGE, &[]).unwrap();
    list.send(&RangeRequest { sort_target: SortTarget::Mod as i32, ..range("data/", "data0") });
    list.finish();
    list.wait_for_head().unwrap();

    // If this had to wait, the node would end the wait by dropping the list.
    connect(cluster, 1).call::<RangeResponse>(RANGE, &range("data/00000", "")).unwrap();
    assert_eq!(list.receive::<RangeResponse>().unwrap().unwrap().kvs.len(), VALUES);
}

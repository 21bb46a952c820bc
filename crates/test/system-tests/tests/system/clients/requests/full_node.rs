//! Ordinary clients of a small node whose keys and idle connections leave it little memory.

use std::net::TcpStream;

use etcd_messages::WatchRequestRequestUnion::CreateRequest;
use etcd_messages::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, SortTarget,
};
use kv_proto::Setting;
use kv_testkit::etcd::watch::{ask, create, keys};
use kv_testkit::etcd::{PUT, RANGE, connect, put, range};
use kv_testkit::{Cluster, grpc, http, wait_for, wait_until};

use super::mixes::{MEGABYTE, fill, fill_index, node_for_crowds, small_node, write_index};

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

const UNAVAILABLE: u16 = 14;
const LEASE: LeaseGrantRequest = LeaseGrantRequest { id: 7, ttl: 600 };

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
    let _idle: Vec<_> = (0..900).map(|_| greeted(&cluster)).collect();

    forward_a_burst(&mut proxy);
    read_a_sorted_list_slowly(&cluster, &mut slow_reader);
}

#[test]
fn a_client_whose_watch_is_rejected_keeps_its_lease_and_can_retry() {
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

    client.call::<()>(GRANT, &LEASE).unwrap();
    leave_renewals_open(client).unwrap();
}

#[test]
fn idle_watchers_limit_neither_the_calls_nor_the_renewals_of_a_proxy() {
    let _turn = crate::memory_turn();
    let cluster = small_node();
    fill_index(&cluster, 78);

    let mut proxy = connect(&cluster, 1);
    proxy.call::<()>(GRANT, &LEASE).unwrap();
    let watcher = |_| {
        let mut client = connect(&cluster, 1);
        (0..2).for_each(|_| leave_watch_open(&mut client).unwrap());
        client
    };
    let _idle: Vec<_> = (0..2100).map(watcher).collect();

    // No call can end before all are open.
    for mut call in proxy.open_many(PUT, 20).unwrap().into_iter().rev() {
        call.send(&put("key", "value"));
        call.finish();
        call.receive::<PutResponse>().unwrap();
    }

    for _ in 0..20 {
        leave_renewals_open(&mut proxy).unwrap();
    }
}

#[test]
fn a_watch_beyond_the_share_of_its_connection_can_be_retried() {
    let cluster = Cluster::start(1);
    cluster.wait_for_features();
    cluster.set(Setting::MaxAnswerMemory, 4 << 20);

    let mut proxies = Vec::new();
    let rejection = (0..20).find_map(|_| {
        let proxy = proxies.push_mut(connect(&cluster, 1));
        (0..500).try_for_each(|_| leave_watch_open(proxy)).err()
    });

    let rejection = rejection.expect("the streams exceed their budget");
    assert_eq!(rejection.code, UNAVAILABLE, "{rejection}");
}

/// Each client holds only what a connection may have whatever the others hold.
#[test]
fn modest_clients_are_refused_before_they_exhaust_a_node_full_of_keys() {
    let _turn = crate::memory_turn();
    let cluster = node_for_crowds(128);
    let address = cluster.client_address(1);
    fill_index(&cluster, 28);
    connect(&cluster, 1).call::<()>(GRANT, &LEASE).unwrap();

    let mut clients: Vec<_> = (0..1750).map(|_| greeted(&cluster)).collect();
    let rejection = clients.iter_mut().find_map(|client| open_streams(client).err());
    let rejection = rejection.expect("the streams exceed the node's memory");
    assert!(rejection.message.contains("add memory"), "{rejection}");

    // The heap's limit is 80 MiB.
    let heap_bytes = http::metrics(&address).value("kv_heap_bytes");
    assert!(heap_bytes < f64::from(100 << 20), "{heap_bytes}");

    // Connected clients can still write. Their keys keep the heap well beyond the threshold.
    for number in 0..250 {
        let request = PutRequest { key: format!("{number:04000}").into(), ..put("", "") };
        clients[0].call::<PutResponse>(PUT, &request).unwrap();
    }
    wait_until("the lowered limit for connections", || {
        http::metrics(&address).value("kv_client_connections_limit") < 2048.0
            && cluster.log(1).contains("the node has no memory for more than")
    });

    drop(clients);
    wait_for("memory for a new client", || {
        open_streams(&mut grpc::Client::connect(&address).ok()?).ok()
    });
}

#[test]
fn the_newest_connections_yield_to_keys_that_come_later() {
    let _turn = crate::memory_turn();
    let cluster = node_for_crowds(128);
    let mut writer = cluster.client();
    writer.put(b"first", b"").unwrap();
    connect(&cluster, 1).call::<()>(GRANT, &LEASE).unwrap();

    let modest = |_| {
        let mut client = connect(&cluster, 1);
        open_streams(&mut client).unwrap();
        client
    };
    let mut clients: Vec<_> = (0..2000).map(modest).collect();
    write_index(&mut writer, 28);

    // The heap's limit is 80 MiB.
    wait_until("the memory of closed connections", || {
        http::metrics(&cluster.client_address(1)).value("kv_heap_bytes") < f64::from(101 << 20)
    });
    assert!(cluster.log(1).contains("newest connections were closed"));

    let mut is_served =
        |at: usize| clients[at].call::<RangeResponse>(RANGE, &range("small", "")).is_ok();
    assert_eq!([0, 1000, 1999].map(&mut is_served), [true, true, false]);
}

/// Opens the long streams that every connection may have.
fn open_streams(client: &mut grpc::Client) -> Result<(), grpc::Failure> {
    (0..2).try_for_each(|_| leave_watch_open(client).and_then(|()| leave_renewals_open(client)))
}

/// Returns a connection that has made a call. The node would close one that stays silent.
fn greeted(cluster: &Cluster) -> grpc::Client {
    let mut client = connect(cluster, 1);
    client.call::<RangeResponse>(RANGE, &range("small", "")).unwrap();
    client
}

fn leave_renewals_open(client: &mut grpc::Client) -> Result<(), grpc::Failure> {
    let mut stream = client.open(KEEP_ALIVE, &[])?;
    stream.send(&LeaseKeepAliveRequest { id: LEASE.id });
    assert_eq!(stream.receive::<LeaseKeepAliveResponse>()?.unwrap().ttl, LEASE.ttl);

    stream.leave_open();
    Ok(())
}

fn leave_watch_open(client: &mut grpc::Client) -> Result<(), grpc::Failure> {
    let mut stream = client.open(WATCH, &[])?;
    ask(&mut stream, CreateRequest(keys("key", "")));
    stream.wait_for_head()?;

    stream.leave_open();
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

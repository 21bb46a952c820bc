//! A node that stops fails no request of a client that has other endpoints.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use etcd_messages::{LockRequest, LockResponse, PutResponse};
use kv_testkit::etcd::{PUT, Served, connect, failure, keys, put, range};
use kv_testkit::{Cluster, Signal, TIMEOUT, wait_for};

/// Signals a node, and waits until it accepts no connection.
fn begin_stop(cluster: &Cluster, id: usize) {
    cluster.signal(id, Signal::TERM);
    wait_for("the port to close", || TcpStream::connect(cluster.client_address(id)).err());
}

#[test]
fn a_request_that_has_begun_is_completed_before_the_leader_hands_over() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let mut client = connect(&cluster, leader);
    let mut streams = client.open_many(PUT, 2).unwrap();

    // The response to the second request shows that the node has the head of the first.
    streams[1].send(&put("key", "early"));
    streams[1].finish();
    streams[1].receive::<PutResponse>().unwrap();

    begin_stop(&cluster, leader);
    streams[0].send(&put("key", "late"));
    streams[0].finish();
    streams[0].receive::<PutResponse>().unwrap().unwrap();

    drop(streams);
    drop(client);
    assert_eq!(cluster.wait_for_exit(leader).code(), Some(0));
}

/// Puts on one connection until the node asks to close it.
fn put_until_closed(address: &str, count: &AtomicUsize) {
    let socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();

    let body = r#"{"key":"YQ=="}"#;
    let length = body.len();
    let request = format!(
        "POST /v3/kv/put HTTP/1.1\r\nHost: {address}\r\nContent-Length: {length}\r\n\r\n{body}"
    );

    let mut reader = BufReader::new(&socket);
    loop {
        (&socket).write_all(request.as_bytes()).unwrap();
        let lines = reader.by_ref().lines().map(Result::unwrap);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        assert_eq!(head.first().map(String::as_str), Some("HTTP/1.1 200 OK"));
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
        reader.read_exact(&mut vec![0; length.parse().unwrap()]).unwrap();

        count.fetch_add(1, Ordering::Relaxed);
        if head.iter().any(|line| line == "connection: close") {
            return;
        }
    }
}

#[test]
fn busy_json_clients_are_told_to_leave_and_see_no_error() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    for id in [leader % 3 + 1, leader] {
        let address = cluster.client_address(id);
        let counts = <[AtomicUsize; 4]>::default();
        thread::scope(|scope| {
            for count in &counts {
                scope.spawn(|| put_until_closed(&address, count));
            }
            let is_busy = |count: &AtomicUsize| count.load(Ordering::Relaxed) > 0;
            wait_for("the first writes", || counts.iter().all(is_busy).then_some(()));
            cluster.stop(id);
        });
        cluster.restart(id);
    }
}

#[test]
fn a_node_that_stops_removes_its_waiters_from_the_queue() {
    const LOCK: &str = "/v3lockpb.Lock/Lock";
    let mut served = Served::start(3);
    for id in [1, 2] {
        served.grant(id, 600);
    }

    let lock = |lease| LockRequest { name: "lock".into(), lease };
    served.client.call::<LockResponse>(LOCK, &lock(1)).unwrap();
    let mut other = connect(&served.cluster, 3);
    let waiter = thread::spawn(move || other.call::<LockResponse>(LOCK, &lock(2)));
    wait_for("the waiter", || (served.range(&range("lock/", "lock0")).count == 2).then_some(()));

    served.cluster.signal(3, Signal::TERM);
    assert_eq!(waiter.join().unwrap(), Err(failure(14, "etcdserver: server stopped")));
    assert_eq!(keys(&served.range(&range("lock/", "lock0"))), ["lock/1"]);
}

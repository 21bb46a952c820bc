//! Stopping a node: under load, and before it serves clients.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_client::Client;
use kv_proto::{Outcome, Range, RpcError, RpcResponse};
use kv_testkit::native::{RawClient, write_put};
use kv_testkit::workload::StopOnDrop;
use kv_testkit::{Cluster, Signal, TIMEOUT};

use super::start_with_separate_stdout;

const CLIENTS: usize = 16;

/// More than may be in flight, so that some requests are on their way when the node stops.
const REQUESTS: u64 = 2000;

/// Every request that has reached the server gets exactly one response, also if the event loop has
/// ended before, and acknowledged writes exist after a restart.
#[test]
fn every_request_gets_a_response_when_the_node_stops() {
    let mut cluster = Cluster::start(1);
    let address = cluster.client_address(1);

    let in_flight = Barrier::new(CLIENTS + 1);
    let acknowledged: u64 = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|client| {
                let address = &address;
                let in_flight = &in_flight;
                scope.spawn(move || send_pipelined_writes(client, address, in_flight))
            })
            .collect();
        in_flight.wait();
        cluster.stop(1);
        clients.into_iter().map(|client| client.join().unwrap()).sum()
    });

    cluster.restart(1);
    let found = cluster.client().range(&Range::prefix(b"")).unwrap().reply.count;
    assert!(found >= acknowledged, "{acknowledged} writes were acknowledged, {found} are there");
}

/// Sends all requests, and lets the test stop the server after the first response. Returns the
/// number of acknowledged writes.
fn send_pipelined_writes(client: usize, address: &str, in_flight: &Barrier) -> u64 {
    let mut connection = RawClient::greeted(address);
    let mut frames = Vec::new();
    for id in 0..REQUESTS {
        write_put(&mut frames, id, format!("{client}/{id}").as_bytes(), b"value");
    }
    connection.clone_stream().write_all(&frames).unwrap();

    let mut has_response = vec![false; usize::try_from(REQUESTS).unwrap()];
    let mut count = 0;
    let mut acknowledged = 0;
    while let Some(body) = connection.receive() {
        let id = match RpcResponse::decode(&body).unwrap() {
            RpcResponse::Done { id, .. } => {
                acknowledged += 1;
                id
            }
            RpcResponse::Failed { id, .. } => id,
            RpcResponse::Closing { error: RpcError::ShuttingDown } => break,
            other => panic!("another answer: {other:?}"),
        };

        let seen = std::mem::replace(&mut has_response[usize::try_from(id).unwrap()], true);
        assert!(!seen, "request {id} was answered twice");
        if count == 0 {
            in_flight.wait();
        }
        count += 1;
    }

    assert_eq!(count, REQUESTS, "answers");
    acknowledged
}

/// One client waits for the next request, another one has sent half of one.
#[test]
fn a_stop_closes_http_connections_gracefully() {
    let mut cluster = Cluster::start(1);
    let address = cluster.client_address(1);

    let mut idle = TcpStream::connect(&address).unwrap();
    idle.set_read_timeout(Some(TIMEOUT)).unwrap();
    idle.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    idle.read_exact(&mut [0; 15]).unwrap();

    let mut half = TcpStream::connect(&address).unwrap();
    half.write_all(b"GET /metrics HTT").unwrap();

    // `stop` asserts that the node exits by itself, with success.
    cluster.stop(1);
    let mut rest = Vec::new();
    idle.read_to_end(&mut rest).unwrap();
}

/// A node that waits for others before it serves, for minutes perhaps, must react to signals.
#[test]
fn a_node_that_does_not_serve_yet_stops_immediately() {
    let mut cluster = Cluster::unstarted(3)
        .with_flags(&["--rejoin", "--timing-mode", "demo"])
        .with_preset_timing();
    // With this timing, the node would wait for the others longer than the test waits for it.
    cluster.spawn(1);
    cluster.wait_for_log(1, "is waiting to rejoin");
    cluster.stop(1);
}

#[test]
fn a_node_that_stops_reports_it_and_how_to_end_it_immediately() {
    let (mut cluster, _) = start_with_separate_stdout(&[]);
    cluster.signal(1, Signal::INT);
    assert_eq!(cluster.wait_for_exit(1).code(), Some(0));

    let said = cluster.log(1);
    assert_eq!(said.lines().filter(|line| !line.contains("INFO")).count(), 1, "{said}");
    assert!(
        said.contains("Ctrl-C") && said.contains("press it again to exit immediately"),
        "{said}"
    );
}

/// Requests in the buffer of a socket, or their responses, must not be lost when the server closes
/// the socket.
#[test]
fn a_leader_that_stops_under_load_leaves_no_write_unknown() {
    // More rounds are useful after a change of the stop, but take too long for every run.
    let stops = std::env::var("STOPS").map_or(4, |stops| stops.parse().unwrap());
    let mut cluster = Cluster::start(3);

    let should_stop = AtomicBool::new(false);
    let clients: Vec<Client> = (0..CLIENTS).map(|_| cluster.client()).collect();
    let unknown: Vec<String> = std::thread::scope(|scope| {
        let should_stop = &should_stop;
        let stop_writers = StopOnDrop(should_stop);
        let writers: Vec<_> = clients
            .into_iter()
            .enumerate()
            .map(|(number, client)| scope.spawn(move || write_until(number, client, should_stop)))
            .collect();

        for _ in 0..stops {
            let leader = cluster.leader();
            // By then, every client is connected to the leader.
            std::thread::sleep(Duration::from_millis(200));
            cluster.stop(leader);
            cluster.restart(leader);
        }

        drop(stop_writers);
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    });

    assert!(unknown.is_empty(), "{} writes: {unknown:#?}", unknown.len());
}

/// Writes one value after the other. Returns the errors of writes with an unknown outcome.
fn write_until(writer: usize, mut client: Client, should_stop: &AtomicBool) -> Vec<String> {
    let mut unknown = Vec::new();
    for number in 0_u64.. {
        if should_stop.load(Ordering::Relaxed) {
            break;
        }
        match client.put(format!("{writer}/{number}").as_bytes(), b"value") {
            Ok(_) => {}
            Err(error) if error.outcome() == Outcome::Unknown => unknown.push(error.to_string()),
            Err(error) => panic!("write {number} of writer {writer}: {error}"),
        }
    }
    unknown
}

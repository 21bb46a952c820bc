//! The threads of the gateway.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::mpsc::channel;
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::Duration;

use kv_gateway::{AfterDrain, HttpVersion};

use crate::client::{Served, THREADS, healthy, serve};

/// Opens one connection for each thread, and only then completes a request on each.
fn send_requests(served: &Served) -> [TcpStream; THREADS] {
    let head = b"GET /metrics HTTP/1.1\r\nHost: a\r\nConnection: close\r\n";
    [(); THREADS].map(|()| served.connect(HttpVersion::Http1, head)).map(|mut client| {
        client.write_all(b"\r\n").unwrap();
        client
    })
}

fn assert_succeeds(mut client: TcpStream) {
    let mut response = String::new();
    client.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[test]
fn every_thread_serves_a_connection_at_the_same_time() {
    let (sender, names) = channel();
    let together = Barrier::new(THREADS);
    let served = serve(move || {
        sender.send(thread::current().name().unwrap().to_owned()).unwrap();
        together.wait();
        (Some(healthy()), Some(()))
    });

    // The second time, the threads have their numbers of connections back at zero.
    for _ in 0..2 {
        let clients = send_requests(&served);
        clients.into_iter().for_each(assert_succeeds);
        assert_eq!(names.try_iter().collect::<BTreeSet<_>>().len(), THREADS);
        served.wait_until_all_closed();
    }
    served.stop();
}

#[test]
fn a_drain_ends_with_the_last_request_of_any_thread() {
    let steps = Arc::new(Barrier::new(2));
    let slow = Arc::clone(&steps);
    let served = serve(move || {
        if thread::current().name() == Some("gateway-1") {
            slow.wait();
            slow.wait();
        }
        (Some(healthy()), Some(()))
    });

    let clients = send_requests(&served);
    let [first, second, third] = clients;
    [first, third].into_iter().for_each(assert_succeeds);
    steps.wait();

    let (sender, drained) = channel();
    served.connections.drain(AfterDrain::new(move || sender.send(()).unwrap()));
    assert!(drained.recv_timeout(Duration::from_millis(100)).is_err(), "one thread is busy");

    steps.wait();
    assert_succeeds(second);
    drained.recv().unwrap();
    served.stop();
}

//! Tests peers with a long round trip, and hosts that do not answer.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use socket2::SockRef;

use crate::common::{FakePeer, Node, TIMEOUT, config, heartbeat, id, listener};

/// Delay of every byte, in each direction.
const ONE_WAY: Duration = Duration::from_millis(150);

/// Forwards connections to `target`, and delays every byte.
fn delaying_proxy(target: SocketAddr) -> SocketAddr {
    let (near_end, address) = listener();
    thread::spawn(move || {
        for near in near_end.incoming() {
            let near = near.expect("a caller");
            let far = TcpStream::connect(target);
            let far = far.expect("it listens");
            forward(near.try_clone().expect("a socket"), far.try_clone().expect("a socket"));
            forward(far, near);
        }
    });
    address
}

/// Forwards the bytes of one direction until either end has closed.
fn forward(mut from: TcpStream, mut to: TcpStream) {
    to.set_nodelay(true).expect("a socket");
    let (enter, leave) = channel::<(Instant, Vec<u8>)>();

    thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            let _ = enter.send((Instant::now() + ONE_WAY, buffer[..count].to_vec()));
        }
    });

    thread::spawn(move || {
        for (due, bytes) in leave {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}

/// A pong may take longer than the silence timeout. If it counted as missing, two distant nodes
/// would connect and disconnect forever.
#[test]
fn a_peer_that_responds_late_stays_connected_and_its_round_trip_is_reported() {
    let (first, at_1) = listener();
    let (second, at_2) = listener();
    let start = |listener, mut config: raft_net_tcp::Config| {
        config.timing.keepalive_interval = Duration::from_millis(100);
        config.timing.silence_timeout = Duration::from_millis(200);
        Node::start_on(listener, config)
    };
    let one = start(first, config(1, &[(2, delaying_proxy(at_2))]));
    let two = start(second, config(2, &[(1, delaying_proxy(at_1))]));

    let (tell, told) = channel();
    one.network.on_distant_peer(ONE_WAY, move |peer, round_trip| {
        // The test ends after the first event.
        let _ = tell.send((peer, round_trip));
    });

    let (peer, round_trip) = told.recv_timeout(TIMEOUT).expect("a line that holds");
    assert_eq!(peer, two.id);
    assert!(round_trip >= 2 * ONE_WAY, "{round_trip:?}");
}

/// The shutdown must not wait for a connection attempt to time out.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's listen queue")]
fn a_network_that_connects_to_a_silent_host_shuts_down_immediately() {
    let (listener, address) = listener();
    let _queue = fill_queue(&listener, address);
    let mut config = config(1, &[(2, address)]);
    config.timing.connect_timeout = Duration::from_hours(1);
    let one = Node::start(config);

    let begun = Instant::now();
    while !is_connecting_to(address) {
        assert!(begun.elapsed() < TIMEOUT, "it does not try to connect");
        thread::sleep(Duration::from_millis(2));
    }

    let begun = Instant::now();
    one.network.shutdown();
    assert!(begun.elapsed() < TIMEOUT, "it waited for {:?}", begun.elapsed());
}

/// Starts a node that soon checks the host of its silent peer, and never gives up otherwise.
fn checking_soon(peer: SocketAddr) -> Node {
    let mut config = config(1, &[(2, peer)]);
    config.timing.connect_timeout = Duration::from_secs(2);
    config.timing.silence_timeout = Duration::from_hours(1);
    Node::start(config)
}

#[test]
fn a_paused_peer_keeps_its_connection_because_its_host_responds() {
    let (played, address) = listener();
    let one = checking_soon(address);
    let mut paused = FakePeer::accept(&played);

    let (check, _) = played.accept().expect("the check of the host");
    FakePeer::new(check).wait_closed();

    one.network.send(heartbeat(1, 2, 1));
    while paused.read_messages().is_empty() {}
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's listen queue")]
fn the_connection_to_an_unreachable_host_is_closed_before_the_silence_timeout() {
    let (played, address) = listener();
    let one = checking_soon(address);
    let (mut cut_off, _) = FakePeer::receive_hello(&played);
    let _queue = fill_queue(&played, address);
    cut_off.write(&crate::common::acceptance("played:1"));

    one.wait_connected(id(2));
    one.wait_unreachable(id(2));
}

/// Fills the queue of a listener, so that the next connection gets no answer.
fn fill_queue(listener: &TcpListener, address: SocketAddr) -> Vec<TcpStream> {
    SockRef::from(listener).listen(0).expect("it listens already");
    let connect = || TcpStream::connect_timeout(&address, Duration::from_millis(300)).ok();
    std::iter::from_fn(connect).collect()
}

/// Returns whether Linux reports an unanswered attempt to connect to `address`.
fn is_connecting_to(address: SocketAddr) -> bool {
    let Ok(table) = std::fs::read_to_string("/proc/net/tcp") else { return true };
    let remote_and_state = format!(" 0100007F:{:04X} 02 ", address.port());
    table.contains(&remote_and_state)
}

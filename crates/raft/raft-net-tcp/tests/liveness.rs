//! Tests that both sides notice a connection whose other end has disappeared silently.

use std::io::Read;
use std::time::Duration;

use raft_net_tcp::format::{self, Packet};

use crate::common::{FakePeer, Node, TIMEOUT, append, config, heartbeat, id, listener, pair};

/// Sets short timeouts, so that a silent connection is closed soon.
fn give_up_soon(config: &mut raft_net_tcp::Config) {
    config.timing.keepalive_interval = Duration::from_millis(20);
    config.timing.silence_timeout = Duration::from_millis(80);
}

#[test]
fn a_peer_that_accepts_and_then_neither_reads_nor_writes_is_disconnected() {
    let (played, address) = listener();
    let mut config = config(1, &[(2, address)]);
    give_up_soon(&mut config);
    let one = Node::start(config);

    let _half_open = FakePeer::accept(&played);
    one.wait_connected(id(2));
    one.wait_unreachable(id(2));
    let _again = FakePeer::accept(&played);
    one.wait_connected(id(2));
}

#[test]
fn a_peer_that_never_responds_to_the_greeting_is_disconnected() {
    let (played, address) = listener();
    let mut config = config(1, &[(2, address)]);
    config.timing.handshake_timeout = Duration::from_millis(80);
    let one = Node::start(config);

    let (mut silent, _) = FakePeer::receive_hello(&played);
    silent.wait_closed();
    let _again = FakePeer::accept(&played);
    one.wait_connected(id(2));
}

#[test]
fn a_peer_that_stops_reading_during_a_large_write_is_disconnected() {
    let (played, address) = listener();
    let mut config = config(1, &[(2, address)]);
    give_up_soon(&mut config);
    let one = Node::start(config);
    let _stuck = FakePeer::accept(&played);
    one.wait_connected(id(2));

    // On a slow machine the connection times out first. The messages must not wait for another.
    drop(played);
    for index in 1..=3 {
        one.network.send(append(1, 2, index, vec![0; 7 << 20]));
    }

    one.wait_unreachable(id(2));
    one.wait_stats(id(2), |stats| stats.dropped_unreachable >= 1);
}

#[test]
fn a_caller_that_falls_silent_is_closed() {
    let (_nobody, address) = listener();
    let mut config = config(1, &[(2, address)]);
    give_up_soon(&mut config);
    let one = Node::start(config);

    let mut silent = FakePeer::call_as(2, &one);
    silent.wait_closed();
}

#[test]
fn an_idle_connection_between_healthy_nodes_stays_open() {
    let (one, two) = pair(|config| {
        config.timing.keepalive_interval = Duration::from_millis(1);
        config.timing.silence_timeout = TIMEOUT;
    });

    // Long enough for many pings and answers, without any message.
    one.wait_stats(id(2), |stats| stats.sent_writes > 100);
    two.network.send(heartbeat(2, 1, 1));
    assert_eq!(one.wait_message(), heartbeat(2, 1, 1));
    assert_eq!(one.network.stats().peers[&id(2)].connects, 1);
    assert_eq!(one.network.stats().peers[&id(2)].sent_messages, 0);
}

#[test]
fn every_ping_is_answered_on_the_same_connection() {
    let (_nobody, address) = listener();
    let one = Node::start(config(1, &[(2, address)]));
    let mut caller = FakePeer::call_as(2, &one);
    let mut ping = Vec::new();
    format::encode_ping(&mut ping).expect("a ping");

    for _ in 0..3 {
        caller.write(&ping);
        let reply = caller.read_frame().expect("an answer");
        assert_eq!(format::decode(&reply), Ok(Packet::Pong));
    }
}

#[test]
fn a_peer_that_responds_to_a_ping_with_something_else_is_disconnected() {
    let (played, address) = listener();
    let one = Node::start(config(1, &[(2, address)]));
    let mut odd = FakePeer::accept(&played);

    odd.send(&[heartbeat(2, 1, 1)]);
    odd.wait_closed();
    one.wait_unreachable(id(2));
    assert_eq!(one.network.stats().peers[&id(2)].received_messages, 0);
}

#[test]
fn a_peer_whose_port_is_closed_is_reported_as_dead_once_it_stops_sending() {
    let (played, address) = listener();
    let one = Node::start(config(1, &[(2, address)]));
    let (dead, reports) = std::sync::mpsc::channel();
    one.network.on_dead_peer(move |peer| _ = dead.send(peer));
    let called = FakePeer::accept(&played);
    one.wait_connected(id(2));
    let mut calling = FakePeer::call_as(2, &one);

    drop((played, called));
    // Each of these messages is dropped at the end of a refused attempt.
    for round in 1..=3 {
        calling.send(&[heartbeat(2, 1, round)]);
        one.network.send(heartbeat(1, 2, round));
        one.wait_unreachable(id(2));
    }
    assert_eq!(reports.try_recv().ok(), None);

    drop(calling);
    assert_eq!(reports.recv_timeout(TIMEOUT), Ok(id(2)));
}

#[test]
fn a_panic_on_the_thread_of_a_link_is_reported_as_fatal() {
    let (played, address) = listener();
    let one = Node::start(config(1, &[(2, address)]));
    let (panicked, reports) = std::sync::mpsc::channel();
    one.network.on_panic(move |panic| _ = panicked.send(panic));
    one.network.on_dead_peer(|_| panic!("a mistake in a callback"));

    drop(played);
    let panic = reports.recv_timeout(TIMEOUT).expect("a report");
    assert!(panic.is_fatal && panic.thread.starts_with("raft-net-"), "{panic:?}");
}

#[test]
fn a_message_that_arrives_slowly_is_reported_and_confirmed_without_a_ping() {
    let (_nobody, address) = listener();
    let mut config = config(1, &[(2, address)]);
    config.timing.silence_timeout = Duration::from_secs(3);
    let one = Node::start(config);
    let (arriving, reports) = std::sync::mpsc::channel();
    one.network.on_arriving(move |peer| _ = arriving.send(peer));
    let message = append(2, 1, 1, vec![7; 1000]);
    let mut frame = Vec::new();
    format::encode_messages(&mut frame, std::slice::from_ref(&message)).expect("a message");

    let mut caller = FakePeer::call_as(2, &one);
    let (reply, rest) = caller.trickle_until_reply(&frame);
    assert_eq!(format::decode(&reply), Ok(Packet::Pong));
    assert_eq!(reports.recv_timeout(TIMEOUT), Ok(id(2)));

    caller.write(rest);
    assert_eq!(one.wait_message(), message);
}

#[test]
fn a_blocked_write_continues_while_the_peer_replies() {
    let (played, address) = listener();
    let mut config = config(1, &[(2, address)]);
    config.timing.silence_timeout = Duration::from_secs(1);
    let one = Node::start(config);
    let mut pong = Vec::new();
    format::encode_pong(&mut pong).expect("a pong");
    let mut slow = FakePeer::accept(&played);
    one.wait_connected(id(2));

    one.network.send(append(1, 2, 1, vec![0; 7 << 20]));
    for _ in 0..80 {
        slow.write(&pong);
        std::thread::sleep(Duration::from_millis(50));
    }

    slow.stream.read_exact(&mut vec![0; 7 << 20]).expect("the entry, on the first connection");
}

#[test]
fn a_call_from_a_restarted_peer_replaces_the_connection_to_its_earlier_run() {
    // The earlier run keeps its end open, like a host that has disappeared.
    let (_nobody, nowhere) = listener();
    let earlier = Node::start(config(2, &[(1, nowhere)]));
    let one = Node::start(config(1, &[(2, earlier.address())]));
    one.wait_connected(id(2));

    let _restarted = Node::start(config(2, &[(1, one.address())]));
    one.wait_unreachable(id(2));
    one.wait_connected(id(2));
}

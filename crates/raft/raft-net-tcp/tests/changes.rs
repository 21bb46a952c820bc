//! Peers that are added, removed and moved while the network runs.

use std::time::{Duration, Instant};

use raft_core::{Body, Message, NodeId};
use raft_net_tcp::{NetEvent, RefusalCode, StartError};

use crate::common::{
    CLUSTER, FakePeer, Node, TIMEOUT, append, config, heartbeat, hello, id, listener, pair,
    refusal_in,
};

/// Waits until `node` is refused, and returns by whom.
fn wait_refused(node: &Node, code: RefusalCode) -> NodeId {
    node.wait("a refusal", |event| match event {
        NetEvent::PeerRefused { peer, refusal } if refusal.code == code => Some(peer),
        _ => None,
    })
}

#[test]
fn a_peer_that_called_too_early_is_rejected_and_is_connected_once_it_is_added() {
    let (first, at_1) = listener();
    let (second, at_2) = listener();
    let one = Node::start_on(first, config(1, &[]));
    let mut early = config(2, &[(1, at_1)]);
    // Node 2 would not retry by itself before this test times out.
    early.timing.backoff_max = TIMEOUT * 2;
    let two = Node::start_on(second, early);
    assert_eq!(wait_refused(&two, RefusalCode::Sender), id(1));
    assert!(two.network.stats_reader().is_membership_denied());

    one.network.set_peer(id(2), at_2.to_string()).expect("a new peer");
    assert_eq!(one.wait_connected(id(2)).as_deref(), Some("client-2:1"));
    two.wait_connected(id(1));

    one.network.send(heartbeat(1, 2, 7));
    assert_eq!(two.wait_message(), heartbeat(1, 2, 7));
    two.network.send(heartbeat(2, 1, 8));
    assert_eq!(one.wait_message(), heartbeat(2, 1, 8));
    assert!(!two.network.stats_reader().is_membership_denied());
}

#[test]
fn a_peer_that_cannot_be_one_is_not_added() {
    let one = Node::start(config(1, &[]));

    let itself = one.network.set_peer(id(1), "somewhere:1").expect_err("it is this node");
    assert!(matches!(itself, StartError::PeerIsSelf { .. }), "{itself}");
    let nowhere = one.network.set_peer(id(2), "").expect_err("it has no address");
    assert!(matches!(nowhere, StartError::NoAddress { .. }), "{nowhere}");

    assert!(one.network.stats().peers.is_empty());
    assert!(!one.network.remove_peer(id(2)));
}

/// Returns how many threads of this process write to `peer`. The system shows the first 15 bytes of
/// a name.
fn writer_threads(peer: u64) -> usize {
    let name = format!("raft-net-n{peer}\n");
    let threads = std::fs::read_dir("/proc/self/task").expect("this process");
    // A thread may end while this reads.
    let names = threads.filter_map(|it| std::fs::read_to_string(it.ok()?.path().join("comm")).ok());
    names.filter(|it| *it == name).count()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn of_a_removed_peer_nothing_is_left() {
    const PEER: u64 = 70_707;
    let (played, address) = listener();
    let one = Node::start(config(1, &[]));
    for round in 0..20 {
        one.network.set_peer(id(PEER), address.to_string()).expect("a peer");
        let mut dialled = FakePeer::accept(&played);
        one.wait_connected(id(PEER));
        let mut caller = FakePeer::call_as(PEER, &one);
        caller.send(&[heartbeat(PEER, 1, round)]);
        assert_eq!(one.wait_message(), heartbeat(PEER, 1, round));

        // More than the system takes, so that its thread is busy and some messages wait.
        for index in 1..=40 {
            one.network.send(append(1, PEER, index, vec![7; 256 << 10]));
        }

        assert!(one.network.remove_peer(id(PEER)));
        dialled.wait_closed();
        caller.wait_closed();
        assert!(one.network.stats().peers.is_empty());
        assert_eq!(one.network.introduction(id(PEER)), None);
    }

    let deadline = Instant::now() + TIMEOUT;
    while writer_threads(PEER) > 0 {
        assert!(Instant::now() < deadline, "a thread is left");
        std::thread::sleep(Duration::from_millis(2));
    }
    assert_eq!(one.events.try_iter().next(), None, "no loss is reported");

    let mut caller = FakePeer::call(one.address());
    caller.write(&hello(CLUSTER, PEER, 1));
    let (code, sentence) = refusal_in(&caller.read_frame().expect("an answer"));
    assert_eq!(RefusalCode::from(code), RefusalCode::Sender);
    assert!(sentence.contains("n70707 is not a peer of n1"), "{sentence}");

    one.network.send(heartbeat(1, PEER, 1));
    assert_eq!(one.network.stats().messages_misaddressed, 1);
}

#[test]
fn a_peer_that_moved_is_called_at_its_new_address_and_its_own_connection_stays() {
    let (before, at_before) = listener();
    let (after, at_after) = listener();
    let one = Node::start(config(1, &[(2, at_before)]));
    let mut dialled = FakePeer::accept(&before);
    one.wait_connected(id(2));
    let mut caller = FakePeer::call_as(2, &one);

    one.network.set_peer(id(2), at_after.to_string()).expect("a peer");
    dialled.wait_closed();
    let mut dialled = FakePeer::accept(&after);
    one.wait_connected(id(2));

    // Setting the same address again changes nothing.
    one.network.set_peer(id(2), at_after.to_string()).expect("a peer");
    one.network.send(heartbeat(1, 2, 5));
    assert_eq!(dialled.read_messages(), [heartbeat(1, 2, 5)]);
    caller.send(&[heartbeat(2, 1, 6)]);
    assert_eq!(one.wait_message(), heartbeat(2, 1, 6));
    assert_eq!(one.network.stats().peers[&id(2)].connects, 2);
}

#[test]
fn a_new_address_ends_the_attempt_at_one_that_does_not_respond() {
    let (silent, at_silent) = listener();
    let (played, address) = listener();
    let mut patient = config(1, &[(2, at_silent)]);
    patient.timing.handshake_timeout = TIMEOUT * 4;
    let one = Node::start(patient);
    let (mut dialled, _) = FakePeer::receive_hello(&silent);

    one.network.set_peer(id(2), address.to_string()).expect("a peer");
    dialled.wait_closed();
    let _called = FakePeer::accept(&played);
    one.wait_connected(id(2));
}

#[test]
fn a_host_name_is_looked_up_for_a_peer_that_is_added() {
    let (played, address) = listener();
    let one = Node::start(config(1, &[]));
    let by_name = format!("localhost:{}", address.port());

    one.network.set_peer(id(2), by_name).expect("a peer");
    let _called = FakePeer::accept(&played);
    one.wait_connected(id(2));
}

fn index_of(message: &Message) -> u64 {
    match &message.body {
        Body::Append { prev, .. } => prev.index.get() + 1,
        _ => 0,
    }
}

#[test]
fn peers_that_come_and_go_disturb_no_other() {
    const MESSAGES: u64 = 5000;
    let (one, two) = pair(|config| config.limits.max_queued_bytes = 1 << 30);
    let (_nobody, address) = listener();

    std::thread::scope(|scope| {
        let changes = scope.spawn(|| {
            for round in 0..200 {
                let peer = id(10 + round % 7);
                one.network.set_peer(peer, address.to_string()).expect("a peer");
                one.network.send(heartbeat(1, peer.get(), round));
                one.network.remove_peer(id(10 + (round + 3) % 7));
            }
        });
        for index in 1..=MESSAGES {
            // A bounded queue would drop what comes faster than it is written.
            while one.network.stats().peers[&id(2)].queued_messages > 1000 {
                std::thread::yield_now();
            }
            one.network.send(append(1, 2, index, vec![7; 500]));
        }
        changes.join().expect("no panic");
    });

    for index in 1..=MESSAGES {
        assert_eq!(index_of(&two.wait_message()), index);
    }
    assert_eq!(one.network.stats().peers[&id(2)].connects, 1);
}

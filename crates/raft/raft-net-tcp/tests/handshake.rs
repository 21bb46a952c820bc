//! Tests which peers are accepted, and what both sides learn about a refusal.

use std::time::Duration;

use raft_net_tcp::{NetEvent, Refusal, RefusalCode};

use crate::common::{
    CLUSTER, FakePeer, Node, PROFILE, VERSION, config, frame, heartbeat, hello, id, listener, pair,
    refusal, refusal_in,
};

/// Sends this greeting to node 1, whose only peer is 2. Returns the refusal.
fn refused(hello: &[u8]) -> (u32, String) {
    let (_nobody, address) = listener();
    let one = Node::start(config(1, &[(2, address)]));

    let mut caller = FakePeer::call(one.address());
    caller.write(hello);
    let reply = caller.read_frame().expect("an answer");
    caller.wait_closed();
    assert_eq!(one.network.stats().connections_refused, 1);
    refusal_in(&reply)
}

#[test]
fn a_node_of_another_cluster_is_rejected() {
    let (code, sentence) = refused(&hello(0xBAD, 2, 1));
    assert_eq!(code, 2);
    let expected = "n2 belongs to cluster 0xbad, but n1 to cluster 0xc1: start both with the \
                    same members, or correct the address";
    assert_eq!(sentence, expected);
}

#[test]
fn a_call_for_another_node_is_rejected() {
    let (code, sentence) = refused(&hello(CLUSTER, 2, 3));
    assert_eq!(code, 3);
    let expected = "n2 tried to reach n3, but this is n1: correct the address of n3";
    assert_eq!(sentence, expected);
}

#[test]
fn an_unknown_node_is_rejected() {
    let (code, sentence) = refused(&hello(CLUSTER, 7, 1));
    assert_eq!(code, 4);
    let expected = "n7 is not a peer of n1: add it there, or correct its id";
    assert_eq!(sentence, expected);
}

#[test]
fn a_node_with_the_same_id_is_rejected() {
    let (code, sentence) = refused(&hello(CLUSTER, 1, 1));
    assert_eq!(code, 4);
    let expected = "both ends of the connection are n1: give each node its own id";
    assert_eq!(sentence, expected);
}

#[test]
fn an_unknown_version_is_rejected_even_if_its_greeting_cannot_be_read() {
    let (code, sentence) = refused(&frame((*b"raft-tcp", 4_u32, "who knows")));
    assert_eq!(code, 1);
    let expected = "the connecting node speaks version 4 of the Raft protocol, but this \
                    node version 3: run the same release on both";
    assert_eq!(sentence, expected);
}

#[test]
fn an_invalid_greeting_is_rejected() {
    let directory = (Some(7_u64), false);
    let nonsense = [
        frame((*b"raft-tcp", VERSION, CLUSTER, 2_u64)),
        frame((*b"raft-tcp", VERSION, CLUSTER, 2_u64, 1_u64, "a\nb", directory, PROFILE)),
        // A directory that is missing, incomplete, or of an unknown kind.
        frame((*b"raft-tcp", VERSION, CLUSTER, 2_u64, 1_u64, "")),
        frame((*b"raft-tcp", VERSION, CLUSTER, 2_u64, 1_u64, "", (1_u8, 7_u32))),
        frame((*b"raft-tcp", VERSION, CLUSTER, 2_u64, 1_u64, "", (2_u8, 7_u64, false), PROFILE)),
        frame((*b"raft-tcp", VERSION, CLUSTER, 2_u64, 1_u64, "", (Some(7_u64), 2_u8), PROFILE)),
        // A profile that is missing, incomplete, or of an unknown kind.
        frame((*b"raft-tcp", VERSION, CLUSTER, 2_u64, 1_u64, "", directory)),
        frame((*b"raft-tcp", VERSION, CLUSTER, 2_u64, 1_u64, "", directory, (0_u32, 0_u8, 7_u32))),
        frame((*b"raft-tcp", VERSION, CLUSTER, 2_u64, 1_u64, "", directory, (0_u32, 2_u8, 7_u64))),
    ];

    for hello in nonsense {
        assert_eq!(refused(&hello).0, 5, "{hello:02x?}");
    }
}

#[test]
fn the_greeting_of_a_node_is_as_documented() {
    let (played, address) = listener();
    let _one = Node::start(config(1, &[(2, address)]));
    let (_, body) = FakePeer::receive_hello(&played);
    let (said, run_and_packets) = body.split_at(body.len() - 12);

    let golden = [
        &b"raft-tcp\x03\0\0\0"[..],
        b"\xc1\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0",
        b"\x0a\0\0\0\0\0\0\0client-1:1",
        // No directory, and it does not rejoin.
        b"\0\0",
        // Feature level 0, and no timeline.
        b"\0\0\0\0\0",
    ];
    assert_eq!(said, golden.concat());
    assert_ne!(run_and_packets[..8], [0; 8], "a random number for this run");
    assert_eq!(run_and_packets[8..], *b"\x04\0\0\0", "it reads four kinds of packets");
}

#[test]
fn an_earlier_version_is_rejected() {
    let no_directory = (None::<u64>, false);
    let hello = frame((*b"raft-tcp", 2_u32, CLUSTER, 2_u64, 1_u64, "", no_directory));

    let (code, sentence) = refused(&hello);
    assert_eq!(code, 1);
    assert!(sentence.contains("speaks version 2 of the Raft protocol"), "{sentence}");
}

/// Returns what node 1 reports when the node that it dials sends this answer.
fn reported_refusal(reply: &[u8]) -> Refusal {
    let (played, address) = listener();
    let one = Node::start(config(1, &[(2, address)]));
    let (mut other, _) = FakePeer::receive_hello(&played);
    other.write(reply);
    one.wait("a refusal", |event| match event {
        NetEvent::PeerRefused { peer, refusal } => {
            assert_eq!(peer, id(2));
            Some(refusal)
        }
        _ => None,
    })
}

#[test]
fn a_rejection_by_another_version_is_understood() {
    for version in [2, 9] {
        let told = reported_refusal(&refusal(version, 1, "run my version"));
        assert_eq!((told.code, told.sentence), (RefusalCode::Version, "run my version".into()));
    }

    let told = reported_refusal(&refusal(1, 77, "the stars are wrong"));
    assert_eq!(told.code, RefusalCode::Other(77));
}

#[test]
fn two_nodes_of_different_clusters_both_notice() {
    let (first, at_1) = listener();
    let (second, at_2) = listener();
    let one = Node::start_on(first, config(1, &[(2, at_2)]));
    let mut other = config(2, &[(1, at_1)]);
    other.cluster_id = 0xBAD;
    let two = Node::start_on(second, other);

    for (node, peer) in [(&one, &two), (&two, &one)] {
        node.wait("a refusal", |event| match event {
            NetEvent::PeerRefused { peer: by, refusal } => {
                assert_eq!((by, refusal.code), (peer.id, RefusalCode::Cluster));
                Some(())
            }
            NetEvent::Connected { .. } => panic!("they are connected"),
            _ => None,
        });
    }
}

#[test]
fn a_call_from_the_peer_ends_a_long_wait() {
    let (played, address) = listener();
    let mut patient = config(1, &[(2, address)]);
    patient.timing.backoff_min = Duration::from_millis(2);
    patient.timing.backoff_max = Duration::from_hours(2);
    let one = Node::start(patient);

    // After a refusal, it waits for an hour or more.
    let (mut other, _) = FakePeer::receive_hello(&played);
    other.write(&refusal(1, 4, "you are not on my list"));
    one.wait("a refusal", |event| matches!(event, NetEvent::PeerRefused { .. }).then_some(()));

    let _caller = FakePeer::call_as(2, &one);
    let _dialled = FakePeer::accept(&played);
    one.wait_connected(id(2));
}

#[test]
fn a_new_connection_of_a_peer_replaces_the_older_one() {
    let (one, two) = pair(|_| {});
    let mut second = FakePeer::call_as(2, &one);
    second.send(&[heartbeat(2, 1, 5)]);
    assert_eq!(one.wait_message(), heartbeat(2, 1, 5));

    // The real peer lost its connection to it, and connects again.
    two.wait_unreachable(id(1));
    second.wait_closed();
    two.wait_connected(id(1));
    two.network.send(heartbeat(2, 1, 6));
    assert_eq!(one.wait_message(), heartbeat(2, 1, 6));
}

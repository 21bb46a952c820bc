//! Tests the introductions of nodes, and that nodes of different timelines do not connect.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::mpsc::channel;

use raft_net_tcp::peers_file;
use raft_net_tcp::{
    Config, Directory, DirectoryId, Introduction, NetEvent, Network, PEERS_FILE, RefusalCode,
};
use tempfile::TempDir;

use crate::common::{
    CLUSTER, FakePeer, Node, PROFILE, Profile, TIMEOUT, VERSION, acceptance, config, frame,
    heartbeat, id, listener, refusal_in,
};

const OURS: u64 = 0x71;
const THEIRS: u64 = 0x72;

fn start(listener: TcpListener, config: Config, introduction: Introduction) -> Node {
    let (tell, events) = channel();
    let node = config.node_id;
    let network = Network::start_introduced(listener, config, introduction, move |event| {
        // A test that has seen enough hangs up.
        let _ = tell.send(event);
    });
    Node { id: node, network: network.expect("a valid configuration"), events }
}

/// Node 1 with a data directory in `dir`, whose peer 2 is at `peer`.
fn node_one(dir: &Path, peer: SocketAddr, introduction: Introduction) -> Node {
    let directory = Directory { id: DirectoryId::new(0xA1), path: dir.into(), rejoins: false };
    let config = Config { directory: Some(directory), ..config(1, &[(2, peer)]) };
    start(listener().0, config, introduction)
}

/// Connects to node 1 as node 2, with this directory and profile. Returns the answer and the
/// connection.
fn call(one: &Node, directory: u64, profile: Profile) -> (Vec<u8>, FakePeer) {
    let mut caller = FakePeer::call(one.address());
    let claim = (Some(directory), false);
    caller.write(&frame((
        *b"raft-tcp",
        VERSION,
        CLUSTER,
        2_u64,
        1_u64,
        "caller:1",
        claim,
        profile,
    )));
    (caller.read_frame().expect("an answer"), caller)
}

fn assert_admitted(one: &Node, directory: u64, profile: Profile) -> FakePeer {
    let (reply, caller) = call(one, directory, profile);
    assert_eq!(reply[12..16], [1, 0, 0, 0], "accepted");
    caller
}

/// Returns the directory that node 1 has saved for node 2.
fn recorded(dir: &Path) -> Option<u64> {
    let bytes = std::fs::read(dir.join(PEERS_FILE)).ok()?;
    let peers = peers_file::decode(&bytes).expect("its own file");
    peers.met.get(&id(2)).map(|directory| directory.get())
}

#[test]
fn both_sides_get_the_introduction_of_the_other() {
    let (first, at_1) = listener();
    let (second, at_2) = listener();
    let of_one = Introduction::new(7).with_timeline(OURS);
    let of_two = Introduction::new(8);
    let one = start(first, config(1, &[(2, at_2), (3, at_2)]), of_one);
    let two = start(second, config(2, &[(1, at_1)]), of_two);
    one.wait_connected(id(2));
    two.wait_connected(id(1));

    assert_eq!(one.network.introduction(id(2)), Some(of_two));
    assert_eq!(two.network.introduction(id(1)), Some(of_one));
    assert_eq!(one.network.introduction(id(3)), None, "never met");
}

#[test]
fn every_introduction_is_reported_also_those_before_the_callback_was_set() {
    let (_nobody, address) = listener();
    let one = start(listener().0, config(1, &[(2, address)]), Introduction::default());
    let _caller = assert_admitted(&one, 0xB1, (4, None, 0x70, 3));

    let (tell, told) = channel();
    one.network.on_introduction(move |peer, introduction| {
        // A test that has seen enough hangs up.
        let _ = tell.send((peer, introduction));
    });
    assert_eq!(told.recv_timeout(TIMEOUT), Ok((id(2), Introduction::new(4))));

    let _caller = assert_admitted(&one, 0xB1, (5, Some(OURS), 0x71, 3));
    let expected = Introduction::new(5).with_timeline(OURS);
    assert_eq!(told.recv_timeout(TIMEOUT), Ok((id(2), expected)));
}

#[test]
fn the_configured_feature_level_is_required_from_the_start_and_never_falls() {
    let (_nobody, address) = listener();
    let mut config = config(1, &[(2, address)]);
    config.min_feature_level = 3;
    let one = start(listener().0, config, Introduction::new(3));
    one.network.require_feature_level(1);

    let (reply, _) = call(&one, 0xB1, (2, None, 0x70, 3));
    assert_eq!(RefusalCode::from(refusal_in(&reply).0), RefusalCode::Version);
    assert_admitted(&one, 0xB1, (3, None, 0x70, 3));
}

#[test]
fn a_peer_below_the_required_feature_level_is_rejected_with_the_reason() {
    let (_nobody, address) = listener();
    let one = start(listener().0, config(1, &[(2, address)]), Introduction::new(3));
    let mut earlier = assert_admitted(&one, 0xB1, (1, None, 0x70, 3));

    one.network.require_feature_level(2);
    assert!(earlier.read_frame().is_none(), "the connection ends");

    let (reply, _) = call(&one, 0xB1, (1, None, 0x70, 3));
    let (code, sentence) = refusal_in(&reply);
    assert_eq!(RefusalCode::from(code), RefusalCode::Version);
    assert!(sentence.contains("upgrade it to the release of the other nodes"), "{sentence}");

    let _same = assert_admitted(&one, 0xB1, (2, None, 0x70, 3));
}

#[test]
fn a_longer_profile_of_a_later_release_is_read() {
    let (played, address) = listener();
    let one = start(listener().0, config(1, &[(2, address)]), Introduction::default());
    let longer =
        |level: u32| ((level, Some(OURS), 0x70_u64, 3_u32), "new in the year 2040", 2040_u64);

    let mut caller = FakePeer::call(one.address());
    let claim = (None::<u64>, false);
    caller.write(&frame((*b"raft-tcp", VERSION, CLUSTER, 2_u64, 1_u64, "", claim, longer(5))));
    assert_eq!(caller.read_frame().expect("an answer")[12..16], [1, 0, 0, 0], "accepted");
    let told = one.network.introduction(id(2));
    assert_eq!(told, Some(Introduction::new(5).with_timeline(OURS)));

    let (mut dialled, _) = FakePeer::receive_hello(&played);
    dialled.write(&frame((*b"raft-tcp", VERSION, 1_u32, "", claim, longer(6))));
    one.wait_connected(id(2));
    let told = one.network.introduction(id(2));
    assert_eq!(told, Some(Introduction::new(6).with_timeline(OURS)));
}

#[test]
fn a_node_of_another_timeline_is_rejected_and_not_saved() {
    let dir = TempDir::new().unwrap();
    let (_nobody, address) = listener();
    let one = node_one(dir.path(), address, Introduction::new(1).with_timeline(OURS));

    let (reply, mut caller) = call(&one, 0xB1, (1, Some(THEIRS), 0x70, 3));
    let (code, sentence) = refusal_in(&reply);
    assert_eq!(code, 2);
    let expected = "n2 (timeline 0000000000000072) and the node that it contacted \
                    (0000000000000071) come from different bootstraps of the cluster, or \
                    different restores of a backup: stop the nodes of the unwanted one, or \
                    correct the addresses";
    assert_eq!(sentence, expected);
    caller.wait_closed();
    assert_eq!(recorded(dir.path()), None);
    assert_eq!(one.network.introduction(id(2)), None);

    // Nodes without a timeline, and those of the same one, are accepted.
    let _caller = assert_admitted(&one, 0xB2, PROFILE);
    let _caller = assert_admitted(&one, 0xB2, (1, Some(OURS), 0x70, 3));
}

#[test]
fn a_dialled_node_of_another_timeline_gets_no_message() {
    let dir = TempDir::new().unwrap();
    let (played, address) = listener();
    let _one = node_one(dir.path(), address, Introduction::new(1).with_timeline(OURS));

    let (mut called, _) = FakePeer::receive_hello(&played);
    let claim = (Some(0xB1_u64), false);
    let profile = (1_u32, Some(THEIRS), 0x70_u64, 3_u32);
    called.write(&frame((*b"raft-tcp", VERSION, 1_u32, "", claim, profile)));

    assert_eq!(called.read_frame(), None, "closed without a word");
    assert_eq!(recorded(dir.path()), None);
}

#[test]
fn a_node_that_learns_its_timeline_disconnects_peers_of_other_timelines() {
    let dir = TempDir::new().unwrap();
    let (played, address) = listener();
    let one = node_one(dir.path(), address, Introduction::new(1));
    let mut dialled = FakePeer::accept(&played);
    one.wait_connected(id(2));
    let mut caller = assert_admitted(&one, 0xB1, (1, Some(THEIRS), 0x70, 3));
    assert_eq!(recorded(dir.path()), Some(0xB1));

    one.network.set_timeline(OURS);
    caller.wait_closed();
    dialled.wait_closed();
    assert_eq!(recorded(dir.path()), None);
    assert_eq!(one.network.introduction(id(2)), None);

    let (reply, _) = call(&one, 0xB1, (1, Some(THEIRS), 0x70, 3));
    assert_eq!(refusal_in(&reply).0, 2);
    let mut right = assert_admitted(&one, 0xB2, (1, Some(OURS), 0x71, 3));
    right.send(&[heartbeat(2, 1, 5)]);
    assert_eq!(one.wait_message(), heartbeat(2, 1, 5));
}

/// The directory that an earlier run saved was that of the right node.
#[test]
fn a_directory_replaced_by_one_of_another_timeline_is_restored() {
    let dir = TempDir::new().unwrap();
    let (_nobody, address) = listener();
    let one = node_one(dir.path(), address, Introduction::new(1));
    let _caller = assert_admitted(&one, 0xB1, PROFILE);
    one.network.shutdown();

    let one = node_one(dir.path(), address, Introduction::new(1));
    let mut wrong = FakePeer::call(one.address());
    let claim = (Some(0xB2_u64), true);
    let profile = (1_u32, Some(THEIRS), 0x70_u64, 3_u32);
    wrong.write(&frame((*b"raft-tcp", VERSION, CLUSTER, 2_u64, 1_u64, "", claim, profile)));
    assert_eq!(wrong.read_frame().expect("an answer")[12..16], [1, 0, 0, 0], "accepted");
    assert_eq!(recorded(dir.path()), Some(0xB2));

    one.network.set_timeline(OURS);
    assert_eq!(recorded(dir.path()), Some(0xB1));
}

/// The node was restarted before it learned its timeline.
#[test]
fn a_directory_of_another_timeline_that_an_earlier_run_saved_is_removed() {
    let dir = TempDir::new().unwrap();
    let (_nobody, address) = listener();
    let one = node_one(dir.path(), address, Introduction::new(1));
    let _caller = assert_admitted(&one, 0xB1, (1, Some(THEIRS), 0x70, 3));
    one.network.shutdown();

    let one = node_one(dir.path(), address, Introduction::new(1).with_timeline(OURS));
    assert_eq!(recorded(dir.path()), Some(0xB1));

    let (reply, _) = call(&one, 0xB1, (1, Some(THEIRS), 0x70, 3));
    assert_eq!(refusal_in(&reply).0, 2);
    assert_eq!(recorded(dir.path()), None);
    let _right = assert_admitted(&one, 0xB2, (1, Some(OURS), 0x71, 3));
}

/// Otherwise the peer could learn another timeline from someone else.
#[test]
fn a_new_timeline_is_sent_to_peers_on_a_new_connection() {
    let (played, address) = listener();
    let one = start(listener().0, config(1, &[(2, address)]), Introduction::new(1));
    let mut called = FakePeer::accept(&played);
    one.wait_connected(id(2));

    one.network.set_timeline(OURS);
    called.wait_closed();
    let (mut called, hello) = FakePeer::receive_hello(&played);
    let timeline = &hello[hello.len() - 21..hello.len() - 12];
    assert_eq!(timeline, [1, 0x71, 0, 0, 0, 0, 0, 0, 0]);
    called.write(&acceptance("played:1"));
    one.wait_connected(id(2));

    // Setting the same timeline again changes nothing.
    one.network.set_timeline(OURS);
    one.network.send(heartbeat(1, 2, 5));
    assert_eq!(called.read_messages(), [heartbeat(1, 2, 5)]);
}

#[test]
fn two_restores_of_a_backup_disconnect_when_they_learn_their_timelines() {
    let (first, at_1) = listener();
    let (second, at_2) = listener();
    let one = start(first, config(1, &[(2, at_2)]), Introduction::new(1));
    let two = start(second, config(2, &[(1, at_1)]), Introduction::new(1));
    one.wait_connected(id(2));
    two.wait_connected(id(1));

    one.network.set_timeline(OURS);
    two.network.set_timeline(THEIRS);

    for node in [&one, &two] {
        node.wait("a refusal", |event| match event {
            NetEvent::PeerRefused { refusal, .. } => {
                assert_eq!(refusal.code, RefusalCode::Cluster);
                Some(())
            }
            _ => None,
        });
        let peer = if node.id == id(1) { id(2) } else { id(1) };
        assert!(!node.network.stats().peers[&peer].connected);
    }
}

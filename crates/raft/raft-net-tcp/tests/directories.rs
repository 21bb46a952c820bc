//! Tests that a peer with another data directory than before is not accepted as the same node.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;

use raft_core::{Body, ClusterConfig, Position, Snapshot};
use raft_net_tcp::peers_file::{self, Peers};
use raft_net_tcp::{
    Config, Directory, DirectoryId, NetEvent, Network, PEERS_FILE, RefusalCode, SnapshotSource,
    StartError,
};
use tempfile::TempDir;

use crate::common::{
    self, FakePeer, Node, VERSION, acceptance, acceptance_with, config, heartbeat, hello_with, id,
    listener, refusal, refusal_in,
};

const MESSAGES: [u8; 8] = *b"raft-tcp";
const SNAPSHOT: [u8; 8] = *b"raft-snp";

/// The directory of node 1, and the two that node 2 has one after the other.
const OWN: u64 = 0xA1;
const FIRST: u64 = 0xB1;
const SECOND: u64 = 0xB2;

fn config_in(dir: &Path, peer: SocketAddr) -> Config {
    let id = DirectoryId::new(OWN);
    let path = dir.to_owned();
    let directory = Some(Directory { id, path, rejoins: false });
    Config { directory, ..config(1, &[(2, peer)]) }
}

/// Starts node 1 with a new directory. The test plays its peer 2 at the returned listener.
fn node_one() -> (Node, TempDir, TcpListener) {
    let dir = TempDir::new().unwrap();
    let (played, address) = listener();
    (Node::start(config_in(dir.path(), address)), dir, played)
}

/// Connects to node 1 as node 2 with this directory. Returns the answer and the connection.
fn call(one: &Node, magic: [u8; 8], directory: u64, rejoins: bool) -> (Vec<u8>, FakePeer) {
    let mut caller = FakePeer::call(one.address());
    caller.write(&hello_with(magic, 2, 1, directory, rejoins));
    (caller.read_frame().expect("an answer"), caller)
}

fn assert_admitted(one: &Node, magic: [u8; 8], directory: u64, rejoins: bool) -> FakePeer {
    let (reply, caller) = call(one, magic, directory, rejoins);
    assert_eq!(reply[12..16], [1, 0, 0, 0], "accepted");
    caller
}

fn assert_rejected(one: &Node, magic: [u8; 8], directory: u64) {
    let (reply, mut caller) = call(one, magic, directory, false);
    let (code, sentence) = refusal_in(&reply);
    assert_eq!(code, 6);
    let expected = "n2 is known with another data directory than the one it has now, and may \
                    have lost writes that it acknowledged: restore that directory, or let it \
                    rejoin";
    assert_eq!(sentence, expected);
    caller.wait_closed();
}

/// Returns the contents of the peers file in this folder.
fn recorded(dir: &Path) -> Peers {
    peers_file::decode(&std::fs::read(dir.join(PEERS_FILE)).unwrap()).unwrap()
}

fn peers(met: &[(u64, u64)]) -> Peers {
    let met = met.iter().map(|(peer, directory)| (id(*peer), DirectoryId::new(*directory)));
    Peers { own: DirectoryId::new(OWN), met: met.collect() }
}

#[test]
fn a_node_saves_the_directory_of_a_peer_before_it_responds() {
    let (one, dir, _played) = node_one();
    assert!(!dir.path().join(PEERS_FILE).exists());

    let _caller = assert_admitted(&one, MESSAGES, FIRST, false);
    assert_eq!(recorded(dir.path()), peers(&[(2, FIRST)]));
}

#[test]
fn a_caller_with_another_directory_is_rejected_and_the_known_one_stays_connected() {
    let (one, dir, _played) = node_one();
    let mut first = assert_admitted(&one, MESSAGES, FIRST, false);
    let _snapshot = assert_admitted(&one, SNAPSHOT, FIRST, false);

    assert_rejected(&one, MESSAGES, SECOND);
    assert_rejected(&one, SNAPSHOT, SECOND);

    first.send(&[heartbeat(2, 1, 5)]);
    assert_eq!(one.wait_message(), heartbeat(2, 1, 5));
    assert_eq!(recorded(dir.path()), peers(&[(2, FIRST)]));
}

#[test]
fn known_directories_survive_a_restart() {
    let (one, dir, played) = node_one();
    let _caller = assert_admitted(&one, MESSAGES, FIRST, false);
    one.network.shutdown();

    let again = Node::start(config_in(dir.path(), played.local_addr().unwrap()));
    assert_rejected(&again, MESSAGES, SECOND);
    let _caller = assert_admitted(&again, MESSAGES, FIRST, false);
}

/// The old directory may return, on a machine that was believed to be lost.
#[test]
fn a_rejoining_directory_replaces_the_earlier_one_which_is_rejected_afterwards() {
    let (one, dir, _played) = node_one();
    let mut first = assert_admitted(&one, MESSAGES, FIRST, false);

    let _second = assert_admitted(&one, MESSAGES, SECOND, true);
    first.wait_closed();
    assert_eq!(recorded(dir.path()), peers(&[(2, SECOND)]));
    assert_rejected(&one, MESSAGES, FIRST);
    assert_rejected(&one, SNAPSHOT, FIRST);

    // Another one can replace it in turn.
    let _third = assert_admitted(&one, MESSAGES, FIRST + SECOND, true);
    assert_rejected(&one, MESSAGES, SECOND);
}

#[test]
fn a_removed_peer_returns_with_an_empty_disk_only_if_the_owner_says_so() {
    let (one, dir, played) = node_one();
    let address = played.local_addr().unwrap().to_string();
    let mut first = assert_admitted(&one, MESSAGES, FIRST, false);

    assert!(one.network.remove_peer(id(2)));
    first.wait_closed();
    one.network.set_peer(id(2), &*address).unwrap();
    assert_rejected(&one, MESSAGES, SECOND);
    let _first = assert_admitted(&one, MESSAGES, FIRST, false);

    assert!(one.network.remove_peer(id(2)));
    one.network.forget_directory(id(2)).unwrap();
    assert_eq!(recorded(dir.path()), peers(&[]));
    one.network.set_peer(id(2), &*address).unwrap();
    let _second = assert_admitted(&one, MESSAGES, SECOND, false);
    assert_eq!(recorded(dir.path()), peers(&[(2, SECOND)]));
    assert_rejected(&one, MESSAGES, FIRST);
    one.network.forget_directory(id(9)).expect("it was never met");
}

#[test]
fn a_directory_that_cannot_be_forgotten_stays_on_record() {
    let (one, dir, _played) = node_one();
    let _first = assert_admitted(&one, MESSAGES, FIRST, false);

    let moved = dir.path().with_extension("moved");
    std::fs::rename(dir.path(), &moved).unwrap();
    let error = one.network.forget_directory(id(2)).expect_err("there is no such folder");
    std::fs::rename(&moved, dir.path()).unwrap();

    assert!(error.to_string().contains("cannot remove n2 from "), "{error}");
    assert_rejected(&one, MESSAGES, SECOND);
}

#[test]
fn a_dialled_peer_with_another_directory_gets_no_message() {
    let (one, dir, played) = node_one();
    let (mut first, _) = FakePeer::receive_hello(&played);
    first.write(&acceptance_with(MESSAGES, FIRST, false));
    one.wait_connected(id(2));
    assert_eq!(recorded(dir.path()), peers(&[(2, FIRST)]));
    drop(first);

    let (mut second, _) = FakePeer::receive_hello(&played);
    second.write(&acceptance_with(MESSAGES, SECOND, false));
    assert_eq!(second.read_frame(), None, "closed without a word");

    let (mut first, _) = FakePeer::receive_hello(&played);
    first.write(&acceptance_with(MESSAGES, FIRST, false));
    one.wait_connected(id(2));
    drop(first);

    let (mut second, _) = FakePeer::receive_hello(&played);
    second.write(&acceptance_with(MESSAGES, SECOND, true));
    one.wait_connected(id(2));
    assert_eq!(recorded(dir.path()), peers(&[(2, SECOND)]));
}

/// A snapshot of one piece, which must never be sent.
struct Nothing;

impl SnapshotSource for Nothing {
    fn piece(&mut self, number: u64) -> Result<Option<Vec<u8>>, String> {
        Ok((number == 0).then(|| vec![7; 100]))
    }
}

#[test]
fn a_dialled_peer_with_another_directory_gets_no_snapshot() {
    let (one, _folder, played) = node_one();
    let (mut first, _) = FakePeer::receive_hello(&played);
    first.write(&acceptance_with(MESSAGES, FIRST, false));
    one.wait_connected(id(2));

    let at = Position::ORIGIN;
    let cluster = Arc::new(ClusterConfig::of_voters([id(1), id(2)]));
    let message = common::message(1, 2, Body::Snapshot(Snapshot { at, cluster }));
    one.network.snapshots().send(message, Nothing);

    let (mut second, hello) = FakePeer::receive_hello(&played);
    assert_eq!(hello[..8], SNAPSHOT);
    second.write(&acceptance_with(SNAPSHOT, SECOND, false));
    assert_eq!(second.read_frame(), None, "closed without a word");
    one.wait("what became of it", |event| match event {
        NetEvent::SnapshotSent { to, arrived } => {
            assert_eq!((to, arrived), (id(2), None));
            Some(())
        }
        _ => None,
    });
}

#[test]
fn a_node_sends_its_directory_to_dialled_peers_and_to_callers() {
    let (one, _folder, played) = node_one();
    let own = (Some(OWN), false);
    let (_, hello) = FakePeer::receive_hello(&played);
    let (said, _): (_, &[u8]) = wire::codec::decode(&hello).unwrap();
    assert_eq!((MESSAGES, VERSION, 0xC1_u64, 1_u64, 2_u64, "client-1:1".to_owned(), own), said);

    let (reply, _) = call(&one, MESSAGES, FIRST, false);
    let (said, _): (_, &[u8]) = wire::codec::decode(&reply).unwrap();
    assert_eq!((MESSAGES, VERSION, 1_u32, "client-1:1".to_owned(), own), said);
}

/// The program that uses the network has to stop then, and must not miss the event.
#[test]
fn every_rejection_because_of_the_directory_is_reported() {
    let (one, _folder, played) = node_one();
    for _ in 0..3 {
        let (mut other, _) = FakePeer::receive_hello(&played);
        other.write(&refusal(VERSION, 6, "you are not the one you were"));
        one.wait("a refusal", |event| match event {
            NetEvent::PeerRefused { refusal, .. } => {
                assert_eq!(refusal.code, RefusalCode::Directory);
                Some(())
            }
            _ => None,
        });
    }
}

/// A program that does not distinguish directories sends none.
#[test]
fn a_peer_without_a_directory_is_accepted_and_the_known_one_is_kept() {
    let (one, dir, played) = node_one();
    let _first = assert_admitted(&one, MESSAGES, FIRST, false);

    let _caller = FakePeer::call_as(2, &one);
    let (mut silent, _) = FakePeer::receive_hello(&played);
    silent.write(&acceptance("played:1"));
    one.wait_connected(id(2));

    assert_eq!(recorded(dir.path()), peers(&[(2, FIRST)]));
    assert_rejected(&one, MESSAGES, SECOND);
}

#[test]
fn a_peer_is_rejected_if_its_directory_cannot_be_saved() {
    let (one, dir, _played) = node_one();
    let moved = dir.path().with_extension("moved");
    std::fs::rename(dir.path(), &moved).unwrap();

    let (reply, _) = call(&one, MESSAGES, FIRST, false);
    let (code, sentence) = refusal_in(&reply);
    assert_eq!(code, 7);
    assert!(sentence.contains("cannot record the data directory of n2"), "{sentence}");

    std::fs::rename(&moved, dir.path()).unwrap();
    let _caller = assert_admitted(&one, MESSAGES, SECOND, false);
    assert_eq!(recorded(dir.path()), peers(&[(2, SECOND)]), "it never met the first");
}

/// Starts node 1 with these bytes as its peers file, and returns the error.
fn refused_with(bytes: &[u8]) -> StartError {
    let dir = TempDir::new().unwrap();
    let (_nobody, address) = listener();
    std::fs::write(dir.path().join(PEERS_FILE), bytes).unwrap();
    Network::start(config_in(dir.path(), address), |_| {}).expect_err("it is refused")
}

#[test]
fn a_damaged_peers_file_and_that_of_another_directory_are_rejected() {
    let good = peers_file::encode(&peers(&[(2, FIRST)]));
    let mut flipped = good.clone();
    flipped[30] ^= 1;
    let endless = vec![0; 10 * peers_file::MAX_FILE_BYTES];

    for damaged in [&good[..good.len() - 1], &flipped, &[], &endless] {
        let error = refused_with(damaged);
        let said = error.to_string();
        assert!(matches!(error, StartError::PeersDamaged { .. }), "{said}");
        assert!(said.contains("peers is damaged") && said.contains("remove it"), "{said}");
    }

    let mut other = peers(&[(2, FIRST)]);
    other.own = DirectoryId::new(OWN + 1);
    let said = refused_with(&peers_file::encode(&other)).to_string();
    assert!(said.contains("belongs to another data directory"), "{said}");
}

//! Fuzz tests of three decoders, each with a target and a corpus: messages (`target`,
//! `tests/corpus`), compressed frames (`compressed`, `tests/corpus-compressed`) and the peers file
//! (`peers`, `tests/corpus-peers`).

mod compressed;
#[path = "../../../../base/wire/tests/hunt/mod.rs"]
mod hunt;
mod peers;
mod target;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use hunt::{corpus, corpus_has, hunt};
use raft_core::{
    Body, ClusterConfig, Entries, Entry, Index, Message, NodeId, Payload, Position, ReadMode,
    Snapshot, Term,
};
use raft_net_tcp::DirectoryId;
use raft_net_tcp::format::{encode_messages, encode_ping};
use raft_net_tcp::peers_file::{self, Peers};
use wire::frame::HEADER_BYTES;

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/corpus")
}

fn strings() -> Vec<Vec<u8>> {
    corpus(&folder())
}

fn at(term: u64, index: u64) -> Position {
    Position::new(Term::new(term), Index::new(index))
}

fn messages(bodies: Vec<Body>) -> Vec<u8> {
    let from = NodeId::new(1);
    let to = NodeId::new(2);
    let term = Term::new(3);
    let message = |body| Message { from, to, term, body };
    let messages: Vec<Message> = bodies.into_iter().map(message).collect();
    let mut frame = Vec::new();
    encode_messages(&mut frame, &messages).expect("they can be written");
    frame.split_off(HEADER_BYTES)
}

/// Returns one sample for each kind of frame, and one with many messages.
fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    let cluster = Arc::new(ClusterConfig::of_voters([1, 2, 3].map(NodeId::new)));
    let entry = |nth: u64, payload| Entry { at: at(3, 4 + nth), payload };
    let entries = Entries::from(vec![
        entry(0, Payload::Noop),
        entry(1, Payload::Command(b"command".into())),
        entry(2, Payload::Config(Arc::clone(&cluster))),
    ]);
    let append = Body::Append { prev: at(2, 3), entries, commit: Index::new(3) };
    let small = vec![
        Body::Vote { last: at(2, 3) },
        Body::VoteReply { granted: true },
        Body::AppendRejected { prev: Index::new(3), hint: at(1, 2) },
        Body::Heartbeat { commit: Index::new(3), round: 9 },
        Body::ReadIndex { id: 4, mode: ReadMode::Confirmed },
        Body::RecoverReply { id: 5, last: at(2, 3) },
    ];
    let mut ping = Vec::new();
    encode_ping(&mut ping).expect("it can be written");
    vec![
        ("append", messages(vec![append])),
        ("small", messages(small)),
        ("snapshot", messages(vec![Body::Snapshot(Snapshot { at: at(2, 3), cluster })])),
        ("ping", ping.split_off(HEADER_BYTES)),
    ]
}

#[test]
fn the_corpus_contains_every_kind_of_frame() {
    assert_eq!(corpus_has(&folder(), &seeds()), Ok(()));
}

#[test]
fn changed_frames_are_rejected_or_decoded_completely() {
    assert_eq!(hunt(&strings(), 100_000, |bytes| target::check(bytes, target::read)), None);
}

/// A faulty decoder that ignores bytes after the last message.
fn lenient(body: &[u8]) -> Option<Vec<u8>> {
    (0..=body.len()).rev().find_map(|end| target::read(&body[..end]))
}

#[test]
fn a_decoder_that_ignores_bytes_is_detected() {
    let found = hunt(&strings(), 100_000, |bytes| target::check(bytes, lenient));
    assert!(found.expect("something is overlooked").why.contains("something else"));
}

fn folder_of_compressed() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/corpus-compressed")
}

fn compressed_of(announced: u32, block: &[u8]) -> Vec<u8> {
    [&3_u32.to_le_bytes()[..], &announced.to_le_bytes(), block].concat()
}

#[test]
fn the_corpus_has_compressed_frames_good_and_hostile() {
    // A letter, itself again 284 times, and five other ones.
    let run = [0x1F, b'a', 1, 0, 255, 10, 0x50, b'b', b'b', b'b', b'b', b'b'];
    // The same 25 519 times, and nothing behind it.
    let long = [&[0x1F, b'a', 1, 0][..], &[255; 100], &[0, 0]].concat();
    let seeds = [
        ("literals", compressed_of(8, b"\x80literals")),
        ("run", compressed_of(290, &run)),
        ("long", compressed_of(25_520, &long)),
        ("bomb", compressed_of(u32::MAX, &long)),
        ("too-short", compressed_of(16, &run)),
        ("from-before-the-beginning", compressed_of(290, &[0x1F, b'a', 2, 0, 255, 10])),
        (
            "nested",
            compressed_of(17, &[&[0xF0, 2][..], &compressed_of(8, b"\x80literals")].concat()),
        ),
    ];
    assert_eq!(corpus_has(&folder_of_compressed(), &seeds), Ok(()));
    let is_read = seeds.map(|(_, body)| compressed::read(&body).is_some());
    assert_eq!(is_read, [true, true, true, false, false, false, true]);
}

#[test]
fn whatever_comes_as_a_compressed_frame_is_rejected_or_as_long_as_it_says() {
    let bodies = corpus(&folder_of_compressed());
    assert_eq!(hunt(&bodies, 100_000, |body| compressed::check(body, compressed::read)), None);
}

/// A decoder that does not mind if less comes than was announced.
fn hopeful(body: &[u8]) -> Option<Vec<u8>> {
    (0..290).rev().find_map(|length: u32| {
        let body = [body.get(..4)?, &length.to_le_bytes(), body.get(8..)?].concat();
        compressed::read(&body)
    })
}

#[test]
fn a_decoder_that_overlooks_the_length_is_found_out() {
    let bodies = corpus(&folder_of_compressed());
    let found = hunt(&bodies, 1000, |body| compressed::check(body, hopeful));
    assert!(found.expect("something is overlooked").why.contains("were announced"));
}

fn folder_of_peers() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/corpus-peers")
}

fn file_of(count: u64) -> Vec<u8> {
    let met = (1..=count).map(|peer| (NodeId::new(peer), DirectoryId::new(peer << 40)));
    peers_file::encode(&Peers { own: DirectoryId::new(7), met: met.collect() })
}

#[test]
fn the_corpus_contains_peers_files() {
    let seeds = [("none", file_of(0)), ("one", file_of(1)), ("eight", file_of(8))];
    assert_eq!(corpus_has(&folder_of_peers(), &seeds), Ok(()));
}

#[test]
fn changed_peers_files_are_rejected_or_decoded_completely() {
    let files = corpus(&folder_of_peers());
    assert_eq!(hunt(&files, 100_000, |bytes| peers::check(bytes, peers::read)), None);
}

/// A faulty decoder that ignores bytes after the last peer.
fn generous(bytes: &[u8]) -> Option<Vec<u8>> {
    (0..=bytes.len()).rev().find_map(|end| {
        let checksum = wire::checksum(&bytes[..end]).to_le_bytes();
        peers::read(&[&bytes[..end], &checksum].concat())
    })
}

#[test]
fn a_decoder_of_files_that_ignores_bytes_is_detected() {
    let files = corpus(&folder_of_peers());
    let found = hunt(&files, 100_000, |bytes| peers::check(bytes, generous));
    assert!(found.expect("something is overlooked").why.contains("something else"));
}

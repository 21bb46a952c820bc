//! Large appends travel compressed to peers that read this, and as before to all others.

use std::borrow::Cow;

use raft_core::Message;
use raft_net_tcp::compression::{CompressionError, Compressor, MIN_BODY_BYTES, decompress};
use raft_net_tcp::format::{self, Packet};
use wire::frame::{HEADER_BYTES, write_frame};

use crate::common::{
    FakePeer, Node, Profile, VERSION, append, config, frame, heartbeat, id, listener, pair,
};

const LARGE_BYTES: usize = 200 << 10;

const LIMIT_BYTES: usize = 1 << 20;

/// Bytes that no method can compress (xorshift).
fn noise(count: usize) -> Vec<u8> {
    let mut state = 0x6e_6f_69_73_65_u64;
    let next = |_| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()[0]
    };
    (0..count).map(next).collect()
}

fn frame_of(messages: &[Message]) -> Vec<u8> {
    let mut frame = Vec::new();
    format::encode_messages(&mut frame, messages).expect("messages that can be written");
    frame
}

/// A block of LZ4 in which nothing is compressed.
fn literals(bytes: &[u8]) -> Vec<u8> {
    let rest = bytes.len().checked_sub(15).expect("at least 15 bytes");
    let mut block = vec![0xF0];
    block.extend(vec![255; rest / 255]);
    block.push(u8::try_from(rest % 255).expect("below 255"));
    block.extend(bytes);
    block
}

/// A compressed frame, by hand after `docs/internals/formats/peer-protocol.md`.
fn compressed(announced: usize, block: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    let announced = u32::try_from(announced).expect("a small number");
    write_frame(&mut frame, &(3_u32, announced), &[block]).expect("a frame");
    frame
}

#[test]
fn a_large_append_arrives_in_a_fraction_of_its_bytes() {
    let (one, two) = pair(|_| {});
    let large = append(1, 2, 1, b"colour=green;".repeat(LARGE_BYTES / 13));

    one.network.send(large.clone());
    assert_eq!(two.wait_message(), large);
    let stats = one.wait_stats(id(2), |stats| stats.sent_messages == 1);
    assert!(stats.sent_bytes < LARGE_BYTES as u64 / 10, "{stats:?}");
}

#[test]
fn an_append_that_cannot_be_compressed_arrives_as_well() {
    let (one, two) = pair(|_| {});
    for index in 1..=5 {
        let large = append(1, 2, index, noise(LARGE_BYTES));
        one.network.send(large.clone());
        assert_eq!(two.wait_message(), large);
    }
}

/// Node 1, connected to a peer 2 that introduces itself so.
fn connected(profile: Profile) -> (Node, FakePeer) {
    let (played, address) = listener();
    let one = Node::start(config(1, &[(2, address)]));
    let (mut two, _) = FakePeer::receive_hello(&played);
    two.write(&frame((*b"raft-tcp", VERSION, 1_u32, "", (None::<u64>, false), profile)));
    one.wait_connected(id(2));
    (one, two)
}

/// The body of the next frame with messages, past any pings.
fn body_with_messages(from: &mut FakePeer) -> Vec<u8> {
    loop {
        let body = from.read_frame().expect("an open connection");
        if body.len() > 12 {
            return body;
        }
    }
}

#[test]
fn a_peer_gets_a_compressed_frame_only_if_it_reads_them() {
    let large = append(1, 2, 1, vec![7; LARGE_BYTES]);
    let plain = &frame_of(std::slice::from_ref(&large))[HEADER_BYTES..];

    for (packet_kinds, is_compressed) in [(3, false), (4, true), (9, true)] {
        let (one, mut two) = connected((0, None, 0x70, packet_kinds));
        one.network.send(large.clone());
        let body = body_with_messages(&mut two);
        assert_eq!(body[..4], [if is_compressed { 3 } else { 0 }, 0, 0, 0]);
        assert_eq!(decompress(&body, LIMIT_BYTES).expect("it is good"), plain);
    }
}

#[test]
fn a_compressed_frame_is_read_and_a_hostile_one_ends_the_connection() {
    let (_nobody, address) = listener();
    let mut small = config(1, &[(2, address)]);
    small.limits.max_frame_bytes = LIMIT_BYTES;
    let one = Node::start(small);
    let mut caller = FakePeer::call_as(2, &one);

    let body = frame_of(&[heartbeat(2, 1, 7)]).split_off(HEADER_BYTES);
    let good = compressed(body.len(), &literals(&body));
    caller.write(&good);
    assert_eq!(one.wait_message(), heartbeat(2, 1, 7));

    let nested = &good[HEADER_BYTES..];
    // One byte, and then itself again a hundred thousand times.
    let mut endless = vec![0x1F, 7, 1, 0];
    endless.extend([255; 400]);
    let hostile = [
        compressed(LIMIT_BYTES + 1, &endless),
        compressed(LIMIT_BYTES, &endless),
        compressed(1000, &endless),
        compressed(body.len() + 1, &literals(&body)),
        compressed(body.len() - 1, &literals(&body)),
        compressed(20, &[]),
        // A copy from before the beginning.
        compressed(20, &[0x1F, 7, 2, 0, 0]),
        compressed(nested.len(), &literals(nested)),
        frame(3_u32),
    ];
    for said in hostile {
        caller.write(&said);
        caller.wait_closed();
        caller = FakePeer::call_as(2, &one);
    }

    caller.write(&good);
    assert_eq!(one.wait_message(), heartbeat(2, 1, 7), "the only one told");
}

#[test]
fn a_limit_is_checked_before_anything_else() {
    let announced = u32::MAX;
    let body = [3_u32.to_le_bytes(), announced.to_le_bytes()].concat();
    let limit = LIMIT_BYTES;
    assert_eq!(decompress(&body, limit), Err(CompressionError::TooLarge { announced, limit }));
}

/// Compresses a frame with this command; returns whether that made it smaller.
fn is_made_smaller(compressor: &mut Compressor, command: Vec<u8>) -> bool {
    let plain = frame_of(&[append(1, 2, 1, command)]);
    let mut out = b"before".to_vec();
    out.extend(&plain);

    compressor.compress(&mut out, 6).expect("a frame");
    assert_eq!(out[..6], *b"before");
    let body = decompress(&out[6 + HEADER_BYTES..], LIMIT_BYTES).expect("it is good");
    assert_eq!(*body, plain[HEADER_BYTES..]);
    assert!(matches!(format::decode(&body), Ok(Packet::Messages(_))));
    matches!(body, Cow::Owned(_))
}

#[test]
fn what_does_not_become_smaller_is_tried_less_and_less_often() {
    let mut compressor = Compressor::default();
    assert!(!is_made_smaller(&mut compressor, vec![7; MIN_BODY_BYTES / 2]), "too small to pay");
    assert!(is_made_smaller(&mut compressor, vec![7; MIN_BODY_BYTES]));

    for skipped in [1, 3, 7, 15, 31, 63, 63] {
        assert!(!is_made_smaller(&mut compressor, noise(MIN_BODY_BYTES)));
        for _ in 0..skipped {
            assert!(!is_made_smaller(&mut compressor, vec![7; MIN_BODY_BYTES]), "{skipped}");
        }
    }

    assert!(is_made_smaller(&mut compressor, vec![7; MIN_BODY_BYTES]));
    assert!(!is_made_smaller(&mut compressor, noise(MIN_BODY_BYTES)));
    assert!(!is_made_smaller(&mut compressor, vec![7; MIN_BODY_BYTES]));
    assert!(is_made_smaller(&mut compressor, vec![7; MIN_BODY_BYTES]), "it begins again");
}

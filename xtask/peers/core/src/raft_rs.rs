//! Common parts of both drivers for `raft-rs`: the settings, the order of the nodes, and the
//! delivery of messages. Everything is inlined, so that sharing costs neither driver any time.

use raft::eraftpb::Message;
use raft::{Config, RawNode, Storage};

/// Pre-vote and check-quorum are on, as always in `raft-core`, and followers learn of a commit with
/// the next append. Both libraries then send the same messages.
fn settings(id: u64, max_message_bytes: u64) -> Config {
    Config {
        max_size_per_msg: max_message_bytes,
        check_quorum: true,
        skip_bcast_commit: true,
        pre_vote: true,
        ..Config::new(id)
    }
}

/// Creates a node without logging.
pub(crate) fn node<S: Storage>(id: u64, max_message_bytes: u64, storage: S) -> RawNode<S> {
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    RawNode::new(&settings(id, max_message_bytes), storage, &logger).expect("the settings fit")
}

/// Calls `turn` for one node after the other until no node has anything left to do. `turn` returns
/// whether its node did something. Before it is the leader's turn again, all followers have
/// responded.
#[inline]
pub(crate) fn go_round(nodes: usize, mut turn: impl FnMut(usize) -> bool) {
    let mut idle = 0;
    for node in (0..nodes).cycle() {
        idle = if turn(node) { 0 } else { idle + 1 };
        if idle == nodes {
            return;
        }
    }
}

/// Delivers messages to their receivers. The first node has the id 1.
#[inline]
pub(crate) fn deliver<S: Storage>(nodes: &mut [RawNode<S>], messages: Vec<Message>) {
    for message in messages {
        let to = usize::try_from(message.to - 1).expect("nodes are few");
        nodes[to].step(message).expect("the message makes sense");
    }
}

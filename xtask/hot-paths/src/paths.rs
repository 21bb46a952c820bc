//! The list of the paths.

use crate::{consensus, log, network, protocol, store};

/// A path. All of its steps cost the same.
#[derive(Debug)]
pub(crate) struct Path {
    /// Name of its stored figure.
    pub(crate) name: &'static str,
    pub(crate) meaning: &'static str,
    /// Number of measured steps. The same number runs before, for warming up.
    pub(crate) steps: u32,
    /// Prepares this number of steps, and returns the function that runs one. The function panics
    /// if a step does not have the expected result, because a failing path could look fast.
    pub(crate) start: fn(u32) -> Box<dyn FnMut()>,
}

/// In the order of a put, then of a get; at the end, a renewal and the requests of Kubernetes.
pub(crate) const PATHS: [Path; 18] = [
    Path {
        name: "request-put",
        meaning: "a put taken off a client's stream, and checked",
        steps: 2000,
        start: |_| protocol::decode_put(),
    },
    Path {
        name: "core-1",
        meaning: "one command proposed, to committed and applied on all of three nodes",
        steps: 2000,
        start: |_| consensus::commit(1),
    },
    Path {
        name: "core-16",
        meaning: "the same, 16 commands proposed at once",
        steps: 500,
        start: |_| consensus::commit(16),
    },
    Path {
        name: "core-256",
        meaning: "the same, 256 commands proposed at once",
        steps: 100,
        start: |_| consensus::commit(256),
    },
    Path {
        name: "append-write",
        meaning: "an append of 16 entries as a frame for a follower",
        steps: 1000,
        start: |_| network::write_append(),
    },
    Path {
        name: "append-read",
        meaning: "the same taken off the follower's stream",
        steps: 1000,
        start: |_| network::read_append(),
    },
    Path {
        name: "log-1",
        meaning: "a write of one entry, to written and synced",
        steps: 500,
        start: |steps| log::append(1, steps),
    },
    Path {
        name: "log-16",
        meaning: "the same of 16 entries",
        steps: 500,
        start: |steps| log::append(16, steps),
    },
    Path {
        name: "store-insert",
        meaning: "a put of a new key applied",
        steps: 2000,
        start: store::insert,
    },
    Path {
        name: "store-put",
        meaning: "a put of a key that exists applied",
        steps: 2000,
        start: store::overwrite,
    },
    Path {
        name: "store-put-once",
        meaning: "the same with an identity",
        steps: 2000,
        start: store::overwrite_once,
    },
    Path {
        name: "reply-put",
        meaning: "the answer to a put as a frame",
        steps: 2000,
        start: |_| protocol::encode_put_response(),
    },
    Path {
        name: "request-get",
        meaning: "a get taken off a client's stream, and checked",
        steps: 2000,
        start: |_| protocol::decode_get(),
    },
    Path {
        name: "store-get",
        meaning: "a get of one key, its value in memory",
        steps: 2000,
        start: |_| store::get(),
    },
    Path {
        name: "reply-get",
        meaning: "the answer to a get as a frame",
        steps: 2000,
        start: |_| protocol::encode_get_response(),
    },
    Path {
        name: "store-renew",
        meaning: "the renewal of a lease applied",
        steps: 2000,
        start: store::renew,
    },
    Path {
        name: "store-update",
        meaning: "a transaction that compares and puts a long key, applied",
        steps: 2000,
        start: store::update,
    },
    Path {
        name: "store-page",
        meaning: "a later page of 100 out of 20 000 long keys, at an old revision",
        steps: 50,
        start: |_| store::page(),
    },
];

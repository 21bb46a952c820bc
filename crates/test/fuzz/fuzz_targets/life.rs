//! The entire sequence of inputs of one Raft node.
#![no_main]

use libfuzzer_sys::fuzz_target;
use raft_core::Raft;

#[path = "../../../raft/raft-core/tests/fuzz/bytes.rs"]
mod bytes;
#[path = "../../../raft/raft-core/tests/fuzz/life.rs"]
#[expect(dead_code, reason = "what a step did is read where the corpus grows")]
mod life;
#[path = "../../../raft/raft-core/tests/fuzz/model.rs"]
mod model;

fuzz_target!(|bytes: &[u8]| {
    if let Err(why) = life::live::<Raft>(bytes, |_| {}) {
        panic!("{why}");
    }
});

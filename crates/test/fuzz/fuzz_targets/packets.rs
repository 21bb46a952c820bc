//! The frames between nodes.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../../raft/raft-net-tcp/tests/fuzz/target.rs"]
mod target;

fuzz_target!(|bytes: &[u8]| {
    if let Err(why) = target::check(bytes, target::read) {
        panic!("{why}");
    }
});

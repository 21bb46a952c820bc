//! Compressed frames between nodes.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../../raft/raft-net-tcp/tests/fuzz/compressed.rs"]
mod compressed;

fuzz_target!(|bytes: &[u8]| {
    if let Err(why) = compressed::check(bytes, compressed::read) {
        panic!("{why}");
    }
});

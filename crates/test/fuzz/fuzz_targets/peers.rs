//! The peers file.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../../raft/raft-net-tcp/tests/fuzz/peers.rs"]
mod peers;

fuzz_target!(|bytes: &[u8]| {
    if let Err(why) = peers::check(bytes, peers::read) {
        panic!("{why}");
    }
});

//! The records of the log.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../../raft/raft-storage/tests/common/mod.rs"]
mod common;
#[path = "../../../raft/raft-storage/tests/fuzz/target.rs"]
mod target;

fuzz_target!(|bytes: &[u8]| {
    if let Err(why) = target::check(bytes) {
        panic!("{why}");
    }
});

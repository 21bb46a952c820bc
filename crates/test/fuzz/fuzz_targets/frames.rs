//! The frames of the native client protocol.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../../store/kv-proto/tests/fuzz/target.rs"]
mod target;

fuzz_target!(|bytes: &[u8]| {
    if let Err(why) = target::check(bytes, target::decode) {
        panic!("{why}");
    }
});

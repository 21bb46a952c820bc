//! The pieces of a snapshot.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../../store/kv-store/tests/fuzz/target.rs"]
mod target;

fuzz_target!(|bytes: &[u8]| {
    if let Err(why) = target::check::<kv_store::snapshot::Verifier>(bytes) {
        panic!("{why}");
    }
});

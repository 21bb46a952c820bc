//! The requests of etcd's API and of the console, in protobuf, gRPC frames and JSON.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    if let Err(why) = kv_gateway::etcd::fuzzing::check(bytes) {
        panic!("{why}");
    }
});

//! Writes numbered keys, and verifies them later.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::Cluster;

/// Returns `usual`, or `full` if the environment variable `FULL_SIZE` asks for a long run.
pub fn sized<T>(usual: T, full: T) -> T {
    if std::env::var_os("FULL_SIZE").is_some() { full } else { usual }
}

pub fn key(number: u32) -> Vec<u8> {
    format!("key-{number:05}").into_bytes()
}

pub fn short_value(number: u32) -> Vec<u8> {
    format!("value {number}").into_bytes()
}

/// Returns a value that does not compress, so that snapshots are large.
pub fn incompressible(number: u32, length: usize) -> Vec<u8> {
    let mut seed = u64::from(number) + 1;
    let mut bytes = Vec::with_capacity(length + 8);

    // Eight bytes at a time, because tests are not optimised.
    while bytes.len() < length {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        // The low bits of the generator have short periods.
        bytes.extend_from_slice(&(seed ^ (seed >> 32)).to_le_bytes());
    }

    bytes.truncate(length);
    bytes
}

/// Writes the keys `first..end` with their [`short_value`]. Every write must succeed.
#[track_caller]
pub fn put_all(cluster: &Cluster, first: u32, end: u32) {
    let mut client = cluster.client();
    for number in first..end {
        client.put(&key(number), &short_value(number)).unwrap();
    }
}

/// Checks with linearizable reads that the keys `0..end` have their [`short_value`].
#[track_caller]
pub fn assert_all_there(cluster: &Cluster, end: u32) {
    let mut client = cluster.client();
    for number in 0..end {
        let found = client.get(&key(number)).unwrap().reply;
        assert_eq!(found.map(|kv| kv.value.to_vec()), Some(short_value(number)), "key {number}");
    }
}

/// Sets a flag when it is dropped, so that background threads also stop if the test panics.
#[derive(Debug)]
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

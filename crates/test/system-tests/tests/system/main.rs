//! Tests that need Quorate's binaries as processes, by subject: `cargo xtask system-tests`.
//!
//! A test that only calls a cluster belongs in `kv-server/tests/in_process`, where `cargo test`
//! runs it.
//!
//! `cargo xtask system-tests storage::` runs one subject. Full disks are small in-memory file
//! systems, and `strace` makes syncs fail or hang. Proxies disconnect nodes and clients and drop
//! responses, while leaders are killed and paused. The workloads under these faults are counters,
//! locks, leases, watches, membership changes, and a mix whose history must be linearizable.
//!
//! `FULL_SIZE=1` runs the workloads at full length, and opens the large samples of released data.
//! `STOPS=40` makes `stops_under_load` stop the leader forty times instead of four.

mod access;
mod backup;
mod clients;
mod lifecycle;
mod manual;
mod migration;
mod operation;
#[path = "../../../../base/wire-tls/tests/pki.rs"]
mod pki;
mod storage;

use std::fs::File;
use std::path::Path;

/// Waits until no other test that bounds the memory of a process is running.
///
/// These tests have the heaviest loads. Together they starve each other's nodes, whose queues then
/// hold memory that the test does not expect.
fn memory_turn() -> File {
    take_turn("tests/system/main.rs")
}

/// Locks a file of this crate until the result is dropped. Unlike a mutex, the lock also excludes
/// the other processes of `cargo xtask stress`.
fn take_turn(path: &str) -> File {
    let file = File::open(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap();
    file.lock().unwrap();
    file
}

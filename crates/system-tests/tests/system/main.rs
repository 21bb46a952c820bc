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
#[path = "../../../wire-tls/tests/pki.rs"]
mod pki;
mod storage;

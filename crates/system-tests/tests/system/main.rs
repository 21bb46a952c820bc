//! Tests that need Quorate's binaries as processes, by subject: `cargo xtask system-tests`.
//!
//! A test that only calls a cluster belongs in `kv-server/tests/in_process`, where `cargo test`
//! runs it.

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

//! The tests of the crate, all through its public API, as one program.

mod asynchronous;
mod backups;
mod calls;
mod cluster;
#[allow(dead_code, unreachable_pub, reason = "each test file uses a part of it")]
mod fake;
mod interruptions;
mod kv;
mod leases;
mod namespaces;
mod slow_networks;

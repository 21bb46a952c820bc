//! What clients see while nodes and networks fail.

mod cli;
mod diagnostics;
mod embedded;
mod etcd;
mod leases;
mod limits;
mod linearizability;
mod many_futures;
mod recipes;
#[cfg(target_os = "linux")]
mod requests;
mod retries;
mod semantics;
mod unknown_outcomes;
mod watches;

use kv_testkit::{Cluster, memory_bytes};

/// Returns the resident memory of node 1.
fn resident_kib(cluster: &Cluster) -> u64 {
    memory_bytes(cluster.pid(1), "VmRSS:") >> 10
}

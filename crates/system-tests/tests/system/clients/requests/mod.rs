//! The limits of a request and the memory of many, in every protocol, on a node with a memory cap.

mod bounds;
mod budget;
mod protocols;
mod responses;

use kv_testkit::{Cluster, peak_memory_bytes};
use rustix::process::{Pid, Resource, Rlimit, prlimit};

const MIB: usize = 1 << 20;

/// Starts a node with this memory. Its allocations fail at twice as much, because that limit also
/// counts stacks and buffers that are never touched.
fn capped_node(memory_mib: u64) -> Cluster {
    let memory = format!("{memory_mib}MiB");
    let cluster = Cluster::start_with(1, &["--memory", &memory, "--client-threads", "2"]);
    cluster.wait_for_features();

    let cap = Some((2 * memory_mib) << 20);
    let pid = Pid::from_raw(cluster.pid(1).cast_signed());
    prlimit(pid, Resource::Data, Rlimit { current: cap, maximum: cap }).unwrap();
    cluster
}

fn peak_mib(cluster: &Cluster) -> u64 {
    peak_memory_bytes(cluster.pid(1)) >> 20
}

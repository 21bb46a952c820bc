//! The limits of a request and the memory of many, in every protocol, on a node with a memory cap.

mod bounds;
mod budget;
mod crowd;
mod full_node;
mod mixes;
mod protocols;
mod responses;
mod waiting;

use kv_testkit::{Cluster, http, peak_memory_bytes};
use rustix::process::{Pid, Resource, Rlimit, prlimit};

const MIB: usize = 1 << 20;

/// Starts a node with this memory. Its allocations fail at twice as much, because that limit also
/// counts stacks and buffers that are never touched.
fn capped_node(memory_mib: u64) -> Cluster {
    capped_node_with(memory_mib, &[])
}

fn capped_node_with(memory_mib: u64, variables: &[(&str, &str)]) -> Cluster {
    let memory = format!("{memory_mib}MiB");
    let flags = ["--memory", &memory, "--client-threads", "2"];
    let mut cluster = Cluster::unstarted(1).with_flags(&flags);

    let mut command = cluster.command(1);
    command.envs(variables.iter().copied());
    cluster.restart_as(1, command);
    cluster.wait_for_features();

    let cap = Some((2 * memory_mib) << 20);
    let pid = Pid::from_raw(cluster.pid(1).cast_signed());
    prlimit(pid, Resource::Data, Rlimit { current: cap, maximum: cap }).unwrap();
    cluster
}

fn peak_mib(cluster: &Cluster) -> u64 {
    peak_memory_bytes(cluster.pid(1)) >> 20
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a count")]
fn waiting_requests(cluster: &Cluster) -> usize {
    http::metrics(&cluster.client_address(1)).value("kv_request_memory_waiting_requests") as usize
}

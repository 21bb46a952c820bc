//! Starts the test kit's [`Cluster`] for a measurement, and reads what its processes use.

use std::path::Path;

use kv_testkit::Cluster;
use xtask::failure::{Context, Failure};

use super::usage::{self, Usage};

/// Starts nodes with the product's defaults, and waits until they accept a write.
pub(super) fn start(
    server: &Path,
    size: u16,
    directory: &Path,
    flags: &[&str],
) -> Result<Cluster, Failure> {
    let cluster = Cluster::unstarted(size.into()).with_product_defaults().in_directory(directory);
    let mut cluster = cluster.with_program(server).with_flags(flags);
    cluster.start_all();

    cluster.client().put(b"bench", b"begins").context(|| "no node leads".into())?;
    Ok(cluster)
}

pub(super) fn leader_address(cluster: &Cluster) -> String {
    cluster.client_address(cluster.leader())
}

pub(super) fn pids(cluster: &Cluster) -> Vec<u32> {
    cluster.numbers().map(|node| cluster.pid(node)).collect()
}

/// Returns the resource usage of each node.
pub(super) fn usage(cluster: &Cluster) -> Result<Vec<Usage>, Failure> {
    pids(cluster).into_iter().map(usage::of).collect()
}

/// Returns the highest usage that any node has, of each resource.
pub(super) fn largest_usage(cluster: &Cluster) -> Result<Usage, Failure> {
    growth(cluster, &vec![Usage::default(); cluster.size()])
}

/// Returns the largest growth since `before` that any node has, of each resource.
pub(super) fn growth(cluster: &Cluster, before: &[Usage]) -> Result<Usage, Failure> {
    let mut most = Usage::default();
    for (now, before) in usage(cluster)?.iter().zip(before) {
        most.cpu_micros = most.cpu_micros.max(now.cpu_micros - before.cpu_micros);
        most.memory_kib = most.memory_kib.max(now.memory_kib.saturating_sub(before.memory_kib));
        most.anonymous_kib =
            most.anonymous_kib.max(now.anonymous_kib.saturating_sub(before.anonymous_kib));
    }
    Ok(most)
}

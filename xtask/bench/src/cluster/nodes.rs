//! Starts the test kit's [`Cluster`] for a measurement, and reads what its processes use.

use std::path::Path;

use kv_testkit::Cluster;
use xtask::failure::{Context, Failure};
use xtask::workspace::{self, Profile};

use super::run_dir;
use super::usage::{self, Usage};

/// Starts nodes with the product's defaults, and waits until they accept a write.
pub(super) fn start(
    server: &Path,
    size: u16,
    directory: &Path,
    flags: &[&str],
) -> Result<Cluster, Failure> {
    let mut cluster = Cluster::unstarted(size.into())
        .with_product_defaults()
        .in_directory(directory)
        .with_program(server)
        .with_flags(flags);
    cluster.start_all();

    cluster.client().put(b"bench", b"begins").context(|| "no node leads".into())?;
    Ok(cluster)
}

/// Builds the server, and runs a measurement on a new cluster.
pub(super) fn with_three_nodes(
    measure: fn(&Cluster) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let server = workspace::build_programs(Profile::ReleaseLto)?.server;
    let directory = run_dir::create(&workspace::target_directory()?)?;

    let outcome = start(&server, 3, directory.path(), &[]).and_then(|cluster| {
        cluster.wait_for_features();
        measure(&cluster)
    });
    run_dir::keep_on_failure(outcome, directory, |kept| {
        format!("the folder of the nodes is kept: {}", kept.display())
    })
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
    let mut largest = Usage::default();
    for (now, before) in usage(cluster)?.iter().zip(before) {
        largest.cpu_micros = largest.cpu_micros.max(now.cpu_micros - before.cpu_micros);
        largest.memory_kib =
            largest.memory_kib.max(now.memory_kib.saturating_sub(before.memory_kib));
        largest.anonymous_kib =
            largest.anonymous_kib.max(now.anonymous_kib.saturating_sub(before.anonymous_kib));
    }
    Ok(largest)
}

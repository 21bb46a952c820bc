//! `cargo xtask bench quiet`: the disk writes and the memory of a small cluster with little load.
//!
//! Three members with mutual TLS receive one update of 500 bytes a second, like the lease renewals
//! of an idle Kubernetes control plane. Each member has its own [`Volume`]. The results are counts
//! and not times, so the systems run concurrently.
//!
//! The figure for a day is extrapolated. It omits whatever is rarer than the length of the run.
//!
//! Run the command under `unshare --mount`, so that an interrupted run leaves no mounts.

use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::thread;

use kv_testkit::Cluster;
use units::whole;
use xtask::failure::Failure;
use xtask::workspace::{self, succeed};

use super::certificates::Certificates;
use super::etcd_load::{EtcdClient, EtcdLoad};
use super::numbers::to_f64;
use super::server::{Server, ServerOptions};
use super::volume::{Volume, Writes};
use super::{nodes, run_dir};

const MEMBERS: usize = 3;

/// The time in which a new cluster creates its files. Those writes do not count.
const WARM_UP_SECONDS: u64 = 5;

const SECONDS_PER_DAY: f64 = 86_400.0;

/// The options of `cargo xtask bench quiet`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Duration of the measurement in seconds
    #[arg(long, default_value_t = 120, value_parser = whole(1_u64..=86_400))]
    seconds: u64,
    #[command(flatten)]
    servers: ServerOptions,
    /// Run this Go load generator instead of building one
    #[arg(long, value_name = "BINARY")]
    etcd_load: Option<PathBuf>,
}

/// Prints one line for each system.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let servers = options.servers.find_or_build()?;
    let load = EtcdLoad::new(EtcdClient::Go, options.etcd_load.as_deref())?;

    thread::scope(|scope| {
        let mut runs = Vec::new();
        for server in &servers {
            runs.push(scope.spawn(|| {
                let directory = run_dir::create(&workspace::target_directory()?)?;
                let line = measure(server, &load, options.seconds, directory.path());
                run_dir::keep_on_failure(line, directory, |kept| {
                    format!("{}; see {}", server.name(), kept.display())
                })
            }));
        }

        println!("one update a second; writes of the average member, memory of the largest");
        println!("      KiB/update  flushes/update  GB/day  anonymous MB  resident MB");
        for run in runs {
            let line = run.join().unwrap_or_else(|panic| resume_unwind(panic))?;
            println!("{line}");
        }
        Ok(())
    })
}

/// Measures one system, and returns its line of the table.
fn measure(
    server: &Server,
    load: &EtcdLoad,
    seconds: u64,
    directory: &Path,
) -> Result<String, Failure> {
    let mut volumes = Vec::new();
    let mut cluster = Cluster::unstarted(MEMBERS).in_directory(directory);
    for node in cluster.numbers() {
        volumes.push(Volume::mount(&cluster.data_dir(node))?);
    }

    let certificates = Certificates::create(directory)?;
    server.start_members(&mut cluster, Some(&certificates))?;
    send_updates(load, &cluster, &certificates, WARM_UP_SECONDS)?;

    let before = total_writes(&volumes)?;
    send_updates(load, &cluster, &certificates, seconds)?;
    let after = total_writes(&volumes)?;

    let updates = to_f64(seconds * MEMBERS as u64);
    let bytes_per_update = to_f64(after.bytes - before.bytes) / updates;
    let flushes_per_update = to_f64(after.flushes - before.flushes) / updates;
    let memory = nodes::largest_usage(&cluster)?;
    Ok(format!(
        "{:<4}  {:>10.1}  {flushes_per_update:>14.2}  {:>6.2}  {:>12}  {:>11}",
        server.name(),
        bytes_per_update / 1024.0,
        bytes_per_update * SECONDS_PER_DAY / 1e9,
        memory.anonymous_megabytes(),
        memory.megabytes(),
    ))
}

/// Sends `count` updates, one in each second.
fn send_updates(
    load: &EtcdLoad,
    cluster: &Cluster,
    certificates: &Certificates,
    count: u64,
) -> Result<(), Failure> {
    let mut command = load.command();
    certificates.add_client_flags(&mut command);
    command.args(["--endpoints", &cluster.endpoints().join(",")]);
    command.args(["--workload=quiet", "--value-size=500", "--total", &count.to_string()]);
    succeed(command.stdout(Stdio::null()))
}

fn total_writes(volumes: &[Volume]) -> Result<Writes, Failure> {
    let mut total = Writes::default();
    for volume in volumes {
        let writes = volume.sync_and_count()?;
        total.bytes += writes.bytes;
        total.flushes += writes.flushes;
    }
    Ok(total)
}

//! `cargo xtask bench`: measures a cluster of three real processes with synced logs, under
//! workloads that other systems support as well.
//!
//! 1. Every workload starts with new nodes in an empty folder, and only one system runs at a time.
//!    With a peer, the systems alternate, so that both see the same state of the machine: compare
//!    the ratios, not the figures.
//! 2. Before each run, the disk itself is measured in the same folder: 4 KiB with `fdatasync`.
//! 3. Processor time counts only during the measurement, for each process and each thread.
//! 4. Our figures count only if every request succeeded and every acknowledged write was read back.
//!    Otherwise `kv-cli bench` fails, and so does this command.
//!
//! Reading order: `shape` lists the workloads and `system` the systems. `usage` measures the
//! processes and `disk` the disk. `report` prints the table. `bad_days`, `leases`, `memory`,
//! `quiet`, `scale`, `state` and `watches` are separate benchmarks.

pub(crate) mod bad_days;
mod certificates;
mod client;
mod disk;
mod leases;
pub(crate) mod memory;
mod nodes;
mod program;
pub(crate) mod quiet;
mod report;
pub(crate) mod scale;
mod server;
mod shape;
pub(crate) mod state;
mod system;
mod usage;
mod values;
mod volume;
mod watches;

use std::path::{Path, PathBuf};

use clap::ValueEnum;
use flags::whole;
use kv_testkit::Cluster;
use tempfile::TempDir;
use xtask::failure::{Context, Failure};
use xtask::releases;
use xtask::workspace::{self, Profile, Programs};

use self::report::Report;
use self::server::Server;
use self::shape::{SHAPES, Shape, Target, Transport};
use self::system::{EtcdApi, EtcdLoad, Ours, Protection, System};

/// Options of `cargo xtask bench`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    /// Run only these workloads; `--list` shows all
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    pub(crate) shapes: Vec<String>,
    /// List the workloads and exit
    #[arg(long)]
    pub(crate) list: bool,
    /// Duration of each measurement in seconds, after one second of warm-up
    #[arg(long, default_value_t = 10, value_parser = whole(1_u64..=3600))]
    pub(crate) seconds: u64,
    /// Number of runs per workload; the median is reported
    #[arg(long, default_value_t = 1, value_parser = whole(1_u32..=100))]
    pub(crate) rounds: u32,
    /// Client protocol to benchmark
    #[arg(long, value_enum, default_value = "native")]
    pub(crate) api: Api,
    /// Client of etcd's API
    #[arg(long, value_enum, default_value = "lean")]
    pub(crate) client: EtcdClient,
    /// Compare with another system
    #[arg(long, value_enum)]
    pub(crate) peer: Option<Peer>,
    /// Binary of the other system [default: the installed one]
    #[arg(long, value_name = "BINARY", requires = "peer")]
    pub(crate) peer_program: Option<PathBuf>,
    /// Directory for the nodes' data during the runs [default: the target directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) directory: Option<PathBuf>,
    /// Write all results to this file as JSON
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Run this kv-server instead of building one
    #[arg(long, value_name = "BINARY")]
    pub(crate) server: Option<PathBuf>,
    /// Run this kv-cli instead of building one
    #[arg(long, value_name = "BINARY")]
    pub(crate) cli: Option<PathBuf>,
    /// Run this load generator for --client instead of building one
    #[arg(long, value_name = "BINARY")]
    pub(crate) etcd_load: Option<PathBuf>,
}

/// A client of etcd's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum EtcdClient {
    /// gRPC with hand-written frames, which leaves the processors to the servers
    Lean,
    /// etcd's own client, which Kubernetes uses (needs Go)
    Go,
    /// JSON over HTTP/1.1, for puts and gets
    Json,
}

/// A protocol of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Api {
    /// The native protocol, using `kv-cli bench`
    Native,
    /// etcd's API, using the same client as for etcd
    Etcd,
}

/// A system to compare with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Peer {
    /// An etcd cluster with the same number of nodes; `etcd` must be installed
    Etcd,
    /// The latest release of Quorate, built from the Git history
    Released,
    /// Quorate with a write id on every put, for deduplication
    Identities,
    /// Quorate with TLS on both ports
    Tls,
    /// Quorate with a login, permissions and the audit log
    Users,
}

/// Runs every workload and prints the table.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    if options.list {
        for shape in &SHAPES {
            println!("{:<16} {}", shape.name, shape.meaning);
        }
        return Ok(());
    }
    let shapes = chosen(&options.shapes)?;
    if !options.shapes.is_empty() {
        for shape in &shapes {
            check_client(shape, options.api, options.client)?;
        }
    }
    let systems = systems(options)?;
    let directory = match &options.directory {
        Some(directory) => directory.clone(),
        None => workspace::target_directory()?,
    };
    let mut report = Report::new(options.rounds, &systems)?;
    for shape in shapes {
        for _ in 0..options.rounds {
            for system in &systems {
                measure(system.as_ref(), shape, options.seconds, &directory, &mut report)?;
            }
        }
        report.print(shape);
    }
    report.print_machine();
    options.json.as_deref().map_or(Ok(()), |path| report.write(path))
}

/// Fails if the client cannot send a workload, which would otherwise be skipped without a message.
fn check_client(shape: &Shape, api: Api, client: EtcdClient) -> Result<(), Failure> {
    let is_native = api == Api::Native;

    let needed =
        if shape.transport == Transport::MutualTls && (is_native || client != EtcdClient::Go) {
            "--api etcd --client go"
        } else if shape.workload.is_of_kubernetes() && (is_native || client == EtcdClient::Json) {
            "--api etcd, with --client lean or go"
        } else if shape.target == Target::Follower && is_native {
            "--api etcd"
        } else {
            return Ok(());
        };
    Err(Failure::new(format!("{} needs {needed}", shape.name)))
}

/// Builds our system, and the one to compare it with.
fn systems(options: &Options) -> Result<Vec<Box<dyn System>>, Failure> {
    let (server, cli) = match (options.server.clone(), options.cli.clone()) {
        (Some(server), Some(cli)) => (server, cli),
        (server, cli) => {
            let built = workspace::build_programs(Profile::Release)?;
            (server.unwrap_or(built.server), cli.unwrap_or(built.cli))
        }
    };
    let load = || EtcdLoad::new(options.client, options.etcd_load.as_deref());
    let native = |name, server, has_identities| {
        let programs = Programs { server, cli: cli.clone() };
        Box::new(Ours { name, programs, has_identities, protection: None })
    };
    let protected = |name, protection| {
        Box::new(Ours { protection: Some(protection), ..*native(name, server.clone(), true) })
    };
    let mut systems: Vec<Box<dyn System>> = vec![match options.api {
        // Real clients send write IDs. Both sides go without if the peer is about them, or may be
        // too old for them.
        Api::Native => {
            let has_none = matches!(options.peer, Some(Peer::Released | Peer::Identities));
            native("ours", server.clone(), !has_none)
        }
        Api::Etcd => Box::new(EtcdApi { server: Server::Quorate(server.clone()), load: load()? }),
    }];
    let program = options.peer_program.as_deref();
    match options.peer {
        None => {}
        Some(Peer::Etcd) => {
            let etcd = match program {
                Some(etcd) => program::named(etcd)?,
                None => program::installed("etcd", "etcd-server")?,
            };
            systems.push(Box::new(EtcdApi { server: Server::Etcd(etcd), load: load()? }));
        }
        Some(Peer::Released) => {
            let server = match program {
                Some(program) => program.to_owned(),
                None => released_server()?,
            };
            systems.push(native("old", server, false));
        }
        Some(Peer::Identities) => systems.push(native("ids", server, true)),
        Some(Peer::Tls) => systems.push(protected("tls", Protection::Tls)),
        Some(Peer::Users) => systems.push(protected("users", Protection::Users)),
    }
    Ok(systems)
}

/// Builds the optimised `kv-server` of the latest release, unless an earlier run has done that.
fn released_server() -> Result<PathBuf, Failure> {
    let target = releases::directory(releases::LATEST, "optimised")?.join("target");
    let server = target.join("release/kv-server");
    if !server.exists() {
        let sources = releases::unpack(releases::LATEST, "optimised")?;
        let mut build = Profile::Release.build_command(&["kv-server"]);
        build.arg("--locked").current_dir(sources).env("CARGO_TARGET_DIR", target);
        workspace::succeed(&mut build)?;
    }
    Ok(server)
}

/// Measures a million leases.
pub(crate) fn run_leases() -> Result<(), Failure> {
    on_three_nodes(leases::measure)
}

/// Measures ten thousand watchers.
pub(crate) fn run_watches() -> Result<(), Failure> {
    on_three_nodes(watches::measure)
}

fn on_three_nodes(measure: fn(&Cluster) -> Result<(), Failure>) -> Result<(), Failure> {
    let server = workspace::build_programs(Profile::Release)?.server;
    let folder = new_folder(&workspace::target_directory()?)?;
    let outcome = nodes::start(&server, 3, folder.path(), &[]).and_then(|cluster| {
        cluster.wait_for_features();
        measure(&cluster)
    });
    or_keep(outcome, folder, |kept| format!("the folder of the nodes is kept: {}", kept.display()))
}

fn new_folder(directory: &Path) -> Result<TempDir, Failure> {
    let folder = tempfile::Builder::new().prefix("kv-bench-").tempdir_in(directory);
    folder.context(|| format!("cannot make a folder in {}", directory.display()))
}

/// Runs a workload on a system, if the system supports it.
fn measure(
    system: &dyn System,
    shape: &Shape,
    seconds: u64,
    directory: &Path,
    report: &mut Report,
) -> Result<(), Failure> {
    if !system.understands(shape) {
        return Ok(());
    }
    let folder = new_folder(directory)?;
    // Otherwise the kernel could write data of the previous run during this one.
    rustix::fs::sync();
    let sync_micros = disk::sync_micros(folder.path())?;
    let figures = system.run(shape, seconds, folder.path());
    // The folder contains the logs of the nodes.
    let doing = |kept: &Path| {
        format!("{}, {}; its folder is kept: {}", system.name(), shape.name, kept.display())
    };
    let figures = or_keep(figures, folder, doing)?;
    report.add(system.name(), shape, sync_micros, figures);
    Ok(())
}

/// Adds the path of the folder to an error. The folder is deleted only after a success.
fn or_keep<T>(
    outcome: Result<T, Failure>,
    folder: TempDir,
    doing: impl FnOnce(&Path) -> String,
) -> Result<T, Failure> {
    match outcome {
        Ok(done) => Ok(done),
        failed => failed.context(|| doing(&folder.keep())),
    }
}

fn chosen(names: &[String]) -> Result<Vec<&'static Shape>, Failure> {
    if names.is_empty() {
        return Ok(SHAPES.iter().collect());
    }
    let find = |name: &String| {
        SHAPES.iter().find(|shape| shape.name == name).ok_or_else(|| {
            Failure::new(format!("there is no shape {name:?}: see cargo xtask bench --list"))
        })
    };
    names.iter().map(find).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The folder with the logs of a failed run was once deleted.
    #[test]
    fn the_folder_of_a_run_stays_if_the_run_failed() {
        let home = tempfile::tempdir().expect("a folder");
        let inside = || TempDir::new_in(home.path()).expect("a folder");
        let left = || std::fs::read_dir(home.path()).expect("a folder").count();
        let doing = |kept: &Path| format!("kept: {}", kept.display());
        or_keep(Ok(()), inside(), doing).expect("it was fine");
        assert_eq!(left(), 0);
        let failed = or_keep::<()>(Err(Failure::new("no leader")), inside(), doing);
        let failed = failed.expect_err("it failed").to_string();
        assert!(failed.contains(&home.path().display().to_string()), "{failed}");
        assert!(failed.ends_with("no leader"), "{failed}");
        assert_eq!(left(), 1);
    }
}

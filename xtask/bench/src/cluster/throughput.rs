//! `cargo xtask bench`: the throughput, latency and CPU time of a cluster, beside another system.
//!
//! 1. Every run starts new nodes in an empty directory, and only one system runs at a time. The
//!    systems alternate, so that both see the same state of the machine: compare the ratios, not
//!    the figures.
//! 2. Before each run, the disk itself is measured in the same directory: 4 KiB with `fdatasync`.
//! 3. CPU time counts only during the measurement, for each process and each thread.
//! 4. The command fails if any request fails, or if `kv-cli bench` cannot read an acknowledged
//!    write back.
//!
//! A [`Shape`] is a workload, a [`System`] runs workloads, and the [`BenchOutput`] prints the
//! table.

use std::path::{Path, PathBuf};

use clap::ValueEnum;
use units::whole;
use xtask::failure::Failure;
use xtask::releases;
use xtask::workspace::{self, Profile, Programs};

use super::etcd_load::{EtcdClient, EtcdLoad};
use super::report::BenchOutput;
use super::server::Server;
use super::shape::{SHAPES, Shape, Target, Transport};
use super::system::{EtcdApi, Native, Protection, System};
use super::{disk, program, run_dir};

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

/// A client protocol.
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
            println!("{:<16} {}", shape.name, shape.description);
        }
        return Ok(());
    }

    let shapes = select_shapes(&options.shapes)?;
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

    let mut report = BenchOutput::new(options.rounds, &systems)?;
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
        } else if shape.workload.is_kubernetes() && (is_native || client == EtcdClient::Json) {
            "--api etcd, with --client lean or go"
        } else if shape.target == Target::Follower && is_native {
            "--api etcd"
        } else {
            return Ok(());
        };
    Err(Failure::new(format!("{} needs {needed}", shape.name)))
}

/// Returns Quorate, and then the system to compare it with. Builds the binaries that are missing.
fn systems(options: &Options) -> Result<Vec<Box<dyn System>>, Failure> {
    let programs = match (options.server.clone(), options.cli.clone()) {
        (Some(server), Some(cli)) => Programs { server, cli },
        (server, cli) => {
            let built = workspace::build_programs(Profile::ReleaseLto)?;
            Programs { server: server.unwrap_or(built.server), cli: cli.unwrap_or(built.cli) }
        }
    };

    let mut systems = vec![our_system(options, &programs)?];
    if let Some(peer) = options.peer {
        systems.push(peer_system(peer, options, &programs)?);
    }
    Ok(systems)
}

fn our_system(options: &Options, programs: &Programs) -> Result<Box<dyn System>, Failure> {
    match options.api {
        Api::Native => {
            // Real clients send write IDs. The baseline for their cost must not, and neither does
            // a comparison with a release, which may be too old for them.
            let has_write_ids = !matches!(options.peer, Some(Peer::Released | Peer::Identities));
            Ok(Box::new(Native { has_write_ids, ..Native::new("ours", programs) }))
        }
        Api::Etcd => through_etcd_api(Server::Quorate(programs.server.clone()), options),
    }
}

fn peer_system(
    peer: Peer,
    options: &Options,
    programs: &Programs,
) -> Result<Box<dyn System>, Failure> {
    let native = match peer {
        Peer::Etcd => {
            let etcd = match &options.peer_program {
                Some(etcd) => program::named(etcd)?,
                None => program::installed("etcd", "etcd-server")?,
            };
            return through_etcd_api(Server::Etcd(etcd), options);
        }
        Peer::Released => {
            let server = match &options.peer_program {
                Some(server) => server.clone(),
                None => releases::optimised_server()?,
            };
            Native { server, has_write_ids: false, ..Native::new("old", programs) }
        }
        Peer::Identities => Native::new("ids", programs),
        Peer::Tls => Native { protection: Some(Protection::Tls), ..Native::new("tls", programs) },
        Peer::Users => {
            Native { protection: Some(Protection::Users), ..Native::new("users", programs) }
        }
    };
    Ok(Box::new(native))
}

fn through_etcd_api(server: Server, options: &Options) -> Result<Box<dyn System>, Failure> {
    let load = EtcdLoad::new(options.client, options.etcd_load.as_deref())?;
    Ok(Box::new(EtcdApi { server, load }))
}

/// Runs a workload on a system, if the system supports it.
fn measure(
    system: &dyn System,
    shape: &Shape,
    seconds: u64,
    parent: &Path,
    report: &mut BenchOutput,
) -> Result<(), Failure> {
    if !system.supports(shape) {
        return Ok(());
    }

    let directory = run_dir::create(parent)?;
    // Otherwise the kernel could write data of the previous run during this one.
    rustix::fs::sync();
    let sync_micros = disk::sync_micros(directory.path())?;

    let figures = system.run(shape, seconds, directory.path());
    let figures = run_dir::keep_on_failure(figures, directory, |kept| {
        format!("{}, {}; its folder is kept: {}", system.name(), shape.name, kept.display())
    })?;

    report.add(system.name(), shape, sync_micros, figures);
    Ok(())
}

/// Returns the workloads with these names, or all workloads if there are no names.
fn select_shapes(names: &[String]) -> Result<Vec<&'static Shape>, Failure> {
    if names.is_empty() {
        return Ok(SHAPES.iter().collect());
    }
    names.iter().map(|name| find_shape(name)).collect()
}

fn find_shape(name: &str) -> Result<&'static Shape, Failure> {
    SHAPES.iter().find(|shape| shape.name == name).ok_or_else(|| {
        Failure::new(format!("there is no shape {name:?}: see cargo xtask bench --list"))
    })
}

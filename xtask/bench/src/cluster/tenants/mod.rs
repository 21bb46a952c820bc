//! `cargo xtask bench tenants`: what 99 tenants notice of one that takes whatever it can.
//!
//! `docs/internals/benchmarks.md` describes the traffic. Every run has a new cluster, so that the
//! backlog and the alarms of one cannot affect the next.

mod verdict;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use clap::ValueEnum;
use kv_testkit::{Cluster, programs};
use serde::de::DeserializeOwned;
use serde_json::Value;
use units::{duration_text, whole};
use xtask::failure::{Context, Failure};
use xtask::workspace::{self, succeed};

use self::verdict::{HEADING, Run};
use super::etcd_load::{EtcdClient, EtcdLoad};
use super::generator::Generator;
use super::run_dir;
use super::server::{Server, ServerOptions};

/// A flood stays below this quota of the cluster, so that only its load counts.
const AMPLE_QUOTA_BYTES: u64 = 8 << 30;

/// A tenant that grows or churns reaches this quota of the cluster within seconds.
const SMALL_QUOTA_BYTES: u64 = 256 << 20;

/// The arguments of `kv-cli` that limit each tenant beside the small quota.
const PREFIX_QUOTA: [&str; 6] =
    ["quota", "set", "/tenants/", "--each-child", "--size=4MiB", "--yes"];

/// How long a generator may take to prepare, or to report.
const STEP_TIMEOUT: Duration = Duration::from_mins(2);

/// The options of `cargo xtask bench tenants`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// What the noisy tenant does [default: each of them in turn]
    #[arg(long, value_name = "HABIT,...", value_delimiter = ',')]
    habits: Vec<Habit>,
    /// Numbers of connections of the noisy tenant
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "60,1000")]
    #[arg(value_parser = whole(1_u32..=10_000))]
    connections: Vec<u32>,
    /// Duration of each run
    #[arg(long, default_value = "10s", value_parser = units::duration)]
    duration: Duration,
    #[command(flatten)]
    servers: ServerOptions,
    /// Run this Go load generator instead of building one
    #[arg(long, value_name = "BINARY")]
    etcd_load: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Habit {
    /// 3,000 writes of 2 KB in flight
    SmallWrites,
    /// 240 writes of 500 KB in flight, and at least one on each connection
    LargeWrites,
    /// A list on each connection, of 600 MB together
    Lists,
    /// 600 watches of one busy key, and at least one on each connection
    Watches,
    /// New keys of 50 KB
    NewKeys,
    /// A thousand values that grow by 200 bytes with each write
    Enlargements,
    /// Rewrites of 40 values of 50 KB
    Churn,
}

impl Habit {
    fn name(self) -> String {
        self.to_possible_value().map_or_default(|it| it.get_name().to_owned())
    }

    fn takes_space(self) -> bool {
        matches!(self, Self::NewKeys | Self::Enlargements | Self::Churn)
    }
}

/// One line of the results.
#[derive(Clone, Copy)]
struct Case {
    habit: Habit,
    connections: u32,
    duration: Duration,
}

/// Prints a line for each run. Fails if Quorate's other tenants suffer in any of them.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let servers = options.servers.find_or_build()?;
    let load = EtcdLoad::new(EtcdClient::Go, options.etcd_load.as_deref())?;
    let habits = if options.habits.is_empty() { Habit::value_variants() } else { &options.habits };

    let Options { duration, .. } = *options;
    println!("100 tenants on three members, one of them noisy for {}", duration_text(duration));
    println!("habit         connections  store  {HEADING}");

    let mut missed = Vec::new();
    for &habit in habits {
        for &connections in &options.connections {
            for server in &servers {
                let run = measure(server, &load, Case { habit, connections, duration })?;
                let name = habit.name();
                println!("{name:<12}  {connections:>11}  {:<5}  {run}", server.name());

                if matches!(server, Server::Quorate(_)) && !run.is_fair() {
                    missed.push(format!("{name} over {connections} connections"));
                }
            }
        }
    }

    if missed.is_empty() {
        return Ok(());
    }
    Err(Failure::new(format!("Quorate's other tenants suffered from {}", missed.join(", "))))
}

fn measure(server: &Server, load: &EtcdLoad, case: Case) -> Result<Run, Failure> {
    let directory = run_dir::create(&workspace::target_directory()?)?;
    let run = start(server, case.habit, directory.path())
        .and_then(|cluster| run_tenants(&cluster, load, case));

    run_dir::keep_on_failure(run, directory, |kept| {
        format!("{}; see {}", server.name(), kept.display())
    })
}

fn start(server: &Server, habit: Habit, directory: &Path) -> Result<Cluster, Failure> {
    let quota_bytes = if habit.takes_space() { SMALL_QUOTA_BYTES } else { AMPLE_QUOTA_BYTES };

    let mut cluster = Cluster::unstarted(3).in_directory(directory);
    for node in cluster.numbers() {
        let mut command = server.command(&cluster, node, None);
        command.arg(format!("--quota-backend-bytes={quota_bytes}"));
        command.args(["--auto-compaction-retention=1m", "--bcrypt-cost=4"]);
        cluster.spawn_as(node, command);
    }
    server.wait_for_features(&cluster, None)?;

    // etcd has no such quota.
    if let Server::Quorate(binary) = server
        && habit.takes_space()
    {
        let mut cli = programs::command(binary.with_file_name("kv-cli"));
        cli.args(["--endpoints", &cluster.endpoints().join(",")]).args(PREFIX_QUOTA);
        succeed(cli.stdout(Stdio::null()))
            .context(|| "cannot set a quota with the kv-cli beside kv-server".into())?;
    }
    Ok(cluster)
}

fn run_tenants(cluster: &Cluster, load: &EtcdLoad, case: Case) -> Result<Run, Failure> {
    let endpoints = format!("--endpoints={}", cluster.endpoints().join(","));

    // These create the users, so they come first.
    let mut others = Generator::start(load.command().args([&endpoints, "--workload=tenants"]))?;
    receive::<Value>(&others)?;

    // A real tenant has its own machine, and takes no processor time from the servers.
    let mut command = Command::new("nice");
    command.arg(load.command().get_program()).args([&endpoints, "--workload=noisy-tenant"]);
    command.arg(format!("--habit={}", case.habit.name()));
    command.arg(format!("--connections={}", case.connections));
    let mut noisy = Generator::start(&mut command)?;
    receive::<Value>(&noisy)?;

    noisy.send(&"start".into())?;
    others.send(&"start".into())?;
    thread::sleep(case.duration);
    others.send(&"stop".into())?;
    noisy.send(&"stop".into())?;

    // The noise lasts until the others have the results of their last calls.
    Ok(Run { others: receive(&others)?, noisy: receive(&noisy)? })
}

fn receive<T: DeserializeOwned>(generator: &Generator) -> Result<T, Failure> {
    let line = generator.receive(STEP_TIMEOUT)?;
    let line = line.ok_or_else(|| Failure::new("the load generator does not respond"))?;
    serde_json::from_str(&line).context(|| format!("the load generator has printed {line}"))
}

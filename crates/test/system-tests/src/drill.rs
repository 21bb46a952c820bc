//! `cargo xtask drill`: do real applications notice a reboot, an upgrade or a migration?
//!
//! The program is in `xtask/etcd/drill`, because it uses etcd's Go client. This module builds or
//! installs what it needs. Like the soak, it runs in new namespaces, and leaves no process behind.

use std::collections::BTreeSet;
use std::path::{self, Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs};

use clap::Args;
use kv_testkit::{Need, require};
use units::{Size, whole};
use xtask::failure::{Context, Failure};
use xtask::releases;
use xtask::workspace::{self, Profile, source_path, succeed};

use crate::etcd::{self, isolated};

/// The options of `cargo xtask drill`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    /// The operations, such as reboot,replace,upgrade [default: all]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    operations: Vec<String>,
    /// The stores; only Quorate is judged
    #[arg(long, value_name = "NAMES", default_value = "quorate,etcd")]
    stores: String,
    /// The total size of the stored pods
    #[arg(long, value_name = "SIZE", default_value = "100MB")]
    data: Size,
    /// The number of stored pods [default: one for every 10kB of --data]
    #[arg(long, value_parser = whole(1..=10_000_000_u32))]
    keys: Option<u32>,
    /// The writes per second of the background traffic
    #[arg(long, default_value_t = 500, value_parser = whole(1..=10_000_u32))]
    rate: u32,
    /// How often each operation is performed
    #[arg(long, default_value_t = 1, value_parser = whole(1..=100_u32))]
    rounds: u32,
    /// For how long a rebooting member is down
    #[arg(long, default_value = "30s", value_parser = units::duration)]
    downtime: Duration,
    /// For how long a mirror runs under faults
    #[arg(long, default_value = "2m", value_parser = units::duration)]
    duration: Duration,
    /// Test the kv-server and kv-cli in this directory, instead of a release build
    #[arg(long, value_name = "DIR", value_parser = server_in)]
    binaries: Option<PathBuf>,
    /// Upgrade from the kv-server in this directory, instead of a build of the latest release
    #[arg(long, value_name = "DIR", value_parser = server_in)]
    released_binaries: Option<PathBuf>,
    /// Run Prometheus with Quorate's rules and those in these files; fail on a critical alert
    #[arg(long, value_name = "FILE", num_args = 0.., value_parser = existing_file)]
    alerts: Option<Vec<PathBuf>>,
    /// Keep the logs even if the drill passes
    #[arg(long)]
    keep_logs: bool,
}

impl Options {
    fn drill_flags(&self) -> [String; 9] {
        [
            format!("--operations={}", self.operations.join(",")),
            format!("--stores={}", self.stores),
            format!("--data-bytes={}", self.data.0),
            format!("--keys={}", self.keys.unwrap_or(0)),
            format!("--rate={}", self.rate),
            format!("--rounds={}", self.rounds),
            format!("--downtime={}ms", self.downtime.as_millis()),
            format!("--duration={}ms", self.duration.as_millis()),
            format!("--keep-logs={}", self.keep_logs),
        ]
    }

    fn alert_rules(&self) -> Vec<PathBuf> {
        let Some(others) = &self.alerts else { return Vec::new() };

        let mut files = vec![source_path("packaging/monitoring/alerts.yaml")];
        files.extend_from_slice(others);
        files
    }

    /// Returns a binary that the drill has asked for, and builds it if necessary.
    fn binary(&self, name: &str) -> Result<PathBuf, Failure> {
        match (name, &self.binaries, &self.released_binaries) {
            ("quorate", Some(given), _) | ("previous-quorate", _, Some(given)) => Ok(given.clone()),
            ("quorate", ..) => Ok(workspace::build_programs(Profile::ReleaseLto)?.server),
            ("previous-quorate", ..) => releases::optimised_server(),
            ("kv-cli", Some(server), _) => Ok(server.with_file_name(name)),
            ("kv-cli", ..) => Ok(workspace::build_programs(Profile::ReleaseLto)?.cli),
            _ => etcd::build_named(name),
        }
    }
}

/// Finds the server while the flags are parsed, so that a wrong directory costs no build.
fn server_in(directory: &str) -> Result<PathBuf, Failure> {
    let server = Path::new(directory).join("kv-server");
    fs::canonicalize(&server).context(|| format!("cannot find {}", server.display()))
}

fn existing_file(path: &str) -> Result<PathBuf, Failure> {
    fs::canonicalize(path).context(|| format!("cannot find {path}"))
}

/// Replaces this process with the drill, so that the verdict is the last line of the output.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    require(Need::Root);
    require(Need::NetworkNamespaces);
    require(Need::Tool("setpriv"));
    if options.alerts.is_some() {
        require(Need::Tool("prometheus"));
    }
    check_api_server()?;
    let postgres = find_postgres()?;

    // This also rejects a wrong name, before anything slow is built.
    let program = etcd::build(("drill", ".", "./drill"))?;
    let flags = options.drill_flags();
    let binaries = output_of(Command::new(&program).args(&flags).arg("--list-binaries"))?;

    let mut drill = isolated(&program);
    drill.args(flags).arg("--postgres").arg(postgres);
    drill.arg("--patroni").arg(install_patroni()?);
    for file in options.alert_rules() {
        drill.arg("--alert-rules").arg(file);
    }
    for name in binaries.lines().collect::<BTreeSet<_>>() {
        drill.arg(format!("--{name}")).arg(options.binary(name)?);
    }

    let temporary = path::absolute(env::temp_dir()).context(|| "cannot use TMPDIR".into())?;
    Err(workspace::exec(drill.env("TMPDIR", temporary)))
}

fn check_api_server() -> Result<(), Failure> {
    let needs = "`kube-apiserver` 1.34 in PATH, from Kubernetes' release downloads or from \
                 conda-forge's package kubernetes-server";

    let version = output_of(Command::new("kube-apiserver").arg("--version"));
    version.map(drop).map_err(|_| Failure::not_run("the drill", needs))
}

/// Returns the directory of PostgreSQL's binaries, which Debian does not put in `PATH`.
fn find_postgres() -> Result<PathBuf, Failure> {
    let needs = "PostgreSQL's server, and its `pg_config` in PATH (Debian's package postgresql)";

    match output_of(Command::new("pg_config").arg("--bindir")).map(PathBuf::from) {
        Ok(directory) if directory.join("postgres").exists() => Ok(directory),
        _ => Err(Failure::not_run("the drill", needs)),
    }
}

/// Installs Patroni in a virtual environment in the target directory, and returns its binary.
fn install_patroni() -> Result<PathBuf, Failure> {
    let environment = etcd::tools_directory()?.join("patroni");
    let pip = environment.join("bin/pip");
    if !pip.exists() {
        succeed(Command::new("python3").args(["-m", "venv"]).arg(&environment))
            .map_err(|_| Failure::not_run("the drill", "`python3` with the module venv"))?;
    }

    // This needs no network if the pinned versions are already installed.
    let mut install = Command::new(pip);
    install.args(["install", "--quiet", "--disable-pip-version-check", "--requirement"]);
    succeed(install.arg(source_path("xtask/etcd/drill/requirements.txt")))?;
    Ok(environment.join("bin/patroni"))
}

/// Returns the standard output of a command. If the command fails, that output is the reason.
fn output_of(command: &mut Command) -> Result<String, Failure> {
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.context(|| format!("cannot run {}", command.get_program().display()))?;

    let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    if output.status.success() { Ok(text) } else { Err(Failure::new(text)) }
}

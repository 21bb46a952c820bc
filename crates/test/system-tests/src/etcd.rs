//! `cargo xtask etcd`: etcd's clients and tools, Vault and Traefik against real nodes.
//!
//! The tests are the Go module in `xtask/etcd`, which pins the tools. They are no part of `cargo
//! xtask ci`, because they need many other tools, and take minutes.
//!
//! The command builds etcd 3.5, 3.6 and 3.7. `-run` selects tests, such as these:
//!
//! - `Seeded` and `Burst` compare responses and events with etcd's.
//! - `Etcdutl` runs each version's commands on snapshots, and starts both stores on the results.
//! - `Takeover` replaces clusters of each version. It includes 3.4 if you put that binary at
//!   `target/etcd/etcd-3.4`.
//! - `Runbook` follows the procedures of installers. Each also runs against etcd, which shows that
//!   the steps are right.
//! - `Software` runs Vault, Traefik, jetcd and npm's `etcd3` while nodes are killed.
//! - `HTTP2` runs the conformance suite h2spec in strict mode.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use kv_testkit::{Need, require};
use xtask::failure::{Context, Failure};
use xtask::workspace::{self, Profile, source_path, succeed};

use crate::console::npm;

/// The name of a tool, the directory of the module that pins it, and its package.
type Tool = (&'static str, &'static str, &'static str);

const LATEST_SERVER: Tool = ("etcd-3.7", ".", "go.etcd.io/etcd/server/v3");

const TOOLS: [Tool; 8] = [
    LATEST_SERVER,
    // Later patch releases demand less of a snapshot.
    ("etcd-3.6", "v3.6", "go.etcd.io/etcd/server/v3"),
    // Up to 3.5.19, the database misses changes of the members.
    ("etcd-3.5", "v3.5.16", "go.etcd.io/etcd/server/v3"),
    ("etcdutl-3.7", ".", "go.etcd.io/etcd/etcdutl/v3"),
    ("etcdutl-3.6", "v3.6", "go.etcd.io/etcd/etcdutl/v3"),
    ("etcdutl-3.5", "v3.5", "go.etcd.io/etcd/etcdutl/v3"),
    ("etcdctl-3.7", ".", "go.etcd.io/etcd/etcdctl/v3"),
    ("etcdctl-3.5", "v3.5", "go.etcd.io/etcd/etcdctl/v3"),
];

/// Builds the programs, and runs `go test` with these arguments.
pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    let tools = tools_directory()?;
    for tool in TOOLS {
        build(tool)?;
    }

    let mut client = workspace::cargo(&["build", "--locked", "--target-dir"]);
    succeed(client.arg(&tools).args(["--manifest-path", "xtask/etcd/rust-client/Cargo.toml"]))
        .context(|| "cannot build the crate etcd-client, which needs protoc".to_owned())?;
    let programs = workspace::build_programs(Profile::Test)?;

    let mut tests = go(".");
    tests.args(["test", "-v", "-count=1", "-vet=off", "-timeout=30m"]);
    // The procedures mostly wait for timeouts, so more of them can run than there are cores.
    tests.arg("-parallel=6").args(arguments);
    tests.env("TEST_SERVER", programs.server).env("TEST_CLI", programs.cli);
    tests.env("TEST_BACKUP", workspace::build_backup(Profile::Test)?);
    succeed(tests.env("TEST_TOOLS", tools))
}

/// Checks the format of the clients in JavaScript and Java, and lints them.
pub(crate) fn lint_clients() -> Result<(), Failure> {
    let package = "xtask/etcd/node-client";
    succeed(npm(package).args(["ci", "--ignore-scripts", "--prefer-offline"]))?;
    succeed(npm(package).args(["run", "check"]))?;

    require(Need::Version("mvn --version", "3.10"));
    let mut maven = Command::new("mvn");
    maven.current_dir(source_path("xtask/etcd/java-client"));
    succeed(maven.args(["--batch-mode", "--no-transfer-progress", "checkstyle:check"]))
}

/// Lints the soak and the drill, checks their format, and runs their unit tests.
pub(crate) fn check_go() -> Result<(), Failure> {
    let packages = ["./drill", "./harness", "./load", "./soak"];
    succeed(go(".").arg("vet").args(packages))?;
    succeed(go(".").args(["test", "-vet=off"]).args(packages))?;

    let mut format = Command::new("gofmt");
    format.current_dir(source_path("xtask/etcd"));
    let (code, changes, errors) = kv_testkit::run(format.arg("-d").args(packages));
    if code != Some(0) || !changes.is_empty() {
        return Err(Failure::new(changes + &errors));
    }
    Ok(())
}

/// Returns a command that runs a program in new namespaces for processes, mounts and the network.
pub(crate) fn isolated(program: &Path) -> Command {
    let mut unshare = Command::new("unshare");
    unshare.args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc"]).arg(program);

    // Variables that are meant for another cluster must not redirect the nodes or their clients.
    unshare.env_clear().env("PATH", env::var_os("PATH").unwrap_or_default());
    unshare
}

pub(crate) fn build_latest_server() -> Result<PathBuf, Failure> {
    build(LATEST_SERVER)
}

/// Builds one of etcd's binaries by a name such as `etcdutl-3.5`.
pub(crate) fn build_named(name: &str) -> Result<PathBuf, Failure> {
    let tool = TOOLS.into_iter().find(|(known, ..)| *known == name);
    build(tool.ok_or_else(|| Failure::new(format!("there is no binary {name:?}")))?)
}

pub(crate) fn build((name, module, package): Tool) -> Result<PathBuf, Failure> {
    let binary = tools_directory()?.join(name);
    succeed(go(module).args(["build", "-o"]).arg(&binary).arg(package))?;
    Ok(binary)
}

pub(crate) fn tools_directory() -> Result<PathBuf, Failure> {
    Ok(workspace::target_directory()?.join("etcd"))
}

/// Returns a Go command for a module in `xtask/etcd`.
pub(crate) fn go(module: &str) -> Command {
    let manifest = include_str!("../../../../xtask/etcd/go.mod");
    let minimum = manifest.lines().find_map(|line| line.strip_prefix("go "));
    require(Need::Version("go version", minimum.expect("go.mod names a version of Go")));

    let mut go = Command::new("go");
    go.current_dir(source_path("xtask/etcd").join(module)).env("CGO_ENABLED", "0");
    go
}

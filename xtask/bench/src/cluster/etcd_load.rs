//! The load generators for etcd's API, which print their results like `kv-cli bench`.

use std::path::{Path, PathBuf};
use std::process::Command;

use clap::ValueEnum;
use xtask::failure::{Context, Failure};
use xtask::workspace::{self, succeed};

use super::shape::{Shape, Target};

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

/// The binary of a load generator.
pub(super) struct EtcdLoad {
    program: PathBuf,
    pub(super) client: EtcdClient,
}

impl EtcdLoad {
    /// Builds the generator for this client, unless its `program` is given.
    pub(super) fn new(client: EtcdClient, program: Option<&Path>) -> Result<Self, Failure> {
        let program = match (program, client) {
            (Some(program), _) => program.to_owned(),
            (None, EtcdClient::Lean | EtcdClient::Json) => build_lean()?,
            (None, EtcdClient::Go) => build_go()?,
        };
        Ok(Self { program, client })
    }

    pub(super) fn command(&self) -> Command {
        Command::new(&self.program)
    }

    /// Returns the command that runs a workload. The generator waits for a leader by itself.
    pub(super) fn command_for(&self, shape: &Shape, seconds: u64, endpoints: &str) -> Command {
        let mut load = self.command();
        load.args((self.client == EtcdClient::Json).then_some("--json"));
        load.args((shape.target == Target::Follower).then_some("--follower"));
        load.args(["--endpoints", endpoints, "--workload", shape.workload.name()]);

        let numbers = [
            ("--connections", u64::from(shape.connections)),
            ("--in-flight", u64::from(shape.in_flight)),
            ("--value-size", shape.value_size as u64),
            ("--keys", shape.keys),
            ("--watchers", u64::from(shape.watchers)),
            shape.total.map_or(("--seconds", seconds), |total| ("--total", total)),
        ];
        for (flag, number) in numbers {
            load.arg(flag).arg(number.to_string());
        }
        load
    }
}

fn build_lean() -> Result<PathBuf, Failure> {
    let target = workspace::target_directory()?.join("peers-etcd");

    let mut build = workspace::cargo(&["build", "--release"]);
    build.args(["--manifest-path", "xtask/peers/etcd/Cargo.toml"]);
    build.arg("--target-dir").arg(&target);
    succeed(&mut build)?;
    Ok(target.join("release/peers-etcd"))
}

fn build_go() -> Result<PathBuf, Failure> {
    let program = workspace::target_directory()?.join("etcd/load");

    let mut build = Command::new("go");
    build.current_dir(workspace::source_path("xtask/etcd"));
    build.env("CGO_ENABLED", "0").args(["build", "-o"]).arg(&program).arg("./load");
    succeed(&mut build).context(|| "cannot build the load, which needs Go".into())?;
    Ok(program)
}

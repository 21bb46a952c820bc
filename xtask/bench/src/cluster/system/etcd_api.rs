//! Load through etcd's API: the same client for etcd and for our nodes.

use std::path::{Path, PathBuf};
use std::process::Command;

use xtask::failure::{Context, Failure};
use xtask::workspace::{self, succeed};

use super::{Figures, System, figures};
use crate::cluster::EtcdClient;
use crate::cluster::nodes;
use crate::cluster::shape::Shape;

/// A load generator. It has the output format of `kv-cli bench`.
pub(crate) struct EtcdLoad {
    program: PathBuf,
    client: EtcdClient,
}

impl EtcdLoad {
    /// Builds the generator for this client, unless its `program` is given.
    pub(crate) fn new(client: EtcdClient, program: Option<&Path>) -> Result<Self, Failure> {
        if let Some(program) = program {
            return Ok(Self { program: program.to_owned(), client });
        }
        let target = workspace::target_directory()?;
        let program = match client {
            EtcdClient::Lean | EtcdClient::Json => {
                let mut build = workspace::cargo(&["build", "--release", "--manifest-path"]);
                build.arg("xtask/peers/etcd/Cargo.toml").arg("--target-dir");
                succeed(build.arg(target.join("peers-etcd")))?;
                target.join("peers-etcd/release/peers-etcd")
            }
            EtcdClient::Go => {
                let (mut build, program) = (Command::new("go"), target.join("etcd/load"));
                build.current_dir(workspace::source_path("xtask/etcd"));
                build.env("CGO_ENABLED", "0").args(["build", "-o"]).arg(&program).arg("./load");
                succeed(&mut build).context(|| "cannot build the load, which needs Go".into())?;
                program
            }
        };
        Ok(Self { program, client })
    }

    pub(crate) fn command(&self) -> Command {
        Command::new(&self.program)
    }

    pub(super) fn understands(&self, shape: &Shape) -> bool {
        let needs_grpc = shape.workload.is_of_kubernetes();
        shape.idle == 0
            && shape.sequel.is_none()
            && !(needs_grpc && self.client == EtcdClient::Json)
    }

    /// Runs a workload on the nodes with these client addresses and process ids. The generator
    /// waits until they have a leader.
    pub(super) fn run(
        &self,
        shape: &Shape,
        seconds: u64,
        endpoints: &str,
        pids: &[u32],
    ) -> Result<Figures, Failure> {
        let mut load = self.command();
        load.args((self.client == EtcdClient::Json).then_some("--json"));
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
        figures(&mut load, pids)
    }
}

/// Our own nodes, as a client of etcd sees them.
pub(crate) struct Gateway {
    pub(crate) server: PathBuf,
    pub(crate) load: EtcdLoad,
}

impl System for Gateway {
    fn name(&self) -> &'static str {
        "ours"
    }

    fn understands(&self, shape: &Shape) -> bool {
        self.load.understands(shape)
    }

    fn run(&self, shape: &Shape, seconds: u64, folder: &Path) -> Result<Figures, Failure> {
        let cluster = nodes::start(&self.server, shape.nodes, folder, &[])?;
        // Before that, the gateway would save the cost of identities.
        cluster.wait_for_features();
        self.load.run(shape, seconds, &cluster.endpoints().join(","), &nodes::pids(&cluster))
    }
}

//! Load through etcd's API: the same client for etcd and for our nodes.

use std::path::{Path, PathBuf};
use std::process::Command;

use xtask::failure::{Context, Failure};
use xtask::workspace::{self, succeed};

use super::{Figures, System, figures};
use crate::cluster::certificates::Certificates;
use crate::cluster::server::Server;
use crate::cluster::shape::{Shape, Target, Transport};
use crate::cluster::{EtcdClient, nodes, program};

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

    /// Returns the command that runs a workload. The generator waits for a leader by itself.
    fn command_for(&self, shape: &Shape, seconds: u64, endpoints: &str) -> Command {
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

/// Quorate or etcd, as a client of etcd sees it.
pub(in crate::cluster) struct EtcdApi {
    pub(in crate::cluster) server: Server,
    pub(in crate::cluster) load: EtcdLoad,
}

impl System for EtcdApi {
    fn name(&self) -> &'static str {
        self.server.name()
    }

    fn version(&self) -> Result<Option<String>, Failure> {
        match &self.server {
            Server::Quorate(_) => Ok(None),
            Server::Etcd(binary) => program::version(binary).map(Some),
        }
    }

    fn understands(&self, shape: &Shape) -> bool {
        // Only `kv-cli bench` has idle connections, a fixed rate and a timeline.
        if shape.idle > 0 || shape.sequel.is_some() {
            return false;
        }

        let is_plaintext = shape.transport == Transport::Plaintext;
        match self.load.client {
            EtcdClient::Go => true,
            EtcdClient::Lean => is_plaintext,
            EtcdClient::Json => is_plaintext && !shape.workload.is_of_kubernetes(),
        }
    }

    fn run(&self, shape: &Shape, seconds: u64, folder: &Path) -> Result<Figures, Failure> {
        let certificates = match shape.transport {
            Transport::Plaintext => None,
            Transport::MutualTls => Some(Certificates::create(folder)?),
        };
        let cluster = self.server.start(shape.nodes, folder, certificates.as_ref())?;

        let mut load = self.load.command_for(shape, seconds, &cluster.endpoints().join(","));
        if let Some(certificates) = &certificates {
            certificates.add_client_flags(&mut load);
        }
        figures(&mut load, &nodes::pids(&cluster))
    }
}

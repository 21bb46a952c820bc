//! A cluster of etcd.

use std::path::{Path, PathBuf};

use kv_testkit::Cluster;
use xtask::failure::Failure;

use super::{EtcdLoad, Figures, System, program};
use crate::cluster::nodes;
use crate::cluster::shape::Shape;

/// etcd, with its default settings.
pub(crate) struct Etcd {
    server: PathBuf,
    load: EtcdLoad,
}

impl Etcd {
    /// Finds the installed etcd, or uses `server`.
    pub(crate) fn find(server: Option<&Path>, load: EtcdLoad) -> Result<Self, Failure> {
        let server = match server {
            Some(server) => program::named(server)?,
            None => program::installed("etcd", "etcd-server")?,
        };
        Ok(Self { server, load })
    }
}

/// Starts a cluster with etcd's flags, which follow `subcommand` if the server needs one.
pub(crate) fn start_as_etcd(
    server: &Path,
    subcommand: Option<&str>,
    size: u16,
    folder: &Path,
) -> Cluster {
    let mut cluster = Cluster::unstarted(size.into()).in_directory(folder);
    let peers =
        cluster.numbers().map(|node| format!("n{node}=http://{}", cluster.raft_address(node)));
    let peers = peers.collect::<Vec<_>>().join(",");

    for node in cluster.numbers() {
        let raft = format!("http://{}", cluster.raft_address(node));
        let client = format!("http://{}", cluster.client_address(node));

        let mut command = kv_testkit::programs::command(server);
        command.args(subcommand);
        command.arg("--name").arg(format!("n{node}")).arg("--data-dir").arg(cluster.data_dir(node));
        command.args(["--listen-peer-urls", &raft, "--initial-advertise-peer-urls", &raft]);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--initial-cluster", &peers, "--initial-cluster-state", "new"]);
        // The default of 2 GB would stop a run with large values.
        command.args(["--quota-backend-bytes", "8589934592", "--log-level", "error"]);
        // So would a long run without compactions. One of ten seconds has none.
        command.arg("--auto-compaction-retention=1m");
        cluster.spawn_as(node, command);
    }
    cluster
}

impl System for Etcd {
    fn name(&self) -> &'static str {
        "etcd"
    }

    fn version(&self) -> Result<Option<String>, Failure> {
        program::version(&self.server).map(Some)
    }

    fn understands(&self, shape: &Shape) -> bool {
        self.load.understands(shape)
    }

    fn run(&self, shape: &Shape, seconds: u64, folder: &Path) -> Result<Figures, Failure> {
        let cluster = start_as_etcd(&self.server, None, shape.nodes, folder);
        self.load.run(shape, seconds, &cluster.endpoints().join(","), &nodes::pids(&cluster))
    }
}

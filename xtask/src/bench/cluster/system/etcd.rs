//! A cluster of etcd.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::{EtcdLoad, Figures, Server, System, program};
use crate::bench::cluster::shape::Shape;
use crate::failure::Failure;
use crate::members::{Member, Members};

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
    members: &Members,
    folder: &Path,
) -> Result<Vec<Server>, Failure> {
    let peers: Vec<String> =
        members.iter().map(|member| format!("n{}=http://{}", member.id, member.raft)).collect();
    let peers = peers.join(",");
    let start = |member: Member| {
        let (raft, client) =
            (format!("http://{}", member.raft), format!("http://{}", member.client));
        let name = format!("n{}", member.id);
        let mut command = Command::new(server);
        command.args(subcommand);
        command.arg("--name").arg(&name).arg("--data-dir").arg(folder.join(&name));
        command.args(["--listen-peer-urls", &raft, "--initial-advertise-peer-urls", &raft]);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--initial-cluster", &peers, "--initial-cluster-state", "new"]);
        // The default of 2 GB would stop a run with large values.
        command.args(["--quota-backend-bytes", "8589934592", "--log-level", "error"]);
        // So would a long run without compactions. One of ten seconds has none.
        command.arg("--auto-compaction-retention=1m");
        Server::start(&mut command, &folder.join(format!("{name}.log")))
    };
    members.iter().map(start).collect()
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
        let members = Members::on_free_ports(shape.nodes)?;
        let servers = start_as_etcd(&self.server, None, &members, folder)?;
        let endpoints = members.client_addresses().join(",");
        let pids: Vec<u32> = servers.iter().map(Server::pid).collect();
        self.load.run(shape, seconds, &endpoints, &pids)
    }
}

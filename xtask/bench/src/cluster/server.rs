//! Starts Quorate or etcd with the same flags, and therefore with etcd's timing.

use std::path::{Path, PathBuf};
use std::process::Command;

use kv_client::kv_proto::{Rpc, RpcReply};
use kv_client::{Config, Connection, Deadline};
use kv_testkit::{Cluster, TIMEOUT, programs, wait_for};
use xtask::failure::Failure;
use xtask::workspace::{self, Profile};

use super::certificates::Certificates;
use super::program;

/// The options that select the servers of a comparison.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ServerOptions {
    /// Also measure this etcd
    #[arg(long, value_name = "BINARY")]
    peer_program: Option<PathBuf>,
    /// Run this kv-server instead of building one
    #[arg(long, value_name = "BINARY")]
    server: Option<PathBuf>,
}

impl ServerOptions {
    /// Returns Quorate, and then etcd if the options name its binary.
    pub(super) fn find_or_build(&self) -> Result<Vec<Server>, Failure> {
        let etcd = self.peer_program.as_deref().map(program::named).transpose()?;
        let quorate = match &self.server {
            Some(server) => server.clone(),
            None => workspace::build_programs(Profile::ReleaseLto)?.server,
        };

        let mut servers = vec![Server::Quorate(quorate)];
        servers.extend(etcd.map(Server::Etcd));
        Ok(servers)
    }
}

/// A binary that accepts etcd's flags.
pub(super) enum Server {
    Quorate(PathBuf),
    Etcd(PathBuf),
}

impl Server {
    /// Returns the label of the server's results.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Quorate(_) => "ours",
            Self::Etcd(_) => "etcd",
        }
    }

    pub(super) fn binary(&self) -> &Path {
        let (Self::Quorate(binary) | Self::Etcd(binary)) = self;
        binary
    }

    /// Starts a new cluster in `directory`. etcd may not have a leader yet on return.
    pub(super) fn start(
        &self,
        size: u16,
        directory: &Path,
        tls: Option<&Certificates>,
    ) -> Result<Cluster, Failure> {
        let mut cluster = Cluster::unstarted(size.into()).in_directory(directory);
        self.start_members(&mut cluster, tls)?;
        Ok(cluster)
    }

    /// Starts a cluster whose data directories the caller has prepared.
    pub(super) fn start_members(
        &self,
        cluster: &mut Cluster,
        tls: Option<&Certificates>,
    ) -> Result<(), Failure> {
        for node in cluster.numbers() {
            let mut command = self.command(cluster, node, tls);

            // Large values would reach the default quota of 2 GiB, and a long run without
            // compactions would reach any quota.
            command.args(["--quota-backend-bytes", "8589934592", "--auto-compaction-retention=1m"]);
            cluster.spawn_as(node, command);
        }
        self.wait_for_features(cluster, tls)
    }

    pub(super) fn wait_for_features(
        &self,
        cluster: &Cluster,
        tls: Option<&Certificates>,
    ) -> Result<(), Failure> {
        match self {
            Self::Quorate(_) => wait_for_write_ids(cluster, tls),
            Self::Etcd(_) => Ok(()),
        }
    }

    /// Returns the command of a member, with etcd's defaults for the quota and the history.
    pub(super) fn command(
        &self,
        cluster: &Cluster,
        node: usize,
        tls: Option<&Certificates>,
    ) -> Command {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let peer = format!("{scheme}://{}", cluster.raft_address(node));
        let client = format!("{scheme}://{}", cluster.client_address(node));
        let members: Vec<String> = cluster
            .numbers()
            .map(|member| format!("n{member}={scheme}://{}", cluster.raft_address(member)))
            .collect();

        let mut command = programs::command(self.binary());
        if matches!(self, Self::Quorate(_)) {
            command.arg("etcd");
        }

        command.arg("--name").arg(format!("n{node}"));
        command.arg("--data-dir").arg(cluster.data_dir(node));
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--initial-cluster", &members.join(",")]);
        command.args(["--log-level", "error"]);

        if let Some(certificates) = tls {
            certificates.add_server_flags(&mut command);
        }
        command
    }
}

/// Waits until every node reports the store's time, which it does once write IDs are enabled. An
/// earlier measurement would omit the cost of those IDs.
fn wait_for_write_ids(cluster: &Cluster, tls: Option<&Certificates>) -> Result<(), Failure> {
    let mut config = Config::default();
    config.tls = tls.map(Certificates::client_tls).transpose()?;

    for address in cluster.endpoints() {
        wait_for("the feature level", || store_time(&address, &config));
    }
    Ok(())
}

fn store_time(address: &str, config: &Config) -> Option<u64> {
    let deadline = Deadline::after(TIMEOUT);
    let mut connection = Connection::open_with(address, config, &deadline).ok()?;

    match connection.call(Rpc::Time, &deadline).ok()?.reply {
        RpcReply::Time(millis) => millis,
        _ => None,
    }
}

//! Load through etcd's API: the same client and flags for etcd and for Quorate.

use std::path::Path;

use xtask::failure::Failure;

use super::{Figures, System};
use crate::cluster::certificates::Certificates;
use crate::cluster::etcd_load::{EtcdClient, EtcdLoad};
use crate::cluster::server::Server;
use crate::cluster::shape::{Shape, Transport};
use crate::cluster::{nodes, program};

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

    fn supports(&self, shape: &Shape) -> bool {
        // Only `kv-cli bench` has idle connections, a fixed rate and a timeline.
        if shape.idle > 0 || shape.second_phase.is_some() {
            return false;
        }

        let is_plaintext = shape.transport == Transport::Plaintext;
        match self.load.client {
            EtcdClient::Go => true,
            EtcdClient::Lean => is_plaintext,
            EtcdClient::Json => is_plaintext && !shape.workload.is_kubernetes(),
        }
    }

    fn run(&self, shape: &Shape, seconds: u64, directory: &Path) -> Result<Figures, Failure> {
        let certificates = match shape.transport {
            Transport::Plaintext => None,
            Transport::MutualTls => Some(Certificates::create(directory)?),
        };
        let cluster = self.server.start(shape.nodes, directory, certificates.as_ref())?;

        let mut load = self.load.command_for(shape, seconds, &cluster.endpoints().join(","));
        if let Some(certificates) = &certificates {
            certificates.add_client_flags(&mut load);
        }
        Figures::measure(&mut load, &nodes::pids(&cluster))
    }
}

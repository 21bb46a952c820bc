//! Selects the nodes that a bench sends requests to.

use kv_client::kv_proto::ExitCode;
use kv_client::{ClusterStatus, NodeRow};

use crate::args::bench::{BenchArgs, Target, Workload};
use crate::cluster::status;
use crate::failure::Failure;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asked {
    Leader,
    All,
}

impl Asked {
    /// Evaluates the flags. Puts always go to the leader.
    pub(crate) fn new(args: &BenchArgs) -> Self {
        match (args.workload, args.target) {
            (Workload::Get | Workload::GetStale, Target::All) => Self::All,
            _ => Self::Leader,
        }
    }

    /// Returns the client addresses of the selected nodes, at least one.
    pub(crate) fn addresses(self, cluster: &ClusterStatus) -> Result<Vec<String>, Failure> {
        let addresses = match self {
            Self::Leader => leader(cluster).into_iter().collect(),
            Self::All => up(cluster),
        };
        match (self, addresses.is_empty()) {
            (_, false) => Ok(addresses),
            (Self::Leader, true) => Err(unavailable(
                "the cluster has no leader: wait for an election, and check 'kv-cli status'",
            )),
            (Self::All, true) => Err(unavailable("no reachable node advertises a client address")),
        }
    }
}

/// Returns the client addresses of all reachable nodes.
pub(crate) fn up(cluster: &ClusterStatus) -> Vec<String> {
    let up = cluster.nodes.iter().filter(|row| row.status.is_ok());
    up.filter_map(client_address).collect()
}

pub(crate) fn known(cluster: &ClusterStatus) -> Vec<String> {
    cluster.nodes.iter().filter_map(client_address).collect()
}

fn leader(cluster: &ClusterStatus) -> Option<String> {
    let (leader, _) = status::leader(cluster)?;
    cluster.nodes.iter().find(|row| row.member.id == leader).and_then(client_address)
}

fn client_address(row: &NodeRow) -> Option<String> {
    row.member.client_address.clone()
}

fn unavailable(sentence: &str) -> Failure {
    Failure::Bench(sentence.into(), ExitCode::Unavailable)
}

//! Selects the nodes that a benchmark sends requests to.

use kv_client::{ClusterStatus, NodeRow};

use crate::args::bench::{BenchArgs, Target, Workload};
use crate::bench::failures::unavailable;
use crate::cluster::status;
use crate::failure::Failure;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Targets {
    Leader,
    All,
}

impl Targets {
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
            Self::All => reachable(cluster),
        };
        if !addresses.is_empty() {
            return Ok(addresses);
        }

        Err(unavailable(match self {
            Self::Leader => {
                "the cluster has no leader: wait for an election, and check 'kv-cli status'"
            }
            Self::All => "no reachable node advertises a client address",
        }))
    }
}

/// Returns the client addresses of all reachable nodes.
pub(crate) fn reachable(cluster: &ClusterStatus) -> Vec<String> {
    let reachable = cluster.nodes.iter().filter(|row| row.status.is_ok());
    reachable.filter_map(client_address).collect()
}

/// Returns the client addresses of all nodes, reachable or not.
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

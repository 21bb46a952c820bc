//! The texts of log messages and of reasons to stop.

use std::path::Path;
use std::time::Duration;

use kv_node::members::Members;
use raft_core::NodeId;
use raft_driver::Problem;

use crate::config::Timing;

/// Returns a count with its noun: "1 entry", "2 entries".
pub(crate) fn counted(count: u64, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

pub(crate) fn entries(count: u64) -> String {
    counted(count, "entry", "entries")
}

/// Explains a problem to the operator of node `own`, with the remedy.
pub(crate) fn problem(problem: &Problem, own: NodeId, members: &Members, dir: &Path) -> String {
    match problem {
        Problem::Contradiction { leader } => contradiction(own, *leader),
        Problem::LogFailed(failure) => {
            format!("the Raft log failed, so this node is stopping immediately: {failure}")
        }
        Problem::StateFailed(why) => format!("this node is stopping immediately: {why}"),
        Problem::FileMissing(file) => missing_file(file),
        Problem::RefusedByMajority { peer } => other_directory(own, *peer, members, dir),
        Problem::Removed { peer } => removed(own, *peer),
        Problem::RefusedByOne { peer } => rejected_by_one(own, *peer, members),
        Problem::OtherCluster { peer } => other_cluster(own, *peer, dir),
        Problem::DistantPeer { peer, round_trip, longest } => {
            distant_peer(own, *peer, *round_trip, *longest)
        }
        other => other.to_string(),
    }
}

/// Explains why a node stops that `peer` does not count among the members.
fn removed(own: NodeId, peer: NodeId) -> String {
    format!(
        "{own} is no longer a member of its cluster, according to {peer}, and is shutting down. To \
         reuse this machine, start it with --join and an empty data directory, or with etcd's \
         flags after 'etcdctl member add'"
    )
}

/// Explains why a node stops: its committed entries differ from those of its leader.
fn contradiction(own: NodeId, leader: NodeId) -> String {
    format!(
        "the log of the leader, {leader}, contradicts entries that {own} has committed, \
         so {own} is stopping immediately: a node was started with missing or outdated data. \
         Keep this data directory, which may hold entries that the others lost, and examine every \
         node's log with 'kv-server log inspect'. After a restart, this node is suspended"
    )
}

/// Explains why a node stops: `peer` knows it with another data directory.
fn other_directory(own: NodeId, peer: NodeId, members: &Members, dir: &Path) -> String {
    let peer = located(peer, members);
    let dir = dir.display();
    format!(
        "{peer} rejects this node because it knew {own} with a different data directory than \
         {dir}. Writes that {own} acknowledged may be missing here, so it is stopping immediately. \
         Put the original directory back or, if all other nodes are running, move {dir} aside and \
         start this node with --rejoin"
    )
}

/// Explains how to start nodes whose round trip is too long for the current timeouts.
fn distant_peer(own: NodeId, peer: NodeId, round_trip: Duration, longest: Duration) -> String {
    format!(
        "the round trip from {own} to {peer} takes up to {round_trip:?}, but this node's timeouts \
         only allow for {longest:?}: the leader may change often; start every node with {}",
        Timing::flags_for(round_trip)
    )
}

/// Explains why a node continues although `peer` knows it with another data directory.
fn rejected_by_one(own: NodeId, peer: NodeId, members: &Members) -> String {
    let at = located(peer, members);
    format!(
        "{at} rejects this node because it knew {own} with a different data directory; a majority \
         accepts the current one, so {own} continues without {peer}. If {peer} has an outdated \
         data directory, put the right one back; otherwise stop it, remove the file 'peers' from \
         its data directory, and start it again"
    )
}

/// Explains what to do with a new node that is rejected because of its cluster id.
fn other_cluster(own: NodeId, peer: NodeId, dir: &Path) -> String {
    format!(
        "{own} is new and derives its cluster ID from --cluster, but {peer} has a different \
         cluster ID. If the cluster was restored or its addresses have changed, stop {own}, move \
         {} aside, and start it with the --cluster-id that 'kv-cli -o json status' shows for \
         {peer}",
        dir.display()
    )
}

fn located(id: NodeId, members: &Members) -> String {
    match members.address(id.get()) {
        Some(address) => format!("{id} at {address}"),
        None => id.to_string(),
    }
}

/// Explains why a node stops: one of its files was removed.
fn missing_file(file: &str) -> String {
    format!(
        "{file} was removed, moved or replaced while this node was running. The node is stopping \
         immediately, because its writes would be lost at the next restart. Put the file back and \
         start the node again or, if all other nodes are running, move the rest of the data \
         directory aside and start it with --rejoin. If most nodes have lost their logs, keep \
         their directories and run 'kv-server recover' on one"
    )
}

//! The first start of a node that was restored as the only member of its cluster.
//!
//! Such a node needs no vote to serve. If its flags name other nodes, and the operator has restored
//! those in the same way, each of them would become a separate cluster.
//!
//! The same flags are correct if the other nodes are empty and will join, which is how the Helm
//! chart is restored. So the node asks the other nodes, and starts unless one has data of its own.
//! Every node opens its Raft port before it asks, so at least one of two concurrent starts notices
//! the other.
//!
//! A silent node does not prevent the start, because it may be started only after this one is
//! ready, and then asks in turn.

use std::collections::BTreeSet;
use std::time::Duration;
use std::{fs, thread};

use addresses::Address;
use durable_fs::{AtomicWrite, path_error};
use kv_data_dir::names::RESTORED_ALONE;
use kv_data_dir::restored_alone::RestoredAlone;
use kv_node::members::Members;
use log::warn;
use raft_lifecycle::{Response, Roster};
use raft_net_tcp::{RequestsError, inquire_all};
use raft_node::life_cycle::Markers;

use super::StartError;
use crate::config::Settings;

/// How often a starting node is asked, and the pause in between. An empty node responds that it is
/// starting only until it has inspected its directory.
const ROUNDS: usize = 10;
const ROUND_PAUSE: Duration = Duration::from_millis(100);

/// The minimum timeout of each step of an inquiry, so that a slow node is not taken for absent.
const MIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A node that will not join, with its address.
enum Rival {
    /// The node serves a cluster of its own, or did so at an earlier attempt.
    Serving(String),
    /// The node is opening its data, or has another CA.
    Possible(String),
}

/// Rejects a first start that could split the cluster. The node's Raft port must be open.
pub(super) fn check(settings: &Settings) -> Result<(), StartError> {
    let file = settings.data_dir.join(RESTORED_ALONE);
    // If the directory cannot be read, opening the log fails and reports that.
    if !file.exists() {
        return Ok(());
    }
    let text = fs::read_to_string(&file).map_err(|error| path_error("read", &file, error))?;

    // Version 0.2.0 leaves the file in place, and may have added members since the restore.
    let has_grown = Markers::new(&settings.data_dir).has_met_others();
    if !has_grown && !settings.etcd.force_new_cluster {
        check_other_nodes(settings, RestoredAlone::parse(&text))?;
    }

    fs::remove_file(&file).map_err(|error| path_error("remove", &file, error))?;
    Ok(durable_fs::sync_directory(&settings.data_dir)?)
}

fn check_other_nodes(settings: &Settings, mut record: RestoredAlone) -> Result<(), StartError> {
    let others = other_nodes(settings, &record);
    if others.is_empty() {
        return Ok(());
    }

    match find_rival(settings, others, &record) {
        Some(Rival::Serving(address)) => {
            let message = format!(
                "{}. {address} may have accepted writes: to keep them, stop only this node \
                 instead, empty its directory, and {}",
                rejection(settings, &address),
                how_to_join(settings)
            );

            // A supervisor keeps retrying, and must not succeed while the rival restarts.
            record.rival = Some(address);
            let file = settings.data_dir.join(RESTORED_ALONE);
            AtomicWrite::new(file, 0o600).write(record.to_string().as_bytes())?;
            Err(message.into())
        }
        Some(Rival::Possible(address)) => Err(rejection(settings, &address).into()),
        None => {
            warn!(
                "this node was restored as the only member of its cluster: the other nodes must \
                 join it with empty data directories"
            );
            Ok(())
        }
    }
}

/// Returns the Raft addresses of the nodes that may have been restored in the same way.
fn other_nodes(settings: &Settings, record: &RestoredAlone) -> BTreeSet<String> {
    let listed = settings.listed.iter().flat_map(Members::iter).map(|(_, address)| address);
    let in_flags = listed.chain(&settings.initial_peers).chain(&settings.contacts);
    let mut nodes: BTreeSet<_> = in_flags.map(Address::to_string).collect();

    // Under kubeadm, no member's flags list the members that were added later. A copy at another
    // address must not contact the original cluster.
    let own_address = settings.own_address().to_string();
    if record.old_members.contains(&own_address) {
        nodes.extend(record.old_members.iter().cloned());
    }

    nodes.remove(&own_address);
    nodes
}

/// Asks the `others`, and retries those whose response is inconclusive.
fn find_rival(
    settings: &Settings,
    mut others: BTreeSet<String>,
    record: &RestoredAlone,
) -> Option<Rival> {
    let timing = raft_node::network_timing(settings.timing.heartbeat_interval);
    let timeout = timing.connect_timeout.max(MIN_TIMEOUT);

    for _ in 0..ROUNDS {
        let mut undecided = BTreeSet::new();
        for (address, response) in inquire_all(others, &settings.tls.security(), timeout) {
            match response {
                Ok(Response::Running(node)) if !is_of_old_cluster(&node, settings, record) => {
                    return Some(Rival::Serving(address));
                }
                Ok(Response::Starting) => _ = undecided.insert(address),
                Err(_) if record.rival.as_ref() == Some(&address) => {
                    return Some(Rival::Serving(address));
                }
                // Without --keyring, each restore has created a CA of its own.
                Err(RequestsError::Tls(_)) if settings.is_secure() => _ = undecided.insert(address),
                _ => {}
            }
        }

        others = undecided;
        if others.is_empty() {
            break;
        }
        thread::sleep(ROUND_PAUSE);
    }
    others.pop_first().map(Rival::Possible)
}

/// Returns true for a node that was not restored, and has yet to be emptied.
fn is_of_old_cluster(node: &Roster, settings: &Settings, record: &RestoredAlone) -> bool {
    let cluster_of_flags = settings.listed.as_ref().map(Members::cluster_id);
    let has_old_timeline = node.timeline.is_some() && node.timeline == record.old_timeline;
    has_old_timeline || cluster_of_flags == Some(node.cluster_id)
}

/// Returns the instructions for joining the cluster. With etcd's flags unchanged, an emptied
/// initial member does not join. If the flags list only that member, as kubeadm's first manifest
/// does, the member bootstraps an empty cluster.
fn how_to_join(settings: &Settings) -> &'static str {
    if settings.has_etcd_layout() {
        "run 'etcdctl member add'. Then start this node with the printed --initial-cluster and \
         --initial-cluster-state=existing"
    } else {
        "let this node join"
    }
}

fn rejection(settings: &Settings, rival: &str) -> String {
    format!(
        "{} was restored as the only member of its cluster, but the node at {rival} has data of \
         its own, so this node would serve as a separate cluster. If that node is unrelated or \
         gone, delete {} and start again. Otherwise stop all members, move their data directories \
         away, and run 'kv-server restore' on each with the complete member list",
        settings.data_dir.display(),
        settings.data_dir.join(RESTORED_ALONE).display()
    )
}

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
//! ready, and then asks in turn. That requires its flags to name this node. kubeadm's flags may
//! not, so one start with etcd's flags is rejected without asking: see [`check_flags`].

use std::collections::BTreeSet;
use std::time::Duration;
use std::{fs, thread};

use addresses::Address;
use durable_fs::{AtomicWrite, path_error};
use kv_node::members::Members;
use log::warn;
use raft_lifecycle::Response;
use raft_net_tcp::{RequestsError, inquire_all};
use raft_node::life_cycle::Markers;
use raft_storage::FileDisk;

use super::StartError;
use crate::config::{DEFAULT_BIND, Settings};
use crate::data_dir::names::RESTORED_ALONE;

/// How often a starting node is asked, and the pause in between. An empty node responds that it is
/// starting only until it has inspected its directory.
const ROUNDS: usize = 10;
const ROUND_PAUSE: Duration = Duration::from_millis(100);

/// The minimum timeout of each step of an inquiry, so that a slow node is not taken for absent.
const MIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A listed node that will not join, with its address.
enum Rival {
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
    let earlier_rival =
        fs::read_to_string(&file).map_err(|error| path_error("read", &file, error))?;

    // Version 0.2.0 leaves the file in place, and may have added members since the restore.
    let has_grown = Markers::new(&settings.data_dir).has_met_others();
    if !has_grown && !settings.etcd.force_new_cluster {
        check_flags(settings, &earlier_rival)?;
    }

    fs::remove_file(&file).map_err(|error| path_error("remove", &file, error))?;
    Ok(durable_fs::sync_directory(&settings.data_dir)?)
}

fn check_flags(settings: &Settings, earlier_rival: &str) -> Result<(), StartError> {
    let listed = settings.listed.iter().flat_map(Members::iter);
    let listed: Vec<_> = listed.map(|(_, address)| address.clone()).collect();
    if listed.len() > 1 {
        return check_nodes(settings, "--cluster", &listed, earlier_rival);
    }

    if !settings.initial_peers.is_empty() {
        // Under kubeadm, no member lists those that were added after it. `restore` detects such
        // lists, unless it was told nothing about the member.
        if was_restored_without_address(settings)? {
            return Err(rejection(settings, "--initial-cluster", "lists other members").into());
        }
        return check_nodes(settings, "--initial-cluster", &settings.initial_peers, earlier_rival);
    }

    if !settings.contacts.is_empty() {
        return check_nodes(settings, "--join", &settings.contacts, earlier_rival);
    }
    Ok(())
}

fn was_restored_without_address(settings: &Settings) -> Result<bool, StartError> {
    let identity = raft_storage::identity(&FileDisk::existing(&settings.data_dir)?)?;
    let members = identity.and_then(|identity| identity.description.parse::<Members>().ok());
    let mut members = members.iter().flat_map(Members::iter);
    Ok(members.any(|(_, address)| address.to_string() == DEFAULT_BIND))
}

/// Asks the `nodes` that `flag` lists.
fn check_nodes(
    settings: &Settings,
    flag: &str,
    nodes: &[Address],
    earlier_rival: &str,
) -> Result<(), StartError> {
    let reject = |address: &str| {
        rejection(settings, flag, &format!("lists {address}, which has data of its own"))
    };

    match find_rival(settings, nodes, earlier_rival) {
        Some(Rival::Serving(address)) => {
            // A supervisor keeps retrying, and must not succeed while the rival restarts.
            let file = settings.data_dir.join(RESTORED_ALONE);
            AtomicWrite::new(file, 0o600).write(address.as_bytes())?;
            Err(format!(
                "{}. {address} may have accepted writes: to keep them, empty only this node's \
                 directory instead, and let this node join",
                reject(&address)
            )
            .into())
        }
        Some(Rival::Possible(address)) => Err(reject(&address).into()),
        None => {
            warn!(
                "this node was restored as the only member of its cluster: the other nodes of \
                 {flag} must join it with empty data directories"
            );
            Ok(())
        }
    }
}

fn find_rival(settings: &Settings, nodes: &[Address], earlier_rival: &str) -> Option<Rival> {
    let mut others: BTreeSet<_> = nodes.iter().map(Address::to_string).collect();
    others.remove(&settings.own_address().to_string());
    let old_cluster = settings.listed.as_ref().map(Members::cluster_id);
    let timing = raft_node::network_timing(settings.timing.heartbeat_interval);
    let timeout = timing.connect_timeout.max(MIN_TIMEOUT);

    for _ in 0..ROUNDS {
        let mut undecided = BTreeSet::new();
        for (address, response) in inquire_all(others, &settings.tls.security(), timeout) {
            match response {
                // A node of the cluster in the flags was not restored, and has yet to be emptied.
                Ok(Response::Running(node)) if Some(node.cluster_id) != old_cluster => {
                    return Some(Rival::Serving(address));
                }
                Ok(Response::Starting) => _ = undecided.insert(address),
                Err(_) if address == earlier_rival => return Some(Rival::Serving(address)),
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

fn rejection(settings: &Settings, flag: &str, conflict: &str) -> String {
    format!(
        "{} was restored as the only member of its cluster, but {flag} {conflict}, so this node \
         would serve as a separate cluster. If this is the only restored node, start it once \
         without {flag}, and then add the others. Otherwise stop all members, move their data \
         directories away, and run 'kv-server restore' on each with the complete member list",
        settings.data_dir.display()
    )
}

//! The first start of a node that was restored as the only member of its cluster.
//!
//! Such a node needs no vote to serve. If its flags name other nodes, and the operator has restored
//! those in the same way, each of them would become a separate cluster.
//!
//! - With `--cluster`, the listed nodes join if they are empty, which is how the Helm chart is
//!   restored. So the node asks them, and starts unless one has data of its own. Every node opens
//!   its Raft port before it asks, so at least one of two concurrent starts notices the other.
//! - With `--join` or etcd's `--initial-cluster`, the others never join by themselves. The node
//!   rejects those flags.
//!
//! A silent node does not prevent the start, because the others may be started only after this one
//! is ready. So nodes that cannot reach each other are not protected.

use std::collections::BTreeSet;
use std::time::Duration;
use std::{fs, thread};

use durable_fs::{AtomicWrite, path_error};
use kv_node::members::Members;
use log::warn;
use raft_lifecycle::Response;
use raft_net_tcp::{RequestsError, inquire_all};
use raft_node::life_cycle::Markers;

use super::StartError;
use crate::config::Settings;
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
    match &settings.listed {
        Some(listed) if listed.iter().count() > 1 => check_listed(settings, listed, earlier_rival),
        _ if !settings.initial_peers.is_empty() => {
            Err(rejection(settings, "--initial-cluster", "lists other members"))
        }
        _ if !settings.contacts.is_empty() => {
            Err(rejection(settings, "--join", "names other nodes"))
        }
        _ => Ok(()),
    }
}

fn check_listed(
    settings: &Settings,
    listed: &Members,
    earlier_rival: &str,
) -> Result<(), StartError> {
    let reject = |address: &str| {
        rejection(settings, "--cluster", &format!("lists {address}, which has data of its own"))
    };
    if !earlier_rival.is_empty() {
        return Err(reject(earlier_rival));
    }

    match find_rival(settings, listed) {
        Some(Rival::Serving(address)) => {
            // A supervisor keeps retrying, and must not succeed while the rival restarts.
            let file = settings.data_dir.join(RESTORED_ALONE);
            AtomicWrite::new(file, 0o600).write(address.as_bytes())?;
            Err(reject(&address))
        }
        Some(Rival::Possible(address)) => Err(reject(&address)),
        None => {
            warn!(
                "this node was restored as the only member of its cluster: start the other nodes \
                 of --cluster with empty data directories, so that they join it"
            );
            Ok(())
        }
    }
}

fn find_rival(settings: &Settings, listed: &Members) -> Option<Rival> {
    let mut others: BTreeSet<_> = listed.iter().map(|(_, address)| address.to_string()).collect();
    others.remove(&settings.own_address().to_string());
    let timing = raft_node::network_timing(settings.timing.heartbeat_interval);
    let timeout = timing.connect_timeout.max(MIN_TIMEOUT);

    for _ in 0..ROUNDS {
        let mut undecided = BTreeSet::new();
        for (address, response) in inquire_all(others, &settings.tls.security(), timeout) {
            match response {
                // A node of the cluster in the flags was not restored, and has yet to be emptied.
                Ok(Response::Running(node)) if node.cluster_id != listed.cluster_id() => {
                    return Some(Rival::Serving(address));
                }
                Ok(Response::Starting) => _ = undecided.insert(address),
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

fn rejection(settings: &Settings, flag: &str, conflict: &str) -> StartError {
    format!(
        "{} was restored as the only member of its cluster, but {flag} {conflict}, so this node \
         would serve as a separate cluster. Stop all members, move their data directories away, \
         and run 'kv-server restore' on each with the complete member list. If this is the only \
         restored node, start it once without {flag}, and then add the others",
        settings.data_dir.display()
    )
    .into()
}

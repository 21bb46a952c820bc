//! Validates the flags of a node, together with its *place*: its id and its cluster's members.
//!
//! A log has the ids of the node, its cluster and the initial members. The flags then only supply
//! addresses, so one command line serves for the whole life of a node.

use std::net::{SocketAddr, UdpSocket};
use std::thread;
use std::time::Duration;

use addresses::Address;
use kv_node::members::Members;
use log::warn;
use raft_driver::lifecycle::Markers;
use raft_storage::{FileDisk, LogIdentity};

use super::StartError;
use super::waiting::Waiting;
use crate::cluster::own_address::local_ip;
use crate::config::{NodeOptions, Settings, is_anywhere};

/// The Raft port of a joining node without `--bind`.
const DEFAULT_PORT: u16 = 8080;

/// The pause between two attempts to find a route to the contacts.
const PAUSE: Duration = Duration::from_millis(100);

/// Returns the settings of a node. A joining node waits until it knows its own address.
pub(super) fn settings(
    options: &NodeOptions,
    waiting: &mut Waiting<'_>,
) -> Result<Settings, StartError> {
    let place = place(options, |contacts| Some(await_own_address(options, contacts, waiting)));
    let settings = Settings::new(options.clone(), place).map_err(StartError::Flags)?;

    // This warning precedes the wait for the other nodes, which may never reach this one.
    if let Some(problem) = &settings.loopback_name {
        warn!("{problem}");
    }
    Ok(settings)
}

/// Like [`settings`], but does not wait for a route.
pub(super) fn preview(options: &NodeOptions) -> Result<Settings, StartError> {
    let place = place(options, |contacts| address_towards(options, contacts));
    Settings::new(options.clone(), place).map_err(StartError::Flags)
}

/// Returns the node's id and the members, unless the flags decide them. `own_address` returns where
/// the contacts reach a joining node.
fn place(
    options: &NodeOptions,
    own_address: impl FnOnce(&[Address]) -> Option<Address>,
) -> Option<(u64, Members)> {
    let dir = &options.member.data_dir;
    let markers = Markers::new(dir);
    if markers.has_usable_log() {
        // Opening the log explains in more detail what is wrong with it.
        let identity = raft_storage::identity(&FileDisk::existing(dir).ok()?).ok()??;
        return place_of_log(options, &identity, &markers);
    }

    let contacts = options.contacts();
    if contacts.is_empty() {
        return None;
    }

    // A joining node knows only itself until a contact responds.
    let id = options.member.node_id.id;
    Some((id, Members::single(id, own_address(&contacts)?)))
}

/// Returns the id and the members of a node that has a log. Returns `None` if the flags count as
/// they are: the log then rejects them unless they fit.
fn place_of_log(
    options: &NodeOptions,
    identity: &LogIdentity,
    markers: &Markers,
) -> Option<(u64, Members)> {
    let id = identity.node_id.get();
    let stored: Members = identity.description.parse().ok()?;

    let flag = options.member.node_id;
    let listed = options.member.cluster.as_ref();
    let listed_address = listed.and_then(|listed| listed.address(flag.id));

    // A host that was removed and has joined again has another id than its name says.
    let has_returned = flag.is_of_host
        && flag.id != id
        && (flag.is_of_same_host(id) || listed_address == stored.address(id));
    let has_joined = has_returned || markers.has_joined() || !options.contacts().is_empty();
    let is_alone = !has_joined && stored.iter().count() == 1;

    let own = match listed {
        Some(_) if has_returned && listed_address.is_some() => listed_address.cloned(),
        Some(listed) if !options.is_beyond_list() => {
            // A restored node stands in for the cluster of its flags. Any other that has never met
            // a peer cannot have missed a change of the members.
            let is_restored = identity.cluster_id != stored.cluster_id();
            let is_mistake = is_alone && !is_restored && !markers.has_met_others();
            if flag.id != id || is_mistake {
                return None;
            }
            Some(listed.address(id)?.clone())
        }
        _ if is_alone || (flag.id != id && !has_joined) => return None,
        _ => own_address(options, id, &stored),
    };

    // The ids come from the log. An address in the flags overrides the stored one.
    let with_current_address = |(member, stored): (u64, &Address)| {
        let given =
            if member == id { own.as_ref() } else { listed.and_then(|it| it.address(member)) };
        (member, given.unwrap_or(stored).clone())
    };
    let members: Members = stored.iter().map(with_current_address).collect();
    Some((id, members.with_cluster_id(identity.cluster_id)))
}

/// Returns where a node that `--cluster` does not list is now.
fn own_address(options: &NodeOptions, id: u64, stored: &Members) -> Option<Address> {
    let given = given_address(options);
    if let Some(address) = given.filter(|address| !is_anywhere(address)) {
        return Some(address.clone());
    }

    let before = stored.address(id)?;
    let port = given.unwrap_or(before).port();

    // The node has found its address by itself, and the machine may have another one now.
    let is_gone = before.to_socket_addr().is_some_and(|it| UdpSocket::bind((it.ip(), 0)).is_err());
    let others = stored.iter().filter(|(other, _)| *other != id).map(|(_, at)| at.clone());
    let others = options.contacts().into_iter().chain(others).map(|at| at.to_string());
    if is_gone && let Some(ip) = local_ip(others) {
        return Some(SocketAddr::new(ip, port).into());
    }

    Some(before.with_port(port))
}

/// Returns the address at which the `contacts` reach a node that joins, if there is a route.
fn address_towards(options: &NodeOptions, contacts: &[Address]) -> Option<Address> {
    let given = given_address(options);
    if let Some(address) = given.filter(|address| !is_anywhere(address)) {
        return Some(address.clone());
    }

    let ip = local_ip(contacts.iter().map(Address::to_string))?;
    Some(SocketAddr::new(ip, given.map_or(DEFAULT_PORT, Address::port)).into())
}

fn await_own_address(
    options: &NodeOptions,
    contacts: &[Address],
    waiting: &mut Waiting<'_>,
) -> Address {
    loop {
        if let Some(address) = address_towards(options, contacts) {
            return address;
        }

        let contacts: Vec<_> = contacts.iter().map(Address::to_string).collect();
        let why = format!("waiting to join the cluster: {}: no route to host", contacts.join(", "));
        waiting.because(&why, None);
        thread::sleep(PAUSE);
    }
}

fn given_address(options: &NodeOptions) -> Option<&Address> {
    options.member.advertise.as_ref().or(options.member.bind.as_ref())
}

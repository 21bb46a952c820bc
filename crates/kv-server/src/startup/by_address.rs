//! Recognises a member with an empty data directory by its address.
//!
//! A node with peer URLs derives its id, and that of its cluster, from the list of founders in its
//! flags. Installers rewrite that list, and do not always say that the cluster exists, so both ids
//! may be wrong. If a running cluster has a member at the node's address, the node is that member.
//!
//! The same goes for an id from a host name. If that member was removed, the host joins again.

use std::net::TcpListener;
use std::time::Duration;
use std::{io, thread};

use addresses::Address;
use handoff::Sender;
use log::warn;
use raft_core::{NodeId, Position};
use raft_net_tcp::{Roster, RosterPeer};
use raft_node::Superseded;

use super::arrival::restart_if_superseded;
use crate::admission::inspect_now;
use crate::config::{JOINED_FILE, Settings};
use crate::replica::Event;

/// The pause between two searches of a node that has started as a founder.
const PAUSE: Duration = Duration::from_secs(1);

/// The result of a search.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// The node at this address contradicts the ids in the flags, so this one must join.
    OtherIds(Address),
    /// The flags list no other node, and none has called.
    Alone,
    /// Nothing contradicts the flags.
    Nothing,
}

fn has_derived_ids(settings: &Settings) -> bool {
    let profile = settings.announcement.profile.as_ref();
    settings.arrived.has_id_of_host || profile.is_some_and(|it| !it.peer_urls.is_empty())
}

fn others(settings: &Settings) -> Vec<String> {
    let others = settings.members.iter().filter(|(id, _)| *id != settings.node_id);
    others.map(|(_, address)| address.to_string()).collect()
}

/// Asks the nodes in the flags, and `contact`. Does not wait for nodes that are down.
pub(super) fn search(settings: &Settings, contact: Option<String>) -> Found {
    if !has_derived_ids(settings) {
        return Found::Nothing;
    }
    let timing = raft_node::network_timing(settings.timing.heartbeat_interval);
    let mut addresses = others(settings);
    addresses.extend(contact);
    if addresses.is_empty() {
        // Members keep calling one that is gone.
        let (security, listening) = (settings.tls.security(), 3 * timing.backoff_max);
        let caller = TcpListener::bind(settings.raft_bind)
            .and_then(|listener| raft_net_tcp::await_caller(&listener, None, &security, listening));
        match caller {
            Ok(Some(caller)) => addresses.push(caller),
            // A port that is in use is reported when the node starts.
            Ok(None) | Err(_) => return Found::Alone,
        }
    }
    ask(settings, &addresses, timing.handshake_timeout).map_or(Found::Nothing, Found::OtherIds)
}

/// Returns the first of `addresses` that contradicts the ids in the flags.
fn ask(settings: &Settings, addresses: &[String], timeout: Duration) -> Option<Address> {
    let (security, own) = (&settings.tls.security(), settings.own_address().to_string());
    let is_here = |peer: &&RosterPeer| {
        // The further addresses of a connected member are those that it has left.
        let current = if peer.is_connected { 1 } else { usize::MAX };
        peer.addresses.iter().take(current).any(|address| *address == own)
    };
    let ids = (settings.members.cluster_id(), settings.node_id);
    // A node without a majority may be behind, and not know of this one yet.
    let is_removed = |roster: &Roster| {
        let is_listed = roster.node_id.get() == ids.1 || roster.peer(NodeId::new(ids.1)).is_some();
        roster.cluster_id == ids.0 && !is_listed && roster.reaches_majority()
    };
    let contradicts = |roster: &Roster| match roster.peers.iter().find(is_here) {
        // A node without entries is a founder itself, and knows no more than this one.
        _ if roster.applied == Position::ORIGIN => false,
        Some(member) => (roster.cluster_id, member.id.get()) != ids,
        None => settings.arrived.has_id_of_host && is_removed(roster),
    };
    // Concurrently, so that hosts which are down cost one timeout together.
    thread::scope(|scope| {
        let inquiries = addresses.iter().filter_map(|address| {
            let inquire = move || raft_net_tcp::inquire(address, security, timeout).ok();
            thread::Builder::new().spawn_scoped(scope, inquire).ok()
        });
        let inquiries: Vec<_> = inquiries.collect();
        let mut rosters = inquiries.into_iter().filter_map(|thread| thread.join().ok()?);
        rosters.find(contradicts)?.address.parse().ok()
    })
}

/// Continues the search until the node has its first entry, and restarts the process if it finds
/// other ids. The other members may have been down when the node started.
pub(crate) fn keep_searching(settings: &Settings, events: Sender<Event>) -> io::Result<()> {
    let addresses = others(settings);
    // Otherwise the cluster has told the node its ids, and a follower may not have heard of it yet.
    let is_founder = !settings.data_dir.join(JOINED_FILE).exists() && !settings.rejoins;
    let may_restart = has_derived_ids(settings) && settings.arrived.restarts_itself;
    if !is_founder || !may_restart || addresses.is_empty() {
        return Ok(());
    }
    let settings = settings.clone();
    let timeout = raft_node::network_timing(settings.timing.heartbeat_interval).handshake_timeout;
    let run = move || {
        let is_blank = || {
            inspect_now(&events, false, |node| node.replica.status.raft.last == Position::ORIGIN)
        };
        while is_blank() != Some(false) {
            if let Some(contact) = ask(&settings, &addresses, timeout)
                && is_blank() == Some(true)
            {
                // The next run discards the directory, unless it holds writes by then.
                match Superseded::mark(&settings.data_dir, &contact.to_string()) {
                    Ok(()) => {
                        restart_if_superseded(&settings.data_dir, NodeId::new(settings.node_id));
                    }
                    Err(error) => warn!("cannot mark the data directory as superseded: {error}"),
                }
            }
            thread::sleep(PAUSE);
        }
    };
    thread::Builder::new().name("search".into()).spawn(run).map(drop)
}

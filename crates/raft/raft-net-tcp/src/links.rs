//! The peers of a network, which may change while it runs.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::thread::{self, JoinHandle};

use raft_core::NodeId;
use raft_lifecycle::Routes;

use crate::discovery::Guest;
use crate::link::{Link, OnMove};
use crate::network_state::NetworkState;
use crate::outbox::Outbox;
use crate::outgoing;
use crate::panics::PanicGuard;
use crate::start_error::StartError;
use crate::sync::lock;

/// The maximum number of [guests](crate::discovery): more than a cluster has members.
const MAX_GUESTS: usize = 16;

/// The current peers.
///
/// The lock is held only to look a peer up, never while one is used. So a thread may wait for a
/// peer, or call the application's code, while another thread adds or removes one.
#[derive(Debug, Default)]
pub(crate) struct Links(RwLock<BTreeMap<NodeId, Arc<Link>>>);

impl Links {
    pub(crate) fn get(&self, peer: NodeId) -> Option<Arc<Link>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(&peer).cloned()
    }

    /// Returns all peers in the order of their ids.
    pub(crate) fn all(&self) -> Vec<Arc<Link>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// Returns whether this node and the peers that it is connected to are a majority.
    pub(crate) fn reach_majority(&self) -> bool {
        let links = self.all();
        let reached = 1 + links.iter().filter(|link| link.is_connected()).count();
        let members = 1 + links.len();
        2 * reached > members
    }

    fn insert(&self, link: Arc<Link>) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).insert(link.peer, link);
    }

    fn remove(&self, peer: NodeId) -> Option<Arc<Link>> {
        self.0.write().unwrap_or_else(PoisonError::into_inner).remove(&peer)
    }
}

impl NetworkState {
    /// See [`Network::set_peer`](crate::Network::set_peer).
    pub(crate) fn set_peer(
        self: &Arc<Self>,
        peer: NodeId,
        address: &str,
    ) -> Result<(), StartError> {
        if peer == self.me.node_id {
            return Err(StartError::PeerIsSelf { peer });
        }
        if address.is_empty() && self.discoverer.is_none() {
            return Err(StartError::NoAddress { peer });
        }

        let mut threads = lock(&self.threads);
        let Some(link) = self.links.get(peer) else {
            log::debug!("added peer {peer} at {address}");
            return self.add_link(&mut threads, peer, address, None);
        };

        *lock(&link.guest) = None;
        address.clone_into(&mut lock(&link.recorded));
        self.route(&link);
        Ok(())
    }

    /// Directs a link to its recorded address, or to the flag that outranks it.
    pub(crate) fn route(&self, link: &Link) {
        // Held throughout, so that an older record cannot be set after a newer one.
        let recorded = lock(&link.recorded);
        let address = self.address_of(link.peer, &recorded);

        let on_move =
            if self.discoverer.is_some() { OnMove::KeepConnection } else { OnMove::Reconnect };
        if link.set_address(&address, on_move) {
            self.forget_problems(link.peer);
            log::info!("{} moved to {address}", link.peer);
        }
    }

    fn address_of(&self, peer: NodeId, recorded: &str) -> String {
        match &self.discoverer {
            Some(discoverer) => discoverer.address_of(peer, recorded),
            None => recorded.to_owned(),
        }
    }

    /// Connects to a node that the application has not named, unless it is a peer or a guest
    /// already.
    pub(crate) fn add_guest(self: &Arc<Self>, peer: NodeId, address: &str, guest: Guest) {
        let mut threads = lock(&self.threads);
        let guests = self.links.all().iter().filter(|link| link.is_guest()).count();
        if peer == self.me.node_id || self.links.get(peer).is_some() || guests >= MAX_GUESTS {
            return;
        }

        log::info!("{peer} at {address} has a newer membership: connecting to it");
        if let Err(error) = self.add_link(&mut threads, peer, address, Some(guest)) {
            log::warn!("cannot connect to {peer}: {error}");
        }
    }

    /// Creates a link, and starts its writer thread.
    fn add_link(
        self: &Arc<Self>,
        threads: &mut Vec<JoinHandle<()>>,
        peer: NodeId,
        address: &str,
        guest: Option<Guest>,
    ) -> Result<(), StartError> {
        // The network stops while `threads` is locked, and would miss this link.
        if self.is_stopped() {
            return Ok(());
        }

        let mut routes = Routes::new(self.address_of(peer, address));
        for hint in self.discoverer.iter().flat_map(|discoverer| discoverer.hints(peer)) {
            routes.suggest(&hint, false);
        }
        let outbox = Outbox::new(self.limits, self.network_delay);
        let link = Arc::new(Link::new(peer, routes, guest, outbox));
        address.clone_into(&mut lock(&link.recorded));

        // The link is inserted first, so that its thread finds the peer among the others.
        self.links.insert(Arc::clone(&link));
        let shared = Arc::clone(self);
        let started = spawn(format!("raft-net-{peer}"), move || {
            let _guard = PanicGuard { shared: &shared, is_fatal: true };
            outgoing::run(&shared, &link);
            link.outbound_snapshot.stop_and_join();
        });

        let thread = started.inspect_err(|_| self.unlink(peer))?;
        threads.push(thread);
        Ok(())
    }

    /// Removes a peer or a guest if it is `unwanted`. Returns whether it was removed.
    pub(crate) fn remove_link(&self, peer: NodeId, unwanted: fn(&Link) -> bool) -> bool {
        let mut threads = lock(&self.threads);
        threads.retain(|thread| !thread.is_finished());

        let is_unwanted = self.links.get(peer).is_some_and(|link| unwanted(&link));
        if is_unwanted {
            self.unlink(peer);
            log::debug!("removed peer {peer}");
        }
        is_unwanted
    }

    fn unlink(&self, peer: NodeId) {
        let Some(link) = self.links.remove(peer) else { return };
        link.remove();

        // In this order: after `leave`, all connections of the peer are known, and are shut.
        self.known_peers.leave(peer);
        self.inbound_connections.shut_all_of(peer);
        lock(&self.duplicates).forget(peer);
        self.forget_problems(peer);
    }
}

pub(crate) fn spawn(
    name: String,
    work: impl FnOnce() + Send + 'static,
) -> Result<JoinHandle<()>, StartError> {
    let started = thread::Builder::new().name(name).spawn(work);
    started.map_err(|source| StartError::Thread { source })
}

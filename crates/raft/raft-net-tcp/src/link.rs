//! [`Link`]: the state that the reader, writer and snapshot threads of one peer share.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use raft_core::NodeId;
use raft_lifecycle::Routes;

use crate::discovery::Guest;
use crate::handshake::Details;
use crate::outbox::Outbox;
use crate::peer_names::PeerNames;
use crate::pings::Distance;
use crate::resolver::Resolver;
use crate::snapshot::{InboundSnapshot, OutboundSnapshot};
use crate::stats::Counters;
use crate::sync::{SocketShutdown, lock};

/// A peer, or a [guest](crate::discovery). A link outlives its connections.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) peer: NodeId,
    /// Where the peer may listen.
    routes: Mutex<Routes>,
    /// The address that the application has set. A changed flag may outrank it.
    pub(crate) recorded: Mutex<String>,
    /// The process that this node has last connected to.
    pub(crate) process: Mutex<Option<PeerProcess>>,
    pub(crate) names: Mutex<PeerNames>,
    /// The peer was admitted although its certificate [lacks its host](crate::peer_hosts).
    pub(crate) lacks_host: AtomicBool,
    /// `None` if the application has made the node a peer.
    pub(crate) guest: Mutex<Option<Guest>>,
    /// The latest handshake of the peer had no details, so it does not respond to inquiries.
    lacks_discovery: AtomicBool,
    /// The latest attempt to connect ended with a refusal, by either side.
    pub(crate) refuses: AtomicBool,
    /// The peer has refused the latest attempt that ended, because this node is not its peer.
    pub(crate) denies_membership: AtomicBool,

    is_removed: AtomicBool,
    pub(crate) outbox: Outbox,
    pub(crate) counters: Counters,
    /// Where clients reach the peer, as of its latest handshake.
    pub(crate) client_address: Mutex<Option<String>>,
    /// Ends the connection to the peer, or the attempt to open one.
    pub(crate) socket_shutdown: SocketShutdown,
    /// Ends the check whether the peer's host is reachable.
    pub(crate) host_check_shutdown: SocketShutdown,
    pub(crate) resolver: Resolver,
    /// This node has closed the current connection to repeat the handshake.
    pub(crate) is_renewing: AtomicBool,
    pub(crate) distance: Distance,

    /// The snapshot that this node is sending to the peer.
    pub(crate) outbound_snapshot: OutboundSnapshot,
    /// The snapshot that the peer is sending to this node.
    pub(crate) inbound_snapshot: InboundSnapshot,
}

/// A process that runs as a peer, as described by its handshake.
#[derive(Debug)]
pub(crate) struct PeerProcess {
    /// The random number of this run of the process.
    pub(crate) run: u64,
    /// The address that the process has announced, if it uses discovery.
    pub(crate) address: Option<String>,
}

/// What happens to a working connection when the configured address of its peer changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnMove {
    KeepConnection,
    Reconnect,
}

impl Link {
    pub(crate) fn new(peer: NodeId, routes: Routes, guest: Option<Guest>, outbox: Outbox) -> Self {
        Self {
            peer,
            routes: Mutex::new(routes),
            recorded: Mutex::default(),
            process: Mutex::default(),
            names: Mutex::default(),
            lacks_host: AtomicBool::new(false),
            guest: Mutex::new(guest),
            lacks_discovery: AtomicBool::new(false),
            refuses: AtomicBool::new(false),
            denies_membership: AtomicBool::new(false),
            is_removed: AtomicBool::new(false),
            outbox,
            counters: Counters::default(),
            client_address: Mutex::default(),
            socket_shutdown: SocketShutdown::default(),
            host_check_shutdown: SocketShutdown::default(),
            resolver: Resolver::default(),
            is_renewing: AtomicBool::new(false),
            distance: Distance::default(),
            outbound_snapshot: OutboundSnapshot::default(),
            inbound_snapshot: InboundSnapshot::default(),
        }
    }

    /// Returns the address of the connection, or of the next attempt to open one.
    pub(crate) fn address(&self) -> String {
        lock(&self.routes).current().to_owned()
    }

    /// Returns all addresses at which the peer may be, beginning with the current one.
    pub(crate) fn addresses(&self) -> Vec<String> {
        lock(&self.routes).all()
    }

    /// Sets the configured address, and returns whether it has changed.
    pub(crate) fn set_address(&self, address: &str, on_move: OnMove) -> bool {
        let keeps_connection = on_move == OnMove::KeepConnection;
        self.reroute(|routes| routes.configure(address, keeps_connection && self.is_connected()))
    }

    /// Adds an address at which the peer may be, and returns whether it is new.
    pub(crate) fn suggest(&self, address: &str) -> bool {
        self.reroute(|routes| routes.suggest(address, self.is_connected()))
    }

    /// Continues with the next address, because the peer was not reached at this one.
    pub(crate) fn try_elsewhere(&self, address: &str) {
        lock(&self.routes).fail(address);
    }

    /// Changes the routes. If the current address is another one then, connections lead to the
    /// wrong place, so they end, and are opened again at the new address.
    fn reroute(&self, change: impl FnOnce(&mut Routes) -> bool) -> bool {
        let mut routes = lock(&self.routes);
        let before = routes.current().to_owned();
        let is_changed = change(&mut routes);
        let has_moved = routes.current() != before;
        drop(routes);

        if has_moved {
            // Only now: a connection that is being opened compares the addresses after it has
            // become the current one, so it either sees the new address or is ended here.
            self.socket_shutdown.end_current();
            self.outbound_snapshot.reconnect();
            self.outbox.retry_now();
        }
        is_changed
    }

    /// Whether this node has a connection for its messages to the peer.
    pub(crate) fn is_connected(&self) -> bool {
        self.counters.connected.load(Ordering::Relaxed)
    }

    pub(crate) fn is_guest(&self) -> bool {
        lock(&self.guest).is_some()
    }

    /// Notes whether the peer sent details in a handshake.
    pub(crate) fn note_discovery(&self, details: Option<&Details>) {
        self.lacks_discovery.store(details.is_none(), Ordering::Relaxed);
    }

    /// Whether an inquiry at the current address is likely to get a response.
    pub(crate) fn takes_inquiries(&self) -> bool {
        (self.is_connected() || self.refuses.load(Ordering::Relaxed))
            && !self.lacks_discovery.load(Ordering::Relaxed)
    }

    /// Whether the peer was removed. Its threads may need a moment to end.
    pub(crate) fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Acquire)
    }

    /// Ends everything of the peer except its own connections to this node, and keeps new ones from
    /// being accepted.
    pub(crate) fn remove(&self) {
        self.is_removed.store(true, Ordering::Release);
        self.stop();
    }

    /// Wakes the threads of the peer, so that they end soon.
    pub(crate) fn stop(&self) {
        self.outbox.stop();
        self.socket_shutdown.trigger();
        self.host_check_shutdown.trigger();
        self.outbound_snapshot.stop();
        self.inbound_snapshot.stop();
    }

    /// Reconnects if the connection leads to another run of the peer than the one that has just
    /// called. A peer that restarts at a new IP address may never close its old connections.
    pub(crate) fn reconnect_if_restarted(&self, run: u64) {
        let process = lock(&self.process);
        let has_restarted = process.as_ref().is_some_and(|known| known.run != run);

        if has_restarted && self.is_connected() {
            self.socket_shutdown.end_current();
            self.host_check_shutdown.end_current();
        }
    }

    /// Stores the address from the peer's handshake.
    pub(crate) fn set_client_address(&self, address: Option<String>) {
        *lock(&self.client_address) = address;
    }
}

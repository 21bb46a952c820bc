//! The state that the threads of a network share: [`Shared`] for all of them, [`Link`] for the
//! threads of one peer.

use std::net::{Shutdown, TcpStream};
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use pacing::LogThrottle;
use raft_core::NodeId;
use raft_lifecycle::{Caller, Routes};

use crate::config::{Config, Limits, Snapshots, Timing};
use crate::dial::{self, Addresses};
use crate::directory::Claim;
use crate::discovery::{Discoverer, Guest};
use crate::duplicates::Duplicates;
use crate::event::NetEvent;
use crate::handshake::{Details, Identity};
use crate::inbound_connections::InboundConnections;
use crate::introduction::Introduction;
use crate::known_peers::KnownPeers;
use crate::links::Links;
use crate::outbox::Outbox;
use crate::pings::Distance;
use crate::problem::{LOG_INTERVAL, Problem};
use crate::requests::Acceptor;
use crate::resolver::Resolver;
use crate::security::Security;
use crate::snapshot::{InboundSnapshot, OutboundSnapshot, SnapshotReceiver};
use crate::stats::{Counter, Counters};
use crate::strangers::Strangers;

/// The state of the whole network.
pub(crate) struct Shared {
    pub(crate) me: Identity,
    pub(crate) security: Security,
    pub(crate) timing: Timing,
    pub(crate) limits: Limits,
    pub(crate) network_delay: Duration,
    pub(crate) snapshots: Snapshots,
    /// The most bytes per second for each snapshot that this node sends; 0 for no limit.
    pub(crate) snapshot_rate: AtomicU64,
    /// Receives snapshots of peers, once the owner has set it.
    pub(crate) receiver: OnceLock<Box<SnapshotReceiver>>,
    /// Reports peers with a long round trip, once the owner has set it.
    pub(crate) distant: OnceLock<Distant>,
    /// Reports peers whose process is gone, once the owner has set it.
    pub(crate) on_dead_peer: OnceLock<Box<dyn Fn(NodeId) + Send + Sync>>,
    /// Reports peers whose message is arriving slowly, once the owner has set it.
    pub(crate) on_arriving: OnceLock<Box<dyn Fn(NodeId) + Send + Sync>>,
    /// Takes the connections for requests, once the owner has set it.
    pub(crate) acceptor: OnceLock<Box<Acceptor>>,
    pub(crate) discoverer: Option<Discoverer>,
    pub(crate) links: Links,
    /// All threads but those of inbound connections. Those of removed peers leave soon after they
    /// have ended. Locked while the set of peers changes.
    pub(crate) threads: Mutex<Vec<JoinHandle<()>>>,
    pub(crate) known_peers: KnownPeers,
    pub(crate) inbound_connections: InboundConnections,
    pub(crate) duplicates: Mutex<Duplicates>,
    pub(crate) strangers: Mutex<Strangers>,
    pub(crate) connections_refused: Counter,
    pub(crate) messages_misaddressed: Counter,
    /// `None` stands for all unknown callers: the ids that they claim must not fill the memory.
    log_throttle: Mutex<LogThrottle<(Option<NodeId>, Problem)>>,
    on_event: Box<dyn Fn(NetEvent) + Send + Sync>,
    /// Locked while it runs, so that the owner gets the introductions of a peer in order.
    on_introduction: Mutex<Option<Box<OnIntroduction>>>,
    stopped: AtomicBool,
}

type OnIntroduction = dyn Fn(NodeId, Introduction) + Send;

impl Shared {
    pub(crate) fn new(
        config: Config,
        security: Security,
        known_peers: KnownPeers,
        discoverer: Option<Discoverer>,
        on_event: Box<dyn Fn(NetEvent) + Send + Sync>,
    ) -> Self {
        Self {
            me: Identity {
                node_id: config.node_id,
                cluster_id: config.cluster_id,
                client_address: config.client_address,
                claim: Claim::of(config.directory.as_ref()),
            },
            security,
            timing: config.timing,
            limits: config.limits,
            network_delay: config.network_delay,
            snapshots: config.snapshots,
            snapshot_rate: config.snapshots.max_bytes_per_second.map_or(0, NonZeroU64::get).into(),
            receiver: OnceLock::new(),
            distant: OnceLock::new(),
            on_dead_peer: OnceLock::new(),
            on_arriving: OnceLock::new(),
            acceptor: OnceLock::new(),
            discoverer,
            links: Links::default(),
            threads: Mutex::default(),
            known_peers,
            inbound_connections: InboundConnections::default(),
            duplicates: Mutex::default(),
            strangers: Mutex::default(),
            connections_refused: Counter::default(),
            messages_misaddressed: Counter::default(),
            log_throttle: Mutex::new(LogThrottle::new(LOG_INTERVAL)),
            on_event,
            on_introduction: Mutex::default(),
            stopped: AtomicBool::new(false),
        }
    }

    /// Returns what this node adds to its profile in a handshake with `peer`.
    pub(crate) fn details(&self, peer: NodeId) -> Option<Details> {
        self.discoverer.as_ref().map(|discoverer| discoverer.details(self, peer))
    }

    /// Lets discovery ask a caller that was not admitted what it knows about this node.
    pub(crate) fn note_caller(&self, caller: Option<Caller>) {
        if let Some((caller, discoverer)) = caller.zip(self.discoverer.as_ref()) {
            discoverer.note_caller(caller);
        }
    }

    /// Passes the latest introduction of `peer` to the owner.
    pub(crate) fn introduce(&self, peer: NodeId) {
        let on_introduction = lock(&self.on_introduction);
        if let Some(on_introduction) = &*on_introduction
            && !self.is_stopped()
            && let Some(introduction) = self.known_peers.introduction(peer)
        {
            on_introduction(peer, introduction);
        }
    }

    /// Sets the callback for introductions, and calls it for the earlier ones.
    pub(crate) fn set_on_introduction(&self, on_introduction: Box<OnIntroduction>) {
        *lock(&self.on_introduction) = Some(on_introduction);
        for link in self.links.all() {
            self.introduce(link.peer);
        }
    }

    /// Delivers an event to the owner, unless the network is stopping.
    pub(crate) fn emit(&self, event: NetEvent) {
        if !self.is_stopped() {
            (self.on_event)(event);
        }
    }

    /// Delivers an event about a peer to the owner, unless the peer was removed.
    pub(crate) fn emit_of(&self, link: &Link, event: NetEvent) {
        if !link.is_removed() {
            self.emit(event);
        }
    }

    /// Returns whether to log a problem now. Repetitions are throttled, and connections that this
    /// node closes itself, because it stops or has removed the peer, are no problem.
    pub(crate) fn may_log(&self, peer: Option<NodeId>, problem: Problem) -> bool {
        !self.is_stopped()
            && peer.is_none_or(|peer| self.links.get(peer).is_some())
            && lock(&self.log_throttle).is_due((peer, problem), Instant::now())
    }

    /// Reports the round trip to `peer` to the owner if it is too long, and not too often.
    pub(crate) fn note_round_trip(&self, peer: NodeId, round_trip: Duration) {
        if let Some(Distant { longest, tell }) = self.distant.get()
            && round_trip > *longest
            && self.may_log(Some(peer), Problem::Distant)
        {
            tell(peer, round_trip);
        }
    }

    /// Lets the next problem with `peer` be logged at once, because its connection works again.
    pub(crate) fn reset_log_throttle(&self, peer: NodeId) {
        lock(&self.log_throttle)
            .reset(|(of, problem)| *of == Some(peer) && problem.is_solved_by_connection());
    }

    /// Lets all problems with `peer` be logged at once, because it is at another address or gone.
    pub(crate) fn forget_problems(&self, peer: NodeId) {
        lock(&self.log_throttle).reset(|(of, _)| *of == Some(peer));
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    /// Makes every thread end soon: wakes the waiting ones, and shuts all sockets.
    pub(crate) fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
        for link in self.links.all() {
            link.stop();
        }
        self.inbound_connections.stop();
        if let Some(discoverer) = &self.discoverer {
            discoverer.stop();
        }
    }
}

/// See [`Network::on_distant_peer`](crate::Network::on_distant_peer).
pub(crate) struct Distant {
    pub(crate) longest: Duration,
    pub(crate) tell: Box<dyn Fn(NodeId, Duration) + Send + Sync>,
}

/// One peer.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) peer: NodeId,
    /// Where the peer may listen.
    routes: Mutex<Routes>,
    /// The address that the owner has set. A changed flag may outrank it.
    pub(crate) recorded: Mutex<String>,
    /// The run and the announced address of the process that this node has last connected to.
    pub(crate) process: Mutex<Option<(u64, Option<String>)>>,
    /// `None` if the owner has made it a peer.
    pub(crate) guest: Mutex<Option<Guest>>,
    /// The latest handshake of the peer had no details.
    runs_earlier_release: AtomicBool,
    /// The latest attempt to connect ended with a refusal, by either side.
    pub(crate) refuses: AtomicBool,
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

impl Link {
    pub(crate) fn new(peer: NodeId, routes: Routes, guest: Option<Guest>, outbox: Outbox) -> Self {
        Self {
            peer,
            routes: Mutex::new(routes),
            recorded: Mutex::default(),
            process: Mutex::default(),
            guest: Mutex::new(guest),
            runs_earlier_release: AtomicBool::new(false),
            refuses: AtomicBool::new(false),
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

    /// Sets the configured address, and returns whether it is another one. Unless
    /// `keeps_connection`, connections to other addresses end.
    pub(crate) fn set_address(&self, address: &str, keeps_connection: bool) -> bool {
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
    pub(crate) fn note_release(&self, details: Option<&Details>) {
        self.runs_earlier_release.store(details.is_none(), Ordering::Relaxed);
    }

    pub(crate) fn runs_earlier_release(&self) -> bool {
        self.runs_earlier_release.load(Ordering::Relaxed)
    }

    /// Whether an inquiry at the current address is likely to get a response.
    pub(crate) fn takes_inquiries(&self) -> bool {
        (self.is_connected() || self.refuses.load(Ordering::Relaxed))
            && !self.runs_earlier_release()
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
    fn stop(&self) {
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
        let has_restarted = process.as_ref().is_some_and(|(known, _)| *known != run);

        if has_restarted && self.is_connected() {
            self.socket_shutdown.end_current();
            self.host_check_shutdown.end_current();
        }
    }

    /// Stores the address from the peer's handshake.
    pub(crate) fn set_client_address(&self, told: Option<String>) {
        *lock(&self.client_address) = told;
    }
}

/// Lets one thread end the call on which another thread is blocked.
#[derive(Debug, Default)]
pub(crate) struct SocketShutdown(Mutex<ShutdownState>);

#[derive(Debug, Default)]
struct ShutdownState {
    call: Option<BlockingCall>,
    is_triggered: bool,
}

/// A call on which a thread is blocked.
#[derive(Debug)]
pub(crate) enum BlockingCall {
    /// A socket, connecting or connected.
    Stream(Arc<TcpStream>),
    /// The answer of a name server.
    LookUp(Sender<Addresses>),
}

impl SocketShutdown {
    /// Registers the call that [`trigger`](Self::trigger) has to end. Returns false if it was
    /// triggered already: the thread must not begin the call then.
    pub(crate) fn watch(&self, call: BlockingCall) -> bool {
        let mut state = lock(&self.0);
        state.call = Some(call);
        !state.is_triggered
    }

    /// Forgets the call, so that its socket closes with its last user.
    pub(crate) fn clear(&self) {
        lock(&self.0).call = None;
    }

    /// Ends the current call. Later ones are not affected.
    pub(crate) fn end_current(&self) {
        lock(&self.0).end_call();
    }

    /// Ends the current call. Later ones end at once.
    pub(crate) fn trigger(&self) {
        let mut state = lock(&self.0);
        state.is_triggered = true;
        state.end_call();
    }
}

impl ShutdownState {
    fn end_call(&self) {
        match &self.call {
            Some(BlockingCall::Stream(stream)) => shut(stream),
            // The look-up is over if nothing receives this.
            Some(BlockingCall::LookUp(answer)) => drop(answer.send(Err(dial::stopped()))),
            None => {}
        }
    }
}

/// Ends both directions of a connection, and with them every call that is blocked on it.
pub(crate) fn shut(stream: &TcpStream) {
    // It fails only if the connection has ended by itself.
    let _ = stream.shutdown(Shutdown::Both);
}

/// Locks `mutex`, and ignores poisoning: in this crate, the guarded data is valid between any two
/// statements, so another thread's panic cannot have damaged it.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

//! [`NetworkState`]: the configuration, callbacks and peers that all threads of a network share.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use pacing::LogThrottle;
use raft_core::NodeId;
use raft_lifecycle::Caller;

use crate::config::{Config, Limits, Snapshots, Timing};
use crate::directory::Claim;
use crate::discovery::Discoverer;
use crate::duplicates::Duplicates;
use crate::event::{NetEvent, Refusal, RefusalCode};
use crate::handshake::{Details, Identity};
use crate::inbound_connections::InboundConnections;
use crate::introduction::Introduction;
use crate::known_peers::KnownPeers;
use crate::link::Link;
use crate::links::Links;
use crate::panics::ThreadPanic;
use crate::peer_names::Direction;
use crate::problem::{LOG_INTERVAL, Problem};
use crate::requests::{Acceptor, RejoinCheck};
use crate::security::Security;
use crate::snapshot::SnapshotReceiver;
use crate::stats::Counter;
use crate::strangers::Strangers;
use crate::sync::lock;

/// The state of the whole network.
pub(crate) struct NetworkState {
    pub(crate) me: Identity,
    pub(crate) security: Security,
    pub(crate) timing: Timing,
    pub(crate) limits: Limits,
    pub(crate) network_delay: Duration,
    pub(crate) snapshots: Snapshots,
    /// The rate limit for each outgoing snapshot, in bytes per second; 0 for no limit.
    pub(crate) snapshot_rate: AtomicU64,
    /// Whether a proposal may raise that rate.
    pub(crate) is_snapshot_rate_flexible: AtomicBool,

    /// Receives snapshots of peers, once the application has set it.
    pub(crate) receiver: OnceLock<Box<SnapshotReceiver>>,
    /// Reports peers with a long round trip, once the application has set it.
    pub(crate) distant: OnceLock<Distant>,
    /// Reports peers whose process is gone, once the application has set it.
    pub(crate) on_dead_peer: OnceLock<Box<dyn Fn(NodeId) + Send + Sync>>,
    pub(crate) on_panic: OnceLock<Box<dyn Fn(ThreadPanic) + Send + Sync>>,
    /// Reports peers whose message is arriving slowly, once the application has set it.
    pub(crate) on_arriving: OnceLock<Box<dyn Fn(NodeId) + Send + Sync>>,
    /// Takes the connections for requests, once the application has set it.
    pub(crate) acceptor: OnceLock<Box<Acceptor>>,
    pub(crate) rejoin_check: OnceLock<Box<RejoinCheck>>,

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
    /// Locked while it runs, so that the application gets the introductions of a peer in order.
    on_introduction: Mutex<Option<Box<OnIntroduction>>>,
    stopped: AtomicBool,
}

type OnIntroduction = dyn Fn(NodeId, Introduction) + Send;

impl NetworkState {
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
            is_snapshot_rate_flexible: AtomicBool::new(false),
            receiver: OnceLock::new(),
            distant: OnceLock::new(),
            on_dead_peer: OnceLock::new(),
            on_panic: OnceLock::new(),
            on_arriving: OnceLock::new(),
            acceptor: OnceLock::new(),
            rejoin_check: OnceLock::new(),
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

    /// Passes the latest introduction of `peer` to the application.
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

    /// Delivers an event to the application, unless the network is stopping.
    pub(crate) fn emit(&self, event: NetEvent) {
        if !self.is_stopped() {
            (self.on_event)(event);
        }
    }

    /// Delivers an event about a peer to the application, unless the peer was removed.
    pub(crate) fn emit_for(&self, link: &Link, event: NetEvent) {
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

    /// Reports the round trip to `peer` to the application if it is too long, and not too often.
    pub(crate) fn note_round_trip(&self, peer: NodeId, round_trip: Duration) {
        if let Some(Distant { longest, callback }) = self.distant.get()
            && round_trip > *longest
            && self.may_log(Some(peer), Problem::Distant)
        {
            callback(peer, round_trip);
        }
    }

    /// Lets the next problem with `peer` be logged immediately, because its connection works again.
    pub(crate) fn reset_log_throttle(&self, peer: NodeId) {
        lock(&self.log_throttle)
            .reset(|(of, problem)| *of == Some(peer) && problem.is_solved_by_connection());
    }

    /// Lets all problems with `peer` be logged immediately, because it is at another address or
    /// gone.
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

    /// Returns true if a member has announced this name, or a peer's certificate has it.
    pub(crate) fn is_familiar(&self, name: &str) -> bool {
        let is_name_of = |id| self.discoverer.as_ref().is_some_and(|it| it.is_name_of(id, name));
        let links = self.links.all();
        let mut peers = links.iter().filter(|link| !link.is_guest());

        is_name_of(self.me.node_id)
            || peers.any(|link| is_name_of(link.peer) || lock(&link.names).contains(name))
    }

    /// Lets the application reject a node that rejoins with somebody else's certificate. This must
    /// precede the admission, which would lock out the peer's own data directory.
    pub(crate) fn check_rejoin(
        &self,
        link: &Link,
        claim: Claim,
        direction: Direction,
        name: Option<&str>,
    ) -> Result<(), Refusal> {
        let Some((check, name)) = self.rejoin_check.get().zip(name) else { return Ok(()) };

        // Unless this node has seen the peer's certificate, any name may be the peer's own.
        let is_known = lock(&link.names).is_known(direction);
        if !claim.rejoins || !is_known || self.is_familiar(name) {
            return Ok(());
        }
        check(name).map_err(|sentence| Refusal { code: RefusalCode::Certificate, sentence })
    }
}

/// See [`Network::on_distant_peer`](crate::Network::on_distant_peer).
pub(crate) struct Distant {
    pub(crate) longest: Duration,
    pub(crate) callback: Box<dyn Fn(NodeId, Duration) + Send + Sync>,
}

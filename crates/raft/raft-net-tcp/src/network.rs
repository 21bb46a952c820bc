//! [`Network`]: starts the threads, takes messages, stops the threads.
//!
//! A caller that is not yet a peer is rejected with a reason. Holding its connection until it
//! possibly becomes one would let strangers tie up connections.

use std::fmt;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft_core::{Message, NodeId};

use crate::config::Config;
use crate::discovery::{Discoverer, Discovery, Finding, Progress};
use crate::event::NetEvent;
use crate::format::{FRAME_OVERHEAD_BYTES, message_bytes};
use crate::introduction::Introduction;
use crate::known_peers::{KnownPeers, KnownTimeline};
use crate::link::Link;
use crate::links::spawn;
use crate::network_state::{Distant, NetworkState};
use crate::outbox::Pushed;
use crate::panics::{PanicGuard, ThreadPanic};
use crate::requests::Requests;
use crate::security::Security;
use crate::snapshot::{SnapshotSender, SnapshotSink};
use crate::start_error::StartError;
use crate::stats::{NetStats, PeerStats};
use crate::sync::lock;
use crate::{handshake, incoming, outgoing};

/// The connections of one node with its peers.
///
/// Dropping it is equivalent to [`shutdown`](Self::shutdown).
pub struct Network {
    shared: Arc<NetworkState>,
    listener: TcpListener,
    local_address: SocketAddr,
}

/// Reads the counters of a network from any thread. It may outlive the network.
#[derive(Clone)]
pub struct StatsReader(Arc<NetworkState>);

impl StatsReader {
    /// Returns the current counters. They are not read atomically as a set.
    pub fn stats(&self) -> NetStats {
        let of_link = |link: &Arc<Link>| {
            let (messages, bytes) = link.outbox.waiting();
            let snapshot = link.outbound_snapshot.progress();
            let stats = link.counters.snapshot(messages, bytes);
            (link.peer, PeerStats { snapshot, ..stats })
        };

        NetStats {
            peers: self.0.links.all().iter().map(of_link).collect(),
            connections_refused: self.0.connections_refused.get(),
            messages_misaddressed: self.0.messages_misaddressed.get(),
        }
    }

    /// Returns the nodes of other clusters that have called this one, or have responded at the
    /// address of a peer, in the last minute: the id that each claims or takes, and its address.
    /// A caller that has failed the TLS handshake has the id 0, and only an IP address.
    pub fn foreign_nodes(&self) -> Vec<(NodeId, String)> {
        lock(&self.0.strangers).recent()
    }

    /// Returns the peers whose certificates should be valid for their hosts, because clients share
    /// the CA, but are not. They stay connected as long as they keep their data directories.
    pub fn peers_without_host(&self) -> Vec<NodeId> {
        let links = self.0.links.all().into_iter();
        links.filter(|link| link.lacks_host.load(Ordering::Relaxed)).map(|link| link.peer).collect()
    }

    /// Returns true if no peer is connected, and at least one rejects this node as a non-member.
    /// This node was then removed, or the peers have yet to learn that it was added.
    pub fn is_membership_denied(&self) -> bool {
        let links = self.0.links.all();
        let is_alone = !links.iter().any(|link| link.is_connected());
        is_alone && links.iter().any(|link| link.denies_membership.load(Ordering::Relaxed))
    }
}

impl fmt::Debug for StatsReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StatsReader").finish_non_exhaustive()
    }
}

impl Network {
    /// Starts listening and connecting to every peer. The peers need not be running yet, and may
    /// [change](Self::set_peer) later.
    ///
    /// `on_event` is called on the network's threads, concurrently for different connections. It
    /// should return quickly: meanwhile nothing is read from that peer, which considers this node
    /// dead after [`Timing::silence_timeout`](crate::Timing::silence_timeout). It must not call
    /// [`shutdown`](Self::shutdown), which would deadlock.
    ///
    /// # Errors
    ///
    /// If the configuration is invalid, the peers file is corrupt or belongs to another data
    /// directory, the address cannot be bound, or a thread cannot be spawned. No threads are left
    /// running in that case.
    pub fn start(
        config: Config,
        on_event: impl Fn(NetEvent) + Send + Sync + 'static,
    ) -> Result<Self, StartError> {
        config.validate()?;
        let address = config.listen;
        let listener =
            TcpListener::bind(address).map_err(|source| StartError::Listen { address, source })?;
        Self::start_on(listener, config, on_event)
    }

    /// Like [`start`](Self::start), but uses an existing listener and ignores `config.listen`.
    /// Useful for tests that need the port in advance, and for socket activation.
    ///
    /// # Errors
    ///
    /// See [`start`](Self::start).
    pub fn start_on(
        listener: TcpListener,
        config: Config,
        on_event: impl Fn(NetEvent) + Send + Sync + 'static,
    ) -> Result<Self, StartError> {
        Self::start_introduced(listener, config, Introduction::default(), on_event)
    }

    /// Like [`start_on`](Self::start_on), but with a custom introduction. Peers read it with
    /// [`introduction`](Self::introduction).
    ///
    /// # Errors
    ///
    /// See [`start`](Self::start).
    pub fn start_introduced(
        listener: TcpListener,
        config: Config,
        introduction: Introduction,
        on_event: impl Fn(NetEvent) + Send + Sync + 'static,
    ) -> Result<Self, StartError> {
        Self::start_secured(listener, config, introduction, Security::default(), on_event)
    }

    /// Like [`start_introduced`](Self::start_introduced), but protects all connections.
    ///
    /// # Errors
    ///
    /// See [`start`](Self::start).
    pub fn start_secured(
        listener: TcpListener,
        config: Config,
        introduction: Introduction,
        security: Security,
        on_event: impl Fn(NetEvent) + Send + Sync + 'static,
    ) -> Result<Self, StartError> {
        Self::start_with(listener, config, introduction, security, None, Box::new(on_event))
    }

    /// Like [`start_introduced`](Self::start_introduced), but also discovers members that joined or
    /// moved without this node's knowledge:
    ///
    /// - A peer is tried at every address that it, another node or `discovery` has named. Its
    ///   configured address may be empty, and changing it does not close a working connection.
    /// - A node of the same cluster and timeline that is not a peer may exchange messages and
    ///   snapshots with this one while it [is ahead](crate::is_ahead).
    /// - The node responds to [inquiries](crate::inquire) and accepts [`Requests`].
    ///
    /// The caller must report its [`progress`](Self::progress). `on_finding` is called on the
    /// network's threads.
    ///
    /// # Errors
    ///
    /// See [`start`](Self::start).
    pub fn start_discovering(
        listener: TcpListener,
        config: Config,
        introduction: Introduction,
        mut discovery: Discovery,
        on_event: impl Fn(NetEvent) + Send + Sync + 'static,
        on_finding: impl Fn(Finding) + Send + Sync + 'static,
    ) -> Result<Self, StartError> {
        if discovery.address.is_empty() || !handshake::is_address(&discovery.address) {
            discovery.address = listener.local_addr().unwrap_or(config.listen).to_string();
        }

        let security = discovery.security.clone();
        let discoverer = Discoverer::new(discovery, &config, Box::new(on_finding));
        Self::start_with(
            listener,
            config,
            introduction,
            security,
            Some(discoverer),
            Box::new(on_event),
        )
    }

    fn start_with(
        listener: TcpListener,
        config: Config,
        introduction: Introduction,
        security: Security,
        discoverer: Option<Discoverer>,
        on_event: Box<dyn Fn(NetEvent) + Send + Sync>,
    ) -> Result<Self, StartError> {
        config.validate()?;
        let peers = config.peers.clone();
        let known_peers =
            KnownPeers::open(config.directory.as_ref(), introduction, discoverer.as_ref())?;
        known_peers.require_level(config.min_feature_level);

        let listen = config.listen;
        let cannot_listen = |source| StartError::Listen { address: listen, source };
        let local_address = listener.local_addr().map_err(cannot_listen)?;
        listener.set_nonblocking(false).map_err(cannot_listen)?;
        let accepting = listener.try_clone().map_err(cannot_listen)?;

        let network = Self {
            shared: Arc::new(NetworkState::new(
                config,
                security,
                known_peers,
                discoverer,
                on_event,
            )),
            listener,
            local_address,
        };
        for (peer, address) in peers {
            network.set_peer(peer, address)?;
        }

        // Connections are accepted only now, so that no peer is refused for being unknown.
        let shared = Arc::clone(&network.shared);
        let accept = move || {
            let _guard = PanicGuard { shared: &shared, is_fatal: true };
            incoming::run(&shared, &accepting);
        };
        lock(&network.shared.threads).push(spawn("raft-net-accept".into(), accept)?);

        if network.shared.discoverer.is_some() {
            let shared = Arc::clone(&network.shared);
            let discover = move || {
                let _guard = PanicGuard { shared: &shared, is_fatal: true };
                if let Some(discoverer) = &shared.discoverer {
                    discoverer.run(&shared);
                }
            };
            lock(&network.shared.threads).push(spawn("raft-net-find".into(), discover)?);
        }
        Ok(network)
    }

    /// Adds a peer at `address` (`host:port`), or changes its address. This is idempotent, so it
    /// can be called for all members whenever one of them changes.
    ///
    /// A new peer may have tried to connect earlier and been refused. It is accepted from now on,
    /// and retries immediately when this node connects to it.
    ///
    /// If the address changes, the connection to the old one is closed, and its queued messages are
    /// lost. A snapshot that is being sent to the peer continues at the new address. The peer's
    /// connections to this node are not affected.
    ///
    /// This never blocks on the peer or the disk.
    ///
    /// # Errors
    ///
    /// If `peer` is this node, the address is empty, or no thread can be started for the peer.
    pub fn set_peer(&self, peer: NodeId, address: impl Into<String>) -> Result<(), StartError> {
        self.shared.set_peer(peer, &address.into())
    }

    /// Removes a peer: closes its connections, drops its queued messages, cancels snapshots in both
    /// directions, and refuses it from now on. Returns whether it was a peer.
    ///
    /// Events from the peer that are already being delivered may still arrive. Later ones do not,
    /// except for the outcome of a snapshot that was being sent to it. The peer's threads exit
    /// shortly afterwards; this call does not wait for them. It may drop the [`SnapshotSink`] of an
    /// interrupted snapshot transfer.
    ///
    /// Call this only once the removal is committed. Until then Raft still needs the member: a
    /// leader that removes itself must replicate that entry.
    ///
    /// The peer's data directory stays on record, because an uncommitted removal may be rolled
    /// back: see [`forget_directory`](Self::forget_directory).
    pub fn remove_peer(&self, peer: NodeId) -> bool {
        self.shared.remove_link(peer, |_| true)
    }

    /// Removes the record of the data directory that `peer` had ([`Config::directory`]). The next
    /// directory that the peer presents is accepted and recorded, even if it is a new, empty one.
    ///
    /// Call it for a member whose removal is committed: it may then return with an empty disk, as a
    /// new member. For a member that was *not* removed, this gives up the protection against lost
    /// votes and entries. The peers file holds at most 1024 records, so forget those that never
    /// return.
    ///
    /// It rewrites the peers file, so it blocks on the disk.
    ///
    /// # Errors
    ///
    /// If the peers file cannot be replaced. The directory then stays on record.
    pub fn forget_directory(&self, peer: NodeId) -> io::Result<()> {
        self.shared.known_peers.forget_directory(peer)
    }

    /// Sends a message to its receiver, or queues it. Never blocks.
    ///
    /// Raft tolerates the loss of any message, so there is nothing to return: a message is dropped
    /// and counted if the queue is full, while there is no connection, or if it can never be sent
    /// (its sender is not this node, its receiver is not a peer, or it exceeds the frame limit).
    pub fn send(&self, message: Message) {
        let is_mine = message.from == self.shared.me.node_id;
        let Some(link) = self.shared.links.get(message.to).filter(|_| is_mine) else {
            self.shared.messages_misaddressed.add(1);
            let from = message.from;
            let to = message.to;
            log::debug!("dropped a message from {from} to {to}: not from this node to a peer");
            return;
        };

        let bytes = message_bytes(&message);
        let limit = self.shared.limits.max_frame_bytes;
        if bytes.saturating_add(FRAME_OVERHEAD_BYTES) > limit {
            link.counters.dropped_unsendable.add(1);
            let why = format!("it has {bytes} bytes, too many for a frame of {limit} bytes");
            outgoing::log_unsendable(&self.shared, &link, &why);
            return;
        }

        match link.outbox.push(message, bytes) {
            Pushed::Written(bytes) => link.counters.wrote(1, bytes),
            Pushed::Queued => {}
            Pushed::Dropped => link.counters.dropped_queue_full.add(1),
        }
    }

    /// Returns a handle with which any thread can report this node's progress.
    pub fn progress(&self) -> Progress {
        Progress(Arc::clone(&self.shared))
    }

    /// Returns a handle with which any thread can open and accept connections for requests.
    pub fn requests(&self) -> Requests {
        Requests(Arc::clone(&self.shared))
    }

    /// Returns a handle with which any thread can send snapshots.
    pub fn snapshots(&self) -> SnapshotSender {
        SnapshotSender::new(Arc::clone(&self.shared))
    }

    /// Sets the receiver for snapshots that peers offer. It is called with the message that belongs
    /// to the snapshot, and returns a sink for it, or the reason for rejecting it. Without a
    /// receiver, all snapshots are rejected. Only the first call has an effect.
    pub fn receive_snapshots(
        &self,
        receiver: impl Fn(Message) -> Result<Box<dyn SnapshotSink>, String> + Send + Sync + 'static,
    ) {
        // A second receiver is dropped.
        let _ = self.shared.receiver.set(Box::new(receiver));
    }

    /// Sets a callback for peers whose round-trip time exceeds `longest`. It is passed the
    /// approximate round-trip time, at most once a minute per peer; the application knows what its
    /// timing tolerates and what to advise. Only the first call has an effect.
    ///
    /// The time is measured with pings, and rounded up to whole
    /// [`keepalive_interval`](crate::Timing::keepalive_interval)s.
    pub fn on_distant_peer(
        &self,
        longest: Duration,
        callback: impl Fn(NodeId, Duration) + Send + Sync + 'static,
    ) {
        // A second callback is dropped.
        let _ = self.shared.distant.set(Distant { longest, callback: Box::new(callback) });
    }

    /// Sets a callback for peers whose process has probably died: their host refuses connections,
    /// and they have none to this node. It is called for each refused attempt, and is meant for
    /// [`Raft::suspect`](raft_core::Raft::suspect). Only the first call has an effect.
    pub fn on_dead_peer(&self, callback: impl Fn(NodeId) + Send + Sync + 'static) {
        // A second callback is dropped.
        let _ = self.shared.on_dead_peer.set(Box::new(callback));
    }

    /// Sets a callback for a panic on one of the network's threads, which includes the other
    /// callbacks. It runs on that thread during the unwinding, and must not panic. Only the first
    /// call has an effect.
    pub fn on_panic(&self, callback: impl Fn(ThreadPanic) + Send + Sync + 'static) {
        // A second callback is dropped.
        let _ = self.shared.on_panic.set(Box::new(callback));
    }

    /// Sets a callback for peers whose next message is arriving slowly, such as a large entry on a
    /// slow link. It is called every one to three
    /// [`keepalive_interval`](crate::Timing::keepalive_interval)s until the message is complete or
    /// has stalled, and is meant for [`Raft::note_arriving`](raft_core::Raft::note_arriving). Only
    /// the first call has an effect.
    pub fn on_arriving(&self, callback: impl Fn(NodeId) + Send + Sync + 'static) {
        // A second callback is dropped.
        let _ = self.shared.on_arriving.set(Box::new(callback));
    }

    /// Returns the peer's client address as of its latest connection, or `None` if it has never
    /// connected or has no such address.
    pub fn client_address(&self, peer: NodeId) -> Option<String> {
        let link = self.shared.links.get(peer)?;
        lock(&link.client_address).clone()
    }

    /// Returns the introduction from the latest connection with this peer, which either node may
    /// have opened. Returns `None` if there was no connection since this network started.
    pub fn introduction(&self, peer: NodeId) -> Option<Introduction> {
        self.shared.known_peers.introduction(peer)
    }

    /// Sets a callback for the introductions of peers. It is called for each connection, whichever
    /// node opened it, before [`NetEvent::Connected`] and before the peer's messages. Earlier
    /// introductions are passed to it immediately. A later call replaces the callback.
    ///
    /// It is called from the network's threads, one call at a time, and must not call
    /// [`shutdown`](Self::shutdown) or this method.
    pub fn on_introduction(&self, on_introduction: impl Fn(NodeId, Introduction) + Send + 'static) {
        self.shared.set_on_introduction(Box::new(on_introduction));
    }

    /// Refuses peers below this feature level from now on, and closes their connections. The error
    /// tells their operator what to do. The required level never falls.
    pub fn require_feature_level(&self, level: u32) {
        for peer in self.shared.known_peers.require_level(level) {
            self.shared.inbound_connections.shut_all_of(peer);
            if let Some(link) = self.shared.links.get(peer) {
                link.outbound_snapshot.cancel();
                link.socket_shutdown.end_current();
            }
        }
    }

    /// Sets this node's timeline, and closes connections to peers on another timeline. The data
    /// directories recorded for them since this network started are forgotten, so that the right
    /// nodes can take their place. Peers without a timeline must reconnect, in case they are on a
    /// different one.
    pub fn set_timeline(&self, id: u64) {
        let shared = &self.shared;
        let peers = shared.links.all();
        let peers = peers.iter().map(|link| link.peer);

        shared.known_peers.set_timeline(id, peers, |peer, known| {
            if known == KnownTimeline::Different {
                shared.inbound_connections.shut_all_of(peer);
            }
            if let Some(link) = shared.links.get(peer) {
                link.outbound_snapshot.cancel();
                link.is_renewing.store(true, Ordering::Release);
                link.socket_shutdown.end_current();
            }
        });
    }

    /// Returns the address on which this node listens.
    pub fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// Returns the current counters. They are not read atomically as a set.
    pub fn stats(&self) -> NetStats {
        self.stats_reader().stats()
    }

    /// Returns a handle with which any thread can read the counters.
    pub fn stats_reader(&self) -> StatsReader {
        StatsReader(Arc::clone(&self.shared))
    }

    /// Closes all connections, drops the queued messages, and waits for all threads to exit. No
    /// event is delivered after it has returned.
    ///
    /// It waits for running callbacks: `on_event`, a [`SnapshotSource`](crate::SnapshotSource), a
    /// [`SnapshotSink`](crate::SnapshotSink). Connection attempts are aborted. Only a thread that
    /// is resolving a host name may continue, until DNS responds or times out.
    pub fn shutdown(self) {
        drop(self);
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let threads = {
            // Locked first, so that no guest gets a thread meanwhile.
            let mut threads = lock(&self.shared.threads);
            self.shared.stop();
            std::mem::take(&mut *threads)
        };

        crate::platform::wake_acceptor(&self.listener, self.local_address);
        for thread in threads {
            // A panic has been reported by the thread itself.
            let _ = thread.join();
        }
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network")
            .field("node_id", &self.shared.me.node_id)
            .field("local_address", &self.local_address)
            .finish_non_exhaustive()
    }
}

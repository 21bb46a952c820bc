//! The writer thread of a peer. It connects, performs the handshake, writes the messages in the
//! outbox and sends pings. When the connection breaks, it starts again.
//!
//! If a ping gets no reply for a quarter of the connect timeout, the writer opens a second
//! connection as a check. The kernel of a paused process accepts that connection, and the writer
//! keeps waiting. If the host does not respond within half the connect timeout, the writer redials.
//! A frozen virtual machine looks like a partition.
//!
//! When a restarted peer connects, the connection to its earlier process is replaced immediately.

use std::fmt;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use pacing::Backoff;
use raft_core::Message;
use wire::frame::{FrameError, FrameReader};
use wire::transport::Transport;

use crate::compression::Compressor;
use crate::config::Timing;
use crate::dial;
use crate::event::{NetEvent, Refusal, RefusalCode};
use crate::format::{self, FormatError, Packet};
use crate::handshake::{
    self, Acceptance, Credentials, HandshakeError, Protocol, Purpose, Reply, reachable,
};
use crate::link::{Link, PeerProcess};
use crate::network_state::NetworkState;
use crate::outbox::Woken;
use crate::peer_names::Direction;
use crate::pings::{Due, Pings};
use crate::problem::Problem;
use crate::security::{MAX_TLS_TIMEOUT, Secured};
use crate::sync::{SocketShutdown, lock};

/// The maximum size of the body of a pong.
const MAX_PONG_BYTES: usize = 64;

/// The maximum number of reads for pongs between two writes.
const MAX_READS: usize = 4;

/// How much memory the buffer keeps from one write to the next, in bytes.
const BUFFER_KEPT_BYTES: usize = 1 << 20;

/// A TLS handshake may take this multiple of the handshake timeout: it has up to two round trips,
/// and signatures.
const TLS_TIMEOUT_FACTOR: u32 = 4;

/// Keeps a connection to the peer until the network stops or the peer is removed.
pub(crate) fn run(shared: &NetworkState, link: &Link) {
    let timing = &shared.timing;
    let mut backoff = Backoff::new(timing.backoff_min, timing.backoff_max);

    loop {
        link.outbox.clear_retry();
        let address = link.address();
        let end = attempt(shared, link, &address);
        link.socket_shutdown.clear();
        link.counters.connected.store(false, Ordering::Relaxed);

        match &end {
            // A pong shows that the peer works. Without one, this may be a port that closes every
            // connection immediately, and fast attempts would go on for ever.
            AttemptEnd::Lost { was_healthy: true, .. } => backoff.reset(),
            // A person must correct the configuration, so frequent attempts are useless.
            AttemptEnd::Refused(_) | AttemptEnd::NotAdmitted(_) => backoff.jump_to_max(),
            AttemptEnd::Lost { .. } | AttemptEnd::NotReached(_) => {}
        }
        if link.address() != address {
            // The failures at the earlier address say nothing about the new one.
            backoff.reset();
        }

        let is_denied = matches!(&end, AttemptEnd::Refused(it) if it.code == RefusalCode::Sender);
        let was_denied = link.denies_membership.swap(is_denied, Ordering::Relaxed);

        report(shared, link, &address, &end);
        let refusal = match &end {
            AttemptEnd::Refused(refusal) | AttemptEnd::NotAdmitted(refusal) => Some(refusal.code),
            AttemptEnd::Lost { .. } | AttemptEnd::NotReached(_) => None,
        };
        link.refuses.store(refusal.is_some(), Ordering::Relaxed);
        if let Some(discoverer) = shared.discoverer.as_ref().filter(|_| is_denied && !was_denied) {
            discoverer.note_denial();
        }
        if refusal == Some(RefusalCode::Cluster) {
            lock(&shared.strangers).note_foreign(link.peer, &address);
        }
        if !end.has_found_peer() {
            link.try_elsewhere(&address);
        }

        if !link.outbox.pause(timing.backoff_min / 2, backoff.next_wait()) {
            return;
        }
    }
}

/// How an attempt to connect ended.
enum AttemptEnd {
    /// There was no connection.
    NotReached(HandshakeError),
    /// The peer refused this node.
    Refused(Refusal),
    /// This node refused the peer.
    NotAdmitted(Refusal),
    /// There was a connection, and it ended.
    Lost {
        why: CloseReason,
        /// The peer had replied to a ping.
        was_healthy: bool,
    },
}

impl AttemptEnd {
    /// Returns whether the peer itself is at the address.
    fn has_found_peer(&self) -> bool {
        match self {
            Self::Lost { .. } => true,
            // A node sends these two codes only after it has checked the cluster and the receiver.
            Self::Refused(refusal) => {
                matches!(refusal.code, RefusalCode::Sender | RefusalCode::Directory)
            }
            Self::NotReached(_) | Self::NotAdmitted(_) => false,
        }
    }
}

/// Connects to the peer, and writes its messages until the connection closes.
fn attempt(shared: &NetworkState, link: &Link, address: &str) -> AttemptEnd {
    let opened = open_connection(shared, link, address, Purpose::Messages, &link.socket_shutdown);
    let connection = match opened {
        Ok(connection) => connection,
        Err(ConnectError::Refused(refusal)) => return AttemptEnd::Refused(refusal),
        Err(ConnectError::NotAdmitted(refusal)) => return AttemptEnd::NotAdmitted(refusal),
        Err(ConnectError::NotReached(error)) => return AttemptEnd::NotReached(error),
    };

    let stream = connection.stream;
    on_connected(shared, link, address, connection.client_address);
    link.outbox.open(Arc::clone(&stream));

    let pings = Pings::new(&shared.timing, connection.silence_timeout);
    let compressor = connection.reads_compressed.then(Compressor::default);
    let mut writer = Writer::new(shared, link, &*stream, connection.frames, pings, compressor);
    let why = writer.run();

    if matches!(why, CloseReason::Silent(_) | CloseReason::HostUnreachable) {
        link.distance.back_off();
    }
    AttemptEnd::Lost { why, was_healthy: writer.has_received_pong }
}

/// A connection on which this node may write.
pub(crate) struct OpenConnection {
    pub(crate) stream: Arc<dyn Transport>,
    /// Reads the frames of the peer after the handshake.
    pub(crate) frames: FrameReader,
    /// Where clients reach the peer, if it has such an address.
    pub(crate) client_address: Option<String>,
    pub(crate) reads_compressed: bool,
    /// The peer's silence timeout, if the peer has announced it.
    pub(crate) silence_timeout: Option<Duration>,
}

/// Why there is no connection.
pub(crate) enum ConnectError {
    /// The peer was not reached, or does not speak the protocol.
    NotReached(HandshakeError),
    /// The peer refused this node.
    Refused(Refusal),
    /// This node refused the peer, because it is not the node that it was.
    NotAdmitted(Refusal),
}

impl ConnectError {
    /// Returns whether the peer itself refused this node, so that its other addresses would give
    /// the same reply.
    fn is_final(&self) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.code == RefusalCode::Directory)
    }
}

impl From<HandshakeError> for ConnectError {
    fn from(error: HandshakeError) -> Self {
        Self::NotReached(error)
    }
}

/// Connects to the peer at `host_port` and performs the handshake. `socket_shutdown` can end both
/// the attempt and the connection.
///
/// A host name may have several addresses, and some may be dead or belong to another host by now.
/// Each is tried until one accepts this node. If none does, a refusal is returned rather than a
/// timeout, because it says more about the cause.
pub(crate) fn open_connection(
    shared: &NetworkState,
    link: &Link,
    host_port: &str,
    purpose: Purpose,
    socket_shutdown: &SocketShutdown,
) -> Result<OpenConnection, ConnectError> {
    let addresses =
        link.resolver.resolve(host_port, socket_shutdown).map_err(HandshakeError::Io)?;
    let attempts = u32::try_from(addresses.len()).unwrap_or(u32::MAX);
    let total = shared.timing.connect_timeout;
    let connect_timeout = (total / attempts).max(Timing::MIN_CONNECT).min(total);

    let mut refused = None;
    let mut not_reached = HandshakeError::Closed;
    for address in addresses {
        match open_at(shared, link, purpose, socket_shutdown, host_port, address, connect_timeout) {
            Err(ConnectError::NotReached(error)) => not_reached = error,
            Err(refusal) if !refusal.is_final() => refused = refused.or(Some(refusal)),
            // The peer moved meanwhile: see `Link::reroute`.
            Ok(_) if link.address() != host_port => {
                return Err(HandshakeError::Io(dial::stopped()).into());
            }
            opened_or_final => return opened_or_final,
        }
    }
    Err(refused.unwrap_or(ConnectError::NotReached(not_reached)))
}

/// Connects to one address of the peer, performs the handshake, and checks that the peer is still
/// the node that it was.
fn open_at(
    shared: &NetworkState,
    link: &Link,
    purpose: Purpose,
    socket_shutdown: &SocketShutdown,
    host_port: &str,
    address: SocketAddr,
    connect_timeout: Duration,
) -> Result<OpenConnection, ConnectError> {
    let tls_timeout = (TLS_TIMEOUT_FACTOR * shared.timing.handshake_timeout).min(MAX_TLS_TIMEOUT);
    let socket =
        dial::connect(address, connect_timeout, socket_shutdown).map_err(HandshakeError::Io)?;
    let Secured { stream, name, .. } = shared.security.connect(socket, host_port, tls_timeout)?;

    let mut frames = FrameReader::new(handshake::MAX_BODY_BYTES);
    let reply = shake_hands(shared, link, Protocol::newest(purpose), &*stream, &mut frames)?;
    let Acceptance { client_address, claim, profile, details } = match reply {
        Reply::Acceptance(acceptance) => acceptance,
        Reply::Refused(refusal) => {
            // A peer that is starting rejects connections for requests with the same code.
            let is_other_node =
                matches!(refusal.code, RefusalCode::Cluster | RefusalCode::Receiver);
            if is_other_node && purpose == Purpose::Messages {
                link.resolver.forget(address);
            }
            return Err(ConnectError::Refused(refusal));
        }
    };

    let name = name.as_deref();
    shared
        .check_rejoin(link, claim, Direction::Outgoing, name)
        .map_err(ConnectError::NotAdmitted)?;

    let credentials = Credentials { claim, profile, details: details.as_ref() };
    let admitted = shared.known_peers.admit(shared.me.node_id, link.peer, Some(link), credentials);
    drop(admitted.map_err(ConnectError::NotAdmitted)?);
    lock(&link.names).note(Direction::Outgoing, name);
    link.resolver.confirm(host_port, address);
    link.note_discovery(details.as_ref());

    let silence_millis = details.as_ref().and_then(|it| it.silence_timeout_millis);
    let silence_timeout = silence_millis.map(|it| Duration::from_millis(it.into()));
    if purpose == Purpose::Messages {
        let announced = details.map(|details| details.address);
        *lock(&link.process) = Some(PeerProcess { run: profile.run, address: announced });
    }

    shared.introduce(link.peer);
    let client_address = client_address.map(|it| reachable(&it, address.ip()));
    let reads_compressed = profile.reads_compressed();
    Ok(OpenConnection { stream, frames, client_address, reads_compressed, silence_timeout })
}

/// Sends the hello of this node, and returns the reply of the peer.
fn shake_hands(
    shared: &NetworkState,
    link: &Link,
    protocol: Protocol,
    mut stream: &dyn Transport,
    frames: &mut FrameReader,
) -> Result<Reply, HandshakeError> {
    let timeout = shared.timing.handshake_timeout;
    stream.socket().set_write_timeout(Some(timeout))?;

    let greeted_at = Instant::now();
    let profile = shared.known_peers.profile();
    let details = shared.details(link.peer);
    let hello = shared.me.hello(protocol, link.peer, profile, details);
    stream.write_all(&hello)?;

    let body = handshake::read_frame(stream, frames, timeout)?;
    link.distance.estimate(greeted_at.elapsed(), &shared.timing);
    handshake::read_reply(protocol, &body)
}

fn on_connected(shared: &NetworkState, link: &Link, address: &str, client_address: Option<String>) {
    let peer = link.peer;
    log::info!("connected to {peer} at {address}");
    link.counters.connects.add(1);
    link.counters.connected.store(true, Ordering::Relaxed);
    link.set_client_address(client_address.clone());
    shared.reset_log_throttle(peer);
    lock(&shared.strangers).forget(address);
    shared.emit_for(link, NetEvent::Connected { peer, client_address });
}

/// Logs how an attempt at `address` ended, and tells the application whether messages were lost.
fn report(shared: &NetworkState, link: &Link, address: &str, end: &AttemptEnd) {
    let peer = link.peer;
    let discarded = link.outbox.discard();
    link.counters.dropped_unreachable.add(discarded);

    let was_renewed = link.is_renewing.swap(false, Ordering::AcqRel);
    match end {
        // The peer has another address by now, so a failure at the old one is not worth a line.
        _ if link.address() != address => {}
        AttemptEnd::Lost { .. } if was_renewed => {}
        AttemptEnd::NotReached(HandshakeError::Tls(why))
            if !shared.is_stopped() && shared.may_log(Some(peer), Problem::Tls) =>
        {
            log::warn!("cannot connect to {peer} at {address}: {why}; still trying");
        }
        AttemptEnd::NotReached(error) if shared.may_log(Some(peer), Problem::Dial) => {
            log::debug!("cannot connect to {peer} at {address}: {error}; still trying");
        }
        AttemptEnd::Refused(refusal) => report_refusal(shared, link, address, refusal),
        AttemptEnd::NotAdmitted(why)
            if shared.may_log(Some(peer), Problem::NotAdmitted(why.code)) =>
        {
            log::warn!("refused to connect to {peer} at {address}: {why}; still trying");
        }
        AttemptEnd::Lost { why, .. } if shared.may_log(Some(peer), Problem::Lost) => {
            log::warn!("lost the connection to {peer} at {address}: {why}; reconnecting");
        }
        _ => {}
    }

    if discarded > 0 || matches!(end, AttemptEnd::Lost { .. }) {
        shared.emit_for(link, NetEvent::Unreachable(peer));
    }

    // A closed port means a dead process, unless the peer still sends: then it runs behind a
    // firewall, or at another address.
    if let AttemptEnd::NotReached(HandshakeError::Io(error)) = end
        && let Some(callback) = shared.on_dead_peer.get()
        && error.kind() == io::ErrorKind::ConnectionRefused
        && !shared.inbound_connections.hears_from(peer)
    {
        callback(peer);
    }
}

fn report_refusal(shared: &NetworkState, link: &Link, address: &str, refusal: &Refusal) {
    let peer = link.peer;
    let is_due = shared.may_log(Some(peer), Problem::RefusedByPeer(refusal.code));

    // The application may have to stop because of this refusal, so it gets every one of them. The
    // log must not promise other attempts then: they cannot succeed.
    let may_stop = refusal.code == RefusalCode::Directory;
    if is_due {
        let outlook = if may_stop { "" } else { "; still trying" };
        log::warn!("{peer} at {address} rejected this node: {refusal}{outlook}");
    }

    if is_due || may_stop {
        let refusal = refusal.clone();
        shared.emit_for(link, NetEvent::PeerRefused { peer, refusal });
    }
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
enum CloseReason {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the peer closed it")]
    Closed,
    /// The peer is silent, and its host does not respond to a new connection.
    #[error("its host is unreachable")]
    HostUnreachable,
    #[error("no reply to a ping for {0:?}")]
    Silent(Duration),
    #[error("the peer sent an invalid reply to a ping: {0}")]
    Garbage(String),
    #[error("this node is shutting down")]
    Stopped,
}

/// The writing end of an open connection.
struct Writer<'a> {
    shared: &'a NetworkState,
    link: &'a Link,
    stream: &'a dyn Transport,
    /// Reads the replies to pings.
    frames: FrameReader,
    batch: Vec<Message>,
    buffer: Vec<u8>,
    /// `None` if the peer does not read compressed frames.
    compressor: Option<Compressor>,
    /// When the current keepalive interval ends.
    next_ping: Instant,
    pings: Pings,
    has_received_pong: bool,
    /// The bytes received on the peer's own connections, as of the last interval.
    received_bytes: u64,
}

impl<'a> Writer<'a> {
    fn new(
        shared: &'a NetworkState,
        link: &'a Link,
        stream: &'a dyn Transport,
        mut frames: FrameReader,
        pings: Pings,
        compressor: Option<Compressor>,
    ) -> Self {
        frames.set_max_body_bytes(MAX_PONG_BYTES);
        Self {
            shared,
            link,
            stream,
            frames,
            batch: Vec::new(),
            buffer: Vec::new(),
            compressor,
            next_ping: Instant::now(),
            pings,
            has_received_pong: false,
            received_bytes: 0,
        }
    }

    /// Writes until the connection breaks.
    fn run(&mut self) -> CloseReason {
        // A blocked write must return in time for the next look at the replies.
        let interval = self.shared.timing.keepalive_interval;
        if let Err(error) = self.stream.socket().set_write_timeout(Some(interval)) {
            return error.into();
        }

        loop {
            match self.link.outbox.take(self.next_ping, &mut self.buffer, &mut self.batch) {
                Woken::Stopped => return CloseReason::Stopped,
                Woken::ToWrite { lost_entries: true } => self.report_lost_entries(),
                Woken::ToWrite { .. } => {}
            }

            let messages = self.encode_batch();
            if let Err(why) = self.ping_if_due().and_then(|()| self.write_buffer()) {
                self.link.counters.dropped_unreachable.add(messages);
                return why;
            }
            self.link.counters.sent_messages.add(messages);
        }
    }

    fn report_lost_entries(&self) {
        let peer = self.link.peer;
        if self.shared.may_log(Some(peer), Problem::QueueFull) {
            log::warn!(
                "{peer} is reading too slowly: its queue is full, and messages to it are dropped"
            );
        }
        self.shared.emit_for(self.link, NetEvent::Unreachable(peer));
    }

    /// Encodes the batch into the buffer, as one frame; returns the number of messages.
    fn encode_batch(&mut self) -> usize {
        let messages = self.batch.len();
        if messages == 0 {
            return 0;
        }

        let start = self.buffer.len();
        let encoded = format::encode_messages(&mut self.buffer, &self.batch).and_then(|()| {
            match &mut self.compressor {
                Some(compressor) => Ok(compressor.compress(&mut self.buffer, start)?),
                None => Ok(()),
            }
        });
        self.batch.clear();

        let Err(error) = encoded else {
            return messages;
        };
        self.link.counters.dropped_unsendable.add(messages);
        log_unsendable(self.shared, self.link, &error);
        self.shared.emit_for(self.link, NetEvent::Unreachable(self.link.peer));
        0
    }

    fn ping_if_due(&mut self) -> Result<(), CloseReason> {
        let now = Instant::now();
        if now < self.next_ping {
            return Ok(());
        }

        let timing = &self.shared.timing;
        let distance = &self.link.distance;
        self.poll_pongs()?;
        match self.pings.next(distance, timing) {
            Due::Nothing => {}
            Due::Ping => format::encode_ping(&mut self.buffer)?,
            // With a second ping in flight, a reply would not show which ping it belongs to.
            Due::Keepalive => format::encode_messages(&mut self.buffer, &[])?,
            Due::CheckHost => self.check_host()?,
            Due::End => return Err(CloseReason::Silent(distance.silence_timeout(timing))),
        }
        self.next_ping = now + timing.keepalive_interval;
        Ok(())
    }

    /// Closes the connection early during a partition. TCP doubles its pause after each lost
    /// packet, so this connection would stay silent for seconds after the partition has healed.
    fn check_host(&mut self) -> Result<(), CloseReason> {
        let address = self.stream.socket().peer_addr()?;
        let timeout = self.link.distance.host_timeout(&self.shared.timing);
        let is_unreachable = dial::is_unreachable(address, timeout, &self.link.host_check_shutdown);

        // A congested link may have dropped only the packet of the check.
        if is_unreachable && !self.poll_pongs()? {
            return Err(CloseReason::HostUnreachable);
        }
        Ok(())
    }

    /// Writes the whole buffer. This may take long, as long as the peer continues to reply.
    fn write_buffer(&mut self) -> Result<(), CloseReason> {
        if self.buffer.is_empty() {
            return Ok(());
        }

        let mut written = 0;
        loop {
            match self.stream.send(&self.buffer[written..]) {
                Ok(0) => return Err(CloseReason::Closed),
                Ok(count) => written += count,
                Err(error) if handshake::is_interruption(&error) => {}
                Err(error) => return Err(error.into()),
            }
            if written == self.buffer.len() {
                break;
            }
            self.ping_if_due()?;
        }

        self.link.counters.sent_bytes.add(self.buffer.len());
        self.link.counters.sent_writes.add(1);
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_KEPT_BYTES);
        Ok(())
    }

    /// Reads the reply to the ping in flight, if it has arrived. Returns true if anything has
    /// come from the peer since the last call, on any connection.
    fn poll_pongs(&mut self) -> Result<bool, CloseReason> {
        self.stream.socket().set_nonblocking(true)?;
        let has_pong = self.read_pongs();
        self.stream.socket().set_nonblocking(false)?;
        let has_pong = has_pong?;

        if has_pong {
            self.has_received_pong = true;
            if let Some(intervals) = self.pings.note_pong(&self.link.distance) {
                let interval = self.shared.timing.keepalive_interval;
                self.shared.note_round_trip(self.link.peer, interval.saturating_mul(intervals));
            }
        }

        let received_bytes = self.link.counters.received_bytes.get();
        let has_received = received_bytes > self.received_bytes;
        self.received_bytes = received_bytes;
        if has_received {
            self.pings.note_traffic();
        }
        Ok(has_pong || has_received)
    }

    /// Reads from the non-blocking socket, and returns whether it had a pong.
    fn read_pongs(&mut self) -> Result<bool, CloseReason> {
        let mut has_pong = false;
        for _ in 0..MAX_READS {
            while let Some(body) = self.frames.next_frame()? {
                match format::decode(body)? {
                    Packet::Pong => has_pong = true,
                    Packet::Ping | Packet::Messages(_) => {
                        return Err(CloseReason::Garbage("an unexpected frame type".into()));
                    }
                }
            }

            match self.frames.fill(&mut self.stream) {
                Ok(0) => return Err(CloseReason::Closed),
                Ok(_) => {}
                Err(error) if handshake::is_interruption(&error) => break,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(has_pong)
    }
}

/// Logs that a message can never be sent. The cause is a fault or a limit of this node, not the
/// network.
pub(crate) fn log_unsendable(shared: &NetworkState, link: &Link, why: &dyn fmt::Display) {
    if shared.may_log(Some(link.peer), Problem::Unsendable) {
        log::error!("dropped a message to {} that cannot be sent: {why}", link.peer);
    }
}

impl From<FrameError> for CloseReason {
    fn from(error: FrameError) -> Self {
        Self::Garbage(error.to_string())
    }
}

impl From<FormatError> for CloseReason {
    fn from(error: FormatError) -> Self {
        Self::Garbage(error.to_string())
    }
}

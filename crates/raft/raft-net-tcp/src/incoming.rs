//! The reader threads. One thread accepts connections. Each connection has a thread of its own,
//! which performs the handshake, then reads messages and replies to pings, or receives a snapshot.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use raft_core::{Message, NodeId};
use wire::frame::{FrameError, FrameReader};
use wire::transport::Transport;

use crate::compression::{self, CompressionError};
use crate::directory::Claim;
use crate::event::{NetEvent, Refusal, RefusalCode};
use crate::format::{self, FormatError, Packet};
use crate::handshake::{self, HandshakeError, Hello, Identity, Protocol, Purpose, reachable};
use crate::inbound_connections::{ConnectionId, MAX_UNIDENTIFIED};
use crate::link::{Link, PeerProcess};
use crate::network_state::NetworkState;
use crate::panics::PanicGuard;
use crate::peer_names::Direction;
use crate::problem::Problem;
use crate::read_progress::{ReadProgress, Received};
use crate::security::{MAX_TLS_TIMEOUT, Secured};
use crate::sync::lock;
use crate::{inquiry, peer_hosts, requests, snapshot};

/// The pause after the system failed to accept a connection, because it lacks files or threads.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Accepts connections until the network stops, then waits for their threads to end.
pub(crate) fn run(shared: &Arc<NetworkState>, listener: &TcpListener) {
    let mut readers: Vec<JoinHandle<()>> = Vec::new();
    while !shared.is_stopped() {
        let accepted = listener.accept();
        readers.retain(|reader| !reader.is_finished());

        // The threads of shut connections need a moment to end. If too many of them still run, new
        // connections are closed immediately.
        let max_readers = 4 * MAX_UNIDENTIFIED + 4 * shared.links.all().len();
        let started = match accepted {
            Ok(_) if readers.len() >= max_readers => {
                report_surplus(shared);
                continue;
            }
            Ok((stream, remote)) => start_reader(shared, Arc::new(stream), remote),
            Err(error) => Err(error),
        };

        match started {
            Ok(reader) => readers.extend(reader),
            Err(error) if is_about_one_connection(&error) => {}
            Err(error) => {
                if shared.may_log(None, Problem::System) {
                    log::warn!(
                        "cannot accept a connection: {error}; raise the limits on open files and \
                         threads"
                    );
                }
                if !shared.is_stopped() {
                    thread::sleep(ACCEPT_PAUSE);
                }
            }
        }
    }

    for reader in readers {
        // A panic has been reported by the thread itself, and must not keep others from ending.
        let _ = reader.join();
    }
}

fn is_about_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset};
    handshake::is_interruption(error) || matches!(error.kind(), ConnectionAborted | ConnectionReset)
}

fn start_reader(
    shared: &Arc<NetworkState>,
    stream: Arc<TcpStream>,
    remote: SocketAddr,
) -> io::Result<Option<JoinHandle<()>>> {
    let Some(registered) = shared.inbound_connections.register(&stream) else {
        return Ok(None);
    };
    if registered.evicted_oldest {
        report_surplus(shared);
    }

    let connection_id = registered.id;
    let started = thread::Builder::new().name("raft-net-in".into()).spawn({
        let shared = Arc::clone(shared);
        move || {
            let _guard = PanicGuard { shared: &shared, is_fatal: false };
            run_reader(&shared, connection_id, stream, remote);
        }
    });
    if started.is_err() {
        shared.inbound_connections.remove(connection_id);
    }
    started.map(Some)
}

/// The thread of one connection: secures it, serves it, and unregisters it.
fn run_reader(
    shared: &Arc<NetworkState>,
    connection_id: ConnectionId,
    socket: Arc<TcpStream>,
    remote: SocketAddr,
) {
    match shared.security.accept(socket, MAX_TLS_TIMEOUT) {
        Ok(connection) => serve(shared, connection_id, &connection, remote),
        #[cfg(feature = "tls")]
        Err(HandshakeError::Diverted) => {}
        // Two clusters with their own CAs can learn nothing but each other's IP addresses.
        #[cfg(feature = "tls")]
        Err(HandshakeError::Untrusted(why)) => {
            lock(&shared.strangers).note_foreign(NodeId::new(0), &remote.ip().to_string());
            report_stranger(shared, remote, &HandshakeError::Tls(why));
        }
        Err(error) => report_stranger(shared, remote, &error),
    }

    shared.inbound_connections.remove(connection_id);
}

/// Counts and logs a connection that is closed because there are too many.
fn report_surplus(shared: &NetworkState) {
    shared.connections_refused.add(1);
    if shared.may_log(None, Problem::TooManyConnections) {
        log::warn!(
            "more than {MAX_UNIDENTIFIED} handshakes are in progress: closing the oldest \
             connection"
        );
    }
}

/// Serves one connection from its first byte to its last.
fn serve(
    shared: &Arc<NetworkState>,
    connection_id: ConnectionId,
    connection: &Secured,
    remote: SocketAddr,
) {
    let stream = &*connection.stream;
    let mut frames = FrameReader::new(handshake::MAX_BODY_BYTES);
    let (protocol, hello) = match read_hello(shared, stream, &mut frames) {
        Ok((protocol, Ok(hello))) => (protocol, hello),
        Ok((protocol, Err(refusal))) => {
            return refuse(shared, None, protocol, stream, remote, &refusal);
        }
        Err(error) => return report_stranger(shared, remote, &error),
    };

    let accepted = match protocol.purpose {
        Purpose::Inquiry => return serve_inquiry(shared, connection, remote, &hello),
        Purpose::Requests | Purpose::Join => {
            return accept_requests(shared, protocol, connection, remote, &hello);
        }
        Purpose::Messages | Purpose::Snapshot => {
            accept_caller(shared, connection_id, protocol, connection, remote, &hello)
        }
    };
    drop(hello);
    let Some(link) = accepted else { return };

    if protocol.purpose == Purpose::Snapshot {
        return snapshot::receive(shared, &link, stream, &mut frames);
    }

    // The peer runs, so the writer thread need not wait for its next attempt to connect.
    link.outbox.retry_now();
    let reason = read_messages(shared, &link, stream, &mut frames);
    report(shared, link.peer, remote, &reason);
}

fn serve_inquiry(shared: &NetworkState, connection: &Secured, remote: SocketAddr, hello: &Hello) {
    let caller = hello.caller(Purpose::Inquiry, remote.ip());
    // A restored cluster expects a member at this address, so clients may reach two clusters.
    if let Some(caller) = &caller
        && hello.cluster_id != shared.me.cluster_id
    {
        lock(&shared.strangers).note_foreign(NodeId::new(hello.from), &caller.address);
    }
    shared.note_caller(caller);

    if let Err(error) = inquiry::respond(shared, connection, hello) {
        log::debug!("could not respond to the inquiry of {remote}: {error}");
    }
}

/// Counts and logs a connection that failed before its caller was known.
fn report_stranger(shared: &NetworkState, remote: SocketAddr, error: &HandshakeError) {
    shared.connections_refused.add(1);
    // Peers and load balancers connect only to check that this host is reachable.
    if matches!(error, HandshakeError::Closed) {
        return log::debug!("closed a connection from {remote}: {error}");
    }

    // A port scan must not hide a certificate that needs attention.
    let is_tls = matches!(error, HandshakeError::Tls(_));
    if shared.may_log(None, if is_tls { Problem::Tls } else { Problem::Stranger }) {
        log::warn!("closed a connection from {remote}: {error}");
    }
}

fn read_hello(
    shared: &NetworkState,
    stream: &dyn Transport,
    frames: &mut FrameReader,
) -> Result<(Protocol, Result<Hello, Refusal>), HandshakeError> {
    let timeout = shared.timing.handshake_timeout;
    stream.socket().set_nodelay(true)?;
    stream.socket().set_write_timeout(Some(timeout))?;
    let body = handshake::read_frame(stream, frames, timeout)?;
    handshake::read_hello(&body)
}

/// Passes a connection for requests to the application, if its caller is a member or wants to join.
fn accept_requests(
    shared: &NetworkState,
    protocol: Protocol,
    connection: &Secured,
    remote: SocketAddr,
    hello: &Hello,
) {
    let member = (protocol.purpose == Purpose::Requests).then_some(NodeId::new(hello.from));
    let claimed = member.and_then(|id| shared.links.get(id));

    let checked = requests::check(shared, hello, member).and_then(|()| {
        let Some(peer) = member else { return Ok(()) };
        shared.me.check_caller(hello)?;
        peer_hosts::check(shared, connection, hello, remote.ip())?;
        if let Some(link) = &claimed {
            let name = connection.name.as_deref();
            shared.check_rejoin(link, hello.claim, Direction::Incoming, name)?;
        }
        shared
            .known_peers
            .admit(shared.me.node_id, peer, claimed.as_deref(), hello.credentials())
            .map(drop)
    });
    if let Err(refusal) = checked {
        let claimed = claimed.map(|link| link.peer);
        return refuse(shared, claimed, protocol, &*connection.stream, remote, &refusal);
    }

    let details = member.and_then(|peer| shared.details(peer));
    let is_stranger = member.is_none() && connection.may_be_client();
    let claim = if is_stranger { Claim::default() } else { shared.me.claim };
    let me = Identity { claim, ..shared.me.clone() };
    let acceptance = me.acceptance(protocol, shared.known_peers.profile(), details);
    if let Err(error) = requests::hand_over(shared, member, connection, &acceptance) {
        log::debug!("could not accept a request connection from {remote}: {error}");
    }
}

/// Accepts the caller if it is a peer or a guest, and still the node that it was.
fn accept_caller(
    shared: &Arc<NetworkState>,
    connection_id: ConnectionId,
    protocol: Protocol,
    connection: &Secured,
    remote: SocketAddr,
    hello: &Hello,
) -> Option<Arc<Link>> {
    let mut stream = &*connection.stream;
    let name = connection.name.as_deref();
    let peer = NodeId::new(hello.from);
    let checked = shared
        .me
        .check_caller(hello)
        .and_then(|()| peer_hosts::check(shared, connection, hello, remote.ip()));
    if let (Some(discoverer), Ok(())) = (&shared.discoverer, &checked) {
        discoverer.consider_caller(shared, hello, remote.ip());
    }

    let claimed = shared.links.get(peer);
    let admitted = checked.and_then(|()| {
        if let Some(link) = &claimed {
            check_not_duplicate(link, hello)?;
            shared.check_rejoin(link, hello.claim, Direction::Incoming, name)?;
        }
        shared.known_peers.admit(shared.me.node_id, peer, claimed.as_deref(), hello.credentials())
    });
    let admission = match admitted {
        Ok(admission) => admission,
        Err(refusal) => {
            let caller = hello.caller(protocol.purpose, remote.ip());
            if let Some(caller) = &caller
                && refusal.code == RefusalCode::Cluster
            {
                lock(&shared.strangers).note_foreign(peer, &caller.address);
            }
            shared.note_caller(caller);
            let claimed = claimed.as_ref().map(|link| link.peer);
            refuse(shared, claimed, protocol, stream, remote, &refusal);
            return None;
        }
    };

    // `identify` shuts the peer's older connection while the admission is held, so that no
    // connection of an earlier data directory survives, and none of a removed peer. Only then does
    // the peer get its reply, and write on this connection.
    let is_identified = shared.inbound_connections.identify(connection_id, peer, protocol.purpose);
    drop(admission);
    if !is_identified {
        return None;
    }

    shared.introduce(peer);
    let link = claimed?;
    lock(&link.names).note(Direction::Incoming, name);
    report_duplicate(shared, peer, hello.profile.run, remote, &hello.client_address);
    link.reconnect_if_restarted(hello.profile.run);
    link.set_client_address(handshake::non_empty(reachable(&hello.client_address, remote.ip())));
    link.note_discovery(hello.details.as_ref());
    if let (Some(details), Some(_)) = (&hello.details, &shared.discoverer) {
        link.suggest(&reachable(&details.address, remote.ip()));
    }

    let profile = shared.known_peers.profile();
    let details = shared.details(peer);
    let acceptance = shared.me.acceptance(protocol, profile, details);
    if let Err(error) = stream.write_all(&acceptance) {
        log::debug!("could not reply to the handshake of {peer} from {remote}: {error}");
        return None;
    }
    log::debug!("{peer} connected from {remote}, for {:?}", protocol.purpose);
    Some(link)
}

/// Keeps a copy of a peer from taking its place, for as long as the peer itself is connected.
fn check_not_duplicate(link: &Link, hello: &Hello) -> Result<(), Refusal> {
    let Some(details) = &hello.details else { return Ok(()) };
    let run = hello.profile.run;

    match &*lock(&link.process) {
        // A restart changes the run, but not the address.
        Some(PeerProcess { run: known, address: Some(at) })
            if link.is_connected() && *known != run && *at != details.address =>
        {
            let sentence = format!(
                "two processes are running as {}, and the one at {at} is connected: stop the one \
                 with a copy of the other's data directory",
                link.peer
            );
            Err(Refusal { code: RefusalCode::Undecided, sentence })
        }
        _ => Ok(()),
    }
}

/// Logs an error if another process than this caller runs as the same peer.
fn report_duplicate(
    shared: &NetworkState,
    peer: NodeId,
    run: u64,
    remote: SocketAddr,
    client_address: &str,
) {
    let origin = match client_address {
        "" => remote.to_string(),
        _ => format!("{remote} (clients: {client_address})"),
    };

    let mut duplicates = lock(&shared.duplicates);
    if let Some((one, other)) = duplicates.connected(peer, run, origin)
        && shared.may_log(Some(peer), Problem::Duplicate)
    {
        log::error!(
            "two processes are running as {peer}, at {one} and at {other}: one uses a copy of the \
             other's data directory, so acknowledged writes can be lost; stop the one with the \
             copy"
        );
    }
}

/// Sends a refusal, and logs it. `claimed` is the peer that the caller claims to be, if any.
fn refuse(
    shared: &NetworkState,
    claimed: Option<NodeId>,
    protocol: Protocol,
    mut stream: &dyn Transport,
    remote: SocketAddr,
    refusal: &Refusal,
) {
    shared.connections_refused.add(1);
    if shared.may_log(claimed, Problem::Refused(refusal.code)) {
        log::warn!("refused a connection from {remote}: {refusal}");
    }
    if let Err(error) = stream.write_all(&handshake::refusal_frame(protocol, refusal)) {
        log::debug!("could not tell {remote} why it was refused: {error}");
    }
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
enum CloseReason {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The peer closed the connection, or a newer one of the same peer replaced it.
    #[error("it was closed")]
    Closed,
    #[error("nothing was received for {0:?}")]
    Silent(Duration),
    #[error("the peer sent an invalid message: {0}")]
    Garbage(String),
}

/// Delivers messages until the connection breaks.
fn read_messages(
    shared: &NetworkState,
    link: &Link,
    mut stream: &dyn Transport,
    frames: &mut FrameReader,
) -> CloseReason {
    // Silence is counted in read timeouts, so that a pause of this process adds only one of them.
    let interval = 2 * shared.timing.keepalive_interval;
    let socket = stream.socket();
    let set_up = socket
        .set_read_timeout(Some(interval))
        .and_then(|()| socket.set_write_timeout(Some(shared.timing.silence_timeout)));
    if let Err(error) = set_up {
        return CloseReason::Io(error);
    }

    let mut silence = Duration::ZERO;
    frames.set_max_body_bytes(shared.limits.max_frame_bytes);
    let mut pong = Vec::new();
    if let Err(error) = format::encode_pong(&mut pong) {
        return error.into();
    }

    let mut progress = ReadProgress::new(Instant::now(), shared.timing.keepalive_interval);
    loop {
        // The writer thread may have measured a longer round trip meanwhile.
        let timeout = link.distance.silence_timeout(&shared.timing);
        if silence >= timeout {
            return CloseReason::Silent(silence);
        }

        // Deliver before reading: the first messages may have arrived together with the hello.
        let received = match deliver_all(shared, link, frames) {
            Ok(received) => Received { silence, ..received },
            Err(reason) => return reason,
        };

        // Pongs follow the configured timeout: the peer does not know of this node's back-off.
        let configured = shared.timing.silence_timeout;
        let now = Instant::now();
        if progress.is_pong_due(now, received, configured)
            && let Err(error) = stream.write_all(&pong)
        {
            return error.into();
        }
        if progress.is_report_due(now, received, configured)
            && let Some(callback) = shared.on_arriving.get()
        {
            callback(link.peer);
        }

        match frames.fill(&mut Stepwise(stream)) {
            Ok(0) => return CloseReason::Closed,
            Ok(count) => {
                link.counters.received_bytes.add(count);
                silence = Duration::ZERO;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if handshake::is_interruption(&error) => silence += interval,
            Err(error) => return CloseReason::Io(error),
        }
    }
}

/// A reader that also returns in the middle of a TLS record. On a slow link, one record takes
/// longer than an election timeout, and its progress must be reported meanwhile.
struct Stepwise<'a>(&'a dyn Transport);

impl Read for Stepwise<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.receive_step(buffer)
    }
}

/// Delivers every complete message.
fn deliver_all(
    shared: &NetworkState,
    link: &Link,
    frames: &mut FrameReader,
) -> Result<Received, CloseReason> {
    let mut received = Received::default();
    while let Some(body) = frames.next_frame()? {
        let body = compression::decompress(body, shared.limits.max_frame_bytes)?;
        match format::decode(&body)? {
            Packet::Messages(messages) => {
                received.message |= !messages.is_empty();
                for message in messages {
                    deliver(shared, link, message);
                }
            }
            Packet::Ping => received.ping = true,
            Packet::Pong => {
                return Err(CloseReason::Garbage("an unsolicited reply".into()));
            }
        }
    }

    received.partial_frame = frames.has_partial();
    Ok(received)
}

fn deliver(shared: &NetworkState, link: &Link, message: Message) {
    let from = message.from;
    let to = message.to;
    if from == link.peer && to == shared.me.node_id {
        link.counters.received_messages.add(1);
        shared.emit_for(link, NetEvent::Message(message));
        return;
    }

    link.counters.dropped_spoofed.add(1);
    if shared.may_log(Some(link.peer), Problem::Spoofed) {
        log::warn!(
            "dropped a message from {from} to {to} that {} sent: a peer may send only its own \
             messages to this node",
            link.peer
        );
    }
}

fn report(shared: &NetworkState, peer: NodeId, remote: SocketAddr, reason: &CloseReason) {
    match reason {
        CloseReason::Garbage(_) if shared.may_log(Some(peer), Problem::Garbage) => {
            log::warn!("closed the connection from {peer} at {remote}: {reason}");
        }
        CloseReason::Silent(_) if shared.may_log(Some(peer), Problem::Lost) => {
            log::warn!("closed the connection from {peer} at {remote}: {reason}");
        }
        _ => log::debug!("the connection from {peer} at {remote} was closed: {reason}"),
    }
}

impl From<FrameError> for CloseReason {
    fn from(error: FrameError) -> Self {
        Self::Garbage(error.to_string())
    }
}

impl From<CompressionError> for CloseReason {
    fn from(error: CompressionError) -> Self {
        Self::Garbage(error.to_string())
    }
}

impl From<FormatError> for CloseReason {
    fn from(error: FormatError) -> Self {
        Self::Garbage(error.to_string())
    }
}

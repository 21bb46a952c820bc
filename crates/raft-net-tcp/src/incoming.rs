//! The reader threads. One thread accepts connections. Each connection has a thread of its own,
//! which performs the handshake, then reads messages and answers pings, or receives a snapshot.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use raft_core::{Message, NodeId};
use wire::frame::{FrameError, FrameReader};
use wire::transport::Transport;

use crate::compression::{self, CompressionError};
use crate::event::{NetEvent, Refusal, RefusalCode};
use crate::format::{self, FormatError, Packet};
use crate::handshake::{self, HandshakeError, Hello, Protocol, Purpose, reachable};
use crate::inbound_connections::{ConnectionId, MAX_UNIDENTIFIED};
use crate::introduction::Profile;
use crate::link::{Link, Shared, lock};
use crate::problem::Problem;
use crate::read_progress::{ReadProgress, Received};
use crate::security::MAX_TLS_TIMEOUT;
use crate::{requests, roster, snapshot};

/// The pause after the system failed to accept a connection, because it lacks files or threads.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Accepts connections until the network stops, then waits for their threads to end.
pub(crate) fn run(shared: &Arc<Shared>, listener: &TcpListener) {
    let mut readers: Vec<JoinHandle<()>> = Vec::new();
    while !shared.is_stopped() {
        let accepted = listener.accept();
        readers.retain(|reader| !reader.is_finished());
        // The threads of shut connections need a moment to end. If too many of them still run, new
        // connections are closed at once.
        let max_readers = 4 * MAX_UNIDENTIFIED + 4 * shared.links.all().len();
        let started = match accepted {
            Ok(_) if readers.len() >= max_readers => {
                refuse_surplus(shared);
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
    shared: &Arc<Shared>,
    stream: Arc<TcpStream>,
    remote: SocketAddr,
) -> io::Result<Option<JoinHandle<()>>> {
    let Some(registered) = shared.inbound_connections.register(&stream) else {
        return Ok(None);
    };
    if registered.evicted_oldest {
        refuse_surplus(shared);
    }
    let connection_id = registered.id;
    let theirs = Arc::clone(shared);
    let started = thread::Builder::new().name("raft-net-in".into()).spawn(move || {
        match theirs.security.accept(stream, MAX_TLS_TIMEOUT) {
            Ok(stream) => serve(&theirs, connection_id, &stream, remote),
            #[cfg(feature = "tls")]
            Err(HandshakeError::Diverted) => {}
            // Two clusters with their own authorities can learn nothing else about each other.
            #[cfg(feature = "tls")]
            Err(HandshakeError::Untrusted(why)) => {
                lock(&theirs.strangers).note_foreign(NodeId::new(0), &remote.ip().to_string());
                report_stranger(&theirs, remote, &HandshakeError::Tls(why));
            }
            Err(error) => report_stranger(&theirs, remote, &error),
        }
        theirs.inbound_connections.remove(connection_id);
    });
    if started.is_err() {
        shared.inbound_connections.remove(connection_id);
    }
    started.map(Some)
}

fn refuse_surplus(shared: &Shared) {
    shared.connections_refused.add(1);
    if shared.may_log(None, Problem::Crowd) {
        log::warn!(
            "more than {MAX_UNIDENTIFIED} handshakes are in progress: closing the oldest \
             connection"
        );
    }
}

/// Serves one connection from its first byte to its last.
fn serve(
    shared: &Arc<Shared>,
    connection_id: ConnectionId,
    connection: &Arc<dyn Transport>,
    remote: SocketAddr,
) {
    let stream = &**connection;
    let mut frames = FrameReader::new(handshake::MAX_BODY_BYTES);
    let caller = match read_hello(shared, stream, &mut frames) {
        Ok((Protocol { purpose: Purpose::Inquiry, .. }, Ok(hello))) => {
            let caller = hello.caller(Purpose::Inquiry, remote.ip());
            // A restored cluster expects a member here, so clients may have two clusters.
            if let Some(caller) =
                caller.as_ref().filter(|_| hello.cluster_id != shared.me.cluster_id)
            {
                lock(&shared.strangers).note_foreign(NodeId::new(hello.from), &caller.address);
            }
            shared.note_caller(caller);
            if let Err(error) = roster::respond(shared, stream, &hello) {
                log::debug!("could not respond to the inquiry of {remote}: {error}");
            }
            None
        }
        Ok((protocol @ Protocol { purpose: Purpose::Requests | Purpose::Join, .. }, Ok(hello))) => {
            accept_requests(shared, protocol, connection, remote, &hello);
            None
        }
        Ok((protocol, Ok(hello))) => {
            let link = accept_caller(shared, connection_id, protocol, stream, remote, &hello);
            link.map(|link| (protocol.purpose, link))
        }
        Ok((protocol, Err(refusal))) => {
            refuse(shared, None, protocol, stream, remote, &refusal);
            None
        }
        Err(error) => {
            report_stranger(shared, remote, &error);
            None
        }
    };
    match caller {
        Some((Purpose::Messages, link)) => {
            // The peer runs, so the writer thread need not wait for its next attempt to connect.
            link.outbox.retry_now();
            let reason = read_messages(shared, &link, stream, &mut frames);
            report(shared, link.peer, remote, &reason);
        }
        Some((Purpose::Snapshot, link)) => snapshot::receive(shared, &link, stream, &mut frames),
        _ => {}
    }
}

fn report_stranger(shared: &Shared, remote: SocketAddr, error: &HandshakeError) {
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
    shared: &Shared,
    stream: &dyn Transport,
    frames: &mut FrameReader,
) -> Result<(Protocol, Result<Hello, Refusal>), HandshakeError> {
    let timeout = shared.timing.handshake_timeout;
    stream.socket().set_nodelay(true)?;
    stream.socket().set_write_timeout(Some(timeout))?;
    let body = handshake::read_frame(stream, frames, timeout)?;
    handshake::read_hello(&body)
}

/// Passes a connection for requests to the owner, if its caller is a member or wants to join.
fn accept_requests(
    shared: &Shared,
    protocol: Protocol,
    stream: &Arc<dyn Transport>,
    remote: SocketAddr,
    hello: &Hello,
) {
    let member = (protocol.purpose == Purpose::Requests).then_some(NodeId::new(hello.from));
    let claimed = member.and_then(|id| shared.links.get(id));
    let checked = requests::check(shared, hello, member).and_then(|()| {
        let Some(peer) = member else { return Ok(()) };
        shared.me.check_caller(hello)?;
        shared
            .known_peers
            .admit(shared.me.node_id, peer, claimed.as_deref(), hello.credentials())
            .map(drop)
    });
    if let Err(refusal) = checked {
        return refuse(
            shared,
            claimed.map(|link| link.peer),
            protocol,
            &**stream,
            remote,
            &refusal,
        );
    }
    let details = member.and_then(|peer| shared.details(peer));
    let acceptance = shared.me.acceptance(protocol, shared.known_peers.profile(), details);
    if let Err(error) = requests::hand_over(shared, member, stream, &acceptance) {
        log::debug!("could not accept a request connection from {remote}: {error}");
    }
}

/// Accepts the caller if it is a peer or a guest, and still the node that it was.
fn accept_caller(
    shared: &Arc<Shared>,
    connection_id: ConnectionId,
    protocol: Protocol,
    mut stream: &dyn Transport,
    remote: SocketAddr,
    hello: &Hello,
) -> Option<Arc<Link>> {
    let peer = NodeId::new(hello.from);
    let checked = shared.me.check_caller(hello);
    if let (Some(discoverer), Ok(())) = (&shared.discoverer, &checked) {
        discoverer.consider_caller(shared, hello, remote.ip());
    }
    let claimed = shared.links.get(peer);
    let admitted = checked
        .and_then(|()| claimed.as_ref().map_or(Ok(()), |link| check_place(link, hello)))
        .and_then(|()| {
            shared.known_peers.admit(
                shared.me.node_id,
                peer,
                claimed.as_deref(),
                hello.credentials(),
            )
        });
    let admission = match admitted {
        Ok(admission) => admission,
        Err(refusal) => {
            let caller = hello.caller(protocol.purpose, remote.ip());
            if let Some(caller) = caller.as_ref().filter(|_| refusal.code == RefusalCode::Cluster) {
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
    // the peer get its answer, and write on this connection.
    let is_in = shared.inbound_connections.identify(connection_id, peer, protocol.purpose);
    drop(admission);
    if !is_in {
        return None;
    }
    shared.introduce(peer);
    let link = claimed?;
    if let Some(Profile { run, .. }) = hello.profile {
        report_duplicate(shared, peer, run, remote, &hello.client_address);
        link.reconnect_if_restarted(run);
    }
    link.set_client_address(handshake::non_empty(reachable(&hello.client_address, remote.ip())));
    link.note_release(hello.details.as_ref());
    if let (Some(details), Some(_)) = (&hello.details, &shared.discoverer) {
        link.suggest(&reachable(&details.address, remote.ip()));
    }
    let (profile, details) = (shared.known_peers.profile(), shared.details(peer));
    let acceptance = shared.me.acceptance(protocol, profile, details);
    if let Err(error) = stream.write_all(&acceptance) {
        log::debug!("could not reply to the handshake of {peer} from {remote}: {error}");
        return None;
    }
    log::debug!("{peer} connected from {remote}, for {:?}", protocol.purpose);
    Some(link)
}

/// Keeps a copy of a peer from taking its place, for as long as the peer itself is connected.
fn check_place(link: &Link, hello: &Hello) -> Result<(), Refusal> {
    let Some((Profile { run, .. }, details)) = hello.profile.zip(hello.details.as_ref()) else {
        return Ok(());
    };
    match &*lock(&link.process) {
        // A restart changes the run, but not the address.
        Some((known, Some(at)))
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
    shared: &Shared,
    peer: NodeId,
    run: u64,
    remote: SocketAddr,
    client_address: &str,
) {
    let place = match client_address {
        "" => remote.to_string(),
        _ => format!("{remote} (clients: {client_address})"),
    };
    let mut duplicates = lock(&shared.duplicates);
    if let Some((one, other)) = duplicates.connected(peer, run, place)
        && shared.may_log(Some(peer), Problem::Duplicate)
    {
        log::error!(
            "two processes are running as {peer}, at {one} and at {other}: one uses a copy of the \
             other's data directory, so acknowledged writes can be lost; stop the one with the \
             copy"
        );
    }
}

fn refuse(
    shared: &Shared,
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
enum CloseReason {
    /// The system reported an error.
    Io(io::Error),
    /// The peer closed it, or a newer connection of the same peer replaced it.
    Closed,
    /// Nothing arrived for this long.
    Silent(Duration),
    /// The peer sent something else than a message.
    Garbage(String),
}

/// Delivers messages until the connection breaks.
fn read_messages(
    shared: &Shared,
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

        // Without this node's back-off, of which the peer does not know.
        let configured = shared.timing.silence_timeout;
        let now = Instant::now();
        if progress.is_pong_due(now, received, configured)
            && let Err(error) = stream.write_all(&pong)
        {
            return error.into();
        }
        if progress.is_report_due(now, received, configured)
            && let Some(tell) = shared.on_arriving.get()
        {
            tell(link.peer);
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
    shared: &Shared,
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

fn deliver(shared: &Shared, link: &Link, message: Message) {
    let (from, to) = (message.from, message.to);
    if from == link.peer && to == shared.me.node_id {
        link.counters.received_messages.add(1);
        shared.emit_of(link, NetEvent::Message(message));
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

fn report(shared: &Shared, peer: NodeId, remote: SocketAddr, reason: &CloseReason) {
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

impl From<io::Error> for CloseReason {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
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

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => error.fmt(f),
            Self::Closed => write!(f, "it was closed"),
            Self::Silent(wait) => write!(f, "nothing was received for {wait:?}"),
            Self::Garbage(what) => write!(f, "the peer sent an invalid message: {what}"),
        }
    }
}

//! [`Roster`]: what a node knows of its cluster. Any node may [`inquire`], also one without a data
//! directory, and an inquiry changes nothing.

use std::fmt;
use std::io::{self, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use raft_core::{NodeId, Position};
use serde::{Deserialize, Serialize};
use wire::frame::FrameReader;
use wire::transport::Transport;

use crate::dial;
use crate::discovery::reachable;
use crate::handshake::{self, HandshakeError, Protocol, Purpose, WirePosition};
use crate::link::{Link, Shared, SocketShutdown, lock};
use crate::security::Security;

/// The largest encoded roster: enough for hundreds of peers.
const MAX_ROSTER_BYTES: usize = 256 << 10;

/// The pause between two checks for a caller.
const ACCEPT_PAUSE: Duration = Duration::from_millis(5);

/// A node's view of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Roster {
    /// The node.
    pub node_id: NodeId,
    /// The address at which it was queried.
    pub address: String,
    /// Its cluster.
    pub cluster_id: u64,
    /// Its timeline, if it knows one.
    pub timeline: Option<u64>,
    /// Its last applied entry. Of two rosters, the one with the later entry is more recent.
    pub applied: Position,
    /// The other members, and the nodes that are about to join.
    pub peers: Vec<RosterPeer>,
}

/// A peer in a [`Roster`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RosterPeer {
    /// Its id.
    pub id: NodeId,
    /// Its candidate addresses. If it is connected, the first is the one in use.
    pub addresses: Vec<String>,
    /// Whether its data directory is on record, so that it may have voted or acknowledged entries.
    pub was_met: bool,
    /// Whether the node is connected to it.
    pub is_connected: bool,
}

impl Roster {
    /// Returns the peer with this id.
    pub fn peer(&self, id: NodeId) -> Option<&RosterPeer> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    /// Returns whether the node and the peers that it is connected to are a majority.
    pub fn reaches_majority(&self) -> bool {
        2 * (1 + self.peers.iter().filter(|peer| peer.is_connected).count()) > 1 + self.peers.len()
    }
}

/// The order of the fields is the format. Later releases may append fields.
#[derive(Serialize, Deserialize)]
struct WireRoster {
    node_id: u64,
    cluster_id: u64,
    timeline: Option<u64>,
    applied: WirePosition,
    /// Id, addresses, whether it was met, whether it is connected.
    peers: Vec<(u64, Vec<String>, bool, bool)>,
}

/// Why a node did not respond to an inquiry or accept a connection for requests.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RequestsError {
    /// It runs an older release, which has only connections for Raft messages and snapshots.
    Unsupported,
    /// One side has rejected the other's certificate, or its lack of TLS, for this reason.
    Tls(String),
    /// It was unreachable or rejected this node, for this reason.
    Failed(String),
}

impl fmt::Display for RequestsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unsupported => f.write_str("it runs an earlier release"),
            Self::Tls(why) | Self::Failed(why) => f.write_str(why),
        }
    }
}

impl std::error::Error for RequestsError {}

/// Asks the node at `address` (`host:port`) for its roster. Each step may take `timeout`.
///
/// # Errors
///
/// If no node responds there, or it runs an older release.
pub fn inquire(
    address: &str,
    security: &Security,
    timeout: Duration,
) -> Result<Roster, RequestsError> {
    ask(address, security, timeout, &SocketShutdown::default())
        .map_err(|why| explain(address, security, timeout, &why))
}

/// Turns the failure of a connection of a newer kind into an error.
pub(crate) fn explain(
    address: &str,
    security: &Security,
    timeout: Duration,
    why: &HandshakeError,
) -> RequestsError {
    // An earlier release closes a connection of an unknown kind, but so does a proxy without a node
    // behind it. Only a node rejects an unknown version in so many words.
    let is_node = || {
        let probe = Protocol { purpose: Purpose::Messages, version: u32::MAX };
        let hello = handshake::anonymous_hello(probe, 0);
        let reply = exchange(address, security, &hello, timeout, &SocketShutdown::default());
        reply.is_ok_and(|(_, body)| handshake::read_answer(probe, &body).is_ok())
    };
    match why {
        HandshakeError::Closed if is_node() => RequestsError::Unsupported,
        HandshakeError::Tls(why) => RequestsError::Tls(why.clone()),
        _ => RequestsError::Failed(why.to_string()),
    }
}

pub(crate) fn ask(
    address: &str,
    security: &Security,
    timeout: Duration,
    socket_shutdown: &SocketShutdown,
) -> Result<Roster, HandshakeError> {
    let hello = handshake::anonymous_hello(Protocol::newest(Purpose::Inquiry), 0);
    let (_, body) = exchange(address, security, &hello, timeout, socket_shutdown)?;
    let WireRoster { node_id, cluster_id, timeline, applied, peers } =
        handshake::read_message(Purpose::Inquiry, &body)?;
    let peer = |(id, mut addresses, was_met, is_connected): (u64, Vec<String>, _, _)| {
        addresses.retain(|address| handshake::is_address(address));
        RosterPeer { id: NodeId::new(id), addresses, was_met, is_connected }
    };
    Ok(Roster {
        node_id: NodeId::new(node_id),
        address: address.to_owned(),
        cluster_id,
        timeline,
        applied: applied.into(),
        peers: peers.into_iter().map(peer).collect(),
    })
}

/// Sends `hello` to the first address of a host that responds. Returns the connection and the body
/// of the response.
pub(crate) fn exchange(
    address: &str,
    security: &Security,
    hello: &[u8],
    timeout: Duration,
    socket_shutdown: &SocketShutdown,
) -> Result<(Arc<dyn Transport>, Vec<u8>), HandshakeError> {
    let mut outcome = Err(HandshakeError::Closed);
    for resolved in dial::look_up_within(address, timeout, socket_shutdown)? {
        outcome = dial::connect(resolved, timeout, socket_shutdown).map_err(Into::into).and_then(
            |socket| {
                let stream = security.connect(socket, address, timeout)?;
                (&*stream).write_all(hello)?;
                let mut frames = FrameReader::new(MAX_ROSTER_BYTES);
                let body = handshake::read_frame(&*stream, &mut frames, timeout)?;
                Ok((stream, body))
            },
        );
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

/// Responds to an inquiry.
pub(crate) fn respond(shared: &Shared, mut stream: &dyn Transport) -> io::Result<()> {
    // Without discovery, a network does not know how recent its peers are.
    let Some(discoverer) = &shared.discoverer else { return Ok(()) };
    let applied = lock(&discoverer.state).applied;
    let peer = |link: &Link| {
        let was_met = shared.known_peers.directory_of(link.peer).is_some();
        (link.peer.get(), link.addresses(), was_met, link.is_connected())
    };
    let links = shared.links.all();
    let roster = WireRoster {
        node_id: shared.me.node_id.get(),
        cluster_id: shared.me.cluster_id,
        timeline: shared.known_peers.profile().timeline,
        applied: applied.into(),
        peers: links.iter().filter(|link| !link.is_guest()).map(|link| peer(link)).collect(),
    };
    stream.write_all(&handshake::encode(Protocol::newest(Purpose::Inquiry), &roster))
}

/// Listens for up to `timeout` for a node that connects to this one as its peer `own`, or as any
/// peer if that is `None`. Returns that node's address, which is empty if its release does not send
/// one. No connection is accepted.
///
/// This is how a node that starts alone with an empty data directory learns that it is already a
/// member of a cluster, and must not bootstrap another.
///
/// # Errors
///
/// If the listener fails.
pub fn await_caller(
    listener: &TcpListener,
    own: impl Into<Option<NodeId>>,
    security: &Security,
    timeout: Duration,
) -> io::Result<Option<String>> {
    let (own, end) = (own.into(), Instant::now() + timeout);
    listener.set_nonblocking(true)?;
    let mut caller = None;
    while caller.is_none()
        && let Some(left) = end.checked_duration_since(Instant::now())
    {
        let Ok((stream, remote)) = listener.accept() else {
            thread::sleep(ACCEPT_PAUSE);
            continue;
        };
        stream.set_nonblocking(false)?;
        let mut frames = FrameReader::new(handshake::MAX_BODY_BYTES);
        // A caller that says nothing must leave time for the others.
        let patience = left.min(timeout / 4);
        let stream = security.accept(Arc::new(stream), patience);
        let body = stream.and_then(|stream| handshake::read_frame(&*stream, &mut frames, patience));
        if let Ok((protocol, Ok(hello))) = body.and_then(|body| handshake::read_hello(&body))
            && protocol.purpose == Purpose::Messages
            && own.is_none_or(|own| hello.to == own.get())
        {
            caller = match hello.details {
                // A node with an empty log is new itself, and waits to be added.
                Some(details) if Position::from(details.last) == Position::ORIGIN => None,
                Some(details) => Some(reachable(&details.address, remote.ip())),
                None => Some(String::new()),
            };
        }
    }
    listener.set_nonblocking(false)?;
    Ok(caller)
}

//! Inquiries: a node asks another for its [`Roster`], the members and addresses that it knows. Any
//! node may ask, even one without a data directory. An inquiry changes nothing.
//!
//! A response has a [`WireRoster`], a [`WireState`] and perhaps a [`WireSupplement`].

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use raft_core::{NodeId, Position};
use raft_lifecycle::{
    DirectoryId, Lineage, Recoveries, RecoveryPoint, Response, Roster, RosterPeer,
};
use serde::{Deserialize, Serialize};
use wire::codec;
use wire::frame::FrameReader;
use wire::transport::Transport;

use crate::dial;
use crate::handshake::{self, HandshakeError, Hello, Protocol, Purpose, WirePosition};
use crate::network_state::NetworkState;
use crate::peer_hosts;
use crate::security::{Secured, Security};
use crate::sync::SocketShutdown;

/// The largest encoded roster: enough for hundreds of peers.
const MAX_ROSTER_BYTES: usize = 256 << 10;

/// The first part of a response. The order of the fields is the format.
#[derive(Serialize, Deserialize)]
struct WireRoster {
    node_id: u64,
    cluster_id: u64,
    timeline: Option<u64>,
    applied: WirePosition,
    /// Id, addresses, whether it was met, whether it is connected.
    peers: Vec<(u64, Vec<String>, bool, bool)>,
}

impl WireRoster {
    /// Converts the response of the node at `address`. Invalid addresses of peers are dropped.
    fn into_roster(self, address: &str) -> Roster {
        let mut roster = Roster::new(NodeId::new(self.node_id), address, self.cluster_id);
        roster.timeline = self.timeline;
        roster.applied = self.applied.into();

        for (id, mut addresses, was_met, is_connected) in self.peers {
            addresses.retain(|address| handshake::is_address(address));
            let mut peer = RosterPeer::new(NodeId::new(id), addresses);
            peer.was_met = was_met;
            peer.is_connected = is_connected;
            roster.peers.push(peer);
        }
        roster
    }
}

/// Follows the roster. The order of the variants and fields is the format, and later releases may
/// append to it.
#[derive(Serialize, Deserialize)]
enum WireState {
    Running {
        directory: Option<DirectoryId>,
        is_voter: Option<bool>,
        lineage: Lineage,
        /// For each peer of the roster: its directory, whether it votes, and its name.
        peers: Vec<(Option<DirectoryId>, Option<bool>, Option<String>)>,
        is_recovering: bool,
        last: Option<WirePosition>,
    },
    New {
        id: u64,
        cluster_id: u64,
        token: Option<u64>,
    },
    Former,
    Starting,
}

/// May follow the state. The order of the variants is the format.
#[derive(Serialize, Deserialize)]
enum WireSupplement {
    /// After `Running`: the timeline, the directory and the last entry of each recovery.
    Recoveries(Vec<(u64, DirectoryId, WirePosition)>),
    /// After `Former`.
    Emptied,
}

impl WireSupplement {
    fn of(response: &Response) -> Option<Self> {
        match response {
            Response::Running(roster) if !roster.recovered_from.points().is_empty() => {
                let points = roster.recovered_from.points().iter();
                let points = points.map(|it| (it.timeline, it.directory, it.last.into()));
                Some(Self::Recoveries(points.collect()))
            }
            Response::Emptied => Some(Self::Emptied),
            _ => None,
        }
    }
}

/// Why a node did not respond to an inquiry or accept a connection for requests.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestsError {
    /// One side has rejected the other's certificate, or its lack of TLS, for this reason.
    #[error("{0}")]
    Tls(String),
    /// The other node was unreachable or rejected this node, for this reason.
    #[error("{0}")]
    Failed(String),
}

/// Asks the node at `address` (`host:port`) for its roster. Each step may take `timeout`.
///
/// # Errors
///
/// If no node responds there.
pub fn inquire(
    address: &str,
    security: &Security,
    timeout: Duration,
) -> Result<Roster, RequestsError> {
    match ask(address, security, &anonymous_inquiry(), timeout, &SocketShutdown::default()) {
        Ok(Response::Running(roster)) => Ok(roster),
        Ok(_) => Err(RequestsError::Failed("it is not running as a member yet".to_owned())),
        Err(why) => Err(explain(&why)),
    }
}

/// Asks these addresses concurrently, so that hosts which are down cost one timeout together.
/// Returns the response of each, or why there is none.
#[doc(hidden)]
pub fn inquire_all(
    addresses: BTreeSet<String>,
    security: &Security,
    timeout: Duration,
) -> Vec<(String, Result<Response, RequestsError>)> {
    let ask = |address: &str| {
        ask(address, security, &anonymous_inquiry(), timeout, &SocketShutdown::default())
            .map_err(|why| explain(&why))
    };

    thread::scope(|scope| {
        let mut inquiries = Vec::with_capacity(addresses.len());
        for address in addresses {
            let target = address.clone();
            let thread = thread::Builder::new().spawn_scoped(scope, move || ask(&target));
            inquiries.push((address, thread));
        }

        // A node that could not be asked is left out: it has not been silent.
        let mut responses = Vec::new();
        for (address, thread) in inquiries {
            if let Ok(thread) = thread
                && let Ok(response) = thread.join()
            {
                responses.push((address, response));
            }
        }
        responses
    })
}

pub(crate) fn anonymous_inquiry() -> Vec<u8> {
    handshake::anonymous_hello(Protocol::newest(Purpose::Inquiry), 0)
}

/// Explains why an inquiry or a connection to join has failed.
pub(crate) fn explain(why: &HandshakeError) -> RequestsError {
    match why {
        HandshakeError::Tls(why) => RequestsError::Tls(why.clone()),
        _ => RequestsError::Failed(why.to_string()),
    }
}

/// Sends the inquiry `hello` to `address`, and decodes the response.
pub(crate) fn ask(
    address: &str,
    security: &Security,
    hello: &[u8],
    timeout: Duration,
    socket_shutdown: &SocketShutdown,
) -> Result<Response, HandshakeError> {
    let (_, body) = exchange(address, security, hello, timeout, socket_shutdown)?;
    read_response(address, &body)
}

/// Decodes the response of the node at `address` to an inquiry.
pub(crate) fn read_response(address: &str, body: &[u8]) -> Result<Response, HandshakeError> {
    let (wire, rest): (WireRoster, _) = handshake::read_message(Purpose::Inquiry, body)?;
    let mut roster = wire.into_roster(address);

    // An unknown state, of a later release, must not permit this node to bootstrap a cluster.
    let Ok((state, rest)) = codec::decode(rest) else { return Ok(Response::Starting) };
    let supplement = codec::decode(rest).ok().map(|(supplement, _)| supplement);

    Ok(match state {
        WireState::Running { directory, is_voter, lineage, peers, is_recovering, last } => {
            if let Some(WireSupplement::Recoveries(points)) = supplement {
                for (timeline, directory, last) in points {
                    let point = RecoveryPoint::new(timeline, directory, last.into());
                    roster.recovered_from.push(point);
                }
            }

            roster.last = last.map(Into::into);
            roster.is_recovering = is_recovering;
            roster.directory = directory;
            roster.is_voter = is_voter;
            roster.lineage = lineage;
            for (peer, (directory, is_voter, name)) in roster.peers.iter_mut().zip(peers) {
                peer.directory = directory;
                peer.is_voter = is_voter;
                peer.name = name;
            }
            Response::Running(roster)
        }
        WireState::New { id, cluster_id, token } => {
            Response::New { id: NodeId::new(id), cluster_id, token }
        }
        WireState::Former if matches!(supplement, Some(WireSupplement::Emptied)) => {
            Response::Emptied
        }
        WireState::Former => Response::Former,
        WireState::Starting => Response::Starting,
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
        outcome = exchange_at(address, resolved, security, hello, timeout, socket_shutdown);
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

/// Like [`exchange`], for one of the socket addresses of `address`.
pub(crate) fn exchange_at(
    address: &str,
    resolved: SocketAddr,
    security: &Security,
    hello: &[u8],
    timeout: Duration,
    socket_shutdown: &SocketShutdown,
) -> Result<(Arc<dyn Transport>, Vec<u8>), HandshakeError> {
    let socket = dial::connect(resolved, timeout, socket_shutdown)?;
    let stream = security.connect(socket, address, timeout)?.stream;
    (&*stream).write_all(hello)?;

    let mut frames = FrameReader::new(MAX_ROSTER_BYTES);
    let body = handshake::read_frame(&*stream, &mut frames, timeout)?;
    Ok((stream, body))
}

/// Responds to an inquiry at a running network.
pub(crate) fn respond(
    shared: &NetworkState,
    connection: &Secured,
    hello: &Hello,
) -> io::Result<()> {
    // Without discovery, a network does not know how recent its peers are.
    let Some(discoverer) = &shared.discoverer else { return Ok(()) };
    let mut response = discoverer.response(shared);

    // The recoveries matter only to a node that expects a member here.
    if let Response::Running(roster) = &mut response
        && hello.to == 0
    {
        roster.recovered_from = Recoveries::default();
    }
    if connection.may_be_client() {
        peer_hosts::hide_directories(&mut response);
    }
    write_response(&*connection.stream, response)
}

pub(crate) fn write_response(mut stream: &dyn Transport, response: Response) -> io::Result<()> {
    // Only a running node has a roster, but the format always begins with one.
    let mut wire = WireRoster {
        node_id: 0,
        cluster_id: 0,
        timeline: None,
        applied: Position::ORIGIN.into(),
        peers: Vec::new(),
    };

    let supplement = WireSupplement::of(&response);
    let state = match response {
        Response::Running(roster) => {
            let split = |peer: RosterPeer| {
                let RosterPeer { id, addresses, was_met, is_connected, .. } = peer;
                let further = (peer.directory, peer.is_voter, peer.name);
                ((id.get(), addresses, was_met, is_connected), further)
            };
            let (peers, further) = roster.peers.into_iter().map(split).unzip();

            let Roster {
                cluster_id, timeline, directory, is_voter, lineage, is_recovering, ..
            } = roster;
            let node_id = roster.node_id.get();
            let applied = roster.applied.into();
            let last = roster.last.map(Into::into);
            wire = WireRoster { node_id, cluster_id, timeline, applied, peers };
            WireState::Running { directory, is_voter, lineage, peers: further, is_recovering, last }
        }
        Response::New { id, cluster_id, token } => {
            WireState::New { id: id.get(), cluster_id, token }
        }
        Response::Former | Response::Emptied => WireState::Former,
        _ => WireState::Starting,
    };

    let protocol = Protocol::newest(Purpose::Inquiry);
    let frame = match supplement {
        Some(supplement) => handshake::encode(protocol, &(wire, state, supplement)),
        None => handshake::encode(protocol, &(wire, state)),
    };
    stream.write_all(&frame)
}

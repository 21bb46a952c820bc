//! [`Requests`]: connections on the Raft port for the application's own protocol.

use std::fmt;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use raft_core::NodeId;
use wire::transport::Transport;

use crate::event::{Refusal, RefusalCode};
use crate::handshake::{self, Hello, Protocol, Purpose, Reply};
use crate::inquiry::{self, RequestsError};
use crate::network_state::NetworkState;
use crate::outgoing::{ConnectError, open_connection};
use crate::security::{Secured, Security};
use crate::sync::SocketShutdown;

/// Takes a connection, with the id of its caller if that is a member, and otherwise with the
/// [unfamiliar name](crate::peer_names) in its certificate.
pub(crate) type Acceptor = dyn Fn(Option<NodeId>, Option<String>, Arc<dyn Transport>) + Send + Sync;

/// Takes the unfamiliar name in the certificate of a node that rejoins, and may reject the node.
pub(crate) type RejoinCheck = dyn Fn(&str) -> Result<(), String> + Send + Sync;

/// Opens and accepts connections for the application's own node-to-node protocol, such as forwarded
/// requests. They use the same handshake as Raft connections, so each end knows that the other is
/// the right node of the right cluster. After that, the stream belongs to the application, and the
/// connecting side sends first.
///
/// It needs a network with [discovery](crate::Network::start_discovering).
#[derive(Clone)]
pub struct Requests(pub(crate) Arc<NetworkState>);

impl Requests {
    /// Opens a connection to a peer. Blocks for at most the connect and handshake timeouts, plus
    /// the time to resolve a host name.
    ///
    /// # Errors
    ///
    /// If the peer is unknown, cannot be reached, or rejects this node.
    pub fn connect(&self, peer: NodeId) -> Result<Arc<dyn Transport>, RequestsError> {
        let failed = |why: &dyn fmt::Display| RequestsError::Failed(format!("{peer}: {why}"));
        let link = self.0.links.get(peer).ok_or_else(|| failed(&"not a peer of this node"))?;

        let socket_shutdown = SocketShutdown::default();
        match open_connection(&self.0, &link, &link.address(), Purpose::Requests, &socket_shutdown)
        {
            Ok(open) => detach(open.stream).map_err(|error| failed(&error)),
            Err(ConnectError::NotReached(error)) => Err(failed(&error)),
            Err(ConnectError::Refused(why) | ConnectError::NotAdmitted(why)) => Err(failed(&why)),
        }
    }

    /// Sets the handler for incoming connections. It is passed the id of a member, or `None` for a
    /// node that [wants to join](connect_to_join). It is called on the network's threads, and
    /// should return quickly. Only the first call has an effect.
    pub fn accept(
        &self,
        acceptor: impl Fn(Option<NodeId>, Arc<dyn Transport>) + Send + Sync + 'static,
    ) {
        self.accept_named(move |member, _, stream| acceptor(member, stream));
    }

    /// Like [`accept`](Self::accept). For a node that wants to join, the handler is also passed the
    /// Common Name in its verified certificate, unless a member has announced that name, or a peer
    /// has presented it.
    pub fn accept_named<F>(&self, handler: F)
    where
        F: Fn(Option<NodeId>, Option<String>, Arc<dyn Transport>) + Send + Sync + 'static,
    {
        // A second handler is dropped.
        let _ = self.0.acceptor.set(Box::new(handler));
    }

    /// Sets the check for a node that replaces a peer's lost data directory under such a name,
    /// although that peer has presented another one since this network started. An error rejects
    /// the node, and is sent to it as the reason, so it must not exceed 512 bytes. Only the first
    /// call has an effect.
    pub fn check_rejoins(
        &self,
        check: impl Fn(&str) -> Result<(), String> + Send + Sync + 'static,
    ) {
        let _ = self.0.rejoin_check.set(Box::new(check));
    }

    /// Returns whether `peer` is still a peer. The network cannot close the connections that it
    /// has handed over, so the application must stop serving those of a removed member.
    pub fn is_member(&self, peer: NodeId) -> bool {
        self.0.links.get(peer).is_some_and(|link| !link.is_guest())
    }
}

impl fmt::Debug for Requests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Requests").finish_non_exhaustive()
    }
}

/// Opens a connection for [requests](Requests) to a member of this cluster, from a node that is not
/// a member yet. Each step may take `timeout`.
///
/// # Errors
///
/// If no node responds at `address`, or it belongs to another cluster.
pub fn connect_to_join(
    address: &str,
    cluster_id: u64,
    security: &Security,
    timeout: Duration,
) -> Result<Arc<dyn Transport>, RequestsError> {
    let failed = |why: &dyn fmt::Display| RequestsError::Failed(why.to_string());
    let protocol = Protocol::newest(Purpose::Join);
    let hello = handshake::anonymous_hello(protocol, cluster_id);
    let (stream, body) =
        inquiry::exchange(address, security, &hello, timeout, &SocketShutdown::default())
            .map_err(|why| inquiry::explain(&why))?;

    match handshake::read_reply(protocol, &body).map_err(|why| failed(&why))? {
        Reply::Acceptance(_) => detach(stream).map_err(|error| failed(&error)),
        Reply::Refused(refusal) => Err(failed(&refusal)),
    }
}

/// Checks a caller that wants to send requests. `member` is its id, unless it wants to join.
pub(crate) fn check(
    shared: &NetworkState,
    hello: &Hello,
    member: Option<NodeId>,
) -> Result<(), Refusal> {
    let me = shared.me.node_id;
    let (code, sentence) = if hello.cluster_id != shared.me.cluster_id {
        (RefusalCode::Cluster, format!("{me} belongs to another cluster"))
    } else if member.and_then(|id| shared.links.get(id)).is_some_and(|link| link.is_guest()) {
        (RefusalCode::Sender, format!("{me} does not know the connecting node as a member yet"))
    } else if shared.acceptor.get().is_none() {
        (RefusalCode::Receiver, format!("{me} is not accepting requests yet"))
    } else {
        return Ok(());
    };
    Err(Refusal { code, sentence })
}

/// Completes the handshake with `acceptance`, and passes the connection to the application.
pub(crate) fn hand_over(
    shared: &NetworkState,
    member: Option<NodeId>,
    Secured { stream, name, .. }: &Secured,
    acceptance: &[u8],
) -> io::Result<()> {
    (&**stream).write_all(acceptance)?;
    if let Some(acceptor) = shared.acceptor.get() {
        let name = name.clone().filter(|name| member.is_none() && !shared.is_familiar(name));
        acceptor(member, name, detach(Arc::clone(stream))?);
    }
    Ok(())
}

/// Returns a connection without the timeouts of the handshake.
fn detach(stream: Arc<dyn Transport>) -> io::Result<Arc<dyn Transport>> {
    stream.socket().set_read_timeout(None)?;
    stream.socket().set_write_timeout(None)?;
    Ok(stream)
}

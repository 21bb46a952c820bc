//! [`Security`]: turns the socket of every connection on the Raft port into its transport.

use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use wire::transport::Transport;
#[cfg(feature = "tls")]
use wire_tls::{PeerTls, Step};

use crate::handshake::HandshakeError;

/// The longest time for a TLS handshake.
pub(crate) const MAX_TLS_TIMEOUT: Duration = Duration::from_secs(10);

/// How connections between nodes are protected. The default is plaintext; the `tls` feature adds
/// the alternative.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Security {
    #[cfg(feature = "tls")]
    tls: Option<(PeerTls, Step)>,
    #[cfg(feature = "tls")]
    diversion: Option<Arc<Diversion>>,
    #[cfg(feature = "tls")]
    host_rule: Option<Arc<HostRule>>,
}

/// A connection that is ready for the Raft handshake.
pub(crate) struct Secured {
    pub(crate) stream: Arc<dyn Transport>,
    /// The Common Name in the other side's certificate, if that was verified.
    pub(crate) name: Option<String>,
    /// The same stream, if its certificate must be valid for the caller's host.
    #[cfg(feature = "tls")]
    needs_host: Option<Arc<wire_tls::Stream>>,
}

impl Secured {
    fn plaintext(socket: Arc<TcpStream>) -> Self {
        Self {
            stream: socket,
            name: None,
            #[cfg(feature = "tls")]
            needs_host: None,
        }
    }

    #[cfg(feature = "tls")]
    fn tls(stream: Arc<wire_tls::Stream>) -> Self {
        Self { name: stream.peer_common_name(), stream, needs_host: None }
    }
}

#[cfg(feature = "tls")]
impl Secured {
    /// Returns true unless the certificate must be valid for the host in `address`, and is not.
    pub(crate) fn may_act_for(&self, address: &str) -> bool {
        self.needs_host.as_ref().is_none_or(|stream| stream.peer_covers(host_of(address)))
    }

    /// Returns true if the certificate needs a host and has none, as is usual for a client's.
    pub(crate) fn may_be_client(&self) -> bool {
        self.needs_host.as_ref().is_some_and(|stream| stream.peer_hosts().is_empty())
    }
}

#[cfg(not(feature = "tls"))]
#[expect(clippy::unused_self, reason = "as with the feature")]
impl Secured {
    pub(crate) fn may_act_for(&self, _address: &str) -> bool {
        true
    }

    pub(crate) fn may_be_client(&self) -> bool {
        false
    }
}

#[cfg(feature = "tls")]
fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Says whether the certificates of callers must be valid for their hosts now.
#[cfg(feature = "tls")]
struct HostRule(std::panic::AssertUnwindSafe<Box<dyn Fn() -> bool + Send + Sync>>);

#[cfg(feature = "tls")]
impl std::fmt::Debug for HostRule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("HostRule").finish_non_exhaustive()
    }
}

/// The first bytes of the connections that the application serves, and its handler.
#[cfg(feature = "tls")]
struct Diversion {
    first_bytes: [u8; 2],
    handler: std::panic::AssertUnwindSafe<Box<Handler>>,
}

#[cfg(feature = "tls")]
type Handler = dyn Fn(Arc<TcpStream>) + Send + Sync;

#[cfg(feature = "tls")]
impl std::fmt::Debug for Diversion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Diversion").field(&self.first_bytes).finish_non_exhaustive()
    }
}

#[cfg(not(feature = "tls"))]
#[expect(clippy::unused_self, clippy::unnecessary_wraps, reason = "as with the feature")]
impl Security {
    /// Returns true if this node connects to others with TLS.
    pub fn dials_tls(&self) -> bool {
        false
    }

    pub(crate) fn connects_as(&self, _address: &str) -> bool {
        false
    }

    pub(crate) fn connect(
        &self,
        socket: Arc<TcpStream>,
        _address: &str,
        _timeout: Duration,
    ) -> Result<Secured, HandshakeError> {
        Ok(Secured::plaintext(socket))
    }

    pub(crate) fn accept(
        &self,
        socket: Arc<TcpStream>,
        _timeout: Duration,
    ) -> Result<Secured, HandshakeError> {
        Ok(Secured::plaintext(socket))
    }
}

#[cfg(feature = "tls")]
impl Security {
    /// Uses only TLS. Anyone with a certificate that `tls` accepts may act as any node, so its
    /// CA should sign no other certificates, or names should be required.
    pub fn tls(tls: PeerTls) -> Self {
        Self::moving_to_tls(tls, Step::Require)
    }

    /// Uses TLS in part, so that a running cluster can adopt it node by node. With
    /// [`Step::Accept`], the node accepts TLS besides plaintext. With [`Step::Dial`], it also
    /// connects with TLS. With [`Step::Require`], it rejects plaintext.
    pub fn moving_to_tls(tls: PeerTls, step: Step) -> Self {
        Self { tls: Some((tls, step)), diversion: None, host_rule: None }
    }

    /// For a CA that signs the certificates of clients too. While `is_shared` returns true, a
    /// caller's certificate must be valid for the host of the member that it claims to be.
    ///
    /// A member that still has the data directory on record is exempt, and is
    /// [reported](crate::StatsReader::peers_without_host) instead.
    #[must_use]
    pub fn requiring_hosts(self, is_shared: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        let rule = HostRule(std::panic::AssertUnwindSafe(Box::new(is_shared)));
        Self { host_rule: Some(Arc::new(rule)), ..self }
    }

    /// With TLS, passes a connection that begins with `first_bytes` to `handler`, unread and
    /// unauthenticated. This lets a node without a certificate ask for one. The second byte must be
    /// above 4, which no other connection has: TLS has 3 there, and plaintext begins with a
    /// little-endian length of at most 1024.
    ///
    /// The handler runs on the connection's thread, and counts as a handshake in progress.
    #[must_use]
    pub fn diverting(
        self,
        first_bytes: [u8; 2],
        handler: impl Fn(Arc<TcpStream>) + Send + Sync + 'static,
    ) -> Self {
        let diversion =
            Diversion { first_bytes, handler: std::panic::AssertUnwindSafe(Box::new(handler)) };
        Self { diversion: Some(Arc::new(diversion)), ..self }
    }

    /// Returns true if this node connects to others with TLS.
    pub fn dials_tls(&self) -> bool {
        self.tls.as_ref().is_some_and(|(_, step)| *step != Step::Accept)
    }

    /// Returns true if this node connects with a certificate for the host in `address`.
    pub(crate) fn connects_as(&self, address: &str) -> bool {
        self.tls.as_ref().is_some_and(|(tls, _)| tls.connects_as(host_of(address)))
    }

    /// Secures a connection that this node has opened to `address` (`host:port`).
    pub(crate) fn connect(
        &self,
        socket: Arc<TcpStream>,
        address: &str,
        timeout: Duration,
    ) -> Result<Secured, HandshakeError> {
        match &self.tls {
            Some((tls, _)) if self.dials_tls() => {
                Ok(Secured::tls(tls.client().connect(socket, address, timeout)?))
            }
            _ => Ok(Secured::plaintext(socket)),
        }
    }

    /// Secures a connection that this node has accepted.
    pub(crate) fn accept(
        &self,
        socket: Arc<TcpStream>,
        timeout: Duration,
    ) -> Result<Secured, HandshakeError> {
        let Some((tls, step)) = &self.tls else { return Ok(Secured::plaintext(socket)) };
        let began = std::time::Instant::now();
        let left = || timeout.saturating_sub(began.elapsed());
        socket.set_nodelay(true)?;

        // The first two bytes tell TLS from plaintext, and from a connection to divert.
        let mut first = [0; 2];
        loop {
            if left().is_zero() {
                return Err(HandshakeError::TooSlow(timeout));
            }
            socket.set_read_timeout(Some(left().max(Duration::from_millis(1))))?;
            match socket.peek(&mut first) {
                Ok(0) => return Err(HandshakeError::Closed),
                // While there is a byte to peek at, the system does not wait for the second one.
                Ok(1) => std::thread::sleep(Duration::from_millis(10)),
                Ok(_) => break,
                Err(error) if crate::handshake::is_interruption(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }

        if wire_tls::begins_handshake(&first) {
            let mut handshake = tls.server().accept(socket)?;
            return match handshake.finish(left()).map_err(HandshakeError::from) {
                Ok(()) => {
                    let stream = handshake.into_stream()?;
                    let is_shared = self.host_rule.as_ref().is_some_and(|rule| (*rule.0)());
                    let needs_host = is_shared.then(|| Arc::clone(&stream));
                    Ok(Secured { needs_host, ..Secured::tls(stream) })
                }
                // Only nodes ask for the server name with which this node connects itself. So the
                // caller is probably a node with a certificate problem, and not a stray client.
                Err(HandshakeError::Tls(why)) if handshake.asks_for_own_name() => {
                    Err(HandshakeError::Untrusted(why))
                }
                Err(error) => Err(error),
            };
        }

        if let Some(diversion) = &self.diversion
            && diversion.first_bytes == first
        {
            (diversion.handler.0)(socket);
            return Err(HandshakeError::Diverted);
        }

        if *step != Step::Require {
            return Ok(Secured::plaintext(socket));
        }
        crate::handshake::refuse_plaintext(&*socket, left());
        Err(HandshakeError::Tls("it does not use TLS: give it a peer certificate".into()))
    }
}

//! [`Handshake`]: the beginning of a connection, on a socket that may be blocking or not.

use std::io::{self, ErrorKind, Read};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};

use crate::context::Context;
use crate::trust::Trust;
use crate::verifier::Verifier;
use crate::{Error, Stream, explain};

/// The maximum number of bytes that the other side may send: enough for a chain of a dozen large
/// certificates. It bounds the memory of a handshake that stalls.
const MAX_RECEIVED_BYTES: usize = 32 << 10;

/// How long a blocking server waits for a rejected client to read the alert and close.
const LINGER_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns true if the first two bytes of a connection are those of a TLS handshake record.
pub fn begins_handshake(first: &[u8]) -> bool {
    first.starts_with(&[22, 3])
}

/// A handshake in progress.
#[derive(Debug)]
pub struct Handshake {
    context: Arc<Context>,
    socket: Arc<TcpStream>,
    session: Connection,
    verifier: Arc<Verifier>,
    identity: Option<Arc<CertifiedKey>>,
    received_bytes: usize,
}

impl Handshake {
    pub(crate) fn of_client(
        context: &Arc<Context>,
        socket: Arc<TcpStream>,
        host: ServerName<'static>,
    ) -> io::Result<Self> {
        let current = context.current();
        let (verifier, identity) = (verifier(context, current.trust), current.client_identity);
        let builder = ClientConfig::builder_with_provider(Arc::clone(&context.provider))
            .with_protocol_versions(&context.versions)
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone());
        let mut config = match identity.clone() {
            Some(it) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(it))),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        config.alpn_protocols.clone_from(&context.options.alpn_protocols);
        let session = ClientConnection::new(Arc::new(config), host).map_err(io::Error::other)?;
        let (context, session) = (Arc::clone(context), session.into());
        Ok(Self { context, socket, session, verifier, identity, received_bytes: 0 })
    }

    pub(crate) fn of_server(
        context: &Arc<Context>,
        socket: Arc<TcpStream>,
        alpn_protocols: &[Vec<u8>],
    ) -> io::Result<Self> {
        let current = context.current();
        let (verifier, identity) = (verifier(context, current.trust), current.identity);
        let own = SingleCertAndKey::from(identity.clone().ok_or(ErrorKind::NotFound)?);
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&context.provider))
            .with_protocol_versions(&context.versions)
            .map_err(io::Error::other)?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(Arc::new(own));
        config.alpn_protocols = alpn_protocols.to_vec();
        (config.session_storage, config.send_tls13_tickets) =
            (Arc::new(NoServerSessionStorage {}), 0);
        let session = ServerConnection::new(Arc::new(config)).map_err(io::Error::other)?;
        let (context, session) = (Arc::clone(context), session.into());
        Ok(Self { context, socket, session, verifier, identity, received_bytes: 0 })
    }

    /// Continues on a non-blocking socket. After `Ok`, call [`into_stream`](Self::into_stream).
    ///
    /// # Errors
    ///
    /// `WouldBlock` if it must be called again when the socket is ready, and `InvalidData` with an
    /// [`Error`] if one side has rejected the other. Otherwise the error of the socket.
    pub fn advance(&mut self) -> io::Result<()> {
        while !self.is_complete() {
            self.step()?;
        }
        Ok(())
    }

    /// Performs the whole handshake on a blocking socket. Leaves timeouts set on the socket.
    ///
    /// # Errors
    ///
    /// `TimedOut`, or `InvalidData` with an [`Error`] if one side has rejected the other. Otherwise
    /// the error of the socket.
    pub fn complete(mut self, timeout: Duration) -> io::Result<Arc<Stream>> {
        self.finish(timeout)?;
        self.into_stream()
    }

    /// Like [`complete`](Self::complete), but a failed handshake can still be examined.
    ///
    /// # Errors
    ///
    /// The same.
    pub fn finish(&mut self, timeout: Duration) -> io::Result<()> {
        let began = Instant::now();
        while !self.is_complete() {
            // One timeout for all steps, so that single bytes cannot extend it.
            let left = timeout.checked_sub(began.elapsed()).filter(|left| !left.is_zero());
            let left = Some(left.ok_or(ErrorKind::TimedOut)?);
            self.socket.set_read_timeout(left)?;
            self.socket.set_write_timeout(left)?;
            match self.step() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == ErrorKind::InvalidData => {
                    self.linger();
                    return Err(error);
                }
                other => other?,
            }
        }
        Ok(())
    }

    /// Returns true if a client has asked for the [`server_name`](crate::Options::server_name)
    /// with which this side connects itself. The name is not authenticated.
    pub fn asks_for_own_name(&self) -> bool {
        let Connection::Server(session) = &self.session else { return false };
        session
            .server_name()
            .is_some_and(|it| self.context.options.server_name.as_deref() == Some(it))
    }

    /// Returns the connection, after [`advance`](Self::advance) has succeeded.
    ///
    /// # Errors
    ///
    /// `WouldBlock` if the handshake is not complete.
    pub fn into_stream(self) -> io::Result<Arc<Stream>> {
        if !self.is_complete() {
            return Err(ErrorKind::WouldBlock.into());
        }
        let verified_at = self.verifier.verified_at.get().copied();
        let stream = Arc::new(Stream::new(self.socket, self.session, self.identity, verified_at));
        if let Some(trust) = &self.verifier.trust {
            self.context.register(&stream, trust);
        }
        Ok(stream)
    }

    fn is_complete(&self) -> bool {
        !self.session.is_handshaking() && !self.session.wants_write()
    }

    /// Writes or reads once.
    fn step(&mut self) -> io::Result<()> {
        let is_writing = self.session.wants_write();
        let moved = if is_writing {
            self.session.write_tls(&mut &*self.socket)
        } else {
            self.session.read_tls(&mut &*self.socket)
        };
        let is_unanswered =
            self.received_bytes == 0 && matches!(self.session, Connection::Client(_));
        match moved {
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(()),
            Ok(0) if is_unanswered => Err(Error(UNANSWERED.into()).into()),
            // The same, if the hello had arrived by then.
            Err(error) if is_unanswered && error.kind() == ErrorKind::ConnectionReset => {
                Err(Error(UNANSWERED.into()).into())
            }
            Ok(0) => Err(io::Error::new(ErrorKind::UnexpectedEof, "closed during the handshake")),
            Ok(count) if !is_writing => self.process(count),
            other => other.map(drop),
        }
    }

    fn process(&mut self, count: usize) -> io::Result<()> {
        let is_first = self.received_bytes == 0;
        self.received_bytes += count;
        if self.received_bytes > MAX_RECEIVED_BYTES {
            let why = "the handshake exceeds 32 KiB: shorten the certificate chain";
            return Err(Error(why.into()).into());
        }
        let Err(error) = self.session.process_new_packets() else { return Ok(()) };
        // The alert tells the other side why. It may have left already.
        let _ = self.session.write_tls(&mut &*self.socket);
        let own = self.identity.as_ref().and_then(|it| it.cert.first()).map(AsRef::as_ref);
        let why = match (self.verifier.rejection.get(), error) {
            (Some(why), _) => why.clone(),
            (None, rustls::Error::InvalidMessage(_)) if is_first => explain::NOT_TLS.into(),
            (None, error) => explain::failure(&error, own),
        };
        Err(Error(why).into())
    }

    /// Closing a socket with unread input resets the connection, which can destroy the alert. A
    /// client of TLS 1.3 has such input on its way, because it takes the handshake for complete.
    fn linger(&self) {
        if matches!(self.session, Connection::Client(_)) {
            return;
        }
        let _ = self.socket.shutdown(Shutdown::Write);
        let (began, mut ignored) = (Instant::now(), [0; 4 << 10]);
        while let Some(left) = LINGER_TIMEOUT.checked_sub(began.elapsed())
            && self.socket.set_read_timeout(Some(left)).is_ok()
            && (&*self.socket).read(&mut ignored).is_ok_and(|count| count > 0)
        {}
    }
}

const UNANSWERED: &str = "it closed the connection before the TLS handshake: it may be at its \
                          connection limit, or have no TLS; see its log";

fn verifier(context: &Context, trust: Option<Arc<Trust>>) -> Arc<Verifier> {
    Arc::new(Verifier {
        trust,
        options: Arc::clone(&context.options),
        algorithms: context.provider.signature_verification_algorithms,
        verified_at: OnceLock::new(),
        rejection: OnceLock::new(),
    })
}

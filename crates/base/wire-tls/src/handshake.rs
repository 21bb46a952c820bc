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
    const HANDSHAKE_RECORD: u8 = 22;
    const MAJOR_VERSION: u8 = 3;
    first.starts_with(&[HANDSHAKE_RECORD, MAJOR_VERSION])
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
        let verifier = verifier(context, current.trust);
        let identity = current.client_identity;

        let builder = ClientConfig::builder_with_provider(Arc::clone(&context.provider))
            .with_protocol_versions(&context.versions)
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone());
        let mut config = match identity.clone() {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        config.alpn_protocols.clone_from(&context.options.alpn_protocols);

        let session = ClientConnection::new(Arc::new(config), host).map_err(io::Error::other)?;
        Ok(Self {
            context: Arc::clone(context),
            socket,
            session: session.into(),
            verifier,
            identity,
            received_bytes: 0,
        })
    }

    pub(crate) fn of_server(
        context: &Arc<Context>,
        socket: Arc<TcpStream>,
        alpn_protocols: &[Vec<u8>],
    ) -> io::Result<Self> {
        let current = context.current();
        let verifier = verifier(context, current.trust);
        let identity = current.identity;

        let own = SingleCertAndKey::from(identity.clone().ok_or(ErrorKind::NotFound)?);
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&context.provider))
            .with_protocol_versions(&context.versions)
            .map_err(io::Error::other)?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(Arc::new(own));
        config.alpn_protocols = alpn_protocols.to_vec();

        // A resumed session would skip the verification of the client's certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;

        let session = ServerConnection::new(Arc::new(config)).map_err(io::Error::other)?;
        Ok(Self {
            context: Arc::clone(context),
            socket,
            session: session.into(),
            verifier,
            identity,
            received_bytes: 0,
        })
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
    /// See [`complete`](Self::complete).
    pub fn finish(&mut self, timeout: Duration) -> io::Result<()> {
        let began = Instant::now();
        while !self.is_complete() {
            // One timeout for all steps, so that single bytes cannot extend it.
            let remaining = timeout.saturating_sub(began.elapsed());
            if remaining.is_zero() {
                return Err(ErrorKind::TimedOut.into());
            }
            self.socket.set_read_timeout(Some(remaining))?;
            self.socket.set_write_timeout(Some(remaining))?;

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
            .is_some_and(|name| self.context.options.server_name.as_deref() == Some(name))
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
            self.context.register(&stream, trust, self.verifier.authority.get());
        }
        Ok(stream)
    }

    fn is_complete(&self) -> bool {
        !self.session.is_handshaking() && !self.session.wants_write()
    }

    /// Writes or reads once.
    fn step(&mut self) -> io::Result<()> {
        let is_writing = self.session.wants_write();
        let transferred = if is_writing {
            self.session.write_tls(&mut &*self.socket)
        } else {
            self.session.read_tls(&mut &*self.socket)
        };

        let awaits_server_hello =
            self.received_bytes == 0 && matches!(self.session, Connection::Client(_));
        match transferred {
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(()),
            Ok(0) if awaits_server_hello => Err(Error::new(CLOSED_EARLY.into()).into()),
            // A server that closes with the client's hello unread causes a reset instead.
            Err(error) if awaits_server_hello && error.kind() == ErrorKind::ConnectionReset => {
                Err(Error::new(CLOSED_EARLY.into()).into())
            }
            Ok(0) => Err(io::Error::new(ErrorKind::UnexpectedEof, "closed during the handshake")),
            Ok(count) if !is_writing => self.process(count),
            other => other.map(drop),
        }
    }

    /// Processes the `count` bytes that were just read, and explains a failure.
    fn process(&mut self, count: usize) -> io::Result<()> {
        let is_first = self.received_bytes == 0;
        self.received_bytes += count;
        if self.received_bytes > MAX_RECEIVED_BYTES {
            let why = "the handshake exceeds 32 KiB: shorten the certificate chain";
            return Err(Error::new(why.into()).into());
        }

        let Err(error) = self.session.process_new_packets() else { return Ok(()) };

        // Send the alert with the reason. The write fails if the other side has already closed.
        let _ = self.session.write_tls(&mut &*self.socket);

        let own = self.identity.as_ref().and_then(|chain| chain.cert.first()).map(AsRef::as_ref);
        let why = match (self.verifier.rejection.get(), error) {
            (Some(why), _) => Error::new(why.clone()),
            (None, rustls::Error::InvalidMessage(_)) if is_first => {
                Error::new(explain::NOT_TLS.into())
            }
            (None, error) => explain::failure(&error, own),
        };
        Err(why.into())
    }

    /// Discards a rejected client's input until the client closes, or for [`LINGER_TIMEOUT`].
    ///
    /// Closing a socket with unread input resets the connection, which can destroy the alert. A
    /// client of TLS 1.3 has such input on its way, because it takes the handshake for complete.
    fn linger(&self) {
        if matches!(self.session, Connection::Client(_)) {
            return;
        }

        let _ = self.socket.shutdown(Shutdown::Write);

        let began = Instant::now();
        let mut ignored = [0; 4 << 10];
        while let Some(left) = LINGER_TIMEOUT.checked_sub(began.elapsed())
            && self.socket.set_read_timeout(Some(left)).is_ok()
            && (&*self.socket).read(&mut ignored).is_ok_and(|count| count > 0)
        {}
    }
}

const CLOSED_EARLY: &str = "it closed the connection before the TLS handshake: it may be at its \
                          connection limit, or have no TLS; see its log";

fn verifier(context: &Context, trust: Option<Arc<Trust>>) -> Arc<Verifier> {
    Arc::new(Verifier {
        trust,
        options: Arc::clone(&context.options),
        algorithms: context.provider.signature_verification_algorithms,
        verified_at: OnceLock::new(),
        authority: OnceLock::new(),
        rejection: OnceLock::new(),
    })
}

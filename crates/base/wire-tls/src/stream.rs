//! [`Stream`]: an open TLS connection that behaves like a socket.
//!
//! Callers rely on three properties of a socket:
//!
//! 1. **Reading and writing are independent.** Each direction has its own lock and buffer. The
//!    session is locked only to encrypt or decrypt, never while the socket blocks.
//! 2. **What was written needs no flush.** Encrypted bytes cannot be taken back, so a full socket
//!    leaves some of them here. The stream then reports all of their plaintext as written but the
//!    last byte. The caller passes that byte again, as after any short write, and it is reported
//!    once the socket has taken everything. So nothing is encrypted twice, and no caller waits for
//!    the response to a request that is still here.
//! 3. **`WouldBlock` means that nothing is left to read.** Decrypted bytes are returned before the
//!    socket is read. They raise no event, so a caller may wait only after `WouldBlock`.

use std::cell::Cell;
use std::collections::VecDeque;
use std::fmt;
use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::LocalKey;

use rustls::Connection;
use rustls::pki_types::UnixTime;
use rustls::sign::CertifiedKey;
use wire::transport::Transport;

use crate::certificate::{Certificate, Name, Purpose};
use crate::trust::{self, Trust};
use crate::{Error, Summary, explain, lock};

/// The maximum number of bytes that are read from the socket in one call.
const CHUNK_BYTES: usize = 32 << 10;

/// The maximum number of bytes that are encrypted for one write. The kernel's cost is mostly for
/// each packet, and with segmentation offload a packet has up to this size.
const WRITE_BYTES: usize = 64 << 10;

/// A write above this size begins with a record of [`FIRST_RECORD_BYTES`]. Only complete records
/// can be decrypted, so on a slow link the reader would otherwise see nothing for a long time.
const LARGE_WRITE_BYTES: usize = 4 << 10;

/// Small enough for one packet.
const FIRST_RECORD_BYTES: usize = 1 << 10;

/// An empty buffer keeps at most this much memory, because most connections are idle.
const KEPT_BYTES: usize = 4 << 10;

thread_local! {
    // All connections of a thread share these buffers for ciphertext. So an idle connection keeps
    // no buffer, and a busy one neither allocates nor zeroes one for each call.
    static INCOMING: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    static OUTGOING: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Lends a buffer of this thread to `work`, or a new buffer while the thread terminates.
fn with_buffer<T>(
    key: &'static LocalKey<Cell<Vec<u8>>>,
    work: impl FnOnce(&mut Vec<u8>) -> T,
) -> T {
    let mut buffer = key.try_with(Cell::take).unwrap_or_default();
    let result = work(&mut buffer);
    let _ = key.try_with(|slot| slot.set(buffer));
    result
}

fn issuer_of(identity: &CertifiedKey) -> Option<Name<'_>> {
    Some(Certificate::parse(identity.cert.first()?)?.issuer)
}

/// An open TLS connection. Use it as a [`Transport`].
///
/// After a write that took fewer bytes than it was given, or failed with `WouldBlock` or
/// `Interrupted`, the next write must continue with the same bytes.
pub struct Stream {
    socket: Arc<TcpStream>,
    session: Mutex<Connection>,
    input: Mutex<Input>,
    output: Mutex<Output>,
    identity: Option<Arc<CertifiedKey>>,
    /// When the certificate of the other side was verified, if it was.
    verified_at: Option<UnixTime>,
    /// Set when that certificate is no longer trusted.
    distrust: OnceLock<Error>,
}

#[derive(Default)]
struct Input {
    /// The decrypted bytes that did not fit into the caller's buffer.
    plaintext: VecDeque<u8>,
    /// What follows the plaintext, once TLS has ended or failed.
    end: Option<Result<(), Error>>,
}

#[derive(Default)]
struct Output {
    /// The encrypted bytes of a write that the socket has not taken completely.
    ciphertext: Vec<u8>,
    /// The number of bytes at the front of `ciphertext` that the socket has taken.
    sent: usize,
}

impl Stream {
    pub(crate) fn new(
        socket: Arc<TcpStream>,
        session: Connection,
        identity: Option<Arc<CertifiedKey>>,
        verified_at: Option<UnixTime>,
    ) -> Self {
        let stream = Self {
            socket,
            session: Mutex::new(session),
            input: Mutex::default(),
            output: Mutex::default(),
            identity,
            verified_at,
            distrust: OnceLock::new(),
        };

        // The first request may have arrived together with the end of the handshake.
        stream.decrypt(&[], &mut lock(&stream.input), &mut []);
        stream
    }

    /// Returns the Common Name in the other side's certificate, if that was verified and has one.
    pub fn peer_common_name(&self) -> Option<String> {
        self.of_peer(|subject| subject.common_name())
    }

    /// Returns the Organizational Unit in the same way.
    pub fn peer_unit(&self) -> Option<String> {
        self.of_peer(|subject| subject.unit())
    }

    /// Returns the other side's certificate, if that was verified.
    pub fn peer_certificate(&self) -> Option<Summary> {
        self.verified_at?;
        Summary::of(lock(&self.session).peer_certificates()?.first()?)
    }

    /// Returns true if the other side was verified with the very certificate of this side, and so
    /// has the same private key.
    pub fn peer_has_own_certificate(&self) -> bool {
        let session = lock(&self.session);
        let presented = session.peer_certificates().and_then(<[_]>::first);
        let own = self.identity.as_ref().and_then(|identity| identity.cert.first());
        self.verified_at.is_some() && presented.is_some() && presented == own
    }

    /// Returns the host names and IP addresses in the other side's certificate, even if that was
    /// not verified.
    pub fn peer_hosts(&self) -> Vec<String> {
        let session = lock(&self.session);
        let leaf = session.peer_certificates().and_then(<[_]>::first);
        leaf.and_then(|leaf| Certificate::parse(leaf)).map_or_default(|it| it.hosts())
    }

    /// Returns true if the other side's certificate was verified, and is valid for this host.
    pub fn peer_covers(&self, host: &str) -> bool {
        let session = lock(&self.session);
        let leaf = session.peer_certificates().and_then(<[_]>::first);
        self.verified_at.is_some() && leaf.is_some_and(|leaf| trust::covers(leaf, host))
    }

    fn of_peer(&self, field: fn(&Name<'_>) -> Option<String>) -> Option<String> {
        self.verified_at?;
        let session = lock(&self.session);
        let leaf = session.peer_certificates()?.first()?;
        field(&Certificate::parse(leaf)?.subject)
    }

    /// Closes the connection if `trust` would have rejected its handshake.
    pub(crate) fn close_unless_trusted(&self, trust: &Trust) {
        let session = lock(&self.session);
        let is_client = matches!(*session, Connection::Client(_));
        let chain = session.peer_certificates().unwrap_or_default().to_vec();
        drop(session);

        let purpose = if is_client { Purpose::Server } else { Purpose::Client };
        let Some((leaf, intermediates)) = chain.split_first() else { return };
        // Verifying at the time of the handshake keeps a connection open past the expiry.
        let Some(verified_at) = self.verified_at else { return };
        let Err(error) = trust.verify(leaf, intermediates, purpose, verified_at) else { return };

        let why = explain::untrusted(leaf, &error, purpose, verified_at, trust);
        if let Ok(peer) = self.socket.peer_addr() {
            log::warn!("closing the connection with {peer}: {why}");
        }
        self.distrust.get_or_init(|| Error::new(why));

        // This wakes any thread blocked on the socket. It fails only if the connection has ended.
        let _ = self.socket.shutdown(Shutdown::Both);
    }

    /// Closes the connection if it has presented a certificate of another CA than `identity`.
    pub(crate) fn close_unless_issued_like(&self, identity: &CertifiedKey) {
        let Some(presented) = &self.identity else { return };
        if issuer_of(presented) != issuer_of(identity) {
            // It fails only if the connection has ended.
            let _ = self.socket.shutdown(Shutdown::Both);
        }
    }

    /// Returns the outcome of a read, or `None` if that needs more bytes from the socket.
    fn take_plaintext(&self, input: &mut Input, buffer: &mut [u8]) -> Option<io::Result<usize>> {
        // Requests that were sent before the revocation, but not read yet, are dropped too.
        if let Some(why) = self.distrust.get() {
            return Some(Err(why.clone().into()));
        }
        if input.plaintext.is_empty() {
            let end = input.end.clone()?;
            return Some(end.map(|()| 0).map_err(Into::into));
        }

        let outcome = input.plaintext.read(buffer);
        if input.plaintext.is_empty() {
            input.plaintext.clear();
            input.plaintext.shrink_to(KEPT_BYTES);
        }
        Some(outcome)
    }

    /// Reads the socket at most once. Returns `None` if no record is complete yet.
    fn read_once(&self, input: &mut Input, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        if let Some(outcome) = self.take_plaintext(input, buffer) {
            return outcome.map(Some);
        }

        let filled = with_buffer(&INCOMING, |ciphertext| {
            ciphertext.resize(CHUNK_BYTES, 0);
            let count = (&*self.socket).read(ciphertext)?;
            if count == 0 {
                // Many clients close without saying so in TLS. Every protocol above has lengths, so
                // it notices a truncated message.
                input.end = Some(Ok(()));
                return io::Result::Ok(0);
            }
            Ok(self.decrypt(&ciphertext[..count], input, buffer))
        })?;

        // The certificate may have been revoked while the socket blocked.
        if filled > 0 && self.distrust.get().is_none() {
            return Ok(Some(filled));
        }
        self.take_plaintext(input, buffer).transpose()
    }

    /// Decrypts the complete records into `buffer`, and the excess into `input`, which must be
    /// empty. Returns the number of bytes in `buffer`.
    fn decrypt(&self, mut ciphertext: &[u8], input: &mut Input, buffer: &mut [u8]) -> usize {
        let mut session = lock(&self.session);
        let mut filled = 0;
        loop {
            let state = session.process_new_packets();
            let mut reader = session.reader();
            while let Ok(chunk @ [_, ..]) = reader.fill_buf() {
                let count = chunk.len();
                let (fitting, excess) = chunk.split_at(count.min(buffer.len() - filled));
                buffer[filled..][..fitting.len()].copy_from_slice(fitting);
                filled += fitting.len();
                input.plaintext.extend(excess);
                reader.consume(count);
            }

            input.end = match state {
                Ok(state) if state.peer_has_closed() => Some(Ok(())),
                Ok(_) if ciphertext.is_empty() => return filled,
                Ok(_) => match session.read_tls(&mut ciphertext) {
                    Ok(_) => continue,
                    Err(error) => Some(Err(Error::new(format!("TLS failed: {error}")))),
                },
                Err(error) => {
                    let own = self.identity.as_ref().and_then(|chain| chain.cert.first());
                    Some(Err(explain::failure(&error, own.map(AsRef::as_ref))))
                }
            };
            return filled;
        }
    }

    /// Writes to the socket once, with `write`. See property 2 of the module for the result.
    fn send_with(
        &self,
        output: &mut Output,
        bytes: &[u8],
        write: fn(&TcpStream, &[u8]) -> io::Result<usize>,
    ) -> io::Result<usize> {
        if bytes.is_empty() {
            return Ok(0);
        }

        if !output.ciphertext.is_empty() {
            // `bytes` starts with the byte that an earlier call has encrypted, but not reported.
            output.sent += write(&self.socket, &output.ciphertext[output.sent..])?;
            if output.sent < output.ciphertext.len() {
                return Err(ErrorKind::Interrupted.into());
            }
            *output = Output::default();
            return Ok(1);
        }

        with_buffer(&OUTGOING, |ciphertext| {
            ciphertext.clear();
            let taken = self.encrypt(bytes, ciphertext)?;
            let written = write(&self.socket, ciphertext);
            let sent = written.as_ref().copied().unwrap_or(0);
            if sent == ciphertext.len() {
                return Ok(taken);
            }

            // Hold back the last byte until the rest is sent. A socket error recurs in that call.
            output.ciphertext = ciphertext[sent..].to_vec();
            if taken > 1 {
                return Ok(taken - 1);
            }
            written?;
            Err(ErrorKind::Interrupted.into())
        })
    }

    /// Encrypts the beginning of `bytes`, and returns the length of that part.
    fn encrypt(&self, bytes: &[u8], ciphertext: &mut Vec<u8>) -> io::Result<usize> {
        let mut session = lock(&self.session);
        let chunk = &bytes[..bytes.len().min(WRITE_BYTES)];
        let mut taken = 0;
        if chunk.len() > LARGE_WRITE_BYTES {
            taken = session.writer().write(&chunk[..FIRST_RECORD_BYTES])?;
        }
        taken += session.writer().write(&chunk[taken..])?;

        while session.wants_write() {
            session.write_tls(ciphertext)?;
        }
        Ok(taken)
    }
}

impl Transport for Stream {
    fn socket(&self) -> &TcpStream {
        &self.socket
    }

    fn is_encrypted(&self) -> bool {
        true
    }

    fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut input = lock(&self.input);
        loop {
            if let Some(count) = self.read_once(&mut input, buffer)? {
                return Ok(count);
            }
        }
    }

    fn receive_step(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_once(&mut lock(&self.input), buffer)?.ok_or(ErrorKind::Interrupted.into())
    }

    fn send(&self, bytes: &[u8]) -> io::Result<usize> {
        self.send_with(&mut lock(&self.output), bytes, TcpStream::send)
    }

    fn send_now(&self, bytes: &[u8]) -> io::Result<usize> {
        // Another thread may be blocked in a write.
        let mut output = self.output.try_lock().map_err(|_| ErrorKind::WouldBlock)?;
        self.send_with(&mut output, bytes, TcpStream::send_now)
    }

    fn end_sending(&self) -> io::Result<()> {
        // After a part of a record, the other side could not read the alert.
        if let Ok(output) = self.output.try_lock()
            && output.ciphertext.is_empty()
        {
            let mut session = lock(&self.session);
            let mut alert = Vec::new();
            session.send_close_notify();
            session.write_tls(&mut alert)?;
            // The socket is full only if the other side does not read, and so needs no alert.
            let _ = self.socket.send_now(&alert);
        }

        self.socket.shutdown(Shutdown::Write)
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream").field("socket", &self.socket).finish_non_exhaustive()
    }
}

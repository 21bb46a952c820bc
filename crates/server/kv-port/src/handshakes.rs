//! [`Handshakes`]: a thread for the TLS handshakes of clients, so that their cryptography never
//! delays a request. Each thread that serves clients has one, and they divide the limits.
//!
//! Anyone who reaches the port can begin a handshake, so each cost has a limit:
//!
//! - Time: a connection is closed `HELLO_TIMEOUT` after it arrived.
//! - Number: one more than the limit closes the oldest, which is the least likely to complete. The
//!   thread takes only a few new connections at a time, so a burst of healthy clients waits in the
//!   queue instead of reaching that limit. It takes the newest first, so that a client does not
//!   wait behind an earlier flood.
//! - Memory: a connection that has sent nothing has no session, and `wire-tls` limits what one may
//!   send.

use std::collections::btree_map::OccupiedEntry;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind, Read};
use std::mem;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, TryRecvError, unbounded};
use kv_gateway::NO_ADDRESS;
use kv_proto::auth::{CertifiedUser, ROOT};
use kv_proto::{RpcError, ServerHello};
use kv_store::SharedAuth;
use log::{debug, error};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use pacing::LogThrottle;
use wire::transport::Transport;
use wire_tls::Handshake;

use crate::first_bytes::{Protocol, protocol};
use crate::permits::Permit;
use crate::tls::{ClientPortTls, ReadCertificate};
use crate::{Accepted, ClientCounters, HELLO_TIMEOUT, Mailboxes, Services, WARNING_PAUSE};

/// Users filter their logs by this name, so it is independent of the module's path.
const LOG_TARGET: &str = "kv_server::clients::handshakes";

/// The maximum number of handshakes in progress.
const MAX_HANDSHAKES: usize = 1024;

/// The number of new connections that the thread takes before it turns to the others again.
const TAKEN_TOGETHER: usize = 8;

/// The maximum number of bytes that are read from a rejected client before it is disconnected.
const MAX_IGNORED_BYTES: u64 = 64 << 10;

/// The maximum number of different rejections that are logged per `WARNING_PAUSE`.
const WARNING_KINDS: usize = 32;

const WAKER: Token = Token(0);

pub const REQUIRES_TLS: &str =
    "this port requires TLS: connect with https://, and specify the authority with --cacert";

pub const LOCAL_ONLY: &str = "this node serves only its own machine until authentication is \
    enabled: run 'kv-cli user add root' and 'kv-cli auth enable' there, or start it with \
    --trusted-ca-file or --insecure";

/// A client that is ready for its protocol.
#[derive(Debug)]
pub(crate) struct Opened {
    pub(crate) stream: Arc<dyn Transport>,
    pub(crate) peer: SocketAddr,
    /// With `--client-cert-auth` or `--secure`, the user in its verified certificate.
    pub(crate) certified: Option<Arc<CertifiedUser>>,
    /// `None` for another node.
    pub(crate) permit: Option<Permit>,
}

/// A client thread's handle to its handshake thread, which exits when the handle is dropped.
pub(crate) struct Handshakes {
    // The queues need no bound: the number of connections is limited.
    arrivals: Option<Sender<Pending>>,
    opened: Receiver<Opened>,
    waker: Waker,
}

/// Limits the warnings of all threads. Each cause is throttled by itself, so that one noisy client
/// does not hide the others.
#[derive(Clone)]
pub(crate) struct Warnings(Arc<Mutex<LogThrottle<String>>>);

impl Warnings {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(LogThrottle::with_max_keys(WARNING_PAUSE, WARNING_KINDS))))
    }

    fn is_due(&self, why: &str, now: Instant) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_due(why.to_owned(), now)
    }
}

impl Handshakes {
    pub(crate) fn start(
        tls: ClientPortTls,
        max_connections: usize,
        counters: Arc<ClientCounters>,
        mailboxes: Mailboxes,
        owner: usize,
        services: &Services,
        warnings: Warnings,
    ) -> io::Result<Self> {
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), WAKER)?;
        let (arrivals, arrived) = unbounded();
        let (done, opened) = unbounded();

        // Stalled handshakes must leave space for clients, also with few file descriptors.
        let limit = MAX_HANDSHAKES.min(max_connections / 4) / mailboxes.threads();
        let thread = HandshakeThread {
            tls,
            poll,
            queue: VecDeque::new(),
            pending: BTreeMap::new(),
            limit: limit.max(TAKEN_TOGETHER),
            last_id: WAKER.0,
            done,
            mailboxes,
            auth: services.auth.clone(),
            read_certificate: services.read_certificate,
            owner,
            counters,
            warnings,
        };

        std::thread::Builder::new().name("handshakes".into()).spawn(move || {
            if let Err(why) = thread.run(&arrived) {
                error!(target: LOG_TARGET, "cannot accept new clients: {why}; restart this node");
            }
        })?;
        Ok(Self { arrivals: Some(arrivals), opened, waker })
    }

    /// Begins the handshake on a non-blocking socket.
    pub(crate) fn begin(&self, Accepted { socket, peer, accepts_plaintext, permit }: Accepted) {
        let socket = Arc::new(socket);
        let deadline = Instant::now() + HELLO_TIMEOUT;
        let pending = Pending {
            socket,
            peer,
            accepts_plaintext,
            deadline,
            stage: HandshakeStage::Silent,
            permit,
        };

        // Sending fails only if the thread has failed, and has logged why.
        if let Some(arrivals) = &self.arrivals {
            let _ = arrivals.send(pending);
        }
        let _ = self.waker.wake();
    }

    pub(crate) fn next_opened(&self) -> Option<Opened> {
        self.opened.try_recv().ok()
    }
}

impl Drop for Handshakes {
    fn drop(&mut self) {
        self.arrivals = None;
        let _ = self.waker.wake();
    }
}

struct HandshakeThread {
    tls: ClientPortTls,
    poll: Poll,
    /// Connections that the thread has not looked at, with their ids, oldest first.
    queue: VecDeque<(usize, Pending)>,
    /// By id, so the oldest comes first.
    pending: BTreeMap<usize, Pending>,
    limit: usize,
    last_id: usize,
    done: Sender<Opened>,
    mailboxes: Mailboxes,
    auth: SharedAuth,
    read_certificate: ReadCertificate,
    /// The thread that serves the clients afterwards.
    owner: usize,
    counters: Arc<ClientCounters>,
    warnings: Warnings,
}

struct Pending {
    socket: Arc<TcpStream>,
    peer: SocketAddr,
    /// Its listener needs no TLS.
    accepts_plaintext: bool,
    deadline: Instant,
    stage: HandshakeStage,
    permit: Permit,
}

enum HandshakeStage {
    /// The first bytes have not arrived.
    Silent,
    Tls(Box<Handshake>),
    /// The client is on another machine, which is not served yet. Its first bytes will tell in
    /// which protocol to say so.
    Remote(Arc<wire_tls::Stream>),
    /// The client was told why it is rejected, and may send this many more bytes. Closing a socket
    /// with unread input would reset the connection, and the client could lose the reason.
    Rejected(u64),
}

impl HandshakeThread {
    fn run(mut self, arrivals: &Receiver<Pending>) -> io::Result<()> {
        let mut events = Events::with_capacity(MAX_HANDSHAKES);
        loop {
            let now = Instant::now();
            while let Some((_, late)) = self.pop_late(now) {
                self.give_up(&late, &format!("its handshake took longer than {HELLO_TIMEOUT:?}"));
            }

            let oldest = self.pending.first_key_value().map(|(_, it)| it.deadline - now);
            let timeout = if self.queue.is_empty() { oldest } else { Some(Duration::ZERO) };
            if let Err(error) = self.poll.poll(&mut events, timeout)
                && error.kind() != ErrorKind::Interrupted
            {
                return Err(error);
            }
            for event in &events {
                self.advance(event.token().0);
            }

            loop {
                match arrivals.try_recv() {
                    Ok(pending) => {
                        self.last_id += 1;
                        self.queue.push_back((self.last_id, pending));
                    }
                    Err(TryRecvError::Empty) => break,
                    Err(TryRecvError::Disconnected) => return Ok(()),
                }
            }

            // Newest first, so that a client does not wait behind an earlier flood.
            for _ in 0..TAKEN_TOGETHER {
                let Some((id, pending)) = self.queue.pop_back() else { break };
                self.add(id, pending);
            }
        }
    }

    /// Removes a connection whose deadline has passed.
    fn pop_late(&mut self, now: Instant) -> Option<(usize, Pending)> {
        let late = self.pending.first_entry().filter(|it| it.get().deadline <= now);
        let late = late.map(OccupiedEntry::remove_entry);
        late.or_else(|| self.queue.pop_front_if(|(_, it)| it.deadline <= now))
    }

    fn add(&mut self, id: usize, pending: Pending) {
        if self.pending.len() >= self.limit
            && let Some((_, oldest)) = self.pending.pop_first()
        {
            let why = format!("it has the oldest of {} unfinished handshakes", self.limit);
            self.give_up(&oldest, &why);
        }

        let source = &mut SourceFd(&pending.socket.as_raw_fd());
        let interest = Interest::READABLE | Interest::WRITABLE;
        if let Err(error) = self.poll.registry().register(source, Token(id), interest) {
            return debug!(
                target: LOG_TARGET,
                "client {} disconnected before its handshake: {error}",
                pending.peer
            );
        }
        self.pending.insert(id, pending);
    }

    fn advance(&mut self, id: usize) {
        let Some(mut pending) = self.pending.remove(&id) else { return };
        let mut outcome = pending.advance(&self.tls);
        if outcome.is_ok() && self.is_local_only() && !pending.is_local() {
            outcome = pending.turn_away(&self.tls);
        }
        if let Err(why) = &outcome
            && why.kind() == ErrorKind::InvalidData
        {
            self.report(pending.peer, &why.to_string());
            pending.stage = HandshakeStage::Rejected(MAX_IGNORED_BYTES);
            outcome =
                pending.socket.shutdown(Shutdown::Write).and_then(|()| pending.advance(&self.tls));
        }

        let peer = pending.peer;
        match outcome {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.pending.insert(id, pending);
            }
            // Load balancers check a port by connecting to it, so this is no warning.
            other => {
                if let Err(error) = other.and_then(|()| self.hand_back(pending)) {
                    debug!(
                        target: LOG_TARGET,
                        "client {peer} disconnected during its handshake: {error}"
                    );
                }
            }
        }
    }

    fn is_local_only(&self) -> bool {
        let Some(local_only) = &self.tls.local_only else { return false };
        if self.auth.get().is_enabled() {
            local_only.store(false, Ordering::Relaxed);
        }
        local_only.load(Ordering::Relaxed)
    }

    /// Returns the user that the certificate of a client names.
    fn user_of(&self, stream: &wire_tls::Stream) -> Option<CertifiedUser> {
        let name = stream.peer_common_name().filter(|_| self.tls.names_users)?;
        if !self.tls.is_automatic {
            return Some(CertifiedUser::new(name, None));
        }

        let presented = (self.read_certificate)(stream)?;
        // Version 0.1.2 did not record the certificates that it issued, so one is recorded at
        // its first use. Root's are exempt, because the nodes renew those in `credentials`.
        if name != ROOT
            && !self.auth.get().has_record_of(presented.id.serial)
            && let Some(unrecorded) = &self.tls.unrecorded
        {
            // If the queue is full, the client's next connection tries again.
            let _ = unrecorded.try_send(presented);
        }

        let mut user = CertifiedUser::new(name, Some(presented.user_id));
        user.certificate = Some(presented.id);
        Some(user)
    }

    /// Returns a connection to its client thread, or closes it if it was rejected.
    fn hand_back(&self, pending: Pending) -> io::Result<()> {
        let Pending { socket, peer, accepts_plaintext, stage, permit, .. } = pending;
        self.poll.registry().deregister(&mut SourceFd(&socket.as_raw_fd()))?;

        // Until this node has applied the bootstrap, its state would give everyone full access.
        if self.tls.is_automatic
            && !self.tls.accepts_plaintext
            && self.auth.get().keyring().authorities.is_empty()
        {
            return Err(io::Error::other("this node does not have the state of its cluster yet"));
        }

        let (stream, user): (Arc<dyn Transport>, _) = match stage {
            HandshakeStage::Tls(handshake) => {
                let stream = handshake.into_stream()?;
                let user = self.user_of(&stream);
                (stream, user)
            }
            HandshakeStage::Silent if accepts_plaintext || self.tls.accepts_plaintext => {
                (socket, None)
            }
            HandshakeStage::Silent | HandshakeStage::Remote(_) | HandshakeStage::Rejected(_) => {
                return Ok(());
            }
        };

        let opened = Opened { stream, peer, certified: user.map(Arc::new), permit: Some(permit) };
        // An error means that the node is shutting down.
        let _ = self.done.send(opened);
        self.mailboxes.wake(self.owner);
        Ok(())
    }

    fn give_up(&mut self, pending: &Pending, why: &str) {
        if !matches!(pending.stage, HandshakeStage::Rejected(_)) {
            self.report(pending.peer, why);
        }
    }

    fn report(&mut self, peer: SocketAddr, why: &str) {
        self.counters.rejected_handshakes.fetch_add(1, Ordering::Relaxed);
        let is_due = self.warnings.is_due(why, Instant::now());
        let level = if is_due { log::Level::Warn } else { log::Level::Debug };
        log::log!(target: LOG_TARGET, level, "no TLS connection with client {peer}: {why}");
    }
}

impl Pending {
    /// Returns `Ok` when nothing is left to do here, and `InvalidData` to reject the client.
    fn advance(&mut self, tls: &ClientPortTls) -> io::Result<()> {
        match &mut self.stage {
            HandshakeStage::Silent => {
                let mut first = [0; 32];
                let count = self.socket.peek(&mut first)?;
                if count == 0 {
                    return Err(ErrorKind::UnexpectedEof.into());
                }

                if wire_tls::begins_handshake(&first[..count]) {
                    self.stage =
                        HandshakeStage::Tls(Box::new(tls.server.accept(Arc::clone(&self.socket))?));
                    return self.advance(tls);
                }

                let protocol = protocol(&first[..count]).ok_or(ErrorKind::WouldBlock)?;
                if self.accepts_plaintext || tls.accepts_plaintext {
                    return Ok(());
                }
                self.socket.send_now(&rejection(protocol, REQUIRES_TLS))?;
                let why = "it does not use TLS: let it connect with https://";
                Err(io::Error::new(ErrorKind::InvalidData, why))
            }
            HandshakeStage::Tls(handshake) => handshake.advance(),
            HandshakeStage::Remote(stream) => {
                let mut first = [0; 32];
                let count = stream.receive(&mut first)?;
                let protocol = protocol(&first[..count]).ok_or(ErrorKind::UnexpectedEof)?;

                stream.send_now(&rejection(protocol, LOCAL_ONLY))?;
                Err(io::Error::new(ErrorKind::InvalidData, LOCAL_ONLY))
            }
            HandshakeStage::Rejected(allowed) => {
                let mut input = (&*self.socket).take(*allowed);
                let ignored = io::copy(&mut input, &mut io::sink());
                *allowed = input.limit();
                ignored.map(drop)
            }
        }
    }

    /// Returns true for a client on this machine. One that connects to a network address of its own
    /// machine has that address as its source.
    fn is_local(&self) -> bool {
        let source = self.peer.ip().to_canonical();
        let is_own = self.socket.local_addr().is_ok_and(|own| own.ip().to_canonical() == source);
        self.peer == NO_ADDRESS || source.is_loopback() || is_own
    }

    /// Goes on to reject a client that has completed its handshake.
    fn turn_away(&mut self, tls: &ClientPortTls) -> io::Result<()> {
        let HandshakeStage::Tls(handshake) =
            mem::replace(&mut self.stage, HandshakeStage::Rejected(0))
        else {
            return Ok(());
        };
        self.stage = HandshakeStage::Remote(handshake.into_stream()?);
        self.advance(tls)
    }
}

/// Tells a client in its own protocol why it is not served.
pub fn rejection(protocol: Protocol, why: &'static str) -> Vec<u8> {
    match protocol {
        Protocol::Native => {
            let mut frame = Vec::new();
            // Writing fails only for a message that is too long, and this one is constant.
            let _ = ServerHello::Refused(RpcError::invalid(why)).write(&mut frame);
            frame
        }
        // Also for HTTP/2: gRPC takes a GOAWAY for a shutdown, and does not show its reason.
        Protocol::Http(_) => {
            let head = "HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-type: text/plain";
            format!("{head}\r\ncontent-length: {}\r\n\r\n{why}\n", why.len() + 1).into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cause_hides_another_until_there_are_too_many() {
        let warnings = Warnings::new();
        let now = Instant::now();
        let is_due = |cause: usize| warnings.is_due(&format!("cause {cause}"), now);
        assert!((0..WARNING_KINDS).all(|cause| is_due(cause) && !is_due(cause)));
        assert!(!is_due(WARNING_KINDS));
    }
}

//! [`EarlyPorts`]: responds on the ports of a node that has not started yet.
//!
//! A node may wait for its cluster without a time limit. Meanwhile an orchestrator must not restart
//! it, clients must go to other nodes, and the operator must learn what it waits for:
//!
//! | caller | response |
//! | --- | --- |
//! | `/livez`, `/metrics` | 200 |
//! | `/readyz`, `/health`, any other HTTP request | 503, with the reason |
//! | a gRPC call | `Unavailable`, with the reason |
//! | a gRPC client that waits for the server's settings | none, so that it does not use this node |
//! | a native client | a temporary failure in place of the welcome, so it pins no cluster id |
//! | `kv-cli init` | the same, and the node's next decision may bootstrap; or a denial |
//!
//! Traffic is light, so each connection has a thread. This module never reads the node's state,
//! and does not log.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime};

use kv_gateway::{HttpVersion, Waiting};
use kv_http2::has_request;
use kv_port::{
    ClientPortTls, HELLO_TIMEOUT, Listener, Protocol, REQUIRES_TLS, protocol, rejection,
};
use kv_proto::auth::ROOT;
use kv_proto::{ClientHello, FrameReader, MAX_HELLO_BYTES, RpcError, ServerHello};
use mio::{Events, Poll, Token, Waker};
use wire::transport::Transport;

use super::StartError;
use crate::config::{ClientBind, Settings};

/// The reason of a node that waits for nothing but itself.
const STARTING: &str = "starting";

/// The maximum number of connections to the probe ports, and to the client ports. One more closes
/// the oldest, so that idle connections cannot make a liveness probe fail.
const MAX_CONNECTIONS: usize = 32;

/// A longer reason is truncated. Even in the widest encoding, it fits into a handshake frame.
const MAX_REASON_CHARS: usize = 1000;

/// The maximum number of bytes that are read to find a client's first request.
const MAX_FIRST_BYTES: usize = 16 << 10;

/// How long a client may take to continue what it has begun to send, or to disconnect.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause after a failure to accept a connection, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const LISTENERS: Token = Token(0);
const STOP: Token = Token(1);

/// The ports of a node that has not started yet. Dropping it closes them.
#[derive(Debug)]
pub struct EarlyPorts {
    notice: Arc<Notice>,
    /// The probe listeners, each with the address that it was asked to bind.
    probes: Vec<(SocketAddr, TcpListener)>,
    _probe_acceptor: Option<Acceptor>,
    /// The client ports, once a wait has opened them.
    clients: Mutex<Option<(Vec<ClientBind>, Acceptor)>>,
}

/// What every connection is told.
#[derive(Debug)]
struct Notice {
    reason: Mutex<String>,
    started_at: SystemTime,
    /// A client has permitted a bootstrap since the last decision.
    is_bootstrap_permitted: AtomicBool,
}

/// How one group of listeners treats its clients.
#[derive(Clone, Debug, Default)]
struct Rules {
    tls: Option<ClientPortTls>,
    permitters: Permitters,
}

/// Who may permit a bootstrap. A waiting node has no users, and no tenant may create an empty
/// cluster in place of a lost one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Permitters {
    /// The listener is for probes, or the node needs no permission.
    #[default]
    Nobody,
    /// A client with root's certificate, or the node's own.
    Certified,
    /// With `--insecure`.
    Anybody,
}

impl Permitters {
    fn of(settings: &Settings) -> Self {
        match (settings.needs_permission(), settings.is_insecure) {
            (false, _) => Self::Nobody,
            (true, false) => Self::Certified,
            (true, true) => Self::Anybody,
        }
    }
}

impl EarlyPorts {
    /// Binds the addresses of `--metrics-bind`, and serves probes on them.
    pub fn open(probes: &[SocketAddr]) -> Result<Self, StartError> {
        let probes = probes.iter().map(|address| Ok((*address, listen_to_probes(*address)?)));
        let probes = probes.collect::<Result<Vec<_>, StartError>>()?;

        let reason = Mutex::new(STARTING.to_owned());
        let notice = Arc::new(Notice {
            reason,
            started_at: SystemTime::now(),
            is_bootstrap_permitted: false.into(),
        });

        let listeners = probes.iter().map(|(_, it)| it.try_clone().map(Listener::from));
        let listeners = listeners.collect::<Result<_, _>>()?;
        let acceptor = Acceptor::start(listeners, Rules::default(), &notice)?;
        Ok(Self { notice, probes, _probe_acceptor: acceptor, clients: Mutex::default() })
    }

    /// Sets what the node waits for. With `settings`, it also opens the client ports unless it has
    /// done so. Ports that are taken or lack their certificate stay closed: the start reports that.
    pub fn wait_for(&self, reason: &str, settings: Option<&Settings>) {
        // The reason may quote a peer, which must not add lines to a probe or control a terminal.
        let line = reason.chars().map(|it| if it.is_control() { ' ' } else { it });
        *lock(&self.notice.reason) = line.take(MAX_REASON_CHARS).collect();

        let mut clients = lock(&self.clients);
        if clients.is_none() {
            *clients = settings.and_then(|settings| self.open_client_ports(settings));
        }
    }

    fn open_client_ports(&self, settings: &Settings) -> Option<(Vec<ClientBind>, Acceptor)> {
        let host = settings.client_address.host();
        let tls = settings.tls.client_port(&settings.data_dir, host).ok()?;
        let listen = |bind: &ClientBind| Some((bind.clone(), bind.listen().ok()?));
        let (binds, mut listeners): (_, Vec<_>) =
            settings.client_binds.iter().filter_map(listen).unzip();

        // These metrics ports need the same certificate, so they cannot open any earlier.
        for address in &settings.metrics_tls_bind {
            listeners.extend(listen_to_probes(*address).map(Listener::from));
        }

        let rules = Rules { tls, permitters: Permitters::of(settings) };
        let acceptor = Acceptor::start(listeners, rules, &self.notice).ok().flatten()?;
        Some((binds, acceptor))
    }

    /// Returns true if a client has permitted a bootstrap since the last call.
    pub(super) fn take_permission(&self) -> bool {
        self.notice.is_bootstrap_permitted.swap(false, Ordering::Relaxed)
    }

    /// Ends the wait, and closes the client ports so that the node can bind them.
    pub(crate) fn close_client_ports(&self) {
        self.wait_for(STARTING, None);
        *lock(&self.clients) = None;
    }

    /// Returns listeners for the node's probes. They share their sockets with `self`, so no
    /// connection is refused when `self` is dropped.
    pub(crate) fn share_probes(&self, all: &[SocketAddr]) -> Result<Vec<TcpListener>, StartError> {
        let mut held: Vec<_> = self.probes.iter().collect();
        let share = |address: &SocketAddr| match held.iter().position(|(at, _)| at == address) {
            Some(index) => Ok(held.remove(index).1.try_clone()?),
            None => listen_to_probes(*address),
        };
        all.iter().map(share).collect()
    }
}

fn listen_to_probes(address: SocketAddr) -> Result<TcpListener, StartError> {
    TcpListener::bind(address).map_err(|cause| StartError::MetricsPort { address, cause })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The thread that accepts connections. Dropping it closes its listeners; connections that were
/// accepted still get their response.
#[derive(Debug)]
struct Acceptor {
    stop: Waker,
    thread: Option<JoinHandle<()>>,
}

impl Acceptor {
    /// Returns `None` if there is no listener.
    fn start(
        listeners: Vec<Listener>,
        rules: Rules,
        notice: &Arc<Notice>,
    ) -> io::Result<Option<Self>> {
        if listeners.is_empty() {
            return Ok(None);
        }

        let poll = Poll::new()?;
        for listener in &listeners {
            listener.register(poll.registry(), LISTENERS)?;
        }
        let stop = Waker::new(poll.registry(), STOP)?;

        let notice = Arc::clone(notice);
        let run = move || accept(poll, &listeners, &rules, &notice);
        let thread = thread::Builder::new().name("lobby".into()).spawn(run)?;
        Ok(Some(Self { stop, thread: Some(thread) }))
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take()
            && self.stop.wake().is_ok()
        {
            // A panic has been reported, and has closed the listeners too.
            let _ = thread.join();
        }
    }
}

/// Accepts connections until [`STOP`], and starts a thread for each.
fn accept(mut poll: Poll, listeners: &[Listener], rules: &Rules, notice: &Arc<Notice>) {
    let mut open = OpenConnections::new();
    let mut events = Events::with_capacity(listeners.len() + 1);
    let mut timeout = None;

    loop {
        // Polling fails only if a signal interrupts it.
        let _ = poll.poll(&mut events, timeout.take());
        if events.iter().any(|event| event.token() == STOP) {
            return;
        }

        // One connection for each listener, so that a flood cannot delay the stop.
        for listener in listeners {
            let socket = match listener.accept() {
                Ok((socket, _)) => Arc::new(socket),
                Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                Err(_) => {
                    timeout = timeout.or(Some(ACCEPT_PAUSE));
                    continue;
                }
            };

            // More connections may be pending, for which no further event would come.
            timeout = Some(Duration::ZERO);
            close_oldest_if_full(&mut open);

            let weak = Arc::downgrade(&socket);
            let notice = Arc::clone(notice);
            let rules = rules.clone();
            let accepts_plaintext = listener.accepts_plaintext
                || rules.tls.as_ref().is_none_or(|tls| tls.accepts_plaintext);
            let run = move || respond(&socket, &rules, accepts_plaintext, &notice);

            // Without a thread the connection is closed, and its client tries again.
            if let Ok(thread) = thread::Builder::new().name("lobby-client".into()).spawn(run) {
                open.push_back((weak, thread));
            }
        }
    }
}

/// The accepted sockets with their threads, oldest first.
type OpenConnections = VecDeque<(Weak<TcpStream>, JoinHandle<io::Result<()>>)>;

fn close_oldest_if_full(open: &mut OpenConnections) {
    open.retain(|(_, thread)| !thread.is_finished());

    if open.len() >= MAX_CONNECTIONS
        && let Some((oldest, thread)) = open.pop_front()
    {
        if let Some(socket) = oldest.upgrade() {
            let _ = socket.shutdown(Shutdown::Both);
        }
        let _ = thread.join();
    }
}

/// Tells one client, in its own protocol, that the node is waiting.
fn respond(
    socket: &Arc<TcpStream>,
    rules: &Rules,
    accepts_plaintext: bool,
    notice: &Notice,
) -> io::Result<()> {
    socket.set_nonblocking(false)?;
    socket.set_read_timeout(Some(HELLO_TIMEOUT))?;
    socket.set_write_timeout(Some(HELLO_TIMEOUT))?;

    let mut peeked = [0; 32];
    let count = socket.peek(&mut peeked)?;
    let (stream, is_certified): (Arc<dyn Transport>, _) = match &rules.tls {
        Some(tls) if wire_tls::begins_handshake(&peeked[..count]) => {
            let stream = tls.server.accept(Arc::clone(socket))?.complete(HELLO_TIMEOUT)?;
            let is_root = stream.peer_common_name().is_some_and(|name| name == ROOT);
            let is_certified = is_root || stream.peer_has_own_certificate();
            (stream, is_certified)
        }
        _ => (Arc::clone(socket) as _, false),
    };

    let mut input = Vec::new();
    let protocol = read_until(&*stream, &mut input, HELLO_TIMEOUT, protocol)?;
    if !stream.is_encrypted() && !accepts_plaintext {
        return send_last(&*stream, &rejection(protocol, REQUIRES_TLS));
    }

    let reason = lock(&notice.reason).clone();
    let Protocol::Http(http) = protocol else {
        let permits = read_until(&*stream, &mut input, HELLO_TIMEOUT, permits_bootstrap)?;
        let mut frames = Vec::new();
        let written = match rules.permitters {
            Permitters::Certified if permits && !is_certified => {
                let denial = RpcError::NotPermitted;
                ServerHello::Refused(denial).write(&mut frames)
            }
            permitters => {
                let counts = permits && permitters != Permitters::Nobody;
                notice.is_bootstrap_permitted.fetch_or(counts, Ordering::Relaxed);
                ServerHello::write_waiting(&reason, &mut frames)
            }
        };

        written.map_err(io::Error::other)?;
        return send_last(&*stream, &frames);
    };

    if http == HttpVersion::Http2 {
        // gRPC's libraries take a server's settings for readiness, and send it a share of their
        // calls from then on. etcd's client would not retry the writes among them.
        read_until(&*stream, &mut input, PAUSE_TIMEOUT, |it| has_request(it).then_some(()))?;
    }

    let waiting = Waiting { reason, version: kv_node::VERSION, started_at: notice.started_at };
    waiting.serve(stream, http, input, HELLO_TIMEOUT)
}

/// Returns whether a native client's hello permits a bootstrap, or `None` if it is incomplete.
fn permits_bootstrap(mut input: &[u8]) -> Option<bool> {
    let mut frames = FrameReader::new(MAX_HELLO_BYTES);
    frames.fill(&mut input).ok()?;
    frames.next_frame().map_or(Some(false), |body| body.map(ClientHello::permits_bootstrap))
}

/// Appends to `input` until `find` has a result.
fn read_until<T>(
    stream: &dyn Transport,
    input: &mut Vec<u8>,
    timeout: Duration,
    find: impl Fn(&[u8]) -> Option<T>,
) -> io::Result<T> {
    let deadline = Instant::now() + timeout;
    let mut buffer = [0; 1024];

    loop {
        if let Some(found) = find(input) {
            return Ok(found);
        }

        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() || input.len() >= MAX_FIRST_BYTES {
            return Err(ErrorKind::TimedOut.into());
        }

        stream.socket().set_read_timeout(Some(left))?;
        match stream.receive(&mut buffer) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(count) => input.extend_from_slice(&buffer[..count]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Sends `bytes`, and lets the client disconnect first. Closing a socket with unread input would
/// reset the connection, and the client could lose them.
fn send_last(mut stream: &dyn Transport, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes)?;
    stream.end_sending()?;
    read_until(stream, &mut Vec::new(), PAUSE_TIMEOUT, |_| None)
}

//! Quorate's client port and native protocol: a few threads serve all connections without blocking.
//!
//! [`Clients`] starts and stops the threads, `thread` is the loop of each, and `connection` has the
//! protocol. The first thread accepts all connections, and distributes them round-robin. A
//! connection stays with its thread. The limits below apply to all threads together.
//!
//! A connection that begins like HTTP goes to `kv-gateway`, and counts as a client until it ends.
//! With TLS, a connection first goes to the thread of `handshakes`, and its decrypted bytes count.
//!
//! Other nodes send requests too. Their connections come from the Raft port (`nodes`), and each
//! connection knows its caller.
//!
//! A thread reads requests, passes each through `kv_node::admission`, and sends them to the event
//! loop in batches. Responses return through `mailboxes`. Each limit has its consequence:
//!
//! - Connections ([`Bounds::max_connections`]): one more is told "busy" and is closed. So is one
//!   that would take a [reserved descriptor](Bounds::first_reserved_descriptor), or that finds the
//!   heap overrun. Operators and probes get a place in the `reserve` instead.
//! - Requests in flight on a connection (`Limits::max_in_flight`), and the size of its responses
//!   that are expected or unread ([`Bounds::max_owed_bytes`]): the thread stops reading the
//!   connection until there is space, so the client's sends block.
//! - The memory of requests, on all connections (`uploads`): a connection is not read while its
//!   large request waits for memory. That request is rejected as "busy" just before its deadline.
//! - Responses that clients do not read, on all connections (`unread`): large reads wait, and
//!   connections that have stopped reading are closed.
//! - The queue to the event loop: a thread blocks, and with it all of its clients.
//! - Events of watches that a client does not fetch: `kv_node::watches` reads them again later.
//! - Time until a connection sends its hello (`HELLO_TIMEOUT`): the connection is closed.
//! - A client that disappears without closing its connection is detected after a minute
//!   (`keepalive`).
//! - Clients that connect faster than they are accepted wait in the system's queue (`listener`).
//!
//! This crate does not define the messages (`kv-proto`), execute requests (`kv-node`), or read
//! flags and issue certificates (`kv-server`). [`Services`] is what it needs from the server.
//!
//! This crate is internal: its API may change in any release.

mod bounds;
mod connection;
mod counters;
mod first_bytes;
mod handshakes;
mod joins;
mod keepalive;
mod listener;
mod mailboxes;
mod nodes;
mod overrun;
mod permits;
mod renewals;
mod reserve;
mod slow_requests;
mod socket_options;
mod submission;
mod thread;
mod tls;
mod unread;
mod uploads;
mod watch_responses;

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam_channel::unbounded;
use handoff::Sender;
use kv_gateway::{AfterDrain, Connections, NO_ADDRESS};
use kv_node::known_timeline::KnownTimeline;
use kv_node::replica::Event;
use kv_node::reply::{Replies, Reply};
use kv_node::request_memory::RequestMemory;
use kv_node::watches::Watches;
use kv_proto::Welcome;
use kv_store::SharedAuth;
use log::error;
use mio::{Poll, Waker};
use raft_core::NodeId;
use wire::transport::Transport;

pub use bounds::{Bounds, FREE_HELD_BYTES, MIN_CLIENTS};
pub use connection::HELLO_TIMEOUT;
pub use counters::ClientCounters;
pub use first_bytes::{Protocol, protocol};
pub use handshakes::{LOCAL_ONLY, REQUIRES_TLS, rejection};
pub use joins::JoinCheck;
pub use listener::{ListenAddress, Listener};
pub use slow_requests::SlowRequests;
pub use submission::submit;
pub use tls::{ClientPortTls, ReadCertificate};

use mailboxes::Mailboxes;
use nodes::{Entrance, NodeConnections};
use permits::Permit;
use thread::{Acceptor, ClientThread, CommonParts, LISTENER, ThreadParts, WAKER};
use unread::Unread;

/// Users filter their logs by this name, so it is independent of the module's path.
const LOG_TARGET: &str = "kv_server::clients";

/// How long a drain waits for the first bytes of connections that were just accepted.
pub const FIRST_BYTES_TIMEOUT: Duration = Duration::from_millis(200);

/// The shortest time between two warnings that any remote host can cause.
const WARNING_PAUSE: Duration = Duration::from_mins(1);

/// The running threads that serve clients.
#[derive(Debug)]
pub struct Clients {
    threads: Vec<JoinHandle<io::Result<()>>>,
    mailboxes: Mailboxes,
    closing: Arc<Closing>,
    address: SocketAddr,
    counters: Arc<ClientCounters>,
    entrance: Entrance,
}

/// The other parts of the node that these threads use.
#[derive(Clone, Debug)]
pub struct Services {
    pub http: Connections,
    pub watches: Watches,
    pub auth: SharedAuth,
    pub request_memory: RequestMemory,
    /// Clients learn the timeline before their first response.
    pub timeline: KnownTimeline,
    /// With this, new clients go to a thread for their handshakes.
    pub tls: Option<ClientPortTls>,
    /// Used only if the cluster [issues the certificates](ClientPortTls::is_automatic).
    pub read_certificate: ReadCertificate,
    /// `None` in tests without a node.
    pub joins: Option<Arc<dyn JoinCheck>>,
    /// The wall clock, for the expiry of tokens and the audit log.
    pub unix_millis: fn() -> u64,
}

/// A new client connection, on its way from the accepting thread to the one that will serve it.
struct Accepted {
    socket: TcpStream,
    peer: SocketAddr,
    /// Its listener needs no TLS.
    accepts_plaintext: bool,
    permit: Permit,
}

/// The stages of a graceful shutdown, in order. The threads check them in every round.
#[derive(Debug, Default)]
struct Closing {
    /// The listeners close, and HTTP clients are sent to other nodes.
    drains: AtomicBool,
    /// The callback for the end of the drain, until the gateway takes it.
    after_drain: Mutex<Option<AfterDrain>>,
    rejects_requests: AtomicBool,
    /// All replies are in the queue: the thread may exit after it has sent them.
    is_final: AtomicBool,
}

/// Begins the first stage of a graceful shutdown, from any thread.
#[derive(Clone, Debug)]
pub struct Drainer {
    closing: Arc<Closing>,
    mailboxes: Mailboxes,
}

impl Drainer {
    /// Stops listening, so that new clients go to other nodes, and lets the gateway drain its
    /// connections. Native connections need no drain: their clients retry what a stopping node
    /// rejects. Only the first call has an effect.
    pub fn drain(&self, after: impl FnOnce() + Send + Sync + 'static) {
        let mut slot = self.closing.after_drain.lock().unwrap_or_else(PoisonError::into_inner);
        if !self.closing.drains.swap(true, Ordering::AcqRel) {
            *slot = Some(AfterDrain::new(after));
            self.mailboxes.wake(0);
        }
    }
}

impl Clients {
    /// Starts to serve clients on `listeners`. Requests go to `event_loop`, which may block. If the
    /// loop has stopped, they are rejected. `on_failure` is called if clients cannot be served.
    #[expect(clippy::needless_pass_by_value, reason = "each thread takes a clone")]
    pub fn start(
        listeners: Vec<Listener>,
        services: Services,
        welcome: Welcome,
        reply_delay: Duration,
        bounds: Bounds,
        event_loop: Sender<Event>,
        on_failure: impl FnOnce() + Clone + Send + 'static,
    ) -> io::Result<Self> {
        let address = listeners.iter().find_map(Listener::address).unwrap_or(NO_ADDRESS);

        // A native request takes less than half the time of one in gRPC.
        let count = services.http.threads().div_ceil(2);
        let polls = (0..count).map(|_| Poll::new()).collect::<io::Result<Vec<_>>>()?;
        for listener in &listeners {
            listener.register(polls[0].registry(), LISTENER)?;
        }
        let wakers = polls.iter().map(|poll| Waker::new(poll.registry(), WAKER));
        let wakers = wakers.collect::<io::Result<_>>()?;

        let counters = Arc::new(ClientCounters::new(bounds.slow_after));
        let (mailboxes, queues) =
            mailboxes::queues(wakers, services.http.clone(), Arc::clone(&counters));
        let common = CommonParts {
            unread: Unread::new(services.http.response_memory(), &bounds.settings),
            handshake_warnings: handshakes::Warnings::new(),
            closing: Arc::default(),
            services,
            mailboxes,
            welcome,
            counters,
            reply_delay,
            bounds,
        };

        let (to_threads, accepted): (Vec<_>, Vec<_>) = (0..count).map(|_| unbounded()).unzip();
        let permits = Arc::clone(&common.counters.permits);
        let mut acceptor = Acceptor::new(listeners, to_threads, permits);
        let mut entrance = Entrance::default();

        let mut threads = Vec::new();
        for ((poll, queue), accepted) in polls.into_iter().zip(queues).zip(accepted) {
            let index = threads.len();
            let parts = ThreadParts {
                poll,
                // The first thread takes the listeners, and leaves an idle acceptor for the others.
                acceptor: std::mem::take(&mut acceptor),
                accepted,
                nodes: NodeConnections::new(&mut entrance),
                queue,
            };
            let thread = ClientThread::new(index, parts, &common)?;

            let event_loop = event_loop.clone();
            let on_failure = on_failure.clone();
            let run = move || {
                thread.run(event_loop).inspect_err(|error| {
                    error!(target: LOG_TARGET, "shutting down: cannot serve clients: {error}");
                    on_failure();
                })
            };
            threads.push(std::thread::Builder::new().name(format!("clients-{index}")).spawn(run)?);
        }

        let CommonParts { mailboxes, closing, counters, .. } = common;
        Ok(Self { threads, mailboxes, closing, address, counters, entrance })
    }

    /// Returns the first TCP address at which the node listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the function that takes the connections of other nodes, each with the id of its
    /// caller if that is a member, or else with the user that its certificate may belong to. A
    /// member is served as long as `is_member` is true for it.
    pub fn serve_nodes<F: Fn(NodeId) -> bool + Send + Sync + 'static>(
        &self,
        is_member: F,
    ) -> impl Fn(Option<NodeId>, Arc<dyn Transport>) + Send + Sync + use<F> {
        self.entrance.clone().open(is_member, self.mailboxes.clone())
    }

    pub fn counters(&self) -> &Arc<ClientCounters> {
        &self.counters
    }

    pub fn replies(&self) -> Replies {
        Arc::new(self.mailboxes.clone())
    }

    pub fn drainer(&self) -> Drainer {
        Drainer { closing: Arc::clone(&self.closing), mailboxes: self.mailboxes.clone() }
    }

    /// Rejects new requests, and soon drops the queue to the event loop. Replies to earlier
    /// requests are still sent.
    pub fn reject_requests(&self) {
        self.closing.rejects_requests.store(true, Ordering::Release);
        self.mailboxes.wake_all();
    }

    /// Sends the replies that are in the queue, closes every connection, and waits for the threads.
    ///
    /// # Errors
    ///
    /// The reason why clients could no longer be served, if that had ended a thread.
    pub fn stop(self) -> io::Result<()> {
        self.closing.rejects_requests.store(true, Ordering::Release);
        self.closing.is_final.store(true, Ordering::Release);
        self.mailboxes.wake_all();

        let panicked = || io::Error::other("a client thread panicked");
        let mut outcome = Ok(());
        for thread in self.threads {
            outcome = outcome.and(thread.join().unwrap_or_else(|_| Err(panicked())));
        }
        outcome
    }
}

//! The sockets of the clients: a few threads serve all connections, without blocking.
//!
//! The first thread accepts the connections, and deals them out in turn. A connection stays with
//! its thread, which its number names. The limits below apply to all threads together.
//!
//! A connection that begins like HTTP goes to `kv-gateway`, and counts as a client until it ends.
//! With TLS, a connection first goes to the thread of `handshakes`, and its decrypted bytes count.
//!
//! Other nodes send requests too. Their connections come from the Raft port (`nodes`), and each
//! connection knows its caller.
//!
//! A thread reads requests, passes each through `crate::admission`, and sends them to the event
//! loop in batches. Answers return through a queue and a waker. Each limit has its consequence:
//!
//! - Connections ([`Bounds::max_connections`]): one more gets the answer "busy" and is closed. So
//!   does one that would take a [reserved descriptor](Bounds::first_reserved_descriptor).
//! - Requests in flight on a connection (`Limits::max_in_flight`), and the size of its answers that
//!   are expected or not fetched ([`Bounds::max_owed_bytes`]): the thread stops reading the
//!   connection until there is space, so the client's sends block.
//! - Incomplete requests on all connections ([`Setting::MaxRequestMemory`]): the connection that
//!   exceeds the limit gets the answer "busy" and is closed.
//! - Responses that clients do not read, on all connections ([`Setting::MaxAnswerMemory`]): large
//!   reads wait (`crate::state`), and connections that have stopped reading are closed (`unread`).
//! - The queue to the event loop: a thread blocks, and with it all of its clients.
//! - Events of watches that a client does not fetch: `kv_node::watches` reads them again later.
//! - Time until a connection sends its hello (`HELLO_TIMEOUT`): the connection is closed.
//! - A client that disappears without closing its connection is detected after a minute
//!   (`keepalive`).
//! - Clients that connect faster than they are accepted wait in the system's queue (`listener`).

mod bounds;
mod connection;
mod counters;
mod first_bytes;
mod handshakes;
mod keepalive;
mod listener;
mod mailboxes;
mod nodes;
mod oversized;
mod renewals;
mod seats;
mod slow_requests;
mod socket_options;
mod unread;
mod watch_answers;

use std::collections::{HashMap, VecDeque};
use std::fmt::Display;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, unbounded};
use handoff::{SendError, Sender};
use kv_gateway::{AfterDrain, Connections, HttpVersion, NO_ADDRESS};
use kv_node::admission::Forwarded;
use kv_node::known_timeline::KnownTimeline;
use kv_node::replica::{Event, RequestId};
use kv_node::reply::{Replies, Reply, ReplySink};
use kv_node::watches::{ClientId, Watches};
use kv_proto::{Caller, LimitKind, Principal, RpcError, ServerHello, Setting, Welcome};
use kv_store::SharedAuth;
use log::{debug, error};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use pacing::LogThrottle;
use raft_core::NodeId;
use wire::transport::Transport;

pub(crate) use bounds::MIN_CLIENTS;
pub use bounds::{Bounds, FREE_HELD_BYTES};
pub(crate) use connection::HELLO_TIMEOUT;
pub(crate) use counters::ClientCounters;
pub(crate) use first_bytes::{HTTP_2, Protocol, protocol};
pub(crate) use handshakes::{REQUIRES_TLS, plaintext_rejection};
pub use listener::Listener;

use crate::config::ClientPortTls;
use bounds::Held;
use connection::{Connection, Incoming, Reading};
use handshakes::{Handshakes, Opened};
use mailboxes::{Mailboxes, ReplyQueue};
use nodes::{Entrance, NodeConnections};
use renewals::Renewals;
use seats::{Seat, Seats};
use unread::Unread;

/// How long a stopping server takes to send the remaining replies.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// How long the server waits after that for clients to close their connections. Requests that were
/// already on their way arrive within this time.
const LINGER_TIMEOUT: Duration = Duration::from_millis(300);

/// How long a drain waits for the first bytes of connections that were just accepted.
pub(crate) const FIRST_BYTES_TIMEOUT: Duration = Duration::from_millis(200);

/// How often it looks whether other threads have received them.
const FIRST_BYTES_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The pause after a failure to accept a connection, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The shortest time between two warnings that any remote host can cause.
const WARNING_PAUSE: Duration = Duration::from_mins(1);

/// Stands for all listeners: they are few, so each of them is tried.
const LISTENER: Token = Token(0);
const WAKER: Token = Token(1);
const FIRST_CONNECTION: usize = 2;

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
    /// Clients learn it ahead of the responses.
    pub timeline: KnownTimeline,
    /// With this, new clients go to a thread for their handshakes.
    pub tls: Option<ClientPortTls>,
}

struct Accepted {
    socket: TcpStream,
    peer: SocketAddr,
    /// Its listener needs no TLS.
    accepts_plaintext: bool,
    seat: Seat,
}

#[derive(Debug, Default)]
struct Closing {
    drains: AtomicBool,
    /// What follows the drain, until the gateway has it.
    after_drain: Mutex<Option<AfterDrain>>,
    refuses: AtomicBool,
    /// All replies are in the queue: the thread may end after it has sent them.
    is_final: AtomicBool,
}

#[derive(Clone, Debug)]
pub(crate) struct Drainer {
    closing: Arc<Closing>,
    mailboxes: Mailboxes,
}

impl Drainer {
    /// Stops listening, so that new clients go to other nodes, and lets the gateway drain its
    /// connections. Native connections need no drain: their clients retry what a stopping node
    /// rejects. Only the first call has an effect.
    pub(crate) fn drain(&self, after: impl FnOnce() + Send + Sync + 'static) {
        let mut slot = self.closing.after_drain.lock().unwrap_or_else(PoisonError::into_inner);
        if !self.closing.drains.swap(true, Ordering::AcqRel) {
            *slot = Some(AfterDrain::new(after));
            self.mailboxes.wake(0);
        }
    }
}

impl Clients {
    /// Starts to serve clients on `listeners`. Requests go to `event_loop`, which may block. If the
    /// loop has ended, they are refused. `on_failure` is called if clients can no longer be served.
    #[expect(clippy::needless_pass_by_value, reason = "each thread takes a clone")]
    pub fn start(
        mut listeners: Vec<Listener>,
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
        listeners.iter().try_for_each(|it| it.register(polls[0].registry(), LISTENER))?;
        let wakers = polls.iter().map(|poll| Waker::new(poll.registry(), WAKER));
        let wakers = wakers.collect::<io::Result<_>>()?;
        let counters = Arc::new(ClientCounters::new(bounds.slow_after));
        let (mailboxes, queues) =
            mailboxes::queues(wakers, services.http.clone(), Arc::clone(&counters));
        let (closing, mut entrance) = (Arc::new(Closing::default()), Entrance::default());
        let (mut dealt, accepted): (Vec<_>, Vec<_>) = (0..count).map(|_| unbounded()).unzip();
        let held = Held::up_to(Setting::MaxRequestMemory, &bounds.settings);
        let unread = Unread::new(services.http.response_memory(), &bounds.settings);
        let warnings = handshakes::Warnings::new();
        let mut threads = Vec::new();
        for (thread, ((poll, queue), accepted)) in
            polls.into_iter().zip(queues).zip(accepted).enumerate()
        {
            let start = |tls| {
                let (counters, warnings) = (Arc::clone(&counters), warnings.clone());
                let owner = (mailboxes.clone(), thread);
                Handshakes::start(
                    tls,
                    bounds.max_connections,
                    counters,
                    owner,
                    services.auth.clone(),
                    warnings,
                )
            };
            let server = Server {
                poll,
                listeners: std::mem::take(&mut listeners),
                dealt: std::mem::take(&mut dealt),
                next_thread: 0,
                seats: Seats::default(),
                accepted,
                handshakes: services.tls.clone().map(start).transpose()?,
                services: services.clone(),
                mailboxes: mailboxes.clone(),
                welcome: welcome.clone(),
                counters: Arc::clone(&counters),
                connections: HashMap::new(),
                nodes: NodeConnections::new(&mut entrance),
                next_id: FIRST_CONNECTION * count + thread,
                readable: Vec::new(),
                unsent: Vec::new(),
                delayed: VecDeque::new(),
                reply_delay,
                held: held.clone(),
                unread: unread.for_thread(),
                bounds: bounds.clone(),
                warnings: LogThrottle::new(WARNING_PAUSE),
                incoming: Incoming::default(),
                renewals: Renewals::new(thread, count),
                queue,
                closing: Arc::clone(&closing),
                accept_at: None,
                drain_by: None,
                hellos: VecDeque::new(),
            };
            let (event_loop, on_failure) = (event_loop.clone(), on_failure.clone());
            let run = move || {
                server.run(event_loop).inspect_err(|error| {
                    error!("shutting down: cannot serve clients: {error}");
                    on_failure();
                })
            };
            threads.push(std::thread::Builder::new().name(format!("clients-{thread}")).spawn(run)?);
        }
        Ok(Self { threads, mailboxes, closing, address, counters, entrance })
    }

    /// Returns the first TCP address at which it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the function that takes the connections of other nodes, each with the id of its
    /// caller if that is a member. A member is served as long as `is_member` is true for it.
    pub fn serve_nodes<F: Fn(NodeId) -> bool + Send + Sync + 'static>(
        &self,
        is_member: F,
    ) -> impl Fn(Option<NodeId>, Arc<dyn Transport>) + Send + Sync + use<F> {
        self.entrance.clone().open(is_member, self.mailboxes.clone())
    }

    pub(crate) fn counters(&self) -> &Arc<ClientCounters> {
        &self.counters
    }

    pub fn replies(&self) -> Replies {
        Arc::new(self.mailboxes.clone())
    }

    pub(crate) fn drainer(&self) -> Drainer {
        Drainer { closing: Arc::clone(&self.closing), mailboxes: self.mailboxes.clone() }
    }

    /// Refuses new requests, and soon drops the queue to the event loop. Replies to earlier
    /// requests are still sent.
    pub fn refuse_requests(&self) {
        self.closing.refuses.store(true, Ordering::Release);
        self.mailboxes.wake_all();
    }

    /// Sends the replies that are in the queue, closes every connection, and waits for the threads.
    ///
    /// # Errors
    ///
    /// The reason why clients could no longer be served, if that had ended a thread.
    pub fn stop(self) -> io::Result<()> {
        self.closing.refuses.store(true, Ordering::Release);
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

struct Server {
    poll: Poll,
    /// Only the first thread has any, and uses the next three fields.
    listeners: Vec<Listener>,
    /// The queues to all threads. They need no bound: each connection has a seat.
    dealt: Vec<crossbeam_channel::Sender<Accepted>>,
    next_thread: usize,
    seats: Seats,
    accepted: Receiver<Accepted>,
    handshakes: Option<Handshakes>,
    services: Services,
    mailboxes: Mailboxes,
    welcome: Welcome,
    counters: Arc<ClientCounters>,
    connections: HashMap<usize, Connection>,
    /// Those of the connections that are not of clients.
    nodes: NodeConnections,
    /// Ids are never reused, so a late reply cannot reach another client.
    next_id: usize,
    /// Connections that may have something to read.
    readable: Vec<usize>,
    /// Connections that have something to send.
    unsent: Vec<usize>,
    /// Replies with an artificial delay, in the order of their time.
    delayed: VecDeque<(Instant, Reply)>,
    reply_delay: Duration,
    bounds: Bounds,
    /// The memory of incomplete requests.
    held: Held,
    /// The memory of answers that are not fetched.
    unread: Unread,
    warnings: LogThrottle,
    incoming: Incoming,
    renewals: Renewals,
    queue: ReplyQueue,
    closing: Arc<Closing>,
    accept_at: Option<Instant>,
    /// When the gateway begins its drain at the latest.
    drain_by: Option<Instant>,
    /// The time until which each new connection must have sent its hello, in order.
    hellos: VecDeque<(Instant, usize)>,
}

impl Server {
    fn run(mut self, event_loop: Sender<Event>) -> io::Result<()> {
        let mut events = Events::with_capacity(1024);
        let mut event_loop = Some(event_loop);
        let mut stop_by = None;
        loop {
            let timeout =
                if self.readable.is_empty() { self.timeout() } else { Some(Duration::ZERO) };
            if let Err(error) = self.poll.poll(&mut events, timeout)
                && error.kind() != io::ErrorKind::Interrupted
            {
                return Err(error);
            }
            // This is read before the queue of replies: if it is set, the queue has all of them.
            let is_final = self.closing.is_final.load(Ordering::Acquire);
            if self.closing.refuses.load(Ordering::Acquire) {
                event_loop = None;
            }
            self.handle_events(&events);
            self.take_replies();
            // After the replies, which let the next sender wake this thread again.
            while let Ok(accepted) = self.accepted.try_recv() {
                self.accept_client(accepted);
            }
            self.accept_nodes();
            while let Some(opened) = self.handshakes.as_ref().and_then(Handshakes::next_opened) {
                self.accept(Caller::Client(opened.peer, Principal::Anonymous), opened);
            }
            self.read_all();
            self.forward_requests();
            self.send_requests(event_loop.as_ref());
            self.send_watch_calls();
            self.send_all();
            if self.unread.is_check_due() {
                self.close_the_stalled();
            }
            if self.closing.drains.load(Ordering::Acquire) {
                self.advance_drain();
            }
            if is_final {
                let by = *stop_by.get_or_insert_with(|| Instant::now() + STOP_TIMEOUT);
                if self.has_finished() || Instant::now() >= by {
                    return self.finish(&mut events);
                }
            }
        }
    }

    /// Closes the listeners, and begins the drain of the gateway once that has all its connections.
    #[cold]
    fn advance_drain(&mut self) {
        let now = Instant::now();
        if !self.listeners.is_empty() {
            // Closing a listener resets the connections in its queue.
            self.accept_all();
            self.listeners.clear();
            self.drain_by = Some(now + FIRST_BYTES_TIMEOUT);
        }
        let is_due = |by: &mut Instant| *by <= now || !self.seats.are_any_new();
        if self.drain_by.take_if(is_due).is_some() {
            let mut after = self.closing.after_drain.lock().unwrap_or_else(PoisonError::into_inner);
            after.take().into_iter().for_each(|after| self.services.http.drain(after));
        }
    }

    /// Closes every connection. A client that sends a request at this moment learns that it was not
    /// accepted, and can send it to another node.
    fn finish(mut self, events: &mut Events) -> io::Result<()> {
        self.connections.values_mut().for_each(Connection::finish);
        self.readable = self.connections.keys().copied().collect();
        let by = Instant::now() + LINGER_TIMEOUT;
        while !self.connections.is_empty() {
            for id in std::mem::take(&mut self.readable) {
                match self.connections.get_mut(&id).map(Connection::linger) {
                    Some(Reading::More) => self.readable.push(id),
                    Some(Reading::Closed) => self.close(id),
                    Some(Reading::Done | Reading::Http(_)) | None => {}
                }
            }
            let left = by.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            let timeout = if self.readable.is_empty() { left } else { Duration::ZERO };
            if let Err(error) = self.poll.poll(events, Some(timeout))
                && error.kind() != io::ErrorKind::Interrupted
            {
                return Err(error);
            }
            self.readable.extend(events.iter().map(|event| event.token().0));
        }
        Ok(())
    }

    /// Sends the requests that were read to the event loop, or refuses them if the server is
    /// stopping.
    fn send_requests(&mut self, event_loop: Option<&Sender<Event>>) {
        if self.incoming.requests.is_empty() {
            return;
        }
        let now = Instant::now();
        self.counters.arrived(&mut self.incoming.requests, now);
        self.renewals.combine(&mut self.incoming.requests);
        let requests = Event::Requests(std::mem::take(&mut self.incoming.requests));
        let sent = match event_loop {
            Some(event_loop) => event_loop.send(requests),
            None => Err(SendError(requests)),
        };
        if let Err(SendError(Event::Requests(refused))) = sent {
            for request in &refused {
                self.deliver(Reply::failed(request.waiter, RpcError::ShuttingDown), now);
            }
        }
    }

    /// Passes the requests of clients that cannot reach the leader to the gateway, which forwards
    /// those of its own clients too.
    fn forward_requests(&mut self) {
        for Forwarded { caller, waiter, timeout, body } in self.incoming.forwarded.drain(..) {
            let arrived_nanos = self.counters.nanos_at(Instant::now());
            let (request_id, replies) =
                (RequestId { arrived_nanos, ..waiter }, self.mailboxes.clone());
            let respond = move |result| replies.send(vec![Reply { request_id, result }]);
            self.services.http.relay().send(caller, body, timeout, respond);
        }
    }

    fn send_watch_calls(&mut self) {
        for (connection, id, call) in self.incoming.watch_calls.drain(..) {
            // Its end was reported already, so nothing would remove this watch again.
            if !self.connections.contains_key(&connection) {
                continue;
            }
            let (replies, connection) = (self.mailboxes.clone(), connection as u64);
            let outlet = Box::new(move |answer| replies.send_to_watch(connection, answer));
            self.services.watches.call(ClientId::Connection(connection), id, call, outlet);
        }
    }

    /// Returns how long the thread can sleep if no event arrives.
    fn timeout(&self) -> Option<Duration> {
        let is_stopping = self.closing.is_final.load(Ordering::Acquire);
        let now = Instant::now();
        let until = |at: Instant| at.saturating_duration_since(now);
        let timeouts = [
            is_stopping.then_some(Duration::from_millis(10)),
            self.hellos.front().map(|(by, _)| until(*by)),
            self.delayed.front().map(|(at, _)| until(*at)),
            self.accept_at.map(until),
            self.drain_by.map(|_| FIRST_BYTES_POLL_INTERVAL),
            self.unread.check_at.map(until),
        ];
        timeouts.into_iter().flatten().min()
    }

    fn handle_events(&mut self, events: &Events) {
        let mut must_accept = self.accept_at.is_some_and(|at| Instant::now() >= at);
        for event in events {
            match event.token() {
                LISTENER => must_accept = true,
                WAKER => {}
                Token(id) => {
                    if event.is_readable() || event.is_read_closed() {
                        self.readable.push(id);
                    }
                    if event.is_writable() {
                        self.unsent.push(id);
                    }
                }
            }
        }
        if must_accept {
            self.accept_all();
        }
        self.close_the_silent();
    }

    fn close_the_silent(&mut self) {
        let now = Instant::now();
        while let Some((_, id)) = self.hellos.pop_front_if(|(by, _)| *by <= now) {
            if self.connections.get(&id).is_some_and(Connection::is_new) {
                debug!("disconnecting a client that sent no hello within {HELLO_TIMEOUT:?}");
                self.close(id);
            }
        }
    }

    fn accept_all(&mut self) {
        self.accept_at = None;
        let mut drained = 0;
        while let Some(listener) = self.listeners.get(drained) {
            match listener.accept() {
                Ok((stream, peer)) => self.deal(stream, peer, listener.accepts_plaintext),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => drained += 1,
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    self.warn(&format_args!("cannot accept a client: {error}; retrying"));
                    self.accept_at = Some(Instant::now() + ACCEPT_PAUSE);
                    return;
                }
            }
        }
    }

    /// Gives a new connection to the next thread, unless there are too many.
    fn deal(&mut self, socket: TcpStream, peer: SocketAddr, accepts_plaintext: bool) {
        // In this order, none is missed that is on its way to the gateway.
        let count = self.seats.taken() + self.services.http.open();
        if count >= self.bounds.max_connections {
            return self.refuse(&socket, peer, &format_args!("{count} are already connected"));
        }
        if count >= MIN_CLIENTS && socket.as_raw_fd() >= self.bounds.first_reserved_descriptor {
            let why = "the node needs the remaining file descriptors; raise the open file limit";
            return self.refuse(&socket, peer, &why);
        }
        let (thread, seat) = (self.next_thread, self.seats.take());
        self.next_thread = (thread + 1) % self.dealt.len();
        // An error means that the thread has ended with the server.
        let _ = self.dealt[thread].send(Accepted { socket, peer, accepts_plaintext, seat });
        self.mailboxes.wake(thread);
    }

    fn refuse(&mut self, socket: &TcpStream, peer: SocketAddr, why: &dyn Display) {
        self.counters.refused_connections.fetch_add(1, Ordering::Relaxed);
        self.warn(&format_args!("client {peer} was refused: {why}"));
        // With TLS, it could be told why only after a handshake.
        let mut hello = Vec::new();
        if self.handshakes.is_none()
            && ServerHello::Refused(RpcError::Busy.into()).write(&mut hello).is_ok()
        {
            // The client may have left.
            let _ = socket.send_now(&hello).and_then(|_| socket.end_sending());
        }
    }

    fn accept_client(&mut self, accepted: Accepted) {
        let Some(handshakes) = &self.handshakes else {
            let Accepted { socket, peer, seat, .. } = accepted;
            let opened =
                Opened { stream: Arc::new(socket), peer, certified: None, seat: Some(seat) };
            return self.accept(Caller::Client(peer, Principal::Anonymous), opened);
        };
        if accepted.peer == NO_ADDRESS || accepted.socket.set_nodelay(true).is_ok() {
            handshakes.begin(accepted);
        }
    }

    fn accept_nodes(&mut self) {
        while let Some((caller, stream)) = self.nodes.next_arrival() {
            let socket = stream.socket();
            match socket.set_nonblocking(true).and_then(|()| socket.peer_addr()) {
                Ok(peer) => {
                    self.accept(caller, Opened { stream, peer, certified: None, seat: None });
                }
                Err(error) => debug!("{caller:?} disconnected before it was accepted: {error}"),
            }
        }
    }

    fn accept(&mut self, caller: Caller, opened: Opened) {
        let id = self.next_id;
        self.next_id += self.mailboxes.threads();
        let (socket, peer) = (opened.stream.socket(), opened.peer);
        let (source, interest) =
            (&mut SourceFd(&socket.as_raw_fd()), Interest::READABLE | Interest::WRITABLE);
        let tune = || {
            socket.set_nodelay(true)?;
            keepalive::enable(socket)?;
            socket_options::limit_unsent(socket)
        };
        // A Unix socket has none of these options.
        let tuned = if peer == NO_ADDRESS { Ok(()) } else { tune() };
        let set_up =
            tuned.and_then(|()| self.poll.registry().register(source, Token(id), interest));
        if let Err(error) = set_up {
            return debug!("client {peer} disconnected before it was accepted: {error}");
        }
        let (counters, timeline) = (Arc::clone(&self.counters), self.services.timeline.clone());
        let max_owed_bytes = self.bounds.max_owed_bytes;
        let connection = Connection::new(id, caller, opened, max_owed_bytes, counters, timeline);
        self.held.change(0, connection.held_bytes());
        self.connections.insert(id, connection);
        if matches!(caller, Caller::Client(..)) {
            self.counters.connections.fetch_add(1, Ordering::Relaxed);
        } else if let Some(oldest) = self.nodes.add(id, caller) {
            self.close(oldest);
        }
        self.hellos.push_back((Instant::now() + HELLO_TIMEOUT, id));
        self.readable.push(id);
    }

    /// Logs a warning, at a limited rate.
    fn warn(&mut self, what: &dyn Display) {
        let level = if self.warnings.is_due((), Instant::now()) {
            log::Level::Warn
        } else {
            log::Level::Debug
        };
        log::log!(level, "{what}");
    }

    fn close(&mut self, id: usize) {
        drop(self.remove(id));
    }

    fn remove(&mut self, id: usize) -> Option<Connection> {
        let mut connection = self.connections.remove(&id)?;
        if connection.is_client() {
            self.counters.connections.fetch_sub(1, Ordering::Relaxed);
        } else {
            self.nodes.remove(id);
        }
        self.held.change(connection.held_bytes(), 0);
        self.unread.update(&mut connection.unread, 0);
        if connection.has_watches() {
            self.services.watches.close(ClientId::Connection(id as u64));
        }
        Some(connection)
    }

    fn hand_over(&mut self, id: usize, version: HttpVersion) {
        let Some(mut connection) = self.remove(id) else { return };
        // It keeps its seat until the gateway counts it.
        let (user, _seat) = (connection.certified.clone(), connection.seat.take());
        match connection.hand_over(self.poll.registry()) {
            Ok((stream, first_bytes)) => {
                self.services.http.accept_transport(stream, user, version, first_bytes);
            }
            Err(error) => debug!("closing an HTTP connection: {error}"),
        }
    }

    /// Moves replies from the queue to the buffers of their connections.
    fn take_replies(&mut self) {
        let now = Instant::now();
        while let Some((batch, _in_transit)) = self.queue.next_batch() {
            if self.reply_delay.is_zero() {
                for reply in batch {
                    self.deliver(reply, now);
                }
            } else {
                let at = now + self.reply_delay;
                self.delayed.extend(batch.into_iter().map(|reply| (at, reply)));
            }
        }
        while let Some((_, reply)) = self.delayed.pop_front_if(|(at, _)| *at <= now) {
            self.deliver(reply, now);
        }
        while let Some((id, answer)) = self.queue.next_of_watches() {
            let Ok(id) = usize::try_from(id) else { continue };
            // The client may have closed its connection.
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            connection.answer_watch(answer);
            if self.unsent.last() != Some(&id) {
                self.unsent.push(id);
            }
        }
    }

    fn deliver(&mut self, reply: Reply, now: Instant) {
        if reply.request_id.connection == RequestId::RENEWALS {
            let replies = self.renewals.divide(&reply);
            return replies.into_iter().for_each(|reply| self.deliver(reply, now));
        }
        let Ok(id) = usize::try_from(reply.request_id.connection) else { return };
        // The client may have closed its connection.
        let Some(connection) = self.connections.get_mut(&id) else { return };
        self.counters.answered(&reply, now);
        connection.reply(reply, &self.services.auth);
        let now = connection.unfetched_bytes();
        if self.unread.update(&mut connection.unread, now) {
            return self.unsent.push(id);
        }
        self.close_for_answers(id);
    }

    /// Closes the connections that do not read, if others wait for their memory.
    #[cold]
    fn close_the_stalled(&mut self) {
        let stalled = self.connections.iter_mut().filter_map(|(id, connection)| {
            self.unread.is_stalled(&mut connection.unread, connection.all_sent).then_some(*id)
        });
        for id in stalled.collect::<Vec<_>>() {
            self.close_for_answers(id);
        }
    }

    /// Closes a connection whose answers exceed the common limit. The client does not read, so only
    /// the log can tell the reason.
    fn close_for_answers(&mut self, id: usize) {
        let why = self.unread.exceeded();
        self.warn(&format_args!("disconnecting a client: {why}"));
        self.close(id);
    }

    /// Closes a connection whose incomplete request exceeds the common limit.
    fn close_for_requests(&mut self, id: usize) {
        let why = self.held.exceeded(LimitKind::RequestMemory);
        self.warn(&format_args!("disconnecting a client: {why}"));
        let Some(mut connection) = self.remove(id) else { return };
        // Clients try again after "busy", which helps only if the request fits by itself.
        let fits_later = self.held.fits(connection.held_bytes());
        connection.say_goodbye(if fits_later { RpcError::Busy } else { why });
        connection.send();
    }

    fn read_all(&mut self) {
        let auth = self.services.auth.get();
        for id in std::mem::take(&mut self.readable) {
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            if self.nodes.is_removed(connection.caller) {
                debug!("disconnecting {:?}: it was removed", connection.caller);
                self.close(id);
                continue;
            }
            let before = connection.held_bytes();
            let reading =
                connection.read(&self.welcome, &self.bounds.settings, &auth, &mut self.incoming);
            let has_room = self.held.change(before, connection.held_bytes());
            if !has_room && reading != Reading::Closed {
                self.close_for_requests(id);
                continue;
            }
            match reading {
                Reading::Done => {}
                Reading::More => self.readable.push(id),
                Reading::Http(version) => {
                    self.hand_over(id, version);
                    continue;
                }
                Reading::Closed => {
                    connection.send();
                    self.close(id);
                    continue;
                }
            }
            if connection.has_unsent() {
                self.unsent.push(id);
            }
        }
    }

    fn send_all(&mut self) {
        for id in std::mem::take(&mut self.unsent) {
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            let is_open = connection.send();
            let now = connection.unfetched_bytes();
            let has_room = self.unread.update(&mut connection.unread, now);
            if !is_open {
                self.close(id);
            } else if !has_room {
                self.close_for_answers(id);
            } else if connection.can_resume() {
                self.readable.push(id);
            }
        }
    }

    /// Returns true if nothing is left to be read, answered or sent.
    fn has_finished(&self) -> bool {
        self.readable.is_empty()
            && self.delayed.is_empty()
            && !self.connections.values().any(Connection::has_unsent)
    }
}

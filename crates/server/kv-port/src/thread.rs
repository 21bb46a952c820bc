//! [`ClientThread`]: the loop of one thread that serves native connections.
//!
//! Each round waits for its sockets, collects replies and new connections, reads requests, passes
//! them on in one batch, and sends what is ready. The [parent module](super) lists the limits.

use std::collections::{HashMap, VecDeque};
use std::fmt::Display;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use handoff::{SendError, Sender};
use kv_gateway::{HttpVersion, NO_ADDRESS};
use kv_node::admission::Forwarded;
use kv_node::replica::{Event, RequestId};
use kv_node::reply::{Reply, ReplySink};
use kv_node::request_memory::STALL_CHECK_INTERVAL;
use kv_node::watches::ClientId;
use kv_proto::{Caller, Principal, RpcError, ServerHello, Welcome};
use log::debug;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use pacing::LogThrottle;
use wire::transport::Transport;

use crate::bounds::{Bounds, MIN_CLIENTS};
use crate::connection::{Connection, HELLO_TIMEOUT, Incoming, Reading};
use crate::handshakes::{self, Handshakes, Opened};
use crate::mailboxes::{Mailboxes, ReplyQueue};
use crate::nodes::NodeConnections;
use crate::overrun::Overrun;
use crate::permits::{Permit, Permits};
use crate::renewals::Renewals;
use crate::unread::Unread;
use crate::{
    Accepted, ClientCounters, Closing, FIRST_BYTES_TIMEOUT, Listener, Services, WARNING_PAUSE,
    keepalive, reserve, socket_options, submit,
};

/// Users filter their logs by this name, so it is independent of the module's path.
const LOG_TARGET: &str = "kv_server::clients::thread";

/// How long a stopping server takes to send the remaining replies.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// How long the server waits after that for clients to close their connections. Requests that were
/// already on their way arrive within this time.
const LINGER_TIMEOUT: Duration = Duration::from_millis(300);

/// How often a drain checks whether the new connections of other threads have sent anything.
const FIRST_BYTES_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The pause after a failure to accept a connection, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const NO_MEMORY: &str = "large requests have used up max-request-memory";

/// Stands for all listeners: they are few, so each of them is tried.
pub(crate) const LISTENER: Token = Token(0);
pub(crate) const WAKER: Token = Token(1);
const FIRST_CONNECTION: usize = 2;

/// The parts of which every thread gets a clone.
pub(crate) struct CommonParts {
    pub(crate) services: Services,
    pub(crate) mailboxes: Mailboxes,
    pub(crate) welcome: Welcome,
    pub(crate) counters: Arc<ClientCounters>,
    pub(crate) reply_delay: Duration,
    pub(crate) bounds: Bounds,
    pub(crate) unread: Unread,
    pub(crate) handshake_warnings: handshakes::Warnings,
    pub(crate) closing: Arc<Closing>,
}

/// The parts that belong to one thread.
pub(crate) struct ThreadParts {
    pub(crate) poll: Poll,
    pub(crate) acceptor: Acceptor,
    pub(crate) accepted: Receiver<Accepted>,
    pub(crate) nodes: NodeConnections,
    pub(crate) queue: ReplyQueue,
}

/// What the first thread needs to accept connections for all threads.
#[derive(Default)]
pub(crate) struct Acceptor {
    listeners: Vec<Listener>,
    /// These queues need no bound, because each connection in them holds a permit.
    to_threads: Vec<crossbeam_channel::Sender<Accepted>>,
    next_thread: usize,
    permits: Arc<Permits>,
    overrun: Overrun,
}

impl Acceptor {
    pub(crate) fn new(
        listeners: Vec<Listener>,
        to_threads: Vec<crossbeam_channel::Sender<Accepted>>,
        permits: Arc<Permits>,
    ) -> Self {
        Self { listeners, to_threads, next_thread: 0, permits, overrun: Overrun::default() }
    }
}

pub(crate) struct ClientThread {
    poll: Poll,

    // New connections.
    acceptor: Acceptor,
    accepted: Receiver<Accepted>,
    handshakes: Option<Handshakes>,

    // The rest of the node.
    services: Services,
    mailboxes: Mailboxes,
    welcome: Welcome,
    counters: Arc<ClientCounters>,

    // Open connections.
    connections: HashMap<usize, Connection>,
    /// Tracks those connections that other nodes have opened.
    nodes: NodeConnections,
    /// Ids are never reused, so a late reply cannot reach another client. An id modulo the number
    /// of threads is the index of its thread.
    next_id: usize,
    /// Connections that may have something to read.
    readable: Vec<usize>,
    /// Connections that have something to send.
    unsent: Vec<usize>,
    /// Replies with an artificial delay, in the order of their time.
    delayed: VecDeque<(Instant, Reply)>,
    reply_delay: Duration,

    // Limits.
    bounds: Bounds,
    /// When to look for stalled uploads. `None` while no large request is incomplete.
    check_uploads_at: Option<Instant>,
    /// When the next wait for memory ends at the earliest.
    end_waits_at: Option<Instant>,
    /// The memory of responses that clients have not read.
    unread: Unread,
    warnings: LogThrottle,

    // Requests and replies in transit.
    incoming: Incoming,
    renewals: Renewals,
    queue: ReplyQueue,

    // Shutdown and timers.
    closing: Arc<Closing>,
    /// When to retry after a failure to accept a connection.
    accept_at: Option<Instant>,
    /// When the gateway begins its drain at the latest.
    drain_by: Option<Instant>,
    /// The time until which each new connection must have sent its hello, in order.
    hellos: VecDeque<(Instant, usize)>,
    /// When to check whether a connection of the reserve has been idle, in order. Each has the
    /// number of bytes that it had sent before.
    stays: VecDeque<(Instant, usize, u64)>,
}

impl ClientThread {
    /// Prepares the thread with this index. With TLS, also starts its handshake thread.
    pub(crate) fn new(index: usize, parts: ThreadParts, common: &CommonParts) -> io::Result<Self> {
        let threads = common.mailboxes.threads();
        let handshakes = match &common.services.tls {
            Some(tls) => Some(Handshakes::start(
                tls.clone(),
                common.bounds.max_connections,
                Arc::clone(&common.counters),
                common.mailboxes.clone(),
                index,
                &common.services,
                common.handshake_warnings.clone(),
            )?),
            None => None,
        };

        Ok(Self {
            poll: parts.poll,
            acceptor: parts.acceptor,
            accepted: parts.accepted,
            handshakes,
            services: common.services.clone(),
            mailboxes: common.mailboxes.clone(),
            welcome: common.welcome.clone(),
            counters: Arc::clone(&common.counters),
            connections: HashMap::new(),
            nodes: parts.nodes,
            next_id: FIRST_CONNECTION * threads + index,
            readable: Vec::new(),
            unsent: Vec::new(),
            delayed: VecDeque::new(),
            reply_delay: common.reply_delay,
            bounds: common.bounds.clone(),
            check_uploads_at: None,
            end_waits_at: None,
            unread: common.unread.for_thread(),
            warnings: LogThrottle::new(WARNING_PAUSE),
            incoming: Incoming::default(),
            renewals: Renewals::new(index, threads),
            queue: parts.queue,
            closing: Arc::clone(&common.closing),
            accept_at: None,
            drain_by: None,
            hellos: VecDeque::new(),
            stays: VecDeque::new(),
        })
    }

    /// Serves until the shutdown is complete.
    pub(crate) fn run(mut self, event_loop: Sender<Event>) -> io::Result<()> {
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

            // This flag is read before the reply queue: if it is set, the queue has all replies.
            let is_final = self.closing.is_final.load(Ordering::Acquire);
            if self.closing.rejects_requests.load(Ordering::Acquire) {
                event_loop = None;
            }

            self.handle_events(&events);
            self.take_replies();
            self.readable.extend(self.queue.resumed());
            if self.end_waits_at.is_some_and(|at| at <= Instant::now()) {
                self.end_waits();
            }

            // Taking the replies has re-armed the waker, so no new connection is missed from here.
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
                self.close_stalled();
            }
            if self.check_uploads_at.is_some_and(|at| at <= Instant::now()) {
                self.close_stalled_uploads();
            }
            if self.acceptor.overrun.check_at.is_some_and(|at| at <= Instant::now()) {
                self.shed_connections();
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
        if !self.acceptor.listeners.is_empty() {
            // Closing a listener resets the connections in its queue.
            self.accept_all();
            self.acceptor.listeners.clear();
            self.drain_by = Some(now + FIRST_BYTES_TIMEOUT);
        }

        let is_due = |by: &mut Instant| *by <= now || !self.acceptor.permits.are_any_new();
        if self.drain_by.take_if(is_due).is_some() {
            let mut after = self.closing.after_drain.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(after) = after.take() {
                self.services.http.drain(after);
            }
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
                    Some(Reading::More | Reading::OutOfMemory) => self.readable.push(id),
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

    /// Sends the requests that were read to the event loop, or rejects them if the server is
    /// stopping.
    fn send_requests(&mut self, event_loop: Option<&Sender<Event>>) {
        if self.incoming.requests.is_empty() {
            return;
        }

        let now = Instant::now();
        self.counters.arrived(&mut self.incoming.requests, now);
        self.renewals.combine(&mut self.incoming.requests);

        let requests = std::mem::take(&mut self.incoming.requests);
        let sent = match event_loop {
            Some(event_loop) => submit(event_loop, requests),
            None => Err(SendError(Event::Requests(requests))),
        };
        if let Err(SendError(Event::Requests(rejected))) = sent {
            for request in &rejected {
                self.deliver(Reply::failed(request.waiter, RpcError::ShuttingDown), now);
            }
        }
    }

    /// Passes the requests of clients that cannot reach the leader to the gateway, which forwards
    /// those of its own clients too.
    fn forward_requests(&mut self) {
        for Forwarded { caller, waiter, timeout, body } in self.incoming.forwarded.drain(..) {
            let arrived_nanos = self.counters.nanos_at(Instant::now());
            let request_id = RequestId { arrived_nanos, ..waiter };

            let replies = self.mailboxes.clone();
            let respond = move |result| replies.send(vec![Reply { request_id, result }]);
            self.services.http.relay().send(caller, body, timeout, respond);
        }
    }

    fn send_watch_calls(&mut self) {
        for (connection, id, call) in self.incoming.watch_calls.drain(..) {
            // The hub knows already that the connection is closed, and would keep the watch.
            if !self.connections.contains_key(&connection) {
                continue;
            }

            let replies = self.mailboxes.clone();
            let connection = connection as u64;
            let outlet = Box::new(move |response| replies.send_to_watch(connection, response));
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
            self.stays.front().map(|(at, ..)| until(*at)),
            self.delayed.front().map(|(at, _)| until(*at)),
            self.accept_at.map(until),
            self.drain_by.map(|_| FIRST_BYTES_POLL_INTERVAL),
            self.unread.check_at.map(until),
            self.check_uploads_at.map(until),
            self.end_waits_at.map(until),
            self.acceptor.overrun.check_at.map(until),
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
        self.close_silent();
        self.close_idle_in_reserve();
    }

    fn close_silent(&mut self) {
        let now = Instant::now();
        while let Some((_, id)) = self.hellos.pop_front_if(|(by, _)| *by <= now) {
            if self.connections.get(&id).is_some_and(Connection::is_new) {
                debug!(
                    target: LOG_TARGET,
                    "disconnecting a client that sent no hello within {HELLO_TIMEOUT:?}"
                );
                self.close(id);
            }
        }
    }

    fn close_idle_in_reserve(&mut self) {
        let is_due = |(at, ..): &mut (Instant, usize, u64)| *at <= Instant::now();
        while let Some((_, id, sent_before)) = self.stays.pop_front_if(is_due) {
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            connection.is_leaving |= connection.has_watches();
            let is_unused = connection.all_sent == sent_before;
            if connection.is_idle() && (is_unused || connection.is_leaving) {
                self.dismiss(id);
            } else {
                self.stays.push_back((Instant::now() + reserve::STAY, id, connection.all_sent));
            }
        }
    }

    /// Closes an idle connection, and tells its client that a request on the way is safe to retry.
    fn dismiss(&mut self, id: usize) {
        let Some(mut connection) = self.remove(id) else { return };
        connection.finish();
        connection.send();
    }

    fn accept_all(&mut self) {
        self.accept_at = None;
        let mut drained = 0;
        while let Some(listener) = self.acceptor.listeners.get(drained) {
            match listener.accept() {
                Ok((stream, peer)) => self.distribute(stream, peer, listener.accepts_plaintext),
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
    fn distribute(&mut self, socket: TcpStream, peer: SocketAddr, accepts_plaintext: bool) {
        let Some(permit) = self.admit(&socket, peer) else { return };

        let thread = self.acceptor.next_thread;
        self.acceptor.next_thread = (thread + 1) % self.acceptor.to_threads.len();

        // Sending fails only if the thread has exited with the server.
        let accepted = Accepted { socket, peer, accepts_plaintext, permit };
        let _ = self.acceptor.to_threads[thread].send(accepted);
        self.mailboxes.wake(thread);
    }

    /// Returns the permit of a new connection, or refuses it.
    fn admit(&mut self, socket: &TcpStream, peer: SocketAddr) -> Option<Permit> {
        let permits = Arc::clone(&self.acceptor.permits);
        let count = permits.taken();

        // Under each limit, the excess is the number of places that are taken in the reserve.
        let by_count = count.checked_sub(self.bounds.max_connections);
        let by_descriptor = socket.as_raw_fd() - self.bounds.first_reserved_descriptor;
        let by_descriptor = usize::try_from(by_descriptor).ok().filter(|_| count >= MIN_CLIENTS);
        let heap = self.services.request_memory.heap();
        let memory_limit = self.acceptor.overrun.limit(count, heap, &self.bounds);
        let by_memory = memory_limit.and_then(|limit| count.checked_sub(limit));
        let Some(excess) = by_count.max(by_descriptor).max(by_memory) else {
            return Some(permits.take(peer.ip(), None));
        };

        let why = if by_count.is_some() {
            format!("{count} are already connected")
        } else if by_memory.is_some() {
            format!("the node has no memory for more than {count} connections; add memory")
        } else {
            "the node needs the remaining file descriptors; raise the open file limit".to_owned()
        };
        let own = socket.local_addr().ok().map(|address| address.ip());
        let held = permits.taken_by(peer.ip());
        if excess >= reserve::share(self.bounds.reserved_connections, peer.ip(), own, held) {
            self.refuse(socket, peer, &why);
            return None;
        }

        self.warn(&format_args!("client {peer} uses the reserve for operators: {why}"));
        let mut permit = permits.take(peer.ip(), Some(reserve::STAY));
        permit.may_watch = excess < self.bounds.reserved_connections / 2;
        Some(permit)
    }

    #[cold]
    fn shed_connections(&mut self) {
        let Acceptor { overrun, permits, .. } = &mut self.acceptor;
        let closed = overrun.shed(permits, self.services.request_memory.heap(), &self.bounds);
        if closed > 0 {
            self.counters.refused_connections.fetch_add(closed as u64, Ordering::Relaxed);
            let why = "the node has no memory for them; add memory";
            self.warn(&format_args!("the newest connections were closed: {why}"));
        }
    }

    fn refuse(&mut self, socket: &TcpStream, peer: SocketAddr, why: &dyn Display) {
        self.counters.refused_connections.fetch_add(1, Ordering::Relaxed);
        self.warn(&format_args!("client {peer} was refused: {why}"));

        // A TLS client could be told the reason only after a handshake.
        let mut hello = Vec::new();
        if self.handshakes.is_none()
            && ServerHello::Refused(RpcError::Busy).write(&mut hello).is_ok()
        {
            // The client may have left.
            let _ = socket.send_now(&hello).and_then(|_| socket.end_sending());
        }
    }

    fn accept_client(&mut self, accepted: Accepted) {
        let Some(handshakes) = &self.handshakes else {
            let Accepted { socket, peer, permit, .. } = accepted;
            let opened =
                Opened { stream: Arc::new(socket), peer, certified: None, permit: Some(permit) };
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
                    self.accept(caller, Opened { stream, peer, certified: None, permit: None });
                }
                Err(error) => {
                    debug!(
                        target: LOG_TARGET,
                        "{caller:?} disconnected before it was accepted: {error}"
                    );
                }
            }
        }
    }

    /// Begins to serve a connection that is ready for its protocol.
    fn accept(&mut self, caller: Caller, opened: Opened) {
        let id = self.next_id;
        self.next_id += self.mailboxes.threads();

        let peer = opened.peer;
        if let Err(error) = self.register(id, &opened) {
            return debug!(
                target: LOG_TARGET,
                "client {peer} disconnected before it was accepted: {error}"
            );
        }

        if let Some(permit) = &opened.permit {
            permit.attach(&opened.stream);
        }

        let counters = Arc::clone(&self.counters);
        let max_owed_bytes = self.bounds.max_owed_bytes;
        let waker = self.mailboxes.waker_for(id);
        let connection =
            Connection::new(id, caller, opened, max_owed_bytes, counters, &self.services, waker);
        if let Some(stay) = connection.stay() {
            self.stays.push_back((Instant::now() + stay, id, 0));
        }
        self.connections.insert(id, connection);

        if matches!(caller, Caller::Client(..)) {
            self.counters.connections.fetch_add(1, Ordering::Relaxed);
        } else if let Some(oldest) = self.nodes.add(id, caller) {
            self.close(oldest);
        }

        self.hellos.push_back((Instant::now() + HELLO_TIMEOUT, id));
        self.readable.push(id);
    }

    /// Sets the options of a new socket, and subscribes to its events.
    fn register(&self, id: usize, opened: &Opened) -> io::Result<()> {
        let socket = opened.stream.socket();

        // A Unix socket has none of these options.
        if opened.peer != NO_ADDRESS {
            socket.set_nodelay(true)?;
            keepalive::enable(socket)?;
            socket_options::limit_unsent(socket)?;
        }

        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poll.registry().register(&mut SourceFd(&socket.as_raw_fd()), Token(id), interest)
    }

    /// Logs a warning, at a limited rate.
    fn warn(&mut self, what: &dyn Display) {
        let level = if self.warnings.is_due((), Instant::now()) {
            log::Level::Warn
        } else {
            log::Level::Debug
        };
        log::log!(target: LOG_TARGET, level, "{what}");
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

        self.unread.update(&mut connection.unread, 0);
        if connection.has_watches() {
            self.services.watches.close(ClientId::Connection(id as u64));
        }
        Some(connection)
    }

    /// Passes a connection that speaks HTTP to the gateway.
    fn hand_over(&mut self, id: usize, version: HttpVersion) {
        let Some(mut connection) = self.remove(id) else { return };
        let user = connection.certified.clone();

        // A drain waits for new connections, so this one stays new until the gateway has it.
        let mut permit = connection.permit.take();
        let _new = permit.as_mut().and_then(Permit::mark_known);
        let stay = permit.as_ref().and_then(|permit| permit.stay);
        match connection.hand_over(self.poll.registry()) {
            Ok((stream, first_bytes)) => {
                let permit = permit.map(|it| Box::new(it) as Box<dyn kv_gateway::Permit>);
                let http = &self.services.http;
                http.accept_transport(stream, user, version, first_bytes, stay, permit);
            }
            Err(error) => debug!(target: LOG_TARGET, "closing an HTTP connection: {error}"),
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

        while let Some((id, response)) = self.queue.next_of_watches() {
            let Ok(id) = usize::try_from(id) else { continue };
            // The client may have closed its connection.
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            connection.respond_to_watch(response);
            if self.unsent.last() != Some(&id) {
                self.unsent.push(id);
            }
        }
    }

    fn deliver(&mut self, reply: Reply, now: Instant) {
        if reply.request_id.connection == RequestId::RENEWALS {
            for reply in self.renewals.divide(&reply) {
                self.deliver(reply, now);
            }
            return;
        }

        let Ok(id) = usize::try_from(reply.request_id.connection) else { return };
        // The client may have closed its connection.
        let Some(connection) = self.connections.get_mut(&id) else { return };

        self.counters.responded(&reply, now);
        connection.reply(reply, &self.services.auth);

        let unread_bytes = connection.unfetched_bytes();
        if self.unread.update(&mut connection.unread, unread_bytes) {
            self.unsent.push(id);
        } else {
            self.close_for_responses(id);
        }
    }

    /// Closes the connections that do not read, if others wait for their memory.
    #[cold]
    fn close_stalled(&mut self) {
        let stalled = self.connections.iter_mut().filter_map(|(id, connection)| {
            self.unread.is_stalled(&mut connection.unread, connection.all_sent).then_some(*id)
        });
        for id in stalled.collect::<Vec<_>>() {
            self.close_for_responses(id);
        }
    }

    /// Closes a connection whose responses exceed the common limit. The client does not read, so
    /// only the log can tell the reason.
    fn close_for_responses(&mut self, id: usize) {
        let why = self.unread.exceeded();
        self.warn(&format_args!("disconnecting a client: {why}"));
        self.close(id);
    }

    #[cold]
    fn close_stalled_uploads(&mut self) {
        let connections = self.connections.iter_mut();
        let stalled = connections.filter_map(|(id, it)| it.has_stalled_upload().then_some(*id));
        for id in stalled.collect::<Vec<_>>() {
            self.close_for_requests(id);
        }

        let has_uploads = self.connections.values().any(|it| it.uploads.is_in_progress());
        self.check_uploads_at = has_uploads.then(|| Instant::now() + STALL_CHECK_INTERVAL);
    }

    /// Schedules a read of the connections whose request has waited for too long, which rejects it.
    #[cold]
    fn end_waits(&mut self) {
        let now = Instant::now();
        let waits =
            self.connections.iter().filter_map(|(id, it)| Some((*id, it.uploads.waits_until()?)));
        let (ended, remaining): (Vec<_>, Vec<_>) = waits.partition(|(_, until)| *until <= now);

        self.readable.extend(ended.into_iter().map(|(id, _)| id));
        self.end_waits_at = remaining.into_iter().map(|(_, until)| until).min();
    }

    /// Closes a connection to free the memory of its stalled request. The client retries.
    fn close_for_requests(&mut self, id: usize) {
        self.warn(&format_args!("disconnecting a client whose upload has stalled: {NO_MEMORY}"));

        let Some(mut connection) = self.remove(id) else { return };
        connection.say_goodbye(RpcError::Busy);
        connection.send();
    }

    fn read_all(&mut self) {
        let auth = self.services.auth.get();
        for id in std::mem::take(&mut self.readable) {
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            if self.nodes.is_removed(connection.caller) {
                debug!(target: LOG_TARGET, "disconnecting {:?}: it was removed", connection.caller);
                self.close(id);
                continue;
            }

            let reading =
                connection.read(&self.welcome, &self.bounds.settings, &auth, &mut self.incoming);
            if connection.uploads.is_in_progress() {
                self.check_uploads_at.get_or_insert_with(|| Instant::now() + STALL_CHECK_INTERVAL);
            }
            if let Some(until) = connection.uploads.waits_until() {
                self.end_waits_at = Some(self.end_waits_at.map_or(until, |at| at.min(until)));
            }

            match reading {
                Reading::Done => {}
                Reading::More => self.readable.push(id),
                Reading::Http(version) => {
                    self.hand_over(id, version);
                    continue;
                }
                Reading::OutOfMemory => {
                    self.warn(&format_args!("rejecting a request: {NO_MEMORY}"));
                    self.readable.push(id);
                    self.unsent.push(id);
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
            let unread_bytes = connection.unfetched_bytes();
            let has_space = self.unread.update(&mut connection.unread, unread_bytes);

            if !is_open {
                self.close(id);
            } else if !has_space {
                self.close_for_responses(id);
            } else if connection.is_leaving && connection.is_idle() {
                self.dismiss(id);
            } else if connection.can_resume() {
                self.readable.push(id);
            }
        }
    }

    /// Returns true if nothing is left to be read, delivered or sent.
    fn has_finished(&self) -> bool {
        self.readable.is_empty()
            && self.delayed.is_empty()
            && !self.connections.values().any(Connection::has_unsent)
    }
}

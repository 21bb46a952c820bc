//! [`Connections`]: takes over connections from the thread that accepts them, and takes the
//! responses of the node. It passes both to the right thread of the gateway.

use std::fmt::Debug;
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kv_node::memory::ResponseMemory;
use kv_proto::RpcResponse;
use kv_proto::auth::CertifiedUser;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use wire::transport::Transport;
use wire_tls::ServerTls;

use crate::dispatch::{MAX_THREADS, Responses, thread_of};
use crate::drain::AfterDrain;
use crate::relay::{Relay, Relayed};

/// The version of HTTP that a client speaks, as the first bytes of its connection say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpVersion {
    Http1,
    /// HTTP/2, without an upgrade from HTTP/1.1.
    Http2,
}

/// The place of a connection within the node's limit. It is dropped when the connection closes.
pub trait Permit: Debug + Send + Sync {
    /// Sets the function that closes the connection, if the node takes the place back.
    fn on_withdrawal(&self, close: Box<dyn FnOnce() + Send>);
}

/// Hands connections over to the gateway, from any thread.
#[derive(Clone, Debug)]
pub struct Connections {
    threads: Arc<[Mailbox]>,
    relay: Relay,
    memory: ResponseMemory,
}

/// The queues to one thread of the gateway.
#[derive(Debug)]
struct Mailbox {
    // The queue needs no bound: the sender limits the number of connections.
    events: UnboundedSender<Event>,
    // The same is true for responses: the number of requests is limited.
    responses: UnboundedSender<Responses>,
    /// The number of the thread's open connections.
    open: Arc<AtomicUsize>,
}

/// The other end of a [`Mailbox`].
#[derive(Debug)]
pub(crate) struct Inbox {
    pub(crate) events: UnboundedReceiver<Event>,
    pub(crate) responses: UnboundedReceiver<Responses>,
}

/// Work for a thread of the gateway.
#[derive(Debug)]
pub(crate) enum Event {
    Accepted(Accepted),
    MetricsPort(TcpListener, Option<ServerTls>),
    /// The last thread to finish its drain drops the last clone.
    Drain(Arc<AfterDrain>),
    Stop,
}

#[derive(Debug)]
pub(crate) struct Accepted {
    pub(crate) stream: Arc<dyn Transport>,
    /// With `--client-cert-auth` or `--secure`, the user in the client's verified certificate.
    pub(crate) certified: Option<Arc<CertifiedUser>>,
    pub(crate) version: HttpVersion,
    pub(crate) first_bytes: Vec<u8>,
    /// When the client is asked to leave. Its calls in progress are completed.
    pub(crate) stay: Option<Duration>,
    pub(crate) counted: Counted,
    /// Receives a message if the [`Permit`] is withdrawn.
    pub(crate) withdrawn: Option<oneshot::Receiver<()>>,
}

/// Counts a connection as open until it is dropped.
#[derive(Debug)]
pub(crate) struct Counted {
    open: Arc<AtomicUsize>,
    _permit: Option<Box<dyn Permit>>,
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The connections that wait for a [`Gateway`](crate::Gateway).
#[derive(Debug)]
pub struct Inboxes {
    pub(crate) by_thread: Vec<Inbox>,
    pub(crate) relayed: UnboundedReceiver<Relayed>,
    pub(crate) connections: Connections,
}

/// Creates the queues to a gateway, which can be started later. The gateway has this number of
/// threads, but at least one and at most [`MAX_THREADS`].
pub fn connections(threads: usize) -> (Connections, Inboxes) {
    let threads = threads.clamp(1, MAX_THREADS);
    let (mailboxes, by_thread): (Vec<_>, _) = (0..threads).map(|_| Mailbox::new()).unzip();

    let (relay, relayed) = Relay::new();
    let memory = ResponseMemory::default();
    let connections = Connections { threads: mailboxes.into(), relay, memory };
    (connections.clone(), Inboxes { by_thread, relayed, connections })
}

impl Mailbox {
    fn new() -> (Self, Inbox) {
        let (event_sender, events) = unbounded_channel();
        let (response_sender, responses) = unbounded_channel();
        let mailbox =
            Self { events: event_sender, responses: response_sender, open: Arc::default() };
        (mailbox, Inbox { events, responses })
    }

    fn send(&self, event: Event) {
        // An error means that the gateway has stopped, and drops the event.
        let _ = self.events.send(event);
    }

    fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }
}

impl Connections {
    /// Serves a connection, of which `first_bytes` were already read. Closes it if the gateway
    /// stops.
    pub fn accept(&self, stream: TcpStream, version: HttpVersion, first_bytes: Vec<u8>) {
        self.accept_transport(Arc::new(stream), None, version, first_bytes, None, None);
    }

    /// Like [`accept`](Self::accept), for a connection that may have completed a TLS handshake.
    /// With a `stay`, a client of HTTP/2 is asked to leave after that time, and one of HTTP/1 in
    /// its first response.
    pub fn accept_transport(
        &self,
        stream: Arc<dyn Transport>,
        certified: Option<Arc<CertifiedUser>>,
        version: HttpVersion,
        first_bytes: Vec<u8>,
        stay: Option<Duration>,
        permit: Option<Box<dyn Permit>>,
    ) {
        // A connection stays with its thread, so its requests and responses keep their order.
        let Some(thread) = self.threads.iter().min_by_key(|thread| thread.open()) else { return };
        thread.open.fetch_add(1, Ordering::Relaxed);

        let withdrawn = permit.as_ref().map(|permit| {
            let (withdraw, withdrawn) = oneshot::channel();
            permit.on_withdrawal(Box::new(move || _ = withdraw.send(())));
            withdrawn
        });

        let counted = Counted { open: Arc::clone(&thread.open), _permit: permit };
        let accepted =
            Accepted { stream, certified, version, first_bytes, stay, counted, withdrawn };
        thread.send(Event::Accepted(accepted));
    }

    /// Serves only the metrics and the health checks on `listener`.
    pub fn serve_metrics(&self, listener: TcpListener, tls: Option<ServerTls>) {
        self.threads[0].send(Event::MetricsPort(listener, tls));
    }

    /// Responds to requests of the gateway ([`Node::submit`](crate::Node::submit)). `held` is
    /// dropped when all responses have arrived.
    pub fn respond(
        &self,
        responses: impl IntoIterator<Item = RpcResponse>,
        held: impl Send + Sync + 'static,
    ) {
        let responses = responses.into_iter();
        let share = responses.size_hint().1.unwrap_or(0).div_ceil(self.threads.len());

        // Each thread gets the responses to its own requests, as one batch.
        let mut batches = [const { Vec::new() }; MAX_THREADS];
        for response in responses {
            let batch = &mut batches[response.id().map_or(0, thread_of)];
            if batch.is_empty() {
                batch.reserve(share);
            }
            batch.push(response);
        }

        let held = Arc::new(held);
        for (thread, responses) in self.threads.iter().zip(batches) {
            if !responses.is_empty() {
                // An error means that the gateway has stopped, and all connections are closed.
                let _ = thread.responses.send(Responses { responses, held: held.clone() });
            }
        }
    }

    /// Moves the clients to other nodes, and completes their requests. The node must serve until
    /// `after` runs, which is within [`DRAIN_TIMEOUT`](crate::DRAIN_TIMEOUT).
    pub fn drain(&self, after: AfterDrain) {
        let after = Arc::new(after);
        for thread in self.threads.iter() {
            thread.send(Event::Drain(Arc::clone(&after)));
        }
    }

    pub(crate) fn stop(&self) {
        for thread in self.threads.iter() {
            thread.send(Event::Stop);
        }
    }

    pub fn threads(&self) -> usize {
        self.threads.len()
    }

    /// Returns the memory of unread responses, which all protocols share.
    pub fn response_memory(&self) -> &ResponseMemory {
        &self.memory
    }

    /// Returns the relay that forwards requests of the native protocol to the leader.
    pub fn relay(&self) -> &Relay {
        &self.relay
    }

    /// Returns the number of connections that were handed over and are still open.
    pub fn open(&self) -> usize {
        self.threads.iter().map(Mailbox::open).sum()
    }
}

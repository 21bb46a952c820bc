//! [`Connections`]: takes over connections from the thread that accepts them, and takes the answers
//! of the node.

use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kv_proto::RpcResponse;
use kv_proto::auth::CertifiedUser;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use wire::transport::Transport;

use crate::dispatch::Responses;
use crate::drain::AfterDrain;
use crate::relay::{Relay, Relayed};
use crate::response_memory::ResponseMemory;

/// The version of HTTP that a client speaks, as the first bytes of its connection say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpVersion {
    /// HTTP/1.0 or HTTP/1.1.
    Http1,
    /// HTTP/2, without an upgrade from HTTP/1.1.
    Http2,
}

/// Hands connections over to the gateway, from any thread.
#[derive(Clone, Debug)]
pub struct Connections {
    // The queue needs no bound: the sender limits the number of connections.
    queue: UnboundedSender<Event>,
    // The same is true for answers: the number of requests is limited.
    answers: UnboundedSender<Responses>,
    open: Arc<AtomicUsize>,
    relay: Relay,
    memory: ResponseMemory,
}

/// Work for the thread of the gateway.
#[derive(Debug)]
pub(crate) enum Event {
    Arrived(Arrival),
    MetricsPort(TcpListener),
    Drain(AfterDrain),
    Stop,
}

/// A connection that was handed over.
#[derive(Debug)]
pub(crate) struct Arrival {
    pub(crate) stream: Arc<dyn Transport>,
    /// With `--client-cert-auth` or `--secure`, the user in the client's verified certificate.
    pub(crate) certified: Option<Arc<CertifiedUser>>,
    pub(crate) version: HttpVersion,
    pub(crate) first_bytes: Vec<u8>,
    pub(crate) counted: Counted,
}

/// Counts a connection as open until it is dropped.
#[derive(Debug)]
pub(crate) struct Counted(Arc<AtomicUsize>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The connections that wait for a [`Gateway`](crate::Gateway).
#[derive(Debug)]
pub struct Arrivals {
    pub(crate) events: UnboundedReceiver<Event>,
    pub(crate) answers: UnboundedReceiver<Responses>,
    pub(crate) relayed: UnboundedReceiver<Relayed>,
    pub(crate) connections: Connections,
}

/// Creates the way for connections to a gateway, which can be started later.
pub fn connections() -> (Connections, Arrivals) {
    let (queue, events) = unbounded_channel();
    let (answers, answered) = unbounded_channel();
    let (relay, relayed) = Relay::new();
    let connections = Connections {
        queue,
        answers,
        open: Arc::default(),
        relay,
        memory: ResponseMemory::default(),
    };
    (connections.clone(), Arrivals { events, answers: answered, relayed, connections })
}

impl Connections {
    /// Serves a connection, of which `first_bytes` were already read. Closes it if the gateway
    /// stops.
    pub fn accept(&self, stream: TcpStream, version: HttpVersion, first_bytes: Vec<u8>) {
        self.accept_transport(Arc::new(stream), None, version, first_bytes);
    }

    /// Like [`accept`](Self::accept), for a connection that may have completed a TLS handshake.
    pub fn accept_transport(
        &self,
        stream: Arc<dyn Transport>,
        certified: Option<Arc<CertifiedUser>>,
        version: HttpVersion,
        first_bytes: Vec<u8>,
    ) {
        self.open.fetch_add(1, Ordering::Relaxed);
        let counted = Counted(Arc::clone(&self.open));
        // The queue is closed when the gateway stops; then this drops the connection.
        let arrival = Arrival { stream, certified, version, first_bytes, counted };
        let _ = self.queue.send(Event::Arrived(arrival));
    }

    /// Serves only the metrics and the health checks on `listener`.
    pub fn serve_metrics(&self, listener: TcpListener) {
        // An error means that the gateway has stopped.
        let _ = self.queue.send(Event::MetricsPort(listener));
    }

    /// Answers requests of the gateway ([`Node::submit`](crate::Node::submit)). `held` is dropped
    /// when the answers have arrived.
    pub fn answer(&self, responses: Vec<RpcResponse>, held: impl Send + 'static) {
        // An error means that the gateway has stopped, and all connections are closed.
        let _ = self.answers.send(Responses { responses, held: Box::new(held) });
    }

    /// Moves the clients to other nodes, and completes their requests. The node must serve until
    /// `after` runs, which is within [`DRAIN_TIMEOUT`](crate::DRAIN_TIMEOUT).
    pub fn drain(&self, after: AfterDrain) {
        // An error means that the gateway has stopped; then `after` runs here.
        let _ = self.queue.send(Event::Drain(after));
    }

    pub(crate) fn stop(&self) {
        // An error means that the gateway has stopped.
        let _ = self.queue.send(Event::Stop);
    }

    /// Returns the memory of unread responses, which all protocols share.
    pub fn response_memory(&self) -> &ResponseMemory {
        &self.memory
    }

    /// Returns the way to the leader for requests of the native protocol.
    pub fn relay(&self) -> &Relay {
        &self.relay
    }

    /// Returns the number of connections that were handed over and are still open.
    pub fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }
}

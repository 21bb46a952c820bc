//! [`Gateway`]: the threads that serve HTTP.
//!
//! Each has a runtime of its own, and a connection stays on one of them with all of its tasks. So
//! the tasks of a request never wait for a lock or wake another core, and a thread's requests and
//! responses travel in batches. The threads share the limits and the counters.
//!
//! There is one thread for each core, and a new connection goes to the thread that has the fewest.
//! A connection uses at most one core, and is not moved away from another busy one.

#[cfg(test)]
mod allocations;

use std::convert::Infallible;
use std::io::{self, Cursor};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use hyper::Request;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kv_http2::{GRACE_PERIOD, Memory, Socket};
use kv_proto::{Caller, Principal};
use log::{debug, error};
use tokio::io::{AsyncReadExt, join, split};
use tokio::runtime::Runtime;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{sleep, timeout};

use crate::connections::{Accepted, Connections, Event, HttpVersion, Inbox, Inboxes};
use crate::dispatch::Responses;
use crate::drain::DRAIN_TIMEOUT;
use crate::head_timer::HeadTimer;
use crate::incoming::Incoming;
use crate::node::Node;
use crate::routes::Routes;
use crate::settings::Settings;
use crate::{metrics_port, relay};

/// Stands for the address of a client on a Unix socket.
pub const NO_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

const MAX_HEAD_BYTES: usize = 64 << 10;

/// How long a stopping gateway waits for requests in progress.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct Gateway {
    threads: Vec<JoinHandle<()>>,
    connections: Connections,
}

impl Gateway {
    /// Starts the threads, which serve the connections that arrive in `queues`.
    pub fn start(queues: Inboxes, node: impl Node, settings: Settings) -> io::Result<Self> {
        let Inboxes { by_thread, relayed, connections } = queues;
        let head_timeout = settings.head_timeout;
        let mut relayed = Some(relayed);
        let routes = Routes::new(Arc::new(node), settings);
        let memory = Memory::new(routes.etcd().calls().request_memory().clone());

        let start = |(thread, Inbox { events, responses })| {
            let routes = routes.for_thread(thread);
            let memory = memory.for_connection();
            let runtime = runtime(&routes, responses)?;
            // Only the first thread serves the relay.
            if let Some(relayed) = relayed.take() {
                runtime.spawn(relay::serve(relayed, routes.etcd().calls().as_node()));
            }

            // Dropping the runtime closes the connections that are still open.
            let run = move || runtime.block_on(serve(events, head_timeout, &routes, &memory));
            std::thread::Builder::new().name(format!("gateway-{thread}")).spawn(run)
        };

        let threads: io::Result<_> = by_thread.into_iter().enumerate().map(start).collect();
        let threads = threads.inspect_err(|_| connections.stop())?;
        Ok(Self { threads, connections })
    }

    /// Begins to stop: connections that a drain has not closed get half a second more.
    pub fn close(&self) {
        self.connections.stop();
    }

    /// Stops, and waits until every connection is closed.
    pub fn stop(self) {
        self.close();
        for thread in self.threads {
            if thread.join().is_err() {
                error!("an HTTP thread panicked");
            }
        }
    }
}

/// Returns the runtime of one thread, with the tasks that all of its connections need.
fn runtime<N: Node>(
    routes: &Routes<N>,
    responses: UnboundedReceiver<Responses>,
) -> io::Result<Runtime> {
    // Responses and events come from other threads. By default, the tasks that they wake would get
    // one turn in 31, and new requests all others.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .global_queue_interval(2)
        .enable_all()
        .build()?;

    let etcd = Arc::clone(routes.etcd());
    runtime.spawn(async move { etcd.calls().dispatcher().submit().await });
    let etcd = Arc::clone(routes.etcd());
    runtime.spawn(async move { etcd.calls().dispatcher().deliver(responses).await });
    let etcd = Arc::clone(routes.etcd());
    runtime.spawn(async move { etcd.serve_renewals().await });

    Ok(runtime)
}

/// The main loop of one thread.
async fn serve<N: Node>(
    mut events: UnboundedReceiver<Event>,
    head_timeout: Duration,
    routes: &Routes<N>,
    memory: &Memory,
) {
    let drain = routes.etcd().drain();
    loop {
        match events.recv().await {
            Some(Event::Accepted(mut accepted)) => {
                // A client on a Unix socket has no address.
                let peer = accepted.stream.socket().peer_addr().unwrap_or(NO_ADDRESS);
                let caller = Caller::Client(peer, Principal::Anonymous);
                let allowance = routes.etcd().calls().request_memory().heap().allow_connection();
                let mut memory = memory.for_connection();
                memory.buffers = allowance.buffers();

                let routes = Arc::new(routes.for_connection(caller, &accepted, &memory));
                memory.set_login(routes.login_without_token());
                let hold = drain.hold();
                let withdrawn = accepted.withdrawn.take();
                tokio::spawn(async move {
                    let served = tokio::select! {
                        biased;
                        Some(()) = async { withdrawn?.await.ok() } => Ok(()),
                        served = serve_connection(accepted, routes, memory, head_timeout) => served,
                    };
                    if let Err(why) = served {
                        debug!("an HTTP connection was closed: {why}");
                    }
                    drop((hold, allowance));
                });
            }
            Some(Event::MetricsPort(listener, tls)) => {
                let routes = routes.for_caller(Caller::Local);
                tokio::spawn(async move {
                    let served = metrics_port::serve(listener, tls, routes, head_timeout);
                    if let Err(why) = served.await {
                        error!("cannot serve the port for metrics: {why}");
                    }
                });
            }
            Some(Event::Drain(after)) => {
                drain.begin();
                let drain = drain.clone();
                tokio::spawn(async move {
                    if timeout(DRAIN_TIMEOUT, drain.finished()).await.is_err() {
                        debug!("HTTP requests are still in progress after {DRAIN_TIMEOUT:?}");
                    }
                    drop(after);
                });
            }
            Some(Event::Stop) | None => break,
        }
    }

    // Connections that arrive from now on are closed.
    drop(events);
    drain.begin();
    if timeout(STOP_TIMEOUT, drain.finished()).await.is_err() {
        debug!("aborting HTTP requests in flight, because the node is shutting down");
    }
}

async fn serve_connection<N: Node>(
    accepted: Accepted,
    routes: Arc<Routes<N>>,
    memory: Memory,
    head_timeout: Duration,
) -> io::Result<()> {
    let Accepted { stream, version, mut first_bytes, stay, counted: _counted, .. } = accepted;
    let drain = routes.etcd().drain().clone();
    let mut socket = Socket::new(stream)?;
    let stop = drain.begun();

    match version {
        HttpVersion::Http1 => {
            let keeps_alive = stay.is_none();
            let served = serve_http1(socket, first_bytes, routes, head_timeout, keeps_alive, stop);
            Box::pin(served).await.map_err(io::Error::other)
        }
        HttpVersion::Http2 => {
            let gate = routes.gate();
            if !gate.is_open() {
                // No timeout applies. Each closed connection would lengthen the client's backoff,
                // so the client would return long after the gate has opened.
                let held = gate.hold_handshake(&mut socket, &mut first_bytes);
                tokio::select! {
                    released = Box::pin(held) => released?,
                    () = drain.begun() => return Ok(()),
                }
            }

            // Behind a load balancer, only a new connection takes a client to another node.
            let stop = async {
                if routes.pass_gate().await.is_err() {
                    return;
                }
                match stay {
                    // In a box, so that the other connections keep no memory for a timer.
                    Some(stay) => _ = Box::pin(timeout(stay, stop)).await,
                    None => stop.await,
                }
            };
            kv_http2::serve(socket, first_bytes, Arc::clone(&routes), memory, head_timeout, stop)
                .await
        }
    }
}

async fn serve_http1<N: Node>(
    socket: Socket,
    first_bytes: Vec<u8>,
    routes: Arc<Routes<N>>,
    head_timeout: Duration,
    keeps_alive: bool,
    stop: impl Future,
) -> hyper::Result<()> {
    let (receiver, sender) = split(socket);
    let (timer, receiver) = HeadTimer::watching(receiver);
    // The bytes that were read already come first.
    let stream = TokioIo::new(join(Cursor::new(first_bytes).chain(receiver), sender));

    let buffer_bytes = routes.etcd().buffers.limit(MAX_HEAD_BYTES);
    let service = service_fn(move |request: Request<_>| {
        let routes = Arc::clone(&routes);
        async move {
            let mut response = routes.serve_http(request.map(Incoming::Http1)).await;
            if !keeps_alive || routes.etcd().drain().has_begun() || !routes.gate().is_open() {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(response)
        }
    });

    let connection = http1::Builder::new()
        .timer(timer)
        .header_read_timeout(head_timeout)
        .max_buf_size(buffer_bytes)
        .serve_connection(stream, service);
    let mut connection = pin!(connection);

    // Only a response can tell the client to leave. Closing a connection that is idle for a moment
    // would fail the request that is on its way.
    let stop = async {
        stop.await;
        sleep(GRACE_PERIOD).await;
    };
    tokio::select! {
        biased;
        ended = connection.as_mut() => return ended,
        () = stop => {}
    }

    connection.as_mut().graceful_shutdown();
    connection.await
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};

    use kv_node::admission::Action;
    use kv_proto::{RpcError, RpcRequest};

    use super::*;
    use crate::node::stub_other_methods;
    use crate::{Gate, Report, Responder, WatchCall};

    struct Idle;

    impl Node for Idle {
        type Request = ();

        fn admit(&self, _: Caller, _: RpcRequest<'_>) -> Result<(), RpcError> {
            Ok(())
        }

        fn submit(&self, _: Vec<()>) {}

        stub_other_methods!();
    }

    #[test]
    fn a_handshake_waits_for_the_gate_beyond_the_head_timeout() {
        let gate = Gate::closed(Duration::ZERO);
        let head_timeout = Duration::from_millis(100);
        let settings =
            Settings { head_timeout, gate: gate.clone(), ..Settings::without_timeouts() };
        let (connections, inboxes) = crate::connections(1);
        let gateway = Gateway::start(inboxes, Idle, settings).unwrap();

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        connections.accept(listener.accept().unwrap().0, HttpVersion::Http2, preface.to_vec());

        client.set_read_timeout(Some(head_timeout * 10)).unwrap();
        let received = client.read(&mut [0]).map_err(|error| error.kind());
        assert_eq!(
            received,
            Err(io::ErrorKind::WouldBlock),
            "the connection stays open and silent"
        );

        gate.open();
        client.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
        client.read_exact(&mut [0]).expect("the server's settings");
        gateway.stop();
    }
}

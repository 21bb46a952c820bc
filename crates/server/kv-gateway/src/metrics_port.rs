//! A port with only the metrics and health checks, in HTTP/1 with or without TLS.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kv_http2::Socket;
use kv_proto::{Caller, Principal};
use log::debug;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use wire_tls::ServerTls;

use crate::node::Node;
use crate::routes::Routes;

/// The maximum number of connections. One more closes the oldest, so that idle connections cannot
/// make a liveness probe fail. They do not count as clients.
const MAX_CONNECTIONS: usize = 64;

const MAX_HEAD_BYTES: usize = 16 << 10;

/// The pause after a failure to accept a connection, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves the port until the runtime ends.
pub(crate) async fn serve<N: Node>(
    listener: std::net::TcpListener,
    tls: Option<ServerTls>,
    routes: Routes<N>,
    head_timeout: Duration,
) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    let mut open: Vec<JoinHandle<_>> = Vec::new();
    loop {
        let (socket, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                debug!("cannot accept a connection for metrics: {error}");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        open.retain(|task| !task.is_finished());
        if open.len() >= MAX_CONNECTIONS {
            open.remove(0).abort();
        }

        let routes = Arc::new(routes.for_caller(Caller::Client(peer, Principal::Anonymous)));
        let served = serve_connection(socket, tls.clone(), routes, head_timeout);
        open.push(tokio::spawn(async move {
            if let Err(why) = served.await {
                debug!("closed the connection of {peer} to the metrics port: {why}");
            }
        }));

        // The new connection gets its turn, and an aborted one closes its socket.
        tokio::task::yield_now().await;
    }
}

async fn serve_connection<N: Node>(
    socket: TcpStream,
    tls: Option<ServerTls>,
    routes: Arc<Routes<N>>,
    head_timeout: Duration,
) -> io::Result<()> {
    let socket = match tls {
        Some(tls) => timeout(head_timeout, encrypt(socket, &tls)).await??,
        None => Socket::from(socket),
    };

    let service = service_fn(move |request: hyper::Request<_>| {
        let routes = Arc::clone(&routes);
        let request = request.map(drop);
        async move { Ok::<_, Infallible>(routes.serve_monitoring(&request).await) }
    });

    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(head_timeout)
        .max_buf_size(MAX_HEAD_BYTES)
        // A probe such as `nc` shuts down its sending side before it reads the response.
        .half_close(true)
        .serve_connection(TokioIo::new(socket), service);
    connection.await.map_err(io::Error::other)
}

/// Performs the TLS handshake.
async fn encrypt(socket: TcpStream, tls: &ServerTls) -> io::Result<Socket> {
    let socket = Arc::new(socket.into_std()?);
    // The client port offers HTTP/2, which Prometheus and curl would then use on this port too.
    let mut handshake = tls.accept_without_alpn(Arc::clone(&socket))?;

    // The replacement for `AsyncFd::new` is `unsafe`: see `Socket::new`.
    #[allow(deprecated)]
    let readiness = AsyncFd::new(socket)?;
    readiness.async_io(Interest::READABLE | Interest::WRITABLE, |_| handshake.advance()).await?;

    // A descriptor can be registered with the runtime only once.
    drop(readiness);
    Socket::new(handshake.into_stream()?)
}

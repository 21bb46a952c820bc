//! A port with only the metrics and health checks, in plain HTTP/1, for probes that have no
//! certificate.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kv_proto::{Caller, Principal};
use log::debug;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::sleep;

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
        let service = service_fn(move |request: hyper::Request<_>| {
            let (routes, request) = (Arc::clone(&routes), request.map(drop));
            async move { Ok::<_, Infallible>(routes.answer_monitoring(&request).await) }
        });
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(head_timeout);
        // A probe such as `nc` shuts down its sending side before it reads the response.
        builder.half_close(true);
        let served =
            builder.max_buf_size(MAX_HEAD_BYTES).serve_connection(TokioIo::new(socket), service);
        open.push(tokio::spawn(served));
        // The new connection gets its turn, and an aborted one closes its socket.
        tokio::task::yield_now().await;
    }
}

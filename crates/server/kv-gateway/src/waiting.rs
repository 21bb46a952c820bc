//! HTTP for a node that has not started yet: it is live, not ready, and says why.

use std::convert::Infallible;
use std::io::{self, Cursor};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use kv_http2::{Body, Head, Limits, Memory, Service, Socket, StreamHandle, StreamKind};
use tokio::io::{AsyncReadExt, join, split};
use tokio::time::{sleep, timeout};
use wire::transport::Transport;

use crate::connections::HttpVersion;
use crate::health::{self, Parameters, Probe};
use crate::incoming::Incoming;
use crate::origin::{self, Origins};
use crate::process::Process;
use crate::routes::{JSON, TEXT, response};
use crate::{etcd, metrics};

const MAX_HEAD_BYTES: usize = 16 << 10;

/// The maximum number of open streams of a connection.
const MAX_STREAMS: usize = 16;

/// An HTTP/2 client is told to reconnect after this time, because the node may serve by then.
const HTTP2_LIFETIME: Duration = Duration::from_millis(500);

/// The responses of a node that has not started yet.
#[derive(Debug)]
pub struct Waiting {
    /// What the node waits for, as one line.
    pub reason: String,
    pub version: &'static str,
    pub started_at: SystemTime,
}

impl Waiting {
    /// Serves one connection on the calling thread, for at most `limit`. `first_bytes` were read
    /// from it already.
    ///
    /// # Errors
    ///
    /// If the connection fails or times out, or the system refuses a resource.
    pub fn serve(
        self,
        stream: Arc<dyn Transport>,
        version: HttpVersion,
        first_bytes: Vec<u8>,
        limit: Duration,
    ) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let served = async {
            let socket = Socket::new(stream)?;
            match version {
                HttpVersion::Http1 => self.serve_http1(socket, first_bytes).await,
                HttpVersion::Http2 => {
                    let service = Arc::new(self);
                    let stop = sleep(HTTP2_LIFETIME);
                    kv_http2::serve(socket, first_bytes, service, Memory::default(), limit, stop)
                        .await
                }
            }
        };
        runtime.block_on(async { timeout(limit, served).await? })
    }

    async fn serve_http1(&self, socket: Socket, first_bytes: Vec<u8>) -> io::Result<()> {
        let (receiver, sender) = split(socket);
        let stream = TokioIo::new(join(Cursor::new(first_bytes).chain(receiver), sender));

        let service = service_fn(|request: Request<hyper::body::Incoming>| async {
            let (head, body) = request.into_parts();
            // Closing a socket with unread input would reset it, and could lose the response.
            Incoming::Http1(body).skip_to_end().await;
            Ok::<_, Infallible>(self.respond(&Request::from_parts(head, ())))
        });

        let mut builder = http1::Builder::new();
        // The next request needs a new connection, which may reach the running node.
        builder.keep_alive(false).max_buf_size(MAX_HEAD_BYTES);
        builder.serve_connection(stream, service).await.map_err(io::Error::other)
    }

    fn respond(&self, request: &Request<()>) -> Response<Body> {
        if origin::check(request, &Origins::default()).is_err() {
            return response(StatusCode::FORBIDDEN, TEXT, "invalid Host or Origin\n");
        }

        let path = request.uri().path();
        let query = request.uri().query().unwrap_or("");
        let mut parts = path.trim_start_matches('/').splitn(2, '/');
        match (parts.next().unwrap_or_default(), parts.next()) {
            ("livez", only) => self.probe(Probe::Live, only, query),
            ("readyz", only) => self.probe(Probe::Ready, only, query),
            ("health", None) => {
                let (status, text) = health::verdict(Some(self.reason.clone()));
                response(status, JSON, text)
            }
            ("metrics", None) => {
                let page = metrics::encode_waiting(self.version, Process::now(self.started_at));
                response(StatusCode::OK, metrics::CONTENT_TYPE, page)
            }
            _ if etcd::json_method(path).is_some() => etcd::json_unavailable(self.rejection()),
            _ => response(StatusCode::SERVICE_UNAVAILABLE, TEXT, self.rejection() + "\n"),
        }
    }

    fn probe(&self, probe: Probe, only: Option<&str>, query: &str) -> Response<Body> {
        match health::probe_waiting(&self.reason, probe, only, Parameters(query)) {
            Some((status, text)) => response(status, TEXT, text),
            None => response(StatusCode::NOT_FOUND, TEXT, "not found: no such check\n"),
        }
    }

    fn rejection(&self) -> String {
        format!("the node is waiting: {}", self.reason)
    }
}

impl Service for Waiting {
    fn begin(self: &Arc<Self>, head: Head, stream: StreamHandle) {
        if etcd::is_grpc(&head) {
            return stream.respond(etcd::grpc_unavailable(self.rejection()));
        }

        let response = self.respond(&head.into_request(()));
        let body = stream.clone();
        stream.respond_later(async move {
            Incoming::Http2(body).discard().await;
            response
        });
    }

    fn limits(&self) -> Limits {
        Limits {
            streams: MAX_STREAMS,
            advertised_streams: None,
            memory_bytes: 0,
            explain: |_, _| None,
            kind_of: |_| StreamKind::Other,
        }
    }
}

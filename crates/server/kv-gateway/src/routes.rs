//! [`Routes`]: checks the origin of a request, and finds its handler by the path.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use hyper::body::Bytes;
use hyper::header::{
    ALLOW, CONNECTION, CONTENT_TYPE, DATE, HOST, HeaderValue, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Method, Request, Response, StatusCode};
use kv_http2::{Body, GRACE_PERIOD, Head, Limits, Memory, Service, StreamHandle, StreamKind};
use kv_node::request_memory::Login;
use kv_proto::auth::CertifiedUser;
use kv_proto::{Caller, Setting};
use serde_json::json;
use tokio::time::timeout;

use crate::connections::Accepted;
use crate::etcd::{self, Etcd, GrpcCall};
use crate::gate::{Closed, Gate};
use crate::health::{Parameters, Probe, health, probe};
use crate::incoming::Incoming;
use crate::node::Node;
use crate::origin::{self, Origins, Rejection};
use crate::process::Process;
use crate::settings::Settings;
use crate::{console, metrics};

pub(crate) const TEXT: &str = "text/plain; charset=utf-8";
pub(crate) const JSON: &str = "application/json";

/// Serves the HTTP requests of one caller.
pub(crate) struct Routes<N: Node> {
    etcd: Arc<Etcd<N>>,
    origins: Arc<Origins>,
    started_at: SystemTime,
    /// The user of requests without a token.
    certified: Option<Arc<CertifiedUser>>,
}

impl<N: Node> Service for Routes<N> {
    fn begin(self: &Arc<Self>, head: Head, stream: StreamHandle) {
        let token = etcd::grpc_token(&head.fields);
        let sender = self.etcd.for_known_sender(token.as_ref(), self.certified.as_deref());
        let set_login = || {
            let login = login_of(sender.as_deref());
            stream.set_login(login);
            login
        };

        if !etcd::is_grpc(&head) || head.fields.get("origin").is_some() || !self.gate().is_open() {
            set_login();
            let routes = Arc::clone(self);
            let body = stream.clone();
            return stream.respond_later(async move { routes.serve_rare(head, body).await });
        }

        // The most frequent calls need no task, if the node knows their sender already.
        let call = GrpcCall::new(head, stream.clone(), self.etcd.calls());
        let is_free = stream.is_free();
        if (is_free || set_login() == Login::Valid)
            && sender.as_ref().and_then(|etcd| etcd.begin_directly(&call)).is_some()
        {
            return;
        }
        if is_free {
            // The task may decompress the request.
            set_login();
        }

        let routes = Arc::clone(self);
        stream.respond_later(async move {
            let sender = match sender {
                Some(known) => known,
                None => Box::pin(routes.sender_of_call(token, &call)).await,
            };
            sender.serve_grpc(call).await
        });
    }

    fn ping_interval(&self) -> Option<Duration> {
        self.etcd.settings().ping_interval
    }

    fn limits(&self) -> Limits {
        let node = self.etcd.calls().node();
        let limit = |setting| usize::try_from(node.limit(setting)).unwrap_or(usize::MAX);
        Limits {
            streams: limit(Setting::MaxStreams),
            advertised_streams: self.etcd.settings().max_concurrent_streams,
            memory_bytes: limit(Setting::MaxAnswerMemory),
            explain: etcd::explain_rejection,
            kind_of,
        }
    }
}

fn kind_of(head: &Head) -> StreamKind {
    let path = head.path.path();
    if etcd::is_grpc(head) {
        return etcd::stream_kind(path);
    }
    etcd::json_method(path).map_or(StreamKind::Other, |method| etcd::stream_kind(&method.path))
}

impl<N: Node> Routes<N> {
    pub(crate) fn new(node: Arc<N>, settings: Settings) -> Self {
        let names = settings.names.clone();
        let allowed = settings.allowed_origins.clone();
        let etcd = Arc::new(Etcd::new(node, settings));
        Self {
            etcd,
            origins: Arc::new(Origins { names, allowed }),
            started_at: SystemTime::now(),
            certified: None,
        }
    }

    /// Returns the routes of one of the gateway's threads.
    pub(crate) fn for_thread(&self, thread: usize) -> Self {
        Self { etcd: Arc::new(self.etcd.for_thread(thread)), ..self.for_caller(Caller::Local) }
    }

    pub(crate) fn for_caller(&self, caller: Caller) -> Self {
        let etcd = Arc::new(self.etcd.for_caller(caller));
        Self { etcd, origins: Arc::clone(&self.origins), certified: None, ..*self }
    }

    /// Returns the routes of a client's connection.
    pub(crate) fn for_connection(
        &self,
        caller: Caller,
        accepted: &Accepted,
        memory: &Memory,
    ) -> Self {
        let mut etcd = self.etcd.for_caller(caller);
        etcd.is_encrypted = accepted.stream.is_encrypted();
        etcd.buffers = memory.buffers;
        etcd.written = memory.written.clone();
        etcd.is_in_reserve = accepted.stay.is_some();
        let origins = Arc::clone(&self.origins);
        let certified = accepted.certified.clone();
        Self { etcd: Arc::new(etcd), origins, certified, ..*self }
    }

    pub(crate) fn etcd(&self) -> &Arc<Etcd<N>> {
        &self.etcd
    }

    pub(crate) fn login_without_token(&self) -> Login {
        login_of(self.etcd.for_known_sender(None, self.certified.as_deref()).as_deref())
    }

    pub(crate) fn gate(&self) -> &Gate {
        &self.etcd.settings().gate
    }

    pub(crate) async fn pass_gate(&self) -> Result<(), Closed> {
        self.gate().pass(&self.etcd.node).await
    }

    /// Serves an HTTP/2 request that is not a gRPC call, comes from a web page, or has found the
    /// gate closed.
    async fn serve_rare(&self, head: Head, body: StreamHandle) -> Response<Body> {
        if !etcd::is_grpc(&head) {
            return self.serve_http(head.into_request(Incoming::Http2(body))).await;
        }

        let request = head.clone().into_request(());
        let serve = |_| async move {
            if let Err(closed) = self.pass_gate().await {
                return etcd::grpc_unavailable(closed.to_string());
            }

            let token = etcd::grpc_token(&head.fields);
            let call = GrpcCall::new(head, body, self.etcd.calls());
            self.sender_of_call(token, &call).await.serve_grpc(call).await
        };
        self.for_origin(request, serve).await
    }

    /// Serves any request but a gRPC call, in any version of HTTP.
    pub(crate) async fn serve_http(&self, request: Request<Incoming>) -> Response<Body> {
        self.for_origin(request, |request| self.serve(request)).await
    }

    /// Passes a request to `serve`, unless its origin is not allowed.
    async fn for_origin<B, F: Future<Output = Response<Body>>>(
        &self,
        request: Request<B>,
        serve: impl FnOnce(Request<B>) -> F,
    ) -> Response<Body> {
        let allowed_origin = match origin::check(&request, &self.origins) {
            Ok(allowed) => allowed,
            Err(Rejection::NoHost) => {
                let why = "one Host header is required\n";
                let mut rejection = response(StatusCode::BAD_REQUEST, TEXT, why);
                rejection.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                return rejection;
            }
            Err(Rejection::ForeignOrigin) if console::is_for_file(&request) => None,
            Err(Rejection::ForeignOrigin) => {
                return response(StatusCode::FORBIDDEN, TEXT, origin::deny_origin(&request));
            }
        };

        // Besides browsers, HAProxy sends this method by default. etcd accepts it for any path.
        let mut reply = if request.method() == Method::OPTIONS {
            response(StatusCode::OK, TEXT, "")
        } else {
            serve(request).await
        };
        if let Some(allowed_origin) = allowed_origin {
            origin::allow(allowed_origin, reply.headers_mut());
        }
        reply
    }

    /// Serves a request on the port that has only the metrics and the health checks.
    pub(crate) async fn serve_monitoring(&self, request: &Request<()>) -> Response<Body> {
        let path = request.uri().path();
        let parameters = request.uri().query().unwrap_or("");
        if !matches!(path.split('/').nth(1), Some("metrics" | "health" | "livez" | "readyz")) {
            // HAProxy's default check is `OPTIONS /`.
            if request.method() == Method::OPTIONS {
                return response(StatusCode::OK, TEXT, "");
            }

            let why = "not found: this port serves /metrics, /health, /livez and /readyz\n";
            return response(StatusCode::NOT_FOUND, TEXT, why);
        }

        if origin::check(request, &self.origins).is_err() {
            return response(StatusCode::FORBIDDEN, TEXT, "invalid Host or Origin\n");
        }
        self.route(path, Parameters(parameters)).await
    }

    /// Returns etcd's API for the sender of a request with this token.
    async fn sender(&self, token: Option<HeaderValue>) -> Arc<Etcd<N>> {
        self.etcd.for_sender(token.as_ref(), self.certified.as_deref()).await
    }

    /// As [`sender`](Self::sender). The call has counted as one without a login so far.
    async fn sender_of_call(&self, token: Option<HeaderValue>, call: &GrpcCall) -> Arc<Etcd<N>> {
        let sender = self.sender(token).await;
        call.stream().set_login(sender.calls().login());
        sender
    }

    async fn serve(&self, request: Request<Incoming>) -> Response<Body> {
        if console::serves(request.uri().path()) {
            // A balancer may check `/` without a host. A browser always sends one.
            let is_check = request.uri() == "/" && !request.headers().contains_key(HOST);
            if !is_check && !origin::has_known_host(&request, &self.origins) {
                let why = origin::deny_host(&request);
                request.into_body().discard().await;
                return console::forbidden(why);
            }

            let etcd = self.sender(etcd::token(request.headers())).await;
            return Box::pin(console::serve(&etcd, request)).await;
        }

        let (head, body) = request.into_parts();
        let path = head.uri.path();
        let parameters = head.uri.query().unwrap_or("");
        if head.method == Method::POST
            && let Some(method) = etcd::json_method(path)
        {
            if let Err(closed) = self.pass_gate().await {
                // Closing a socket with unread input could lose the response. The body of a stream
                // never ends.
                let _ = timeout(GRACE_PERIOD, body.skip_to_end()).await;
                return etcd::json_unavailable(closed.to_string());
            }

            let etcd = self.sender(etcd::token(&head.headers)).await;
            return etcd.serve_json(method, &head.headers, body).await;
        }

        body.discard().await;
        if etcd::is_grpc_path(path) {
            let why = "a gRPC call needs HTTP/2 and the content type application/grpc; the JSON \
                       API is under /v3/\n";
            return match head.method {
                Method::POST => response(StatusCode::UNSUPPORTED_MEDIA_TYPE, TEXT, why),
                _ => method_not_allowed("POST"),
            };
        }
        self.route(path, Parameters(parameters)).await
    }

    /// These paths change nothing, so a health check may use any method.
    async fn route(&self, path: &str, parameters: Parameters<'_>) -> Response<Body> {
        let (first, rest) = match path.trim_start_matches('/').split_once('/') {
            Some((first, rest)) => (first, Some(rest)),
            None => (path.trim_start_matches('/'), None),
        };

        match (first, rest) {
            _ if etcd::json_method(path).is_some() => method_not_allowed("POST"),
            ("metrics", None) => self.metrics().await,
            ("health", None) => {
                let (status, text) = health(&self.etcd.node, self.gate(), parameters).await;
                response(status, JSON, text)
            }
            ("livez", only) => self.probe(Probe::Live, only, parameters).await,
            ("readyz", only) => self.probe(Probe::Ready, only, parameters).await,
            ("version", None) => {
                let server = etcd::VERSION;
                let cluster = etcd::CLUSTER_VERSION;
                let versions =
                    json!({ "etcdserver": server, "etcdcluster": cluster, "storage": cluster });
                response(StatusCode::OK, JSON, versions.to_string())
            }
            _ => not_found(),
        }
    }

    async fn metrics(&self) -> Response<Body> {
        match self.etcd.node.report().await {
            Ok(report) => {
                let process = Process::now(self.started_at);
                let page = metrics::encode(report, process, Arc::clone(self.etcd.meters()));
                response(StatusCode::OK, metrics::CONTENT_TYPE, page)
            }
            Err(why) => response(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{why}\n")),
        }
    }

    async fn probe(
        &self,
        which: Probe,
        only: Option<&str>,
        parameters: Parameters<'_>,
    ) -> Response<Body> {
        match probe(&self.etcd.node, self.gate(), which, only, parameters).await {
            Some((status, text)) => response(status, TEXT, text),
            None => not_found(),
        }
    }
}

fn login_of<N: Node>(known_sender: Option<&Etcd<N>>) -> Login {
    known_sender.map_or(Login::Missing, |sender| sender.calls().login())
}

fn method_not_allowed(allowed: &'static str) -> Response<Body> {
    let mut rejection = response(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Method Not Allowed\n");
    rejection.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    rejection
}

fn not_found() -> Response<Body> {
    let why = "not found: this node serves its console at /, /metrics, /health, /livez, /readyz, \
               /version, and etcd's API under /v3/\n";
    response(StatusCode::NOT_FOUND, TEXT, why)
}

pub(crate) fn response(
    status: StatusCode,
    content_type: &'static str,
    text: impl Into<Bytes>,
) -> Response<Body> {
    let mut response = Response::new(Body::Whole(text.into()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    // A browser must not guess another type.
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));

    // `doctor` of 0.5.0 reads the node's clock here. hyper's own date is cached, and never goes
    // back, so it would show a clock that was ahead long after its correction.
    if let Ok(date) = HeaderValue::try_from(httpdate::fmt_http_date(SystemTime::now())) {
        headers.insert(DATE, date);
    }
    response
}

//! `console`: serves a node's web console on loopback, with the credentials of this process.
//!
//! [`gate`] decides which of a browser's requests may pass, and [`upstream`] sends those to a node.
//! The node checks every permission, and also supplies the pages, so they always match its calls.
//!
//! The command starts no browser: other local users could read the URL in the browser's arguments.

mod gate;
mod upstream;

use std::convert::Infallible;
use std::fmt::Display;
use std::io::Write;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kv_client::Client;
use kv_client::kv_proto::ExitCode;
use kv_client::kv_proto::limits::MAX_FRAME_BYTES;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use self::gate::Gate;
use self::upstream::Upstream;
use crate::args::commands::ConsoleArgs;
use crate::args::invocation::Invocation;
use crate::failure::Failure;
use crate::output::{self, Format, written};
use crate::{escape, interrupt};

/// The maximum number of connections. A browser opens about six. Further ones are closed.
const MAX_CONNECTIONS: usize = 128;

/// The limit for a request or a response, which may hold two values in base64.
const MAX_BODY_BYTES: usize = 4 * MAX_FRAME_BYTES;

/// The interval between two checks for Ctrl-C.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Tells the pages how a command names the cluster, because their own address is this proxy's.
const INVOCATION_HEADER: &str = "quorate-invocation";

struct Proxy {
    gate: Gate,
    upstream: Upstream,
    invocation: HeaderValue,
}

/// Prints the URL, and serves until Ctrl-C.
pub(crate) fn run(
    args: &ConsoleArgs,
    client: &Client,
    invocation: &Invocation,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let gate = Gate::new().map_err(cannot_start)?;
    let invocation = describe(invocation, client)?;
    let proxy = Arc::new(Proxy { gate, upstream: Upstream::new(client), invocation });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(cannot_start)?;

    let port = args.port.unwrap_or(0);
    let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, port)));
    let listener = listener.map_err(|why| {
        Failure::Usage(format!("cannot listen on 127.0.0.1:{port}: {why}; use another --port"))
    })?;
    let url = proxy.gate.url(listener.local_addr().map_err(cannot_start)?);

    // Wrong credentials are reported here, where the user can correct them.
    let user = runtime.block_on(proxy.upstream.user())?;
    announce(&url, user.as_deref(), format, out)?;

    runtime.block_on(proxy.accept(listener));
    // The prompt must not wait for a connection attempt.
    runtime.shutdown_background();
    Ok(())
}

/// Returns the beginning of a command for a shell, even if this one was typed at the prompt.
fn describe(invocation: &Invocation, client: &Client) -> Result<HeaderValue, Failure> {
    let mut words = invocation.command("");
    if words.is_empty() {
        let scheme = if client.config().tls.is_some() { "https://" } else { "" };
        let urls: Vec<_> =
            client.endpoints().all().iter().map(|address| format!("{scheme}{address}")).collect();
        words = format!("kv-cli --endpoints {}", escape::for_shell(urls.join(",").as_bytes()));
    }
    HeaderValue::from_bytes(words.trim_end().as_bytes()).map_err(cannot_start)
}

fn cannot_start(why: impl Display) -> Failure {
    Failure::Usage(format!("cannot start the console: {why}"))
}

fn announce(
    url: &str,
    user: Option<&str>,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    written(match format {
        Format::Json => output::json(out, &json!({ "url": url, "user": user })),
        Format::Text | Format::Table => writeln!(out, "{url}"),
    })?;
    written(out.flush())?;

    let rights = match user {
        Some(user) => format!("the permissions of {}", escape::cell(user.as_bytes())),
        None => "full access".to_owned(),
    };
    output::note(&format!("open this URL in a browser; it gives {rights} until you press Ctrl-C"));
    Ok(())
}

impl Proxy {
    async fn accept(self: Arc<Self>, listener: TcpListener) {
        let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        while !interrupt::is_pending() {
            let Ok(accepted) = timeout(POLL_INTERVAL, listener.accept()).await else { continue };
            let Ok((stream, _)) = accepted else {
                // The process may be out of file descriptors until another connection closes.
                sleep(POLL_INTERVAL).await;
                continue;
            };

            let Ok(slot) = Arc::clone(&slots).try_acquire_owned() else { continue };
            let proxy = Arc::clone(&self);
            tokio::spawn(async move {
                proxy.serve(stream).await;
                drop(slot);
            });
        }
    }

    async fn serve(self: Arc<Self>, stream: TcpStream) {
        let service = service_fn(move |request| {
            let response = Arc::clone(&self).respond(request);
            async { Ok::<_, Infallible>(response.await.map(Full::new)) }
        });

        // With a timer, hyper closes a connection that sends no request for 30 seconds.
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new());
        if let Err(why) = server.serve_connection(TokioIo::new(stream), service).await {
            log::debug!("a browser's connection has failed: {why}");
        }
    }

    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> Response<Bytes> {
        let Some(target) = self.gate.admit(&request) else {
            return text(StatusCode::FORBIDDEN, "open the URL that 'kv-cli console' has printed");
        };
        let Ok(body) = Limited::new(request.into_body(), MAX_BODY_BYTES).collect().await else {
            return text(StatusCode::PAYLOAD_TOO_LARGE, "the request is incomplete or too large");
        };

        // The task outlives a request that the page abandons, so that a hung node still times out.
        let body = body.to_bytes();
        let invocation = self.invocation.clone();
        let forwarding = tokio::spawn(async move { self.upstream.forward(&target, body).await });
        match forwarding.await {
            Ok(Ok(mut response)) => {
                response.headers_mut().insert(INVOCATION_HEADER, invocation);
                response
            }
            // With status 401, the page would show a login form, which has no effect here.
            Ok(Err(why)) if why.exit_code() == ExitCode::NotPermitted => text(
                StatusCode::SERVICE_UNAVAILABLE,
                "the cluster rejects the credentials of 'kv-cli console': start the command again",
            ),
            Ok(Err(why)) => text(StatusCode::BAD_GATEWAY, why),
            Err(why) => text(StatusCode::BAD_GATEWAY, why),
        }
    }
}

fn text(status: StatusCode, message: impl Display) -> Response<Bytes> {
    let mut response = Response::new(format!("{message}\n").into());
    *response.status_mut() = status;
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, plain);
    response
}

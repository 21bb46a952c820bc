//! The HTTP side of the web console. The node has its files, and executes its calls.

use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use kv_http2::Body;
use serde_json::json;

use crate::etcd::Etcd;
use crate::incoming::Incoming;
use crate::node::{Node, Responder};
use crate::upload::{self, Held, UploadError};

/// The beginning of the path of a call. Its name follows.
const CALLS: &str = "/console/api/";

/// The maximum number of JSON values in a call, and the memory that each takes when it is parsed.
const MAX_VALUES: usize = 1 << 17;
const VALUE_BYTES: usize = 256;

const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";

/// The headers of every response. Without Trusted Types policies, no script can turn a string into
/// markup, not even by mistake.
const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    // Values must not reach a cache, and after an upgrade, old scripts must not meet new calls.
    ("cache-control", "no-store"),
];

pub(crate) fn serves(path: &str) -> bool {
    path == "/" || path.starts_with("/console/")
}

/// Returns whether a request is for a script or a style. Those are the same on every node, so any
/// origin may ask. Behind a proxy that is not allowed yet, the page can then say what to do.
pub(crate) fn is_for_file<B>(request: &Request<B>) -> bool {
    let path = request.uri().path();
    request.method() == Method::GET && path.starts_with("/console/") && !path.starts_with(CALLS)
}

pub(crate) fn forbidden(why: String) -> Response<Body> {
    response(StatusCode::FORBIDDEN, TEXT, why)
}

/// Responds with a file, or with the result of a call.
pub(crate) async fn serve<N: Node>(etcd: &Etcd<N>, request: Request<Incoming>) -> Response<Body> {
    let calls = etcd.calls();
    let (head, body) = request.into_parts();
    let Some(name) = head.uri.path().strip_prefix(CALLS) else {
        body.discard().await;
        return match calls.node().console_file(head.uri.path()) {
            Some((content_type, text)) if matches!(head.method, Method::GET | Method::HEAD) => {
                response(StatusCode::OK, content_type, text)
            }
            Some(_) => wrong_method("GET, HEAD"),
            None => response(StatusCode::NOT_FOUND, TEXT, "not found: the console is at /\n"),
        };
    };

    // A call must be a POST of JSON, which no link, image or form of another site can send.
    let is_json = |value: &HeaderValue| value.as_bytes().starts_with(JSON.as_bytes());
    if head.method != Method::POST {
        body.discard().await;
        return wrong_method("POST");
    }
    if !head.headers.get(CONTENT_TYPE).is_some_and(is_json) {
        body.discard().await;
        return response(StatusCode::UNSUPPORTED_MEDIA_TYPE, TEXT, "a call must be JSON\n");
    }

    let (body, _held) = match read_call(etcd, body).await {
        Ok(call) => call,
        Err((status, why)) => return response(status, JSON, json!({ "error": why }).to_string()),
    };

    let name = name.to_owned();
    match Responder::ask(|responder| calls.node().console_call(calls.caller, name, body, responder))
        .await
    {
        Some((status, json)) => {
            let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            response(status, JSON, json)
        }
        None => response(StatusCode::TOO_MANY_REQUESTS, TEXT, "the console is busy: try again\n"),
    }
}

/// Reads the JSON of a call, and reserves the memory for parsing it.
async fn read_call<N: Node>(
    etcd: &Etcd<N>,
    body: Incoming,
) -> Result<(Vec<u8>, Held), (StatusCode, String)> {
    let rejection = |error: UploadError| match error {
        UploadError::Busy => (StatusCode::TOO_MANY_REQUESTS, error.to_string()),
        _ => (StatusCode::PAYLOAD_TOO_LARGE, error.to_string()),
    };

    let upload = upload::read(etcd.calls(), body, etcd.buffers, None).await;
    if upload::needs_login_first(&upload)
        && let Err(error) = etcd.require_login().await
    {
        let status = if error.is_denial() {
            StatusCode::UNAUTHORIZED
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        return Err((status, error.to_string()));
    }
    let (json, mut held) = upload.map_err(rejection)?;

    let values = upload::count_values(&json);
    if values > MAX_VALUES {
        let why = format!("the request exceeds the limit of {MAX_VALUES} JSON values");
        return Err((StatusCode::PAYLOAD_TOO_LARGE, why));
    }
    held.grow(values * VALUE_BYTES).await.map_err(rejection)?;
    Ok((json, held))
}

fn wrong_method(allowed: &'static str) -> Response<Body> {
    let mut response = response(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Method Not Allowed\n");
    response.headers_mut().insert("allow", HeaderValue::from_static(allowed));
    response
}

fn response(
    status: StatusCode,
    content_type: &'static str,
    text: impl Into<hyper::body::Bytes>,
) -> Response<Body> {
    let mut response = Response::new(Body::Whole(text.into()));
    *response.status_mut() = status;
    for (name, value) in HEADERS.into_iter().chain([("content-type", content_type)]) {
        let name = HeaderName::from_static(name);
        let value = HeaderValue::from_static(value);
        response.headers_mut().insert(name, value);
    }
    response
}

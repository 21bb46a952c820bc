//! Rejects cross-origin requests, so that foreign web pages cannot use the node.
//!
//! A browser runs the scripts of any page that its user opens, and lets them send requests to
//! addresses that only the user's machine reaches. It adds the `Origin` of the page to each request
//! that could change something, and to each one whose response goes to another origin. So a request
//! with an `Origin` is served only if the node itself has sent the page.
//!
//! A page could also come from a name that its owner later points to the node (DNS rebinding): then
//! `Origin` and `Host` are equal. So the node must know the name in `Host`. Clients other than
//! browsers send no `Origin`, and may use any name.
//!
//! The operator can allow other origins. Their pages may read the responses too, so a browser must
//! be told.
//!
//! A proxy that replaces `Host` looks exactly like a stranger, and `X-Forwarded-Host` is no better
//! proof than `Host`. So the operator must allow its origin, and each denial says how.

use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use hyper::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, HOST,
    HeaderMap, HeaderValue, ORIGIN, VARY,
};
use hyper::http::uri::Authority;
use hyper::{Request, Version};
use log::warn;
use pacing::LogThrottle;

/// Any web page can cause denials, so only a few origins are logged, each once a minute.
static DENIALS: Mutex<LogThrottle<String>> =
    Mutex::new(LogThrottle::with_max_keys(Duration::from_mins(1), 4));

/// The part of a header that a denial repeats.
const MAX_SHOWN_BYTES: usize = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// HTTP/1.1 requires exactly one `Host`.
    NoHost,
    /// The request comes from a web page whose origin is not allowed.
    ForeignOrigin,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Origins {
    /// The names of the node, besides `localhost` and IP addresses.
    pub(crate) names: Vec<String>,
    /// Other origins, such as `https://admin.example`.
    pub(crate) allowed: Vec<String>,
}

/// Checks the `Host` of a request, and its `Origin` if it has one. Returns the latter if it is
/// another one that the operator allows.
pub(crate) fn check<B>(
    request: &Request<B>,
    origins: &Origins,
) -> Result<Option<HeaderValue>, Rejection> {
    let host = host(request);
    // The header may be empty (RFC 9112, section 3.2).
    let has_host = host.is_some() || request.headers().get_all(HOST).iter().count() == 1;
    if !has_host && request.version() == Version::HTTP_11 {
        return Err(Rejection::NoHost);
    }

    let mut senders = request.headers().get_all(ORIGIN).iter();
    let Some(sender) = senders.next() else { return Ok(None) };
    if senders.next().is_some() {
        return Err(Rejection::ForeignOrigin);
    }

    let is_sender = |allowed: &String| allowed.as_bytes().eq_ignore_ascii_case(sender.as_bytes());
    if origins.allowed.iter().any(is_sender) {
        return Ok(Some(sender.clone()));
    }

    // Any other page must come from this node itself.
    let host = host.filter(|host| is_own(host, &origins.names)).ok_or(Rejection::ForeignOrigin)?;
    let is_same = |origin: &str| {
        let page = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"));
        page.is_some_and(|page| page.eq_ignore_ascii_case(host.as_str()))
    };
    if sender.to_str().is_ok_and(is_same) { Ok(None) } else { Err(Rejection::ForeignOrigin) }
}

/// Tells the browser that the page from `origin` may read the response. What such a page may send
/// is asked in advance, with the method `OPTIONS`.
pub(crate) fn allow(origin: HeaderValue, headers: &mut HeaderMap) {
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST"));
    headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static("*"));
    // Another page may get another response.
    headers.insert(VARY, HeaderValue::from_static("Origin"));
}

/// Returns whether a request names the node, or the host of an allowed origin, such as a proxy.
/// Browsers send no `Origin` when they load a page, so the console needs this check too.
pub(crate) fn has_known_host<B>(request: &Request<B>, origins: &Origins) -> bool {
    host(request).is_some_and(|host| {
        let mut allowed = origins.allowed.iter().filter_map(|origin| origin.split_once("://"));
        // A proxy may drop the port. Only the name can be pointed to the node.
        let is_same = |it: Authority| it.host().eq_ignore_ascii_case(host.host());
        is_own(&host, &origins.names) || allowed.any(|(_, it)| it.parse().is_ok_and(is_same))
    })
}

/// Logs that a request is denied for its `Origin`, and returns the text of the response.
pub(crate) fn deny_origin<B>(request: &Request<B>) -> String {
    let origin = shown(request.headers().get(ORIGIN).map_or(b"", HeaderValue::as_bytes));

    // Anyone can choose this text, and an operator may paste the flag into a shell.
    let is_plain = origin.chars().all(|c| c.is_ascii_alphanumeric() || ":/.-_[]".contains(c));
    let value = if is_plain { &origin } else { "ORIGIN" };
    report(format!(
        "cross-origin request denied: if {origin} is your proxy or your own page, start the nodes \
         with --allow-origin {value}"
    ))
}

/// As [`deny_origin`], for a request to the console without a [known host](has_known_host).
pub(crate) fn deny_host<B>(request: &Request<B>) -> String {
    let host = host(request).map_or("HOST".into(), |host| shown(host.as_str().as_bytes()));
    report(format!(
        "the console is not served under the name {host}: use the node's IP address, or if this \
         is your proxy, start the nodes with the origin in the browser's address bar, as in \
         --allow-origin https://{host}"
    ))
}

fn shown(header: &[u8]) -> String {
    header[..header.len().min(MAX_SHOWN_BYTES)].escape_ascii().to_string()
}

fn report(why: String) -> String {
    let mut denials = DENIALS.lock().unwrap_or_else(PoisonError::into_inner);
    if denials.is_due(why.clone(), Instant::now()) {
        warn!("{why}");
    }
    why + "\n"
}

fn host<B>(request: &Request<B>) -> Option<Authority> {
    // In HTTP/2, and for a proxy, the host is a part of the address.
    request.uri().authority().cloned().or_else(|| host_header(request.headers()))
}

fn host_header(headers: &HeaderMap) -> Option<Authority> {
    let mut hosts = headers.get_all(HOST).iter();
    let host = hosts.next()?.to_str().ok()?.parse().ok()?;
    hosts.next().is_none().then_some(host)
}

/// Returns true if the host is an IP address or a name of the node.
fn is_own(host: &Authority, names: &[String]) -> bool {
    let name = host.host().trim_start_matches('[').trim_end_matches(']');
    let is_name = |own: &str| own.eq_ignore_ascii_case(name);
    name.parse::<IpAddr>().is_ok() || is_name("localhost") || names.iter().any(|own| is_name(own))
}

#[cfg(test)]
mod tests {
    use hyper::Request;

    use super::*;

    fn check_page(host: &str, origin: &str) -> Result<Option<HeaderValue>, Rejection> {
        let request = Request::get("/metrics").header(HOST, host).header(ORIGIN, origin);
        let names = vec!["node1.example".to_owned()];
        let allowed = vec!["https://admin.example".to_owned()];
        check(&request.body(()).unwrap(), &Origins { names, allowed })
    }

    #[test]
    fn an_allowed_page_may_read_the_answer() {
        let origin = "https://Admin.example";
        let allowed = check_page("10.0.0.1:9080", origin).unwrap().expect("it is another origin");
        let mut headers = HeaderMap::new();
        allow(allowed, &mut headers);
        assert_eq!(headers[ACCESS_CONTROL_ALLOW_ORIGIN], origin);
        for other in ["http://admin.example", "https://admin.example:8443"] {
            assert_eq!(
                check_page("10.0.0.1:9080", other),
                Err(Rejection::ForeignOrigin),
                "{other}"
            );
        }
    }

    #[test]
    fn pages_of_the_node_itself_are_served() {
        for host in ["10.0.0.1:9080", "[::1]:9080", "localhost:9080", "Node1.example:9080"] {
            assert_eq!(check_page(host, &format!("http://{host}")), Ok(None), "{host}");
            assert_eq!(check_page(host, &format!("https://{host}")), Ok(None), "{host}");
        }
    }

    #[test]
    fn pages_of_strangers_are_refused() {
        let cases = [
            ("10.0.0.1:9080", "http://evil.example"),
            ("10.0.0.1:9080", "http://10.0.0.1:8000"),
            ("10.0.0.1:9080", "http://10.0.0.1:9080.evil.example"),
            ("10.0.0.1:9080", "null"),
            ("10.0.0.1:9080", ""),
            // This name was pointed to the node after the browser had loaded the page.
            ("evil.example:9080", "http://evil.example:9080"),
            ("10.0.0.1.evil.example", "http://10.0.0.1.evil.example"),
            ("user@10.0.0.1", "http://10.0.0.1"),
        ];
        for (host, origin) in cases {
            assert_eq!(check_page(host, origin), Err(Rejection::ForeignOrigin), "{host} {origin}");
        }
    }

    #[test]
    fn the_name_of_an_allowed_proxy_is_known_without_its_port() {
        let origins = Origins { names: vec![], allowed: vec!["https://proxy.example:8443".into()] };
        for (host, is_known) in [("Proxy.example", true), ("proxy.example.evil.example", false)] {
            let request = Request::get("/").header(HOST, host).body(()).unwrap();
            assert_eq!(has_known_host(&request, &origins), is_known, "{host}");
        }
    }

    #[test]
    fn other_programs_may_use_any_name() {
        let request = Request::get("/metrics").header(HOST, "kv.monitoring.svc:9080");
        assert_eq!(check(&request.body(()).unwrap(), &Origins::default()), Ok(None));
    }

    #[test]
    fn one_host_is_required() {
        let none = Request::get("/metrics").body(()).unwrap();
        assert_eq!(check(&none, &Origins::default()), Err(Rejection::NoHost));

        let two = Request::get("/metrics").header(HOST, "10.0.0.1").header(HOST, "10.0.0.2");
        assert_eq!(check(&two.body(()).unwrap(), &Origins::default()), Err(Rejection::NoHost));

        let old = Request::get("/metrics").version(Version::HTTP_10).body(()).unwrap();
        assert_eq!(check(&old, &Origins::default()), Ok(None), "a check of an old load balancer");
    }
}

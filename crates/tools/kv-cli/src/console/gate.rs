//! [`Gate`]: decides which requests may use the credentials of `kv-cli console`.
//!
//! Other local users and every web page can reach loopback, so each request needs a random token.
//! The token is the first segment of the path, which the pages' relative URLs inherit. A cookie
//! would leak: browsers send cookies to every port of a host, including another user's.
//!
//! The token stays in the browser's history, but is useless once the command exits. Another local
//! user can still make the proxy unavailable by occupying all of its connections.
//!
//! A request also needs a loopback name in `Host`, and either no `Origin` or the console's own.
//! Other requests get status 403, and never reach the node.

use std::net::SocketAddr;

use http::header::{CONTENT_TYPE, HOST, ORIGIN};
use http::uri::Authority;
use http::{HeaderMap, Method, Request};
use subtle::ConstantTimeEq;

/// What an admitted request asks for. Apart from the body, nothing else reaches the node.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Target {
    Page,
    File(String),
    Call(String),
}

pub(super) struct Gate {
    token: String,
}

impl Gate {
    pub(super) fn new() -> Result<Self, getrandom::Error> {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes)?;
        Ok(Self { token: format!("{:032x}", u128::from_le_bytes(bytes)) })
    }

    pub(super) fn url(&self, address: SocketAddr) -> String {
        format!("http://{address}/{}/", self.token)
    }

    pub(super) fn admit<B>(&self, request: &Request<B>) -> Option<Target> {
        let (token, path) = request.uri().path().strip_prefix('/')?.split_once('/')?;
        let has_token = bool::from(token.as_bytes().ct_eq(self.token.as_bytes()));
        if !has_token || !is_same_origin(request.headers()) {
            return None;
        }

        let content_type = request.headers().get(CONTENT_TYPE);
        let is_json =
            content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/json"));
        match *request.method() {
            Method::GET if path.is_empty() => Some(Target::Page),
            Method::GET => name_after("console/", path).map(Target::File),
            // A login would lend this client's certificate to another user.
            Method::POST if is_json => {
                name_after("console/api/", path).filter(|name| name != "login").map(Target::Call)
            }
            _ => None,
        }
    }
}

/// Returns whether `Host` names loopback, and any `Origin` is that same host and port. The port may
/// differ from the listener's, as it does behind `ssh -L`.
fn is_same_origin(headers: &HeaderMap) -> bool {
    let hosts: Vec<_> = headers.get_all(HOST).iter().collect();
    let [host] = hosts[..] else { return false };
    let Ok(host) = Authority::try_from(host.as_bytes()) else { return false };

    let own = format!("http://{host}");
    ["127.0.0.1", "localhost", "[::1]"].contains(&host.host())
        && headers.get_all(ORIGIN).iter().all(|origin| *origin == own)
}

/// Returns the rest of `path`, unless that could lead out of `directory`.
fn name_after(directory: &str, path: &str) -> Option<String> {
    let name = path.strip_prefix(directory)?;
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    (is_plain && !name.starts_with('.')).then(|| name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: (&str, &str) = ("host", "127.0.0.1:7");
    const JSON: (&str, &str) = ("content-type", "application/json");

    fn admit(method: &str, path: &str, headers: &[(&str, &str)]) -> Option<Target> {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        Gate { token: "token".into() }.admit(&request.body(()).unwrap())
    }

    #[test]
    fn every_request_needs_the_token_of_this_run() {
        assert_eq!(admit("GET", "/token/", &[OWN]), Some(Target::Page));
        for path in ["/", "//", "/toke/", "/tokens/", "/console/main.js", "/?/token/"] {
            assert_eq!(admit("GET", path, &[OWN]), None, "{path}");
        }
        assert_ne!(Gate::new().unwrap().token, Gate::new().unwrap().token);
    }

    #[test]
    fn the_host_is_loopback_and_the_origin_is_the_host() {
        let tunnel = [("host", "localhost:8"), ("origin", "http://localhost:8")];
        assert_eq!(admit("GET", "/token/", &tunnel), Some(Target::Page));

        for headers in [
            &[][..],
            &[OWN, OWN],
            &[("host", "localhost.example:7"), ("origin", "http://localhost.example:7")],
            &[OWN, ("origin", "http://127.0.0.1:8")],
            &[OWN, ("origin", "null")],
        ] {
            assert_eq!(admit("GET", "/token/", headers), None, "{headers:?}");
        }
    }

    #[test]
    fn only_the_console_is_reachable() {
        let call = "/token/console/api/get";
        assert_eq!(admit("POST", call, &[OWN, JSON]), Some(Target::Call("get".into())));
        assert_eq!(admit("POST", call, &[OWN]), None);

        for path in ["v3/kv/range", "metrics", "console/..", "console/%2e", "console/api/login"] {
            for method in ["GET", "POST", "OPTIONS"] {
                assert_eq!(admit(method, &format!("/token/{path}"), &[OWN, JSON]), None, "{path}");
            }
        }
    }
}

//! What a member of the source serves over plain HTTP at its client URL.

use std::io;
use std::time::Duration;

use super::certificates::probe_tls;
use super::etcd_metrics::EtcdMetrics;
use super::{Check, Concern};
use crate::etcd::Endpoint;
use crate::http1::{self, Response};
use crate::{Access, Etcd};

const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the metrics of the only endpoint of `member`, or none.
pub(super) fn metrics(member: &Etcd) -> EtcdMetrics {
    let response = get(&member.endpoints()[0], member.access(), "/metrics");
    EtcdMetrics::parse(&response.map_or_default(|it| it.body))
}

/// API v2 has its own keys, which neither a watch nor a snapshot of API v3 includes.
pub(super) fn keys_of_api_v2(etcd: &mut Etcd, endpoints: &[Endpoint]) -> Option<Concern> {
    // Each member has its own `--enable-v2`.
    let mut serves_http = false;
    for endpoint in endpoints {
        let Ok(response) = get(endpoint, etcd.access(), "/v2/keys") else { continue };
        serves_http = true;
        if may_have_keys(&response) {
            return Some(Check::ApiV2.failure(format!(
                "etcd serves keys of its API v2 at {}/v2/keys, and Quorate neither copies nor \
                 serves those: move their applications to API v3 first",
                endpoint.url()
            )));
        }
    }

    // With `--listen-client-http-urls`, API v2 is at URLs that etcd does not advertise. Releases
    // after 3.5 no longer serve it.
    let is_old = |version: &str| version.starts_with("3.4.") || version.starts_with("3.5.");
    let may_serve_v2 = !serves_http && is_old(&etcd.status().ok()?.version);
    may_serve_v2.then(|| {
        Check::ApiV2.failure(
            "etcd serves no HTTP at its client URLs, so it may have keys of API v2 elsewhere, \
             which Quorate neither copies nor serves: check that no member has --enable-v2",
        )
    })
}

/// API v2 has its own users too, which may hide its keys.
fn may_have_keys(response: &Response) -> bool {
    match response.status {
        200 => response.body.contains("\"nodes\":"),
        401 => response.body.contains("\"errorCode\":"),
        _ => false,
    }
}

fn get(endpoint: &Endpoint, access: &Access, path: &str) -> io::Result<Response> {
    let Endpoint { address, tls } = endpoint;
    let tls = tls.as_ref().map(|_| probe_tls(access, b"http/1.1")).transpose();
    http1::get(address, tls.map_err(io::Error::other)?.as_ref(), path, TIMEOUT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_api_v2_with_keys_or_with_a_login_counts() {
        let response = |status, body: &str| may_have_keys(&Response { status, body: body.into() });

        let listed = r#"{"action":"get","node":{"dir":true,"nodes":[{"key":"/service"}]}}"#;
        assert!(response(200, listed));
        assert!(response(401, r#"{"errorCode":110}"#));

        assert!(!response(200, r#"{"action":"get","node":{"dir":true}}"#));
        assert!(!response(404, "404 page not found"));
        assert!(!response(401, "a proxy wants a password"));
    }
}

//! The API with JSON over HTTP.

use std::io::{BufRead, BufReader};

use kv_testkit::etcd::Served;
use kv_testkit::http::{begin_post, post, post_with};

#[test]
fn every_call_is_there_with_json() {
    let mut served = Served::in_process(1);
    let id = kv_testkit::etcd::member_id(&mut served.client, 1);
    let address = served.cluster.client_address(1);
    let (status, put) = post(&address, "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#);
    assert_eq!(status, 200, "{put}");
    assert!(put.contains(&format!(r#""member_id":"{id}","revision":"2""#)), "{put}");
    let (_, got) = post(&address, "/v3/kv/range", r#"{"key":"Zm9v"}"#);
    let pair =
        r#"{"key":"Zm9v","create_revision":"2","mod_revision":"2","version":"1","value":"YmFy"}"#;
    assert!(got.ends_with(&format!(r#"}},"kvs":[{pair}],"count":"1"}}"#)), "{got}");
    let text = "etcdserver: key is not provided";
    let refused = format!(r#"{{"code":3,"error":"{text}","message":"{text}"}}"#);
    assert_eq!(post(&address, "/v3/kv/put", ""), (400, refused));
    assert_eq!(post(&address, "/v3/nope", "{}").0, 404);
    let (_, status) = post(&address, "/v3beta/maintenance/status", "{}");
    assert!(status.contains(&format!(r#""leader":"{id}""#)), "{status}");
}

/// A page of another origin could otherwise change a store that only its reader's machine reaches.
#[test]
fn pages_of_other_origins_change_nothing() {
    let mut served = Served::in_process(1);
    let address = served.cluster.client_address(1);
    let origin = "Origin: http://other.example\r\n";
    let body = r#"{"key":"Zm9v","value":"YmFy"}"#;
    let (status, response) = post_with(&address, "/v3/kv/put", origin, body);
    assert_eq!(status, 403, "{response}");
    assert_eq!(served.put("key", "value").header.unwrap().revision, 2);
}

#[test]
fn each_renewal_is_one_line() {
    let served = Served::in_process(1);
    let address = served.cluster.client_address(1);
    let stream = begin_post(&address, "/v3/lease/keepalive", "", r#"{"ID":6} {"ID":"7"}"#);
    let lines: Vec<_> = BufReader::new(stream).lines().map(Result::unwrap).collect();
    let line = lines.iter().filter(|line| line.starts_with('{')).nth(1).unwrap();
    assert!(line.starts_with(r#"{"result":{"header":{"#) && line.ends_with(r#"},"ID":"7"}}"#));
}

#[test]
fn a_timeout_ends_a_call_or_a_stream() {
    let served = Served::in_process(1);
    let address = served.cluster.client_address(1);
    let lock = r#"{"name":"bG9jaw=="}"#;
    assert_eq!(post(&address, "/v3/lock/lock", lock).0, 200);
    assert_eq!(post_with(&address, "/v3/lock/lock", "Grpc-Timeout: 50m\r\n", lock).0, 504);
    let watch = r#"{"create_request":{"key":"YQ=="}}"#;
    let (_, events) = post_with(&address, "/v3/watch", "Grpc-Timeout: 50m\r\n", watch);
    assert!(events.contains("context deadline exceeded"), "{events}");
    assert_eq!(post_with(&address, "/v3/lock/lock", "Grpc-Timeout: 5x\r\n", lock).0, 400);
}

#[test]
fn a_client_that_requires_a_leader_learns_that_there_is_none() {
    let mut served = Served::in_process(2);
    let address = served.cluster.client_address(1);
    let required = "Grpc-Metadata-hasleader: true\r\n";
    let request = r#"{"create_request":{"key":"YQ=="}}"#;
    let watch = BufReader::new(begin_post(&address, "/v3/watch", required, request));
    let mut lines = watch.lines().map(Result::unwrap).filter(|line| line.starts_with('{'));
    assert!(lines.next().unwrap().contains(r#""created":true"#));
    served.cluster.stop(2);
    assert!(lines.next().unwrap().contains("etcdserver: no leader"));
    // This call needs no leader otherwise.
    assert_eq!(post_with(&address, "/v3/maintenance/defragment", required, "").0, 503);
}

#[test]
fn a_message_has_the_same_size_limit_as_with_grpc() {
    let served = Served::in_process(1);
    let body = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "eHh4".repeat(700_000));
    let (status, error) = post(&served.cluster.client_address(1), "/v3/kv/put", &body);
    assert!(status == 429 && error.contains("larger than max"), "{error}");
}

#[test]
fn a_stream_that_fails_before_its_first_result_has_the_status_of_its_error() {
    let mut served = Served::in_process(1);
    served.grant(7, 600);
    kv_testkit::users::enable_auth(&served.cluster);

    let address = served.cluster.client_address(1);
    for path in ["/v3/lease/keepalive", "/v3/maintenance/snapshot"] {
        let (status, error) = post_with(&address, path, "Authorization: old\r\n", r#"{"ID":7}"#);
        assert!(status == 401 && error.contains("invalid auth token"), "{status} {error}");
    }
}

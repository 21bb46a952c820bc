//! The API with JSON over HTTP.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use super::serve;
use crate::node::TIMEOUT;

/// Sends a request, and returns the connection.
pub(super) fn post(address: &str, path: &str, headers: &str, body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let length = body.len();
    write!(
        stream,
        "POST {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{headers}Content-Length: \
         {length}\r\n\r\n{body}"
    )
    .unwrap();
    stream
}

/// Returns the status and the body of an answer.
pub(super) fn ask(address: &str, path: &str, body: &str) -> (u16, String) {
    // curl sends this type.
    ask_with(address, path, "Content-Type: application/x-www-form-urlencoded\r\n", body)
}

pub(crate) fn ask_with(address: &str, path: &str, headers: &str, body: &str) -> (u16, String) {
    let mut answer = String::new();
    post(address, path, headers, body).read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

#[test]
fn every_call_is_there_with_json() {
    let served = serve(1);
    let address = served.cluster.client_address(1);
    let (status, put) = ask(&address, "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#);
    assert_eq!(status, 200, "{put}");
    assert!(put.contains(r#""member_id":"1","revision":"2""#), "{put}");
    let (_, got) = ask(&address, "/v3/kv/range", r#"{"key":"Zm9v"}"#);
    let pair =
        r#"{"key":"Zm9v","create_revision":"2","mod_revision":"2","version":"1","value":"YmFy"}"#;
    assert!(got.ends_with(&format!(r#"}},"kvs":[{pair}],"count":"1"}}"#)), "{got}");
    let text = "etcdserver: key is not provided";
    let refused = format!(r#"{{"code":3,"error":"{text}","message":"{text}"}}"#);
    assert_eq!(ask(&address, "/v3/kv/put", ""), (400, refused));
    assert_eq!(ask(&address, "/v3/nope", "{}").0, 404);
    let (_, status) = ask(&address, "/v3beta/maintenance/status", "{}");
    assert!(status.contains(r#""leader":"1""#), "{status}");
}

/// A page of another origin could otherwise change a store that only its reader's machine reaches.
#[test]
fn pages_of_other_origins_change_nothing() {
    let mut served = serve(1);
    let address = served.cluster.client_address(1);
    let mut answer = String::new();
    let origin = "Origin: http://other.example\r\n";
    let body = r#"{"key":"Zm9v","value":"YmFy"}"#;
    post(&address, "/v3/kv/put", origin, body).read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 403 "), "{answer}");
    assert_eq!(served.put("key", "value").header.unwrap().revision, 2);
}

#[test]
fn each_renewal_is_one_line() {
    let served = serve(1);
    let address = served.cluster.client_address(1);
    let stream = post(&address, "/v3/lease/keepalive", "", r#"{"ID":6} {"ID":"7"}"#);
    let lines: Vec<_> = BufReader::new(stream).lines().map(Result::unwrap).collect();
    let line = lines.iter().filter(|line| line.starts_with('{')).nth(1).unwrap();
    assert!(line.starts_with(r#"{"result":{"header":{"#) && line.ends_with(r#"},"ID":"7"}}"#));
}

#[test]
fn a_timeout_ends_a_call_or_a_stream() {
    let served = serve(1);
    let address = served.cluster.client_address(1);
    let lock = r#"{"name":"bG9jaw=="}"#;
    assert_eq!(ask(&address, "/v3/lock/lock", lock).0, 200);
    assert_eq!(ask_with(&address, "/v3/lock/lock", "Grpc-Timeout: 50m\r\n", lock).0, 504);
    let watch = r#"{"create_request":{"key":"YQ=="}}"#;
    let (_, events) = ask_with(&address, "/v3/watch", "Grpc-Timeout: 50m\r\n", watch);
    assert!(events.contains("context deadline exceeded"), "{events}");
    assert_eq!(ask_with(&address, "/v3/lock/lock", "Grpc-Timeout: 5x\r\n", lock).0, 400);
}

#[test]
fn a_client_that_requires_a_leader_learns_that_there_is_none() {
    let mut served = serve(2);
    let address = served.cluster.client_address(1);
    let required = "Grpc-Metadata-hasleader: true\r\n";
    let request = r#"{"create_request":{"key":"YQ=="}}"#;
    let watch = BufReader::new(post(&address, "/v3/watch", required, request));
    let mut lines = watch.lines().map(Result::unwrap).filter(|line| line.starts_with('{'));
    assert!(lines.next().unwrap().contains(r#""created":true"#));
    served.cluster.kill(2);
    assert!(lines.next().unwrap().contains("etcdserver: no leader"));
    // This call needs no leader otherwise.
    assert_eq!(ask_with(&address, "/v3/maintenance/defragment", required, "").0, 503);
}

#[test]
fn a_message_has_the_same_size_limit_as_with_grpc() {
    let served = serve(1);
    let body = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "eHh4".repeat(700_000));
    let (status, error) = ask(&served.cluster.client_address(1), "/v3/kv/put", &body);
    assert!(status == 429 && error.contains("larger than max"), "{error}");
}

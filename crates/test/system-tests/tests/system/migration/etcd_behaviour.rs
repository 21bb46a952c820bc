//! What clients and proxies see of etcd's flags and alarms.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use kv_testkit::TIMEOUT;
use kv_testkit::http::{begin_post, post};

use crate::migration::fixtures::AsEtcd;

const PING: u8 = 6;
const GOAWAY: u8 = 7;

/// Skips HTTP/2 frames up to a `PING` or `GOAWAY`, and returns its type and payload.
fn ping_or_goaway(socket: &mut TcpStream) -> (u8, Vec<u8>) {
    loop {
        let mut header = [0; 9];
        socket.read_exact(&mut header).unwrap();
        let mut payload = vec![0; header[2].into()];
        socket.read_exact(&mut payload).unwrap();

        if let kind @ (PING | GOAWAY) = header[3] {
            return (kind, payload);
        }
    }
}

#[test]
fn an_idle_client_is_pinged_and_may_reply_late() {
    let mut etcd = AsEtcd::new();
    etcd.start("a", "a", &["--grpc-keepalive-interval=1s", "--grpc-keepalive-timeout=1ms"]);

    let mut socket = TcpStream::connect(etcd.client_address('a')).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    let (kind, payload) = ping_or_goaway(&mut socket);
    assert_eq!(kind, PING);

    thread::sleep(Duration::from_millis(200));
    socket.write_all(&[&[0, 0, 8, PING, 1, 0, 0, 0, 0], &payload[..]].concat()).unwrap();
    assert_eq!(ping_or_goaway(&mut socket).0, PING);
}

#[test]
fn flags_that_released_versions_ignore_reject_no_request() {
    let mut etcd = AsEtcd::new();
    etcd.start("a", "a", &["--enable-grpc-gateway=false", "--max-learners=1"]);

    for name in ['b', 'c'] {
        let body = format!(r#"{{"isLearner":true,"peerURLs":["{}"]}}"#, etcd.peer_url(name));
        let (status, text) = post(&etcd.client_address('a'), "/v3/cluster/member/add", &body);
        assert_eq!(status, 200, "{text}");
    }
}

#[test]
fn a_json_observer_gets_its_status_before_anyone_campaigns() {
    let mut etcd = AsEtcd::new();
    etcd.start("a", "a", &[]);
    let address = etcd.client_address('a');

    let observer = begin_post(&address, "/v3/election/observe", "", r#"{"name":"ZQ=="}"#);
    let mut lines = BufReader::new(observer).lines().map(Result::unwrap);
    assert!(lines.next().unwrap().ends_with("200 OK"));

    let campaign = r#"{"name":"ZQ==","value":"bWU="}"#;
    assert_eq!(post(&address, "/v3/election/campaign", campaign).0, 200);
    assert!(lines.any(|line| line.contains(r#""value":"bWU=""#)));
}

#[test]
fn the_corrupt_alarm_rejects_every_change_also_after_a_crash() {
    let mut etcd = AsEtcd::new();
    etcd.start("a", "a", &[]);
    let address = etcd.client_address('a');
    let call = |path: &str, body: &str| post(&address, &format!("/v3/{path}"), body);
    let alarm = |action: &str| {
        let body = format!(r#"{{"action":"{action}","alarm":"CORRUPT","memberID":9}}"#);
        assert_eq!(call("maintenance/alarm", &body).0, 200);
    };
    let changes = [
        ("lease/grant", r#"{"ID":7,"TTL":600}"#),
        ("kv/put", r#"{"key":"aw=="}"#),
        ("kv/deleterange", r#"{"key":"aw=="}"#),
        ("kv/txn", r#"{"success":[{"request_delete_range":{"key":"aw=="}}]}"#),
        ("kv/compaction", r#"{"revision":2}"#),
        ("lease/revoke", r#"{"ID":7}"#),
    ];

    etcd.kv('a').put("k", "").unwrap();
    alarm("ACTIVATE");
    etcd.kill("a");
    etcd.start("a", "a", &[]);
    for (path, body) in changes {
        let (_, error) = call(path, body);
        assert!(error.contains(r#""code":15"#), "{path}: {error}");
    }

    alarm("DEACTIVATE");
    for (path, body) in changes {
        assert_eq!(call(path, body).0, 200, "{path}");
    }
}

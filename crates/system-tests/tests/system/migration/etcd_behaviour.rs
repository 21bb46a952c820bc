//! What clients and proxies see of etcd's flags and alarms.

use std::io::{Read, Write};
use std::net::TcpStream;

use kv_testkit::TIMEOUT;
use kv_testkit::http::{get, post};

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

/// Connects to a node with this keepalive timeout, and stays silent after the handshake.
fn silent_client(timeout: &str) -> (AsEtcd, TcpStream) {
    let mut etcd = AsEtcd::new();
    etcd.start("a", "a", &["--grpc-keepalive-interval=1s", "--grpc-keepalive-timeout", timeout]);

    let mut socket = TcpStream::connect(etcd.client_address('a')).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    (etcd, socket)
}

#[test]
fn an_idle_client_that_replies_is_pinged_again() {
    let (_etcd, mut socket) = silent_client("1h");
    for _ in 0..2 {
        let (kind, payload) = ping_or_goaway(&mut socket);
        assert_eq!(kind, PING);
        socket.write_all(&[&[0, 0, 8, PING, 1, 0, 0, 0, 0], &payload[..]].concat()).unwrap();
    }
}

#[test]
fn a_client_that_ignores_a_ping_is_disconnected() {
    let (_etcd, mut socket) = silent_client("10ms");
    assert_eq!(ping_or_goaway(&mut socket).0, PING);
    assert_eq!(ping_or_goaway(&mut socket).0, GOAWAY);
    assert_eq!(socket.read(&mut [0]).unwrap(), 0);
}

#[test]
fn the_json_api_can_be_turned_off_alone() {
    let mut etcd = AsEtcd::new();
    etcd.start("a", "a", &["--enable-grpc-gateway=false"]);
    let address = etcd.client_address('a');

    assert_eq!(post(&address, "/v3/kv/put", r#"{"key":"aw=="}"#).0, 404);
    assert_eq!(get(&address, "/health").0, 200);
    assert_eq!(etcd.members('a').len(), 1);
}

#[test]
fn concurrent_additions_do_not_exceed_the_maximum_of_learners() {
    let mut etcd = AsEtcd::new();
    etcd.start("a", "a", &["--max-learners=1"]);
    let address = &etcd.client_address('a');

    let mut responses = std::thread::scope(|scope| {
        let additions = ['b', 'c'].map(|name| {
            let body = format!(r#"{{"isLearner":true,"peerURLs":["{}"]}}"#, etcd.peer_url(name));
            scope.spawn(move || post(address, "/v3/cluster/member/add", &body))
        });
        additions.map(|addition| addition.join().unwrap())
    });

    responses.sort();
    assert_eq!(responses[0].0, 200, "{responses:?}");
    assert!(responses[1].1.contains("too many learner members"), "{responses:?}");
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

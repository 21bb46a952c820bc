//! Many uploads that never finish, beside clients that must go on working.

use std::io::Write;
use std::net::TcpStream;

use kv_proto::{Delete, Put, Setting, Transaction};
use kv_testkit::etcd::connect;
use kv_testkit::native::{RawClient, write_put};
use kv_testkit::{Cluster, http, users, wait_until};

use super::protocols::{Protocol, TXN, call_grpc, call_json, to_json, to_protobuf, with_prefix};
use super::{MIB, capped_node, peak_mib};

/// What a stalled upload sends of its request of 1 MiB.
const SENT_BYTES: usize = 1_000_000;

/// Opens a connection, and sends only the beginning of a large request.
fn stall(protocol: Protocol, address: &str, sent_bytes: usize) -> TcpStream {
    let content = vec![b' '; MIB];
    let mut bytes = Vec::new();
    let mut socket = match protocol {
        Protocol::Native => {
            write_put(&mut bytes, 1, b"key", &content);
            RawClient::greeted(address).clone_stream()
        }
        Protocol::Grpc => {
            bytes = http2_request(&with_prefix(&content));
            http::send(address, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        }
        Protocol::Json => {
            bytes = content;
            let head = format!("Host: {address}\r\nContent-Length: {MIB}\r\n");
            http::send(address, &format!("POST /v3/kv/put HTTP/1.1\r\n{head}\r\n"))
        }
    };

    // The node may close the connection during the write.
    let _ = socket.write_all(&bytes[..sent_bytes]);
    socket
}

/// Returns the SETTINGS, HEADERS and DATA frames of a gRPC call.
fn http2_request(content: &[u8]) -> Vec<u8> {
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
    };
    let text = |text: &str| [&[u8::try_from(text.len()).unwrap()], text.as_bytes()].concat();

    let fields = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", TXN),
        (":authority", "node"),
        ("content-type", "application/grpc"),
    ];
    let head = fields.map(|(name, value)| [vec![0], text(name), text(value)].concat()).concat();

    let mut frames = vec![frame(4, 0, 0, &[]), frame(1, 4, 1, &head)];
    frames.extend(content.chunks(16 << 10).map(|piece| frame(0, 0, 1, piece)));
    frames.concat()
}

fn stall_many(cluster: &Cluster, protocols: &[Protocol], count: usize) -> Vec<TcpStream> {
    let address = cluster.client_address(1);
    let protocols = protocols.iter().cycle().take(count);
    let stalled = protocols.map(|protocol| stall(*protocol, &address, SENT_BYTES)).collect();

    cluster.wait_for_log(1, "have used up max-request-memory");
    stalled
}

#[test]
fn uploads_without_a_login_take_little_memory_and_fail_no_request_of_a_user() {
    let cluster = capped_node(256);
    let address = cluster.client_address(1);
    let mut root = users::enable_auth(&cluster);
    let before_mib = peak_mib(&cluster);
    let _stalled = stall_many(&cluster, &Protocol::ALL, 150);

    let token = users::token(&mut connect(&cluster, 1), "ann");
    assert_eq!(http::get(&address, "/readyz").0, 200);

    let value = vec![7; MIB];
    let put = Transaction::new([], [Put::new(b"ann/key", &value).into()]);
    assert_eq!(call_grpc(&address, TXN, Some(&token), &to_protobuf(&put)), Ok(()));
    assert_eq!(call_json(&address, "/v3/kv/txn", Some(&token), &to_json(&put)), Ok(()));
    root.transaction(&put).unwrap();

    // Only this error makes a client log in again.
    let expired = call_grpc(&address, TXN, Some("old"), &to_protobuf(&put)).unwrap_err();
    assert!(expired.contains("invalid auth token"), "{expired}");

    let grown_mib = peak_mib(&cluster) - before_mib;
    assert!(grown_mib < 64, "{grown_mib} MiB");
}

/// Uses up the budget in one protocol, and then needs it in another.
fn outlast_stalled_uploads(stalled: Protocol, working: Protocol) {
    let cluster = capped_node(256);
    let address = cluster.client_address(1);
    cluster.set(Setting::MaxRequestMemory, 4 << 20);
    call_json(&address, "/v3/lease/grant", None, r#"{"ID":7,"TTL":600}"#).unwrap();
    let _stalled = stall_many(&cluster, &[stalled], 12);

    assert_eq!(call_json(&address, "/v3/lease/keepalive", None, r#"{"ID":7}"#), Ok(()));
    assert_eq!(http::get(&address, "/health").0, 200);
    let value = vec![7; MIB];
    let modest = Transaction::new([], [Put::new(b"modest", &value[..20_000]).into()]);
    assert_eq!(working.send(&address, &modest), Ok(()));

    let large = Transaction::new([], [Put::new(b"large", &value).into()]);
    wait_until("the stalled uploads to lose their memory", || {
        let Err(error) = working.send(&address, &large) else { return true };
        assert!(error.contains("too many requests") || error.contains("overloaded"), "{error}");
        false
    });

    let stored = cluster.client().get(b"large").unwrap().reply.unwrap();
    assert_eq!(stored.version, 1, "no rejected attempt was applied");
}

#[test]
fn a_grpc_upload_outlasts_stalled_native_ones() {
    outlast_stalled_uploads(Protocol::Native, Protocol::Grpc);
}

#[test]
fn a_json_upload_outlasts_stalled_grpc_ones() {
    outlast_stalled_uploads(Protocol::Grpc, Protocol::Json);
}

#[test]
fn a_native_upload_outlasts_stalled_json_ones() {
    outlast_stalled_uploads(Protocol::Json, Protocol::Native);
}

#[test]
fn an_announced_length_takes_nothing_from_the_budget() {
    let cluster = capped_node(256);
    let address = cluster.client_address(1);
    cluster.set(Setting::MaxRequestMemory, 4 << 20);

    let protocols = Protocol::ALL.into_iter().cycle().take(30);
    let _announced: Vec<_> = protocols.map(|it| stall(it, &address, 20_000)).collect();

    let value = vec![7; MIB];
    let put = Transaction::new([], [Put::new(b"key", &value).into()]);
    for protocol in Protocol::ALL {
        assert_eq!(protocol.send(&address, &put), Ok(()));
    }
    assert!(!cluster.log(1).contains("have used up"));
}

#[test]
fn a_burst_of_small_transactions_with_many_steps_waits_instead_of_failing() {
    let cluster = capped_node(256);
    cluster.set(Setting::MaxRequestMemory, 4 << 20);
    let deletes = Transaction::new([], vec![Delete::key(b"key").into(); 128]);
    let request = with_prefix(&to_protobuf(&deletes));

    let mut client = connect(&cluster, 1);
    let mut calls = client.open_many(TXN, 200).unwrap();
    for call in &mut calls {
        call.send_bytes(request.clone());
        call.finish();
    }
    for call in &mut calls {
        assert_eq!(call.receive(), Ok(Some(())));
    }
}

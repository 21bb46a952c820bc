//! Many uploads that never finish, beside clients that must go on working.

use std::io::{self, Write};
use std::thread;

use kv_proto::{Delete, Put, Setting, Transaction};
use kv_testkit::etcd::connect;
use kv_testkit::native::{RawClient, write_put};
use kv_testkit::{Cluster, grpc, http, users, wait_until};

use super::protocols::{Protocol, TXN, call_grpc, call_json, to_json, to_protobuf, with_prefix};
use super::{MIB, capped_node, peak_mib, waiting_requests};

/// What a stalled upload sends of its request of 1 MiB.
const SENT_BYTES: usize = 1_000_000;

const USED_UP: &str = "have used up max-request-memory";

/// Opens a connection, and sends only the beginning of a large request. A thread sends as fast as
/// the node allows, and ends with the connection.
fn stall(protocol: Protocol, address: &str, sent_bytes: usize) {
    let content = vec![b' '; MIB];
    let mut bytes = Vec::new();
    let mut socket = match protocol {
        Protocol::Native => {
            write_put(&mut bytes, 1, b"key", &content);
            RawClient::greeted(address).clone_stream()
        }
        Protocol::Grpc => {
            let mut client = grpc::Client::connect(address).unwrap();
            thread::spawn(move || {
                let Ok(mut call) = client.open(TXN, &[]) else { return };
                call.send_bytes(with_prefix(&content).slice(..sent_bytes));
                let _ = call.receive::<()>();
            });
            return;
        }
        Protocol::Json => {
            bytes = content;
            let head = format!("Host: {address}\r\nContent-Length: {MIB}\r\n");
            http::send(address, &format!("POST /v3/kv/put HTTP/1.1\r\n{head}\r\n"))
        }
    };

    thread::spawn(move || {
        // The node may close the connection during the write.
        let _ = socket.write_all(&bytes[..sent_bytes]);
        let _ = io::copy(&mut socket, &mut io::sink());
    });
}

fn stall_many(cluster: &Cluster, protocols: &[Protocol], count: usize) {
    let address = cluster.client_address(1);
    for protocol in protocols.iter().cycle().take(count) {
        stall(*protocol, &address, SENT_BYTES);
    }
}

#[test]
fn uploads_without_a_login_take_little_memory_and_fail_no_request_of_a_user() {
    let _turn = crate::memory_turn();

    let cluster = capped_node(256);
    let address = cluster.client_address(1);
    let mut root = users::enable_auth(&cluster);
    let before_mib = peak_mib(&cluster);
    stall_many(&cluster, &Protocol::ALL, 150);
    cluster.wait_for_log(1, USED_UP);

    let token = users::token(&mut connect(&cluster, 1), "ann");
    assert_eq!(http::get(&address, "/readyz").0, 200);

    let value = vec![7; MIB];
    let put = Transaction::new([], [Put::new(b"ann/key", &value).into()]);
    assert_eq!(call_grpc(&address, TXN, Some(&token), &to_protobuf(&put)), Ok(()));
    assert_eq!(call_json(&address, "/v3/kv/txn", Some(&token), &to_json(&put)), Ok(()));
    _ = root.transaction(&put).unwrap();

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
    stall_many(&cluster, &[stalled], 5);
    wait_until("the budget to be used up", || {
        waiting_requests(&cluster) > 0 || cluster.log(1).contains(USED_UP)
    });

    assert_eq!(call_json(&address, "/v3/lease/keepalive", None, r#"{"ID":7}"#), Ok(()));
    assert_eq!(http::get(&address, "/health").0, 200);
    let value = vec![7; MIB];
    let modest = Transaction::new([], [Put::new(b"modest", &value[..20_000]).into()]);
    assert_eq!(working.send(&address, &modest), Ok(()));

    let large = Transaction::new([], [Put::new(b"large", &value).into()]);
    assert_eq!(working.send(&address, &large), Ok(()));
    cluster.wait_for_log(1, USED_UP);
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

    for protocol in Protocol::ALL.into_iter().cycle().take(30) {
        stall(protocol, &address, 20_000);
    }
    wait_until("the uploads to arrive", || {
        http::metrics(&address).value("kv_client_received_bytes_total") >= 200_000.0
    });

    let value = vec![7; MIB];
    let put = Transaction::new([], [Put::new(b"key", &value).into()]);
    for protocol in Protocol::ALL {
        assert_eq!(protocol.send(&address, &put), Ok(()));
    }
    assert!(!cluster.log(1).contains(USED_UP));
}

#[test]
fn uploads_that_stall_early_hold_too_little_to_delay_another_one() {
    let cluster = capped_node(256);
    let address = cluster.client_address(1);

    for protocol in Protocol::ALL.into_iter().cycle().take(45) {
        stall(protocol, &address, 66_000);
    }
    wait_until("the uploads to have their memory", || {
        http::metrics(&address).value("kv_request_memory_bytes") >= f64::from(45 << 17)
    });

    let value = vec![7; MIB];
    let put = Transaction::new([], [Put::new(b"key", &value).into()]);
    for protocol in Protocol::ALL {
        assert_eq!(protocol.send(&address, &put), Ok(()));
    }
    assert_eq!(waiting_requests(&cluster), 0);
    assert!(!cluster.log(1).contains(USED_UP));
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

//! Malformed input: it gets a clear error or a closed connection, and other clients are not
//! affected.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use kv_client::{Client, Options};
use kv_proto::{Limits, Part, Rpc, RpcError, RpcRequest, RpcResponse};
use kv_testkit::Cluster;
use kv_testkit::native::RawClient;
use wire::frame::write_frame;

fn assert_serves(cluster: &Cluster) {
    let mut client = cluster.client();
    client.put(b"still", b"serving").unwrap();
    assert!(client.get(b"still").unwrap().reply.is_some());
}

/// The header of a frame that announces 4 GiB, with a correct checksum.
fn huge_header() -> Vec<u8> {
    let length = u32::MAX.to_le_bytes();
    let mut header = length.to_vec();
    header.extend_from_slice(&wire::checksum(&length).to_le_bytes());
    header.extend_from_slice(&[0; 4]);
    header
}

#[test]
fn garbage_on_either_port_closes_the_connection() {
    let cluster = Cluster::in_process(1);
    let garbage: [&[u8]; 4] = [b"1.1 / HTTP\r\n\r\n", &[0; 64], &[0xff; 4096], &huge_header()];
    for address in [cluster.client_address(1), cluster.raft_address(1)] {
        for bytes in garbage {
            let mut stranger = RawClient::connect(&address);
            stranger.send(bytes);
            stranger.assert_closed(&format!("{address} took {bytes:?}"));
        }
    }
    // The client port speaks HTTP, the other one does not.
    let mut browser = RawClient::connect(&cluster.raft_address(1));
    browser.send(b"GET / HTTP/1.1\r\n\r\n");
    browser.assert_closed("a node takes HTTP from other nodes");
    assert_serves(&cluster);
}

#[test]
fn a_frame_of_4_gib_is_refused_with_the_limit() {
    let cluster = Cluster::in_process(1);
    let mut stranger = RawClient::greeted(&cluster.client_address(1));
    stranger.send(&huge_header());
    let RpcResponse::Closing { error } = RpcResponse::decode(&stranger.receive().unwrap()).unwrap()
    else {
        panic!("another answer");
    };
    let limit_bytes = u64::from(Limits::highest().max_request_bytes);
    let size_bytes = u64::from(u32::MAX);
    assert_eq!(error, RpcError::TooLarge { part: Part::Request, size_bytes, limit_bytes });
    stranger.assert_closed("it went on");
    assert_serves(&cluster);
}

#[test]
fn a_frame_without_a_request_gets_an_error_and_closes_the_connection() {
    let cluster = Cluster::in_process(1);
    let mut stranger = RawClient::greeted(&cluster.client_address(1));
    let mut frame = Vec::new();
    write_frame(&mut frame, &(), &[&[0xff; 40]]).unwrap();
    stranger.send(&frame);
    let answer = RpcResponse::decode(&stranger.receive().unwrap()).unwrap();
    assert!(
        matches!(answer, RpcResponse::Closing { error: RpcError::Malformed { .. } }),
        "{answer:?}"
    );
    stranger.assert_closed("it went on");
    assert_serves(&cluster);
}

#[test]
fn a_command_beyond_a_limit_is_refused_and_the_connection_stays_open() {
    let cluster = Cluster::in_process(1);
    let mut stranger = RawClient::greeted(&cluster.client_address(1));
    let limits = Limits::default();
    let value = vec![b'v'; limits.max_value_bytes as usize + 1];
    let long_key = vec![b'k'; limits.max_key_bytes as usize + 1];
    let cases: [(&[u8], &[u8], RpcError); 3] = [
        (b"key", &value, too_large(Part::Value, value.len(), limits.max_value_bytes)),
        (&long_key, b"", too_large(Part::Key, long_key.len(), limits.max_key_bytes)),
        (b"", b"value", RpcError::EmptyKey),
    ];
    for (id, (key, value, expected)) in (1..).zip(cases) {
        let answer = stranger.put(id, key, value);
        let refused = RpcResponse::Failed { id, error: expected };
        assert_eq!(answer, refused);
    }
    let largest = vec![b'v'; limits.max_value_bytes as usize];
    let longest = vec![b'k'; limits.max_key_bytes as usize];
    let answer = stranger.put(9, &longest, &largest);
    assert!(matches!(answer, RpcResponse::Done { id: 9, .. }), "{answer:?}");
}

fn too_large(part: Part, size: usize, limit: u32) -> RpcError {
    RpcError::TooLarge { part, size_bytes: size as u64, limit_bytes: u64::from(limit) }
}

/// A client sends far more requests than it may have in flight, and reads no answer until its sends
/// block. The server stops reading the connection instead of using up memory, serves other clients,
/// and answers every request when the client reads.
#[test]
fn a_client_that_floods_and_does_not_read_slows_only_itself() {
    let cluster = Cluster::in_process(1);
    let mut flood = RawClient::greeted(&cluster.client_address(1));
    let requests = 20_000;
    let mut frames = Vec::new();
    for id in 0..requests {
        RpcRequest::new(id, 30_000, Rpc::Status).write(&mut frames).unwrap();
    }
    let mut writer = flood.clone_stream();
    let sender = std::thread::spawn(move || writer.write_all(&frames));
    assert_serves(&cluster);
    let mut answered = vec![false; usize::try_from(requests).unwrap()];
    for _ in 0..requests {
        let RpcResponse::Done { id, .. } = RpcResponse::decode(&flood.receive().unwrap()).unwrap()
        else {
            panic!("a status that fails");
        };
        let seen = std::mem::replace(&mut answered[usize::try_from(id).unwrap()], true);
        assert!(!seen, "request {id} was answered twice");
    }
    sender.join().unwrap().unwrap();
}

#[test]
fn many_idle_connections_do_not_affect_other_clients() {
    let cluster = Cluster::in_process(1);
    let address = cluster.client_address(1);
    let idle: Vec<_> = (0..200).map(|_| RawClient::greeted(&address)).collect();
    let silent: Vec<_> = (0..200).map(|_| TcpStream::connect(&address).unwrap()).collect();
    let options = Options { timeout: Duration::from_secs(10) };
    let mut client = Client::new([address], options).unwrap();
    for number in 0..100_u32 {
        client.put(&number.to_le_bytes(), b"value").unwrap();
    }
    drop((idle, silent));
}

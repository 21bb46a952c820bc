//! Requests that lack memory: they wait, and are rejected only at their deadline.

use std::io::Read;
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use etcd_messages::{PutRequest, PutResponse, RangeResponse};
use kv_proto::{Command, Put, Rpc, RpcError, RpcRequest, RpcResponse, Setting, Transaction};
use kv_testkit::etcd::{PUT, RANGE, connect, put, range};
use kv_testkit::faults::Tracer;
use kv_testkit::native::RawClient;
use kv_testkit::{Cluster, grpc, http, wait_until};

use super::mixes::small_node;
use super::protocols::{Protocol, to_json};
use super::{MIB, capped_node, peak_mib, waiting_requests};

/// Longer than any test takes.
const LONG_DEADLINE: (&str, &str) = ("grpc-timeout", "10M");

fn large_put() -> PutRequest {
    PutRequest { value: vec![7; MIB].into(), ..put("large", "") }
}

/// Returns how often a key was written.
fn version(cluster: &Cluster, key: &[u8]) -> u64 {
    cluster.client().get(key).unwrap().reply.map_or(0, |pair| pair.version)
}

/// Runs `work` while a node of the smallest budget has no memory for a request of 1 MiB.
fn without_memory<T>(cluster: &Cluster, work: impl FnOnce() -> T) -> T {
    cluster.set(Setting::MaxRequestMemory, 4 << 20);

    // A health watch keeps its request, and reads the key as the name of a service. Two of these
    // fit, and the third takes the overdraft.
    let request = PutRequest { value: vec![7; 1_450_000].into(), ..put("large", "") };
    let mut client = connect(cluster, 1);
    let mut holders = client.open_many("/grpc.health.v1.Health/Watch", 3).unwrap();
    for holder in &mut holders {
        holder.send(&request);
        holder.receive::<()>().unwrap();
    }
    work()
}

/// Sends a request while there is no memory, and returns its result after there is.
fn send_during_shortage<T: Send>(cluster: &Cluster, send: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| {
        let sender = without_memory(cluster, || {
            let sender = scope.spawn(send);
            wait_until("the request to wait", || waiting_requests(cluster) == 1);
            sender
        });
        sender.join().unwrap()
    })
}

#[test]
fn a_burst_of_large_writes_outlasts_a_disk_pause_in_every_protocol() {
    const CLIENTS: usize = 45;
    let _turn = crate::memory_turn();

    let cluster = capped_node(256);
    let address = cluster.client_address(1);
    let value = vec![7; 1_000_000];
    let write = Transaction::new([], [Put::new(b"key", &value).into()]);
    let send = |protocol: Protocol| protocol.send(&address, &write);

    let pause = Tracer::attach(cluster.pid(1), "fdatasync:delay_enter=2000000");
    let results: Vec<_> = thread::scope(|scope| {
        let protocols = Protocol::ALL.into_iter().cycle().take(CLIENTS);
        let clients: Vec<_> = protocols.map(|it| scope.spawn(move || send(it))).collect();

        wait_until("the budget to be used up", || {
            waiting_requests(&cluster) > 0 || clients.iter().all(ScopedJoinHandle::is_finished)
        });
        drop(pause);
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    });

    assert_eq!(results, vec![Ok(()); CLIENTS]);
    assert_eq!(version(&cluster, b"key"), CLIENTS as u64);
    assert!(peak_mib(&cluster) < 256, "{} MiB", peak_mib(&cluster));
}

#[test]
fn a_request_of_each_protocol_waits_until_memory_is_free() {
    let cluster = capped_node(256);
    let address = cluster.client_address(1);
    let value = vec![7; MIB];
    let write = Transaction::new([], [Put::new(b"key", &value).into()]);

    for protocol in Protocol::ALL {
        let result = send_during_shortage(&cluster, || protocol.send(&address, &write));
        assert_eq!(result, Ok(()), "{protocol:?}");
    }
    assert_eq!(version(&cluster, b"key"), 3);
}

#[test]
fn a_body_without_a_length_waits_too() {
    let cluster = capped_node(256);
    let address = cluster.client_address(1);
    let value = vec![7; MIB];
    let body = to_json(&Transaction::new([], [Put::new(b"key", &value).into()]));
    let request = format!(
        "POST /v3/kv/txn HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\
         Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n",
        body.len()
    );

    let mut response = String::new();
    let send = || http::send(&address, &request).read_to_string(&mut response);
    send_during_shortage(&cluster, send).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[test]
fn waiting_uploads_hold_up_no_small_request_of_their_connection_and_take_little_memory() {
    const UPLOADS: usize = 1000;
    let _turn = crate::memory_turn();

    let cluster = capped_node(256);
    let request = grpc::encode(&large_put());
    let before_mib = peak_mib(&cluster);

    without_memory(&cluster, || {
        let mut client = connect(&cluster, 1);
        let mut calls = client.open_many_with(PUT, &[LONG_DEADLINE], UPLOADS + 2).unwrap();
        let (uploads, others) = calls.split_at_mut(UPLOADS);
        for upload in uploads {
            upload.send_bytes(request.clone());
        }

        // The client takes turns between its streams, so the uploads have begun before these end.
        for (call, bytes) in others.iter_mut().zip([1, 20_000]) {
            call.send(&PutRequest { value: vec![7; bytes].into(), ..put("small", "") });
            call.finish();
            call.receive::<PutResponse>().unwrap();
        }
        wait_until("all uploads to wait", || waiting_requests(&cluster) == UPLOADS);
    });

    // Their initial windows alone would be 64 MiB.
    let grown_mib = peak_mib(&cluster) - before_mib;
    assert!(grown_mib < 48, "{grown_mib} MiB");
}

#[test]
fn uploads_over_many_connections_wait_in_little_memory() {
    const CONNECTIONS: usize = 500;
    const SENT_BYTES: usize = 66_000;
    let _turn = crate::memory_turn();
    let cluster = small_node();
    let address = cluster.client_address(1);

    let mut command = Vec::new();
    Command::Put(Put::new(b"large", &vec![7; MIB])).encode(&mut command).unwrap();
    let mut frame = Vec::new();
    RpcRequest::new(1, 600_000, Rpc::Write(&command)).write(&mut frame).unwrap();
    let headers = format!("Host: {address}\r\nGrpc-Timeout: 10M\r\nContent-Length: {MIB}");
    let post = format!("POST /v3/kv/put HTTP/1.1\r\n{headers}\r\n\r\n{}", " ".repeat(SENT_BYTES));
    let message = grpc::encode(&large_put());

    without_memory(&cluster, || {
        let greeted = |_| {
            let mut client = connect(&cluster, 1);
            client.call::<RangeResponse>(RANGE, &range("small", "")).unwrap();
            client
        };
        let mut clients: Vec<_> = (0..CONNECTIONS).map(greeted).collect();
        let before_mib = peak_mib(&cluster);

        let mut uploads = Vec::new();
        for client in &mut clients {
            let mut call = client.open(PUT, &[LONG_DEADLINE]).unwrap();
            call.send_bytes(message.clone());
            let mut native = RawClient::greeted(&address);
            native.send(&frame[..SENT_BYTES]);
            uploads.push((call, native, http::send(&address, &post)));
        }
        wait_until("all uploads to wait", || {
            // A client sends only while it waits for a response.
            for (call, ..) in &mut uploads {
                assert!(call.receive_within::<PutResponse>(Duration::ZERO).is_none());
            }
            waiting_requests(&cluster) == 3 * CONNECTIONS
        });

        // With wide buffers, they would take more than 100 MiB.
        let grown_mib = peak_mib(&cluster) - before_mib;
        println!("they take {grown_mib} MiB");
        assert!(grown_mib < 80, "{grown_mib} MiB");
    });
}

#[test]
fn many_uploads_of_one_connection_all_succeed_with_the_smallest_budget() {
    const UPLOADS: usize = 100;
    let cluster = capped_node(256);
    cluster.set(Setting::MaxRequestMemory, 4 << 20);
    let request = grpc::encode(&PutRequest { value: vec![7; 300_000].into(), ..put("key", "") });

    let mut client = connect(&cluster, 1);
    let mut calls = client.open_many_with(PUT, &[LONG_DEADLINE], UPLOADS).unwrap();
    for call in &mut calls {
        call.send_bytes(request.clone());
        call.finish();
    }
    for call in &mut calls {
        call.receive::<PutResponse>().unwrap();
    }
    assert_eq!(version(&cluster, b"key"), UPLOADS as u64);
}

#[test]
fn a_burst_succeeds_behind_a_proxy_in_which_one_waiting_upload_blocks_all() {
    const UPLOADS: usize = 20;
    const FRAME_BYTES: usize = 16 << 10;
    let cluster = capped_node(256);
    cluster.set(Setting::MaxRequestMemory, 4 << 20);
    let request = grpc::encode(&PutRequest { value: vec![7; 300_000].into(), ..put("key", "") });

    let mut proxy = connect(&cluster, 1);
    let mut calls = proxy.open_many_with(PUT, &[("grpc-timeout", "30S")], UPLOADS).unwrap();
    for frame in request.chunks(FRAME_BYTES) {
        for call in &mut calls {
            call.forward(request.slice_ref(frame));
        }
    }
    for call in &mut calls {
        call.receive::<PutResponse>().unwrap();
    }
    assert_eq!(version(&cluster, b"key"), UPLOADS as u64);
}

#[test]
fn a_quiet_connection_returns_its_window_and_can_upload_again() {
    let cluster = capped_node(256);
    let address = cluster.client_address(1);
    let mut client = connect(&cluster, 1);

    for _ in 0..2 {
        client.call::<PutResponse>(PUT, &large_put()).unwrap();
        wait_until("the budget to be unused", || {
            // The client acknowledges settings only while it waits for a response.
            client.call::<PutResponse>(PUT, &put("small", "")).unwrap();
            http::metrics(&address).value("kv_request_memory_bytes") < 1.0
        });
    }
}

#[test]
fn a_request_is_rejected_at_its_deadline_and_its_connection_goes_on() {
    let cluster = capped_node(256);
    let address = cluster.client_address(1);
    let value = vec![7; MIB];

    without_memory(&cluster, || {
        let mut client = connect(&cluster, 1);
        let mut call = client.open(PUT, &[("grpc-timeout", "1S")]).unwrap();
        call.send(&large_put());
        let failure = call.receive::<PutResponse>().unwrap_err();
        assert_eq!(failure.message, "etcdserver: too many requests");
        drop(call);
        client.call::<PutResponse>(PUT, &put("small", "")).unwrap();

        let body = to_json(&Transaction::new([], [Put::new(b"large", &value).into()]));
        let (status, error) =
            http::post_with(&address, "/v3/kv/txn", "Grpc-Timeout: 1S\r\n", &body);
        assert_eq!(status, 429, "{error}");

        let mut command = Vec::new();
        Command::Put(Put::new(b"large", &value)).encode(&mut command).unwrap();
        let mut frame = Vec::new();
        RpcRequest::new(7, 1000, Rpc::Write(&command)).write(&mut frame).unwrap();
        let mut client = RawClient::greeted(&address);
        client.send(&frame);
        let response = RpcResponse::decode(&client.receive().unwrap()).unwrap();
        assert_eq!(response, RpcResponse::Failed { id: 7, error: RpcError::Busy });
        assert!(matches!(client.put(8, b"small", b""), RpcResponse::Done { id: 8, .. }));

        assert_eq!(waiting_requests(&cluster), 0);
    });

    assert_eq!([version(&cluster, b"large"), version(&cluster, b"small")], [0, 2]);
    cluster.wait_for_log(1, "have used up max-request-memory");
}

#[test]
fn a_request_without_a_deadline_is_rejected_after_the_timeout_of_the_server() {
    let cluster = capped_node(256);
    let address = cluster.client_address(1);
    let value = vec![7; MIB];
    let body = to_json(&Transaction::new([], [Put::new(b"large", &value).into()]));

    without_memory(&cluster, || {
        let json = thread::spawn(move || http::post(&address, "/v3/kv/txn", &body));
        let failure = connect(&cluster, 1).call::<PutResponse>(PUT, &large_put()).unwrap_err();
        assert_eq!(failure.message, "etcdserver: too many requests");

        let (status, error) = json.join().unwrap();
        assert!(status == 429 && error.contains("max-request-memory"), "{status} {error}");
    });
    assert_eq!(version(&cluster, b"large"), 0);
}

//! Which gRPC requests are executed: their method, metadata and compression.

use std::io::Read;
use std::time::Duration;

use etcd_messages::{PutRequest, PutResponse};
use flate2::Compression;
use flate2::bufread::GzEncoder;
use kv_proto::Setting;
use kv_testkit::etcd::{PUT, Served, put, range};
use kv_testkit::grpc::encode;
use kv_testkit::http::{metrics, post_with};
use kv_testkit::wait_until;
use prost::Message;

fn compressed(request: &impl Message) -> Vec<u8> {
    let mut bytes = Vec::new();
    let plain = request.encode_to_vec();
    GzEncoder::new(plain.as_slice(), Compression::fast()).read_to_end(&mut bytes).unwrap();
    [&[1], u32::try_from(bytes.len()).unwrap().to_be_bytes().as_slice(), &bytes].concat()
}

#[test]
fn only_a_well_formed_post_is_executed_and_others_cost_only_their_stream() {
    let mut served = Served::in_process(1);
    let token = "t".repeat(70_000);

    // The client has code 14 for a response without a gRPC status.
    for (header, code) in [
        ((":method", "GET"), 14),
        ((":method", "HEAD"), 14),
        (("content-type", "application/grpc-web"), 14),
        (("content-length", "1"), 14),
        (("content-length", "99"), 14),
        (("grpc-timeout", "5x"), 13),
        (("token", &token), 8),
    ] {
        let mut call = served.client.open(PUT, &[header]).unwrap();
        call.send(&put("key", "value"));
        call.finish();
        assert_eq!(call.receive::<PutResponse>().unwrap_err().code, code, "{}", header.0);
    }

    let body = String::from_utf8(encode(&put("key", "value")).into()).unwrap();
    let address = served.cluster.client_address(1);
    let grpc = "Content-Type: application/grpc\r\n";
    assert_eq!(post_with(&address, PUT, grpc, &body).0, 415, "over HTTP/1.1");
    assert_eq!(served.put("key", "value").header.unwrap().revision, 2);
}

#[test]
fn requests_may_be_compressed_with_gzip() {
    let mut served = Served::in_process(1);
    for (key, bytes) in [("a", compressed(&put("a", "1"))), ("b", encode(&put("b", "1")).into())] {
        let mut call = served.client.open(PUT, &[("grpc-encoding", "gzip")]).unwrap();
        call.send_bytes(bytes.into());
        call.finish();
        call.receive::<PutResponse>().unwrap();
        drop(call);
        assert_eq!(served.range(&range(key, "")).kvs[0].value, "1");
    }
}

#[test]
fn a_compressed_request_counts_with_its_full_size() {
    let mut served = Served::in_process(1);
    served.cluster.set(Setting::MaxRequestMemory, 6 << 20);
    let padded = PutRequest { value: vec![0; 2_000_000].into(), ..put("key", "") };
    let bytes = compressed(&padded);
    let address = served.cluster.client_address(1);

    // A health watch keeps its request, and reads the key as the name of a service.
    let mut watches = served
        .client
        .open_many_with("/grpc.health.v1.Health/Watch", &[("grpc-encoding", "gzip")], 4)
        .unwrap();
    let (served_first, waiting) = watches.split_at_mut(3);

    // Two requests fit, and a third may exceed the budget.
    for watch in served_first {
        watch.send_bytes(bytes.clone().into());
        watch.receive::<()>().unwrap();
    }

    waiting[0].send_bytes(bytes.into());
    wait_until("the fourth request to wait", || {
        assert_eq!(waiting[0].receive_within::<()>(Duration::from_millis(1)), None);
        metrics(&address).value("kv_request_memory_waiting_requests") > 0.0
    });

    watches.remove(0);
    watches[2].receive::<()>().unwrap();
}

//! Counts what a thread of the gateway allocates for a request, from the socket to the node and
//! back. The bytes show a further copy of a value, or a future that has grown.
//!
//! The client has a thread of its own, which does not count. It sends one request at a time, so the
//! counts do not depend on timing, and include what a batch would share.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use allocation_counter::{measure, opt_out};
use etcd_messages::{Compare, PutRequest, RangeRequest, RequestOp, RequestOpRequest, TxnRequest};
use kv_node::admission::Action;
use kv_proto::{
    Header, KeyValue, OperationReply, PutReply, RangeReply, Revision, Rpc, RpcError, RpcReply,
    RpcRequest, RpcResponse, TransactionReply,
};
use prost::Message;

use super::*;
use crate::node::stub_other_methods;
use crate::{Report, Responder, WatchCall};

const WARM_UP: u32 = 100;
const MEASURED: u32 = 200;

/// A node whose own allocations do not count.
struct Leader(Connections);

impl Node for Leader {
    type Request = RpcResponse;

    fn admit(&self, _: Caller, request: RpcRequest<'_>) -> Result<RpcResponse, RpcError> {
        let mut reply = RpcReply::Put(PutReply::default());
        opt_out(|| match request.call {
            Rpc::Time => reply = RpcReply::Time(Some(0)),
            Rpc::Range(_) => {
                let kvs = vec![KeyValue {
                    key: b"key".as_slice().into(),
                    value: vec![b'v'; 256].into(),
                    create_revision: Revision::FRESH,
                    mod_revision: Revision::FRESH,
                    version: 1,
                    lease: None,
                }];
                reply = RpcReply::Range(RangeReply { kvs, count: 1, ..RangeReply::default() });
            }
            Rpc::WriteOnce(_, bytes) if bytes.len() > 1000 => {
                let put = OperationReply::Put(PutReply::default());
                reply = RpcReply::Transaction(TransactionReply::new(true, vec![put]));
            }
            _ => {}
        });
        Ok(RpcResponse::new(request.id, Ok((Header::default(), reply))))
    }

    fn submit(&self, responses: Vec<RpcResponse>) {
        opt_out(|| self.0.respond(responses, ()));
    }

    stub_other_methods!();
}

/// Sends the request with this number, and waits for its success.
type Client = Box<dyn Fn(&mut TcpStream, u32) + Send>;

/// Returns the allocations and their bytes for one request.
fn count(version: HttpVersion, request: Client) -> [u64; 2] {
    let (connections, mut arrivals) = crate::connections(1);
    let Inbox { events, responses } = arrivals.by_thread.remove(0);
    let head_timeout = Duration::from_mins(1);
    let settings = Settings {
        names: Vec::new(),
        allowed_origins: Vec::new(),
        clients_use_tls: false,
        peers_use_tls: false,
        member_rules: crate::MemberRules::default(),
        cluster_id: 7,
        node_id: 1,
        response_timeout: head_timeout,
        election_timeout: Duration::from_secs(1),
        head_timeout,
        max_concurrent_streams: None,
        ping_interval: None,
        gate: crate::Gate::opened(),
    };
    let routes = Routes::new(Arc::new(Leader(connections.clone())), settings);
    let runtime = runtime(&routes, responses).unwrap();
    runtime.spawn(async move { serve(events, head_timeout, &routes, &Memory::default()).await });

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let accepted = listener.accept().unwrap().0;
    socket.set_nodelay(true).and(accepted.set_nodelay(true)).unwrap();
    connections.accept(accepted, version, Vec::new());

    let mut client = Some((request, socket.try_clone().unwrap()));
    if version == HttpVersion::Http2 {
        socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
        socket.write_all(&[frame(4, 0, 0, &[]), frame(8, 0, 0, &[1, 0, 0, 0])].concat()).unwrap();
    }

    let [_, counted] = [0..WARM_UP, WARM_UP..WARM_UP + MEASURED].map(|numbers| {
        let (request, mut socket) = client.take().unwrap();
        let done = runtime.spawn_blocking(move || {
            numbers.for_each(|number| request(&mut socket, number));
            (request, socket)
        });
        measure(|| client = Some(runtime.block_on(done).unwrap()))
    });
    [counted.count_total, counted.bytes_total].map(|total| total / u64::from(MEASURED))
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Calls a method as Go's gRPC does: only the timeout is not in the table of fields.
fn grpc(method: &str, message: &impl Message) -> [u64; 2] {
    let literal = |kind: u8, name: &str, value: &str| {
        let text = |text: &str| [&[u8::try_from(text.len()).unwrap()], text.as_bytes()].concat();
        [vec![kind], text(name), text(value)].concat()
    };
    let path = format!("/etcdserverpb.KV/{method}");
    let added = [(":path", &*path), (":authority", "node"), ("content-type", "application/grpc")];
    let added = added.map(|(name, value)| literal(0x40, name, value)).concat();
    let timeout = literal(0, "grpc-timeout", "1H");
    let message = message.encode_to_vec();
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    let message = [&[0], &length[..], &message].concat();

    let request = move |socket: &mut TcpStream, number: u32| {
        let fields: &[u8] = if number == 0 { &added } else { &[0xc0, 0xbf, 0xbe] };
        let id = 2 * number + 1;
        let head = [&[0x83, 0x86], fields, &timeout].concat();
        socket.write_all(&[frame(1, 4, id, &head), frame(0, 1, id, &message)].concat()).unwrap();

        let mut header = [0; 9];
        let mut has_message = false;
        // Up to the fields that end the stream.
        while header[3..5] != [1, 5] {
            socket.read_exact(&mut header).unwrap();
            let length = u16::from_be_bytes([header[1], header[2]]);
            socket.read_exact(&mut vec![0; length.into()]).unwrap();
            has_message |= header[3] == 0;
        }
        assert!(has_message, "the call has failed");
    };
    count(HttpVersion::Http2, Box::new(request))
}

fn json(method: &str, body: &str) -> [u64; 2] {
    let length = body.len();
    let text = format!(
        "POST /v3/kv/{method} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    let request = move |socket: &mut TcpStream, _| {
        socket.write_all(text.as_bytes()).unwrap();

        let mut response = Vec::new();
        let mut part = [0; 1000];
        while !response.ends_with(b"}") {
            let count = socket.read(&mut part).unwrap();
            assert!(count > 0, "the connection was closed");
            response.extend_from_slice(&part[..count]);
        }
        assert!(response.starts_with(b"HTTP/1.1 200"), "{}", response.escape_ascii());
    };
    count(HttpVersion::Http1, Box::new(request))
}

#[test]
fn the_allocations_of_a_request_stay_within_their_limits() {
    let put = |bytes| PutRequest {
        key: "key".into(),
        value: vec![b'v'; bytes].into(),
        ..PutRequest::default()
    };
    let get = RangeRequest { key: "key".into(), ..RangeRequest::default() };
    let only = |request| vec![RequestOp { request: Some(request) }];
    let update = TxnRequest {
        compare: vec![Compare { key: "key".into(), ..Compare::default() }],
        success: only(RequestOpRequest::RequestPut(put(12_000))),
        failure: only(RequestOpRequest::RequestRange(get.clone())),
    };
    let json_put = format!(r#"{{"key":"a2V5","value":"{}"}}"#, "dnZ2".repeat(85));

    let counts = [
        ("put", grpc("Put", &put(256)), [11, 2500]),
        ("get", grpc("Range", &get), [14, 2300]),
        ("update of 12 KB", grpc("Txn", &update), [22, 31_000]),
        ("put in JSON", json("put", &json_put), [23, 12_500]),
        ("get in JSON", json("range", r#"{"key":"a2V5"}"#), [26, 12_500]),
    ];

    println!("allocations and bytes, then their limits: {counts:?}");
    for (name, [count, bytes], [max_count, max_bytes]) in counts {
        assert!(count <= max_count && bytes <= max_bytes, "{name}: {count}, with {bytes} bytes");
    }
}

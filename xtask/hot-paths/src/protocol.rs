//! kv-proto: decodes requests from a client's stream, and encodes responses.

use std::hint::black_box;
use std::sync::Arc;

use kv_proto::{
    Bytes, Command, Header, KeyValue, Limits, PutReply, Range, RangeReply, Revision, Rpc, RpcReply,
    RpcRequest, RpcResponse,
};

use crate::samples;
use crate::stream::Stream;

/// Reads a put from the stream and validates it. The result borrows from the stream.
pub(crate) fn decode_put() -> Box<dyn FnMut()> {
    let put = samples::put(1);
    let limits = Limits::default();

    decode_step(Rpc::Write(&put), move |call| {
        let Rpc::Write(bytes) = call else { panic!("a put came back as {call:?}") };
        let command = Command::decode(bytes).expect("it was encoded");
        command.validate(&limits).expect("it keeps to the limits");
        black_box(Arc::<[u8]>::from(bytes));
    })
}

/// Reads a get from the stream and validates it.
pub(crate) fn decode_get() -> Box<dyn FnMut()> {
    let limits = Limits::default();
    decode_step(Rpc::Range(Range::key(samples::key(1))), move |call| {
        let Rpc::Range(range) = call else { panic!("a get came back as {call:?}") };
        range.validate(&limits).expect("it keeps to the limits");
        black_box(range);
    })
}

pub(crate) fn encode_put_response() -> Box<dyn FnMut()> {
    encode_step(|| RpcReply::Put(PutReply::default()))
}

/// Encodes the response to a get. Its key and value are shared with the store.
pub(crate) fn encode_get_response() -> Box<dyn FnMut()> {
    let pair = KeyValue {
        key: Bytes::from(samples::key(1)),
        value: Bytes::from(samples::value(1)),
        create_revision: Revision::new(2),
        mod_revision: Revision::new(3),
        version: 2,
        lease: None,
    };

    encode_step(move || {
        RpcReply::Range(RangeReply { kvs: vec![pair.clone()], count: 1, ..RangeReply::default() })
    })
}

/// Returns a step that reads `call` from a stream, decodes it and passes it to `check`.
fn decode_step(call: Rpc<'_>, check: impl Fn(Rpc<'_>) + 'static) -> Box<dyn FnMut()> {
    let mut frame = Vec::new();
    let request = RpcRequest::new(7, 5000, call);
    request.write(&mut frame).expect("it fits a frame");
    let mut stream = Stream::of(frame);

    Box::new(move || {
        // The server decodes a request with the same call.
        let request = RpcRequest::decode(stream.next_body()).expect("it was encoded");
        check(request.call);
    })
}

/// Returns a step that encodes a response with this reply into a reused buffer.
fn encode_step(reply: impl Fn() -> RpcReply + 'static) -> Box<dyn FnMut()> {
    let mut unsent = Vec::new();
    let header = Header { cluster_id: 1, node_id: 1, revision: Revision::new(3), term: 1 };

    Box::new(move || {
        unsent.clear();
        let response = RpcResponse::Done { id: 7, header, reply: reply() };
        response.write(&mut unsent).expect("it fits a frame");
        black_box(&unsent);
    })
}

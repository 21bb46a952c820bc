//! Sends the same transaction in each protocol, without a client's own checks and retries.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use etcd_messages::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, RequestOpRequest, TxnRequest,
};
use kv_proto::{Operation, Rpc, Transaction};
use kv_testkit::native::RawClient;
use kv_testkit::{grpc, http};
use prost::Message;
use prost::bytes::Bytes;

pub(super) const TXN: &str = "/etcdserverpb.KV/Txn";

/// As in the native protocol, so that a wait for memory outlasts a slow machine.
const DEADLINE: &str = "30S";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Native,
    Grpc,
    Json,
}

impl Protocol {
    pub(super) const ALL: [Self; 3] = [Self::Native, Self::Grpc, Self::Json];
    pub(super) const OF_ETCD: [Self; 2] = [Self::Grpc, Self::Json];

    /// Returns all that the node says about a failure.
    pub(super) fn send(self, address: &str, transaction: &Transaction<'_>) -> Result<(), String> {
        match self {
            Self::Native => {
                let mut bytes = Vec::new();
                transaction.encode(&mut bytes).unwrap();
                let result = RawClient::call(address, Rpc::Write(&bytes));
                result.map(drop).map_err(|error| error.to_string())
            }
            Self::Grpc => call_grpc(address, TXN, None, &to_protobuf(transaction)),
            Self::Json => call_json(address, "/v3/kv/txn", None, &to_json(transaction)),
        }
    }
}

pub(super) fn call_grpc(
    address: &str,
    method: &str,
    token: Option<&str>,
    message: &[u8],
) -> Result<(), String> {
    let mut client = grpc::Client::connect(address).unwrap();
    let mut headers = vec![("grpc-timeout", DEADLINE)];
    headers.extend(token.map(|token| ("token", token)));
    let mut stream = client.open(method, &headers).unwrap();
    stream.send_bytes(with_prefix(message));
    stream.finish();

    let result = stream.receive::<()>();
    result.map(drop).map_err(|failure| format!("{failure}: {}", stream.hint()))
}

pub(super) fn call_json(
    address: &str,
    path: &str,
    token: Option<&str>,
    body: &str,
) -> Result<(), String> {
    let authorization = token.map(|token| format!("Authorization: {token}\r\n"));
    let headers = format!("Content-Type: application/json\r\nGrpc-Timeout: {DEADLINE}\r\n");
    let headers = headers + &authorization.unwrap_or_default();
    match http::post_with(address, path, &headers, body) {
        (200, _) => Ok(()),
        (status, error) => Err(format!("{status} {error}")),
    }
}

pub(super) fn with_prefix(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    [&[0], &length[..], message].concat().into()
}

pub(super) fn to_protobuf(transaction: &Transaction<'_>) -> Vec<u8> {
    to_etcd(transaction).encode_to_vec()
}

/// Every comparison becomes one for a missing key.
fn to_etcd(transaction: &Transaction<'_>) -> TxnRequest {
    let bytes = Bytes::copy_from_slice;
    let operation = |operation: &Operation<'_>| {
        let request = match operation {
            Operation::Put(put) => RequestOpRequest::RequestPut(PutRequest {
                key: bytes(put.key),
                value: bytes(put.value.unwrap()),
                ..PutRequest::default()
            }),
            Operation::Delete(delete) => RequestOpRequest::RequestDeleteRange(DeleteRangeRequest {
                key: bytes(delete.key),
                range_end: bytes(delete.range_end),
                prev_kv: false,
            }),
            Operation::Range(query) => RequestOpRequest::RequestRange(RangeRequest {
                key: bytes(&query.range.key),
                range_end: bytes(&query.range.range_end),
                ..RangeRequest::default()
            }),
            Operation::Transaction(nested) => RequestOpRequest::RequestTxn(to_etcd(nested)),
            other => panic!("{other:?}"),
        };
        RequestOp { request: Some(request) }
    };

    let keys = transaction.compare.iter().map(|compare| bytes(compare.key));
    TxnRequest {
        compare: keys.map(|key| Compare { key, ..Compare::default() }).collect(),
        success: transaction.then.iter().map(operation).collect(),
        failure: transaction.otherwise.iter().map(operation).collect(),
    }
}

pub(super) fn to_json(transaction: &Transaction<'_>) -> String {
    let base64 = |bytes: &[u8]| BASE64_STANDARD.encode(bytes);
    let request = |kind: &str, key: &[u8], field: &str, bytes: &[u8]| {
        format!(r#"{{"request_{kind}":{{"key":"{}","{field}":"{}"}}}}"#, base64(key), base64(bytes))
    };
    let operation = |operation: &Operation<'_>| match operation {
        Operation::Put(it) => request("put", it.key, "value", it.value.unwrap()),
        Operation::Delete(it) => request("delete_range", it.key, "range_end", it.range_end),
        Operation::Range(it) => request("range", &it.range.key, "range_end", &it.range.range_end),
        Operation::Transaction(nested) => format!(r#"{{"request_txn":{}}}"#, to_json(nested)),
        other => panic!("{other:?}"),
    };

    let compare = transaction.compare.iter().map(|it| format!(r#"{{"key":"{}"}}"#, base64(it.key)));
    let compare = compare.collect::<Vec<_>>().join(",");
    let [success, failure] = [&transaction.then, &transaction.otherwise]
        .map(|branch| branch.iter().map(operation).collect::<Vec<_>>().join(","));
    format!(r#"{{"compare":[{compare}],"success":[{success}],"failure":[{failure}]}}"#)
}

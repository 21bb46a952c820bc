//! The properties of the request decoders, for the fuzzer and for the tests below.

use etcd_messages::{RequestOpRequest, TxnRequest};
use hyper::body::Bytes;
use prost::Message;
use serde_json::Value;

use super::grpc::Buffered;
use super::{elements, from_json, nested};
use crate::etcd::basics::paths::TXN;
use crate::etcd::basics::schema::{Method, SCHEMA};
use crate::message_limit::MessageLimit;
use crate::upload::count_values;

/// Reads `input` as protobuf, as gRPC frames and as JSON. Its first byte selects the method.
///
/// # Errors
///
/// If a decoder produces more elements than were counted, or counting rejects a valid request.
pub fn check(input: &[u8]) -> Result<(), String> {
    let Some((selector, body)) = input.split_first() else { return Ok(()) };
    let method = SCHEMA.methods.get(usize::from(*selector)).or_else(|| SCHEMA.method(TXN));
    let method = method.ok_or("the API has no transactions")?;

    check_protobuf(method, Bytes::copy_from_slice(body))?;

    let mut buffered = Buffered::default();
    for piece in body.chunks(usize::from(*selector) + 1) {
        buffered.push(Bytes::copy_from_slice(piece));
        while let Ok(Some((_, message))) = buffered.take(body.len()) {
            check_protobuf(method, message)?;
        }
        buffered.free_taken();
    }

    for message in from_json::parse(method, body, MessageLimit::HIGHEST).into_iter().flatten() {
        elements::count(method, &message).map_err(|why| format!("converted JSON: {why:?}"))?;
        check_protobuf(method, message)?;
    }

    match serde_json::from_slice(body) {
        Ok(json) if inner_values(&json) > count_values(body) => Err("uncounted JSON values".into()),
        _ => Ok(()),
    }
}

fn check_protobuf(method: &Method, message: Bytes) -> Result<(), String> {
    let counted = elements::count(method, &message);
    if method.path != TXN {
        return Ok(());
    }

    match counted {
        Ok(count) if nested::decode(message.clone()).is_ok_and(|it| steps(&it) > count) => {
            Err("uncounted steps".into())
        }
        Err(why) if TxnRequest::decode(message).is_ok() => Err(format!("a valid request: {why:?}")),
        _ => Ok(()),
    }
}

fn steps(TxnRequest { compare, success, failure }: &TxnRequest) -> usize {
    let of_operations = success.iter().chain(failure).map(|operation| match &operation.request {
        Some(RequestOpRequest::RequestTxn(inner)) => 1 + steps(inner),
        _ => 1,
    });
    compare.len() + of_operations.sum::<usize>()
}

fn inner_values(json: &Value) -> usize {
    match json {
        Value::Array(values) => values.iter().map(|it| 1 + inner_values(it)).sum(),
        Value::Object(fields) => fields.values().map(|it| 1 + inner_values(it)).sum(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_corpus_and_its_variations_are_counted_correctly() {
        for file in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/corpus")).unwrap() {
            let input = fs::read(file.unwrap().path()).unwrap();
            assert_eq!(check(&input), Ok(()));

            for position in 0..input.len() {
                for byte in *b"\0\x02\x12\x13\xff\"\\,[" {
                    let mut changed = input.clone();
                    changed[position] = byte;
                    assert_eq!(check(&changed), Ok(()), "{}", changed.escape_ascii());
                }
            }
        }
    }
}

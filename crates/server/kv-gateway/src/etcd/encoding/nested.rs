//! Decodes transactions that nest deeper than `prost` allows.
//!
//! Its recursion limit ends at 50 transactions, and is the only protection of the stack in all
//! other messages. So it stays, and a deep transaction is decoded one level at a time.

use etcd_messages::{Compare, RequestOp, RequestOpRequest, TxnRequest};
use kv_proto::transaction::MAX_DEPTH;
use prost::Message;
use prost::bytes::Bytes;

use super::elements::too_deep;
use super::grpc;
use crate::etcd::basics::status::Result;

/// A [`TxnRequest`] whose operations are still encoded.
#[derive(Message)]
struct Level {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    success: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    failure: Vec<Bytes>,
}

/// The transaction in a [`RequestOp`], still encoded.
#[derive(Message)]
struct Inner {
    #[prost(bytes = "bytes", optional, tag = "4")]
    request_txn: Option<Bytes>,
}

/// Decodes a transaction of up to [`MAX_DEPTH`] levels.
pub(crate) fn decode(request: Bytes) -> Result<TxnRequest> {
    TxnRequest::decode(request.clone()).or_else(|_| decode_level(request, 1))
}

fn decode_level(request: Bytes, depth: usize) -> Result<TxnRequest> {
    if depth > MAX_DEPTH {
        // etcd fails with this error too: there, the outer levels have used up all operations.
        return Err(too_deep());
    }

    let Level { compare, success, failure } = grpc::decode(request)?;
    let success = decode_branch(success, depth)?;
    let failure = decode_branch(failure, depth)?;
    Ok(TxnRequest { compare, success, failure })
}

fn decode_branch(operations: Vec<Bytes>, depth: usize) -> Result<Vec<RequestOp>> {
    operations.into_iter().map(|operation| decode_operation(operation, depth)).collect()
}

fn decode_operation(operation: Bytes, depth: usize) -> Result<RequestOp> {
    let Inner { request_txn } = grpc::decode(operation.clone())?;
    let Some(inner) = request_txn else { return grpc::decode(operation) };

    let inner = RequestOpRequest::RequestTxn(decode_level(inner, depth + 1)?);
    Ok(RequestOp { request: Some(inner) })
}

#[cfg(test)]
mod tests {
    use etcd_messages::PutRequest;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;
    use crate::seeded;

    /// Wraps an empty transaction in one more for each element, which chooses the branch.
    fn nest(branches: &[bool]) -> TxnRequest {
        let operation = |request| vec![RequestOp { request: Some(request) }];
        branches.iter().fold(TxnRequest::default(), |inner, is_success| {
            let put = PutRequest { key: "key".into(), ..PutRequest::default() };
            let put = operation(RequestOpRequest::RequestPut(put));
            let inner = operation(RequestOpRequest::RequestTxn(inner));
            let (success, failure) = if *is_success { (inner, put) } else { (put, inner) };
            TxnRequest { compare: vec![Compare::default()], success, failure }
        })
    }

    #[test]
    fn the_deepest_transaction_is_decoded_and_no_deeper_one() {
        let deepest = nest(&[true; MAX_DEPTH - 1]);
        assert!(decode(deepest.encode_to_vec().into()) == Ok(deepest));

        let deeper = nest(&[false; MAX_DEPTH]).encode_to_vec();
        assert_eq!(decode(deeper.into()).err(), Some(too_deep()));

        // Each byte opens a group in an unknown field.
        assert!(decode(vec![9 << 3 | 3; 1 << 20].into()).is_err());
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn any_transaction_comes_back_and_a_damaged_one_causes_no_panic(
            branches in vec(any::<bool>(), 1..70),
            changes in vec(any::<(Index, u8)>(), 1..4),
        ) {
            let request = nest(&branches);
            let mut bytes = request.encode_to_vec();
            prop_assert!(decode(bytes.clone().into()) == Ok(request));

            for (at, byte) in changes {
                *at.get_mut(&mut bytes) = byte;
            }
            let _ = decode(bytes.into());
        }
    }
}

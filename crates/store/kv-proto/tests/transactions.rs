//! The encoding of transactions and of their answers.

use kv_proto::{
    Compare, Delete, DeleteReply, Filters, Header, KeyValue, LeaseChange, LeaseId, Limits,
    Operation, OperationReply, Operator, Put, PutReply, Query, Range, RangeReply, Revision,
    RpcError, RpcReply, RpcResponse, Target, Transaction, TransactionReply,
};
use wire::frame::HEADER_BYTES;

/// A transaction with every kind of comparison and operation.
pub(crate) fn example() -> Transaction<'static> {
    let mut filters = Filters::default();
    filters.max_create_revision = Some(Revision::new(5));
    let nested = Transaction::new(
        [
            Compare::new(b"k", Operator::Greater, Target::Version(1)),
            Compare::new(b"k", Operator::NotEqual, Target::Lease(LeaseId::new(7))),
            Compare::new(b"a", Operator::Less, Target::Value(b"value")).up_to(b"c"),
            Compare::unchanged_since(b"k", Revision::new(9)),
        ],
        [Query::from(Range::prefix(b"p")).filtered(filters).into()],
    );
    let keep = Put { key: b"k", value: None, lease: LeaseChange::Keep, prev: true };
    Transaction::new([Compare::missing(b"lock")], [Put::new(b"lock", b"").into(), nested.into()])
        .or_else([Delete { key: b"x", range_end: b"z", prev: true }.into(), keep.into()])
}

pub(crate) fn encode(transaction: &Transaction<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    transaction.encode(&mut bytes).expect("it is short");
    bytes
}

fn pair() -> KeyValue {
    KeyValue {
        key: b"k".as_slice().into(),
        value: b"va".as_slice().into(),
        create_revision: Revision::new(5),
        mod_revision: Revision::new(7),
        version: 2,
        lease: None,
    }
}

pub(crate) fn answer(reply: TransactionReply) -> Vec<u8> {
    let header = Header { cluster_id: 0xc1, node_id: 2, revision: Revision::new(9), term: 3 };
    let mut frame = Vec::new();
    let response = RpcResponse::Done { id: 258, header, reply: RpcReply::Transaction(reply) };
    response.write(&mut frame).expect("it is short");
    let body = frame.split_off(HEADER_BYTES);

    assert_eq!(RpcResponse::decode(&body), Ok(response));
    body
}

/// An answer with every kind of reply.
pub(crate) fn reply() -> TransactionReply {
    let next_key = Some(b"next".as_slice().into());
    let range = RangeReply { kvs: vec![pair(), pair()], count: 3, more: true, next_key };
    let nested = TransactionReply::new(false, vec![OperationReply::Range(range)]);
    let replies = vec![
        OperationReply::Delete(DeleteReply { deleted: 1, prev: vec![pair()] }),
        OperationReply::Transaction(nested),
        OperationReply::Put(PutReply { prev: Some(pair()) }),
    ];
    TransactionReply::new(true, replies)
}

#[test]
fn every_byte_is_as_documented() {
    let create = Transaction::new([Compare::missing(b"k")], [Put::new(b"k", b"va").into()]);
    let expected = [
        b"\x03".as_slice(),
        b"\x03\0\0\0\0\0\0\0",
        b"\0\0\0\0\x01\0\0\0\x01\0\0\0\0\0\0\0",
        b"\x01\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0",
        b"\x02\0\0\0\x01\0\0\0\x01\x02\0\0\0\0\0\0\0\0",
        b"kkva",
    ];
    assert_eq!(encode(&create), expected.concat());

    let reply = TransactionReply::new(true, vec![OperationReply::Put(PutReply::default())]);
    let expected = [
        b"\x03\0\0\0\x02\x01\0\0\0\0\0\0".as_slice(),
        b"\xc1\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0",
        b"\x02\0\0\0\0\0\0\0",
        b"\x09\0\0\0\x01\x01\0\0\0",
        b"\0\0\0\0\0",
    ];
    assert_eq!(answer(reply), expected.concat());
}

/// Decoding them one inside the other would need a stack as deep.
#[test]
fn transactions_are_not_nested_without_end() {
    const DEPTH: usize = 20_000;
    let mut bytes = vec![3];
    bytes.extend_from_slice(&(DEPTH as u64).to_le_bytes());
    bytes.extend_from_slice(&b"\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0".repeat(DEPTH));

    let error = Transaction::decode(&bytes).expect_err("it is too deep");
    assert!(error.to_string().contains("limit of 129"), "{error}");
}

#[test]
fn more_than_eight_levels_need_feature_level_5() {
    let nest = |depth| {
        let put = Transaction::new([], [Put::new(b"k", b"v").into()]);
        (1..depth).fold(put, |inner, _| Transaction::default().or_else([inner.into()]))
    };

    assert_eq!([nest(8).feature_level(), nest(9).feature_level()], [2, 5]);
}

#[test]
fn a_count_without_its_steps_is_malformed() {
    let mut bytes = encode(&Transaction::new([], [Operation::from(Put::new(b"k", b"v"))]));
    bytes[17] = 0xff;
    assert!(matches!(Transaction::decode(&bytes), Err(RpcError::Malformed { .. })));
}

#[test]
fn every_kind_comes_back_as_it_was() {
    assert_eq!(Transaction::decode(&encode(&example())), Ok(example()));
    assert_eq!(example().validate(&Limits::default()), Ok(()));
    answer(reply());
}

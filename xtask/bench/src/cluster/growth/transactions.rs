//! The cases of one large transaction.

use etcd_messages::RequestOpRequest::{
    self as Operation, RequestDeleteRange, RequestPut, RequestRange, RequestTxn,
};
use etcd_messages::{
    Compare, CompareResult, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest,
};
use kv_testkit::etcd::range;

use super::trial::{Case, Measured, TXN, Trial, key, put, transaction};

pub(super) const CASES: &[Case] = &[
    ("txn: N puts", 16_000, |trial, size| run(trial, size, |it| RequestPut(put(it)))),
    ("txn: N puts with `prev_kv`", 16_000, |trial, size| run(trial, size, replace)),
    ("txn: N range deletes with `prev_kv`", 16_000, |trial, size| run(trial, size, delete_range)),
    ("txn: N gets", 16_000, |trial, size| run(trial, size, get)),
    ("txn: N deletes and reads of the first key", 16_000, |trial, size| run(trial, size, pop)),
    ("txn: N comparisons", 16_000, compare),
    ("txn: N nested transactions", 16_000, |trial, size| run(trial, size, nested)),
    ("txn: N levels of 100 puts", 120, nest_deeply),
];

/// Measures a transaction with an operation for each of `size` existing keys.
fn run(trial: &mut Trial<'_>, size: usize, operation: fn(usize) -> Operation) -> Measured {
    trial.fill(size, |_| 0)?;
    trial.time_call(TXN, &transaction((0..size).map(operation)))
}

fn replace(number: usize) -> Operation {
    RequestPut(PutRequest { prev_kv: true, ..put(number) })
}

fn delete_range(number: usize) -> Operation {
    let range_end = key(number + 2);
    RequestDeleteRange(DeleteRangeRequest { key: key(number), range_end, prev_kv: true })
}

fn get(number: usize) -> Operation {
    RequestRange(RangeRequest { key: key(number), ..RangeRequest::default() })
}

/// Empties a queue, so that each read covers all earlier deletions.
fn pop(number: usize) -> Operation {
    if number.is_multiple_of(2) {
        RequestDeleteRange(DeleteRangeRequest { key: key(number), ..DeleteRangeRequest::default() })
    } else {
        RequestRange(RangeRequest { limit: 1, ..range("ann/", "ann0") })
    }
}

fn nested(number: usize) -> Operation {
    RequestTxn(transaction([RequestPut(put(number))]))
}

fn compare(trial: &mut Trial<'_>, size: usize) -> Measured {
    trial.fill(size, |_| 0)?;

    let result = CompareResult::Greater as i32;
    let exists = |number| Compare { key: key(number), result, ..Compare::default() };
    let compare = (0..size).map(exists).collect();
    trial.time_call(TXN, &TxnRequest { compare, ..transaction([RequestPut(put(0))]) })
}

fn nest_deeply(trial: &mut Trial<'_>, depth: usize) -> Measured {
    let request = (0..depth).fold(TxnRequest::default(), |inner, level| {
        let puts = (0..100).map(|number| RequestPut(put(number * depth + level)));
        transaction(puts.chain([RequestTxn(inner)]))
    });
    trial.time_call(TXN, &request)
}

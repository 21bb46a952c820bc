//! Transactions.

use etcd_messages::{
    Compare, CompareResult, CompareTarget, CompareTargetUnion, DeleteRangeRequest,
    DeleteRangeResponse, PutRequest, RangeRequest, RangeResponse, RequestOp, RequestOpRequest,
    ResponseOpResponse, TxnRequest, TxnResponse,
};
use kv_testkit::etcd::{LONG_BYTES, Served, connect, failure, keys, numbered_key, put, range};
use kv_testkit::http::{metrics, post};

fn operation(request: RequestOpRequest) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn put_operation(key: &'static str, value: &'static str) -> RequestOp {
    operation(RequestOpRequest::RequestPut(put(key, value)))
}

fn range_operation(key: &'static str) -> RequestOp {
    operation(RequestOpRequest::RequestRange(range(key, "")))
}

fn delete_operation(key: &'static str, range_end: &'static str) -> RequestOp {
    let key = key.into();
    let range_end = range_end.into();
    let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
    operation(RequestOpRequest::RequestDeleteRange(delete))
}

fn compare(key: &'static str, result: CompareResult, union: CompareTargetUnion) -> Compare {
    let target = match union {
        CompareTargetUnion::Version(_) => CompareTarget::Version,
        CompareTargetUnion::CreateRevision(_) => CompareTarget::Create,
        CompareTargetUnion::ModRevision(_) => CompareTarget::Mod,
        CompareTargetUnion::Value(_) => CompareTarget::Value,
        CompareTargetUnion::Lease(_) => CompareTarget::Lease,
    };
    Compare {
        result: result as i32,
        target: target as i32,
        key: key.into(),
        target_union: Some(union),
        ..Compare::default()
    }
}

fn holds(served: &mut Served, compare: Compare) -> bool {
    let request = TxnRequest { compare: vec![compare], ..TxnRequest::default() };
    served.txn(&request).unwrap().succeeded
}

#[test]
fn operations_see_those_before_them_and_share_a_revision() {
    let mut served = Served::in_process(1);
    served.put("old", "1");
    let missing = compare("new", CompareResult::Equal, CompareTargetUnion::CreateRevision(0));
    let nested = TxnRequest { success: vec![put_operation("c", "3")], ..TxnRequest::default() };
    let request = TxnRequest {
        compare: vec![missing],
        success: vec![
            range_operation("new"),
            put_operation("new", "2"),
            range_operation("new"),
            delete_operation("old", ""),
            operation(RequestOpRequest::RequestTxn(nested)),
        ],
        failure: vec![range_operation("new")],
    };
    let done = served.txn(&request).unwrap();
    assert!(done.succeeded);
    let header = done.header.unwrap();
    assert_eq!((header.revision, header.member_id & 0xffff_ffff), (3, 1));
    let answers: Vec<_> = done.responses.into_iter().map(|it| it.response.unwrap()).collect();
    let [
        ResponseOpResponse::ResponseRange(before),
        ResponseOpResponse::ResponsePut(put),
        ResponseOpResponse::ResponseRange(after),
        ResponseOpResponse::ResponseDeleteRange(deleted),
        ResponseOpResponse::ResponseTxn(nested),
    ] = &*answers
    else {
        panic!("{answers:?}")
    };
    // Headers inside a transaction have nothing but a revision.
    let revision = |header: &Option<_>| {
        let header: &etcd_messages::ResponseHeader = header.as_ref().unwrap();
        assert_eq!((header.member_id, header.cluster_id, header.raft_term), (0, 0, 0));
        header.revision
    };
    assert_eq!((revision(&before.header), before.count), (2, 0));
    assert_eq!((revision(&put.header), revision(&after.header)), (3, 3));
    assert_eq!((after.kvs[0].mod_revision, after.kvs[0].value.as_ref()), (3, b"2".as_slice()));
    assert_eq!((revision(&deleted.header), deleted.deleted), (3, 1));
    assert!(nested.succeeded && nested.responses.len() == 1);

    let second = served.txn(&request).unwrap();
    assert!(!second.succeeded, "a failed comparison is no error");
    assert_eq!((second.header.unwrap().revision, second.responses.len()), (3, 1));
    let nothing = TxnRequest { failure: Vec::new(), ..request };
    assert_eq!(served.txn(&nothing).unwrap().responses, []);
}

#[test]
fn comparisons_with_missing_keys_and_odd_targets() {
    use CompareResult::{Equal, Greater, Less, NotEqual};
    use CompareTargetUnion::{Lease, ModRevision, Value, Version};

    let mut served = Served::in_process(1);
    served.put("key", "value");

    for (expected, compared) in [
        (true, compare("none", Equal, Version(0))),
        (true, compare("none", Equal, Lease(0))),
        (false, compare("none", Greater, ModRevision(0))),
        // A missing key has no value that could differ.
        (false, compare("none", NotEqual, Value("x".into()))),
        (false, compare("none", Equal, Value("".into()))),
        (true, compare("key", Equal, Value("value".into()))),
        (true, compare("key", Less, Value("walue".into()))),
        (true, compare("key", Greater, Version(-1))),
        (true, compare("key", NotEqual, Version(-1))),
        (false, compare("key", Equal, Version(-1))),
        (false, compare("key", Less, Version(-1))),
        // Without a target, the version is compared with 0.
        (false, Compare { target_union: None, ..compare("key", Equal, Version(1)) }),
    ] {
        let shown = format!("{compared:?}");
        assert_eq!(holds(&mut served, compared), expected, "{shown}");
    }

    served.put("kez", "value");
    let every = |value: &'static str| Compare {
        range_end: "kf".into(),
        ..compare("ke", Equal, Value(value.into()))
    };
    assert!(holds(&mut served, every("value")));
    served.put("key", "other");
    assert!(!holds(&mut served, every("value")));
}

#[test]
fn refused_transactions_change_nothing() {
    let mut served = Served::in_process(1);
    let twice = failure(3, "etcdserver: duplicate key given in txn request");

    for (expected, success) in [
        (&twice, vec![put_operation("a", "1"), put_operation("a", "2")]),
        (&twice, vec![put_operation("a", "1"), delete_operation("a", "b")]),
        (
            &failure(3, "etcdserver: too many operations in txn request"),
            vec![range_operation("a"); 129],
        ),
        (&failure(3, "etcdserver: key not found"), vec![RequestOp::default()]),
        (&failure(3, "etcdserver: key is not provided"), vec![put_operation("", "1")]),
        (
            &failure(5, "etcdserver: requested lease not found"),
            vec![
                put_operation("a", "1"),
                operation(RequestOpRequest::RequestPut(PutRequest { lease: 5, ..put("b", "1") })),
            ],
        ),
    ] {
        let request = TxnRequest { success, ..TxnRequest::default() };
        assert_eq!(served.txn(&request).as_ref(), Err(expected));
    }

    // Two deletes of one key are fine, and so is the same key in both branches.
    let request = TxnRequest {
        success: vec![delete_operation("a", ""), delete_operation("a", "b")],
        failure: vec![put_operation("a", "1")],
        ..TxnRequest::default()
    };
    assert_eq!(served.txn(&request).unwrap().header.unwrap().revision, 1);
}

/// Returns the answers to the reads of a transaction.
fn reads(response: TxnResponse) -> Vec<RangeResponse> {
    let reads = response.responses.into_iter().filter_map(|it| match it.response {
        Some(ResponseOpResponse::ResponseRange(read)) => Some(read),
        _ => None,
    });
    reads.collect()
}

#[test]
fn a_write_may_read_an_earlier_revision() {
    let mut served = Served::in_process(1);
    served.put("a", "1");
    served.put("a", "2");
    let old = RequestOpRequest::RequestRange(RangeRequest { revision: 2, ..range("a", "") });
    let success = vec![put_operation("a", "3"), operation(old)];
    let done = served.txn(&TxnRequest { success, ..TxnRequest::default() }).unwrap();
    assert_eq!(reads(done)[0].kvs[0].value, "1");
}

#[test]
fn answers_to_writes_have_no_limit() {
    let mut served = Served::in_process(1);
    served.put_long_values();
    served.put("d", "");
    let all = || operation(RequestOpRequest::RequestRange(range("a", "z")));
    let success = vec![
        all(),
        delete_operation("d", ""),
        put_operation("e", ""),
        all(),
        put_operation("f", ""),
    ];
    let reads = reads(served.txn(&TxnRequest { success, ..TxnRequest::default() }).unwrap());
    assert_eq!(keys(&reads[0]), ["a", "b", "c", "d"]);
    assert_eq!(keys(&reads[1]), ["a", "b", "c", "e"]);
    let delete = DeleteRangeRequest { key: "a".into(), range_end: "f".into(), prev_kv: true };
    let done: DeleteRangeResponse =
        served.client.call("/etcdserverpb.KV/DeleteRange", &delete).unwrap();
    let sizes: Vec<_> = done.prev_kvs.iter().map(|pair| pair.value.len()).collect();
    assert_eq!(sizes, [LONG_BYTES, LONG_BYTES, LONG_BYTES, 0]);
    assert_eq!((done.deleted, done.header.unwrap().revision), (4, 7));
}

/// Returns operations of every kind on the first 200 numbered keys. The deletes overlap.
fn mixed_operations() -> Vec<RequestOp> {
    let key = |number| numbered_key(number).into();
    let get = |number| RangeRequest { key: key(number), ..RangeRequest::default() };
    let delete = |start, end| {
        let request = DeleteRangeRequest { key: key(start), range_end: key(end), prev_kv: true };
        RequestOpRequest::RequestDeleteRange(request)
    };

    let groups = (0..200).step_by(10).map(|first| {
        let replace = PutRequest { key: key(first), prev_kv: true, ..put("", "new") };
        let unwritten = RangeRequest { range_end: key(first + 10), limit: 1, ..get(first + 7) };
        let operations = [
            RequestOpRequest::RequestRange(get(first)),
            RequestOpRequest::RequestPut(replace),
            RequestOpRequest::RequestRange(get(first)),
            delete(first + 2, first + 3),
            delete(first + 1, first + 6),
            delete(first + 3, first + 4),
            delete(first + 4, first + 7),
            delete(first + 8, first + 8),
            RequestOpRequest::RequestRange(get(first + 5)),
            RequestOpRequest::RequestRange(unwritten),
        ];
        let nested =
            TxnRequest { success: operations.map(operation).into(), ..TxnRequest::default() };
        operation(RequestOpRequest::RequestTxn(nested))
    });
    groups.collect()
}

#[test]
fn an_oversized_response_is_read_in_batches_and_equals_that_of_the_node() {
    let [(direct, _), (assembled, single_reads)] = ["b", "d"].map(|end_of_long_values| {
        let mut served = Served::in_process(1);
        served.put_long_values();
        served.put_leased_keys(1, 200);

        let mut success = mixed_operations();
        let partly_written = RangeRequest { limit: 5, ..range("key/", "key0") };
        let partly_written = operation(RequestOpRequest::RequestRange(partly_written));
        success.extend([partly_written.clone(), put_operation("key/", "last"), partly_written]);
        success.push(operation(RequestOpRequest::RequestRange(range("a", end_of_long_values))));
        let mut response = served.txn(&TxnRequest { success, ..TxnRequest::default() }).unwrap();
        response.responses.pop();

        let page = metrics(&served.cluster.client_address(1));
        (response.responses, page.value("etcd_mvcc_range_total"))
    });

    assert_eq!(assembled, direct);
    // The batch with the long values is too large, so its reads are single.
    assert!(single_reads < 100.0, "{single_reads} reads for 204 operations");
}

#[test]
fn an_oversized_response_needs_one_read_for_each_range_after_the_last_write() {
    let mut served = Served::in_process(1);
    served.put_long_values();

    let read = |request| operation(RequestOpRequest::RequestRange(request));
    let mut success = vec![put_operation("key/1", "new"), read(range("a", "d"))];
    success.extend(vec![read(RangeRequest { limit: 1, ..range("key/", "key0") }); 100]);
    served.txn(&TxnRequest { success, ..TxnRequest::default() }).unwrap();

    // Merging the revisions before and after the write would take four reads for each range.
    let reads = metrics(&served.cluster.client_address(1)).value("etcd_mvcc_range_total");
    assert!(reads < 150.0, "{reads} reads");
}

/// A follower decodes, converts and forwards it, and every node applies it.
#[test]
fn transactions_nest_as_deep_as_in_etcd() {
    let mut served = Served::in_process(2);
    served.put_long_values();
    let follower = 3 - served.cluster.leader();
    let mut client = connect(&served.cluster, follower);
    let mut send = |depth, success| {
        let nest = |inner, _| {
            let success = vec![operation(RequestOpRequest::RequestTxn(inner))];
            TxnRequest { success, ..TxnRequest::default() }
        };
        let request = (1..depth).fold(TxnRequest { success, ..TxnRequest::default() }, nest);
        // This client cannot decode such a deep response.
        client.call::<()>("/etcdserverpb.KV/Txn", &request)
    };
    let too_many = Err(failure(3, "etcdserver: too many operations in txn request"));
    // The gateway reads a response of this size from the history.
    let long = operation(RequestOpRequest::RequestRange(range("a", "z")));
    assert_eq!(send(127, vec![put_operation("z", ""), long]), Ok(()));
    assert_eq!(send(128, vec![put_operation("a", "1")]), Ok(()));
    assert_eq!(send(129, vec![]), Ok(()));
    assert_eq!(send(129, vec![put_operation("a", "2")]), too_many);
    assert_eq!(send(130, vec![]), too_many);

    let put = r#"{"success":[{"request_put":{"key":"YQ==","prev_kv":true}}]}"#;
    let body = [&r#"{"success":[{"request_txn":"#.repeat(127), put, &"}]}".repeat(127)].concat();
    let (_, response) = post(&served.cluster.client_address(follower), "/v3/kv/txn", &body);
    assert_eq!(response.matches("response_txn").count(), 127, "{response}");
    assert!(response.contains(r#""value":"MQ==""#), "{response}");
}

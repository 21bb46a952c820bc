//! Long reads on every protocol: compactions do not break them, and their memory has a limit.

use std::io::{Cursor, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use etcd_messages::{
    HashKVRequest, HashKVResponse, RangeRequest, RangeResponse, RangeStreamResponse, RequestOp,
    RequestOpRequest, ResponseOpResponse, SnapshotRequest, SnapshotResponse, SortOrder, SortTarget,
    TxnRequest, TxnResponse,
};
use kv_proto::{Compact, Delete, Range, RpcError};
use kv_testkit::Cluster;
use kv_testkit::etcd::long_list::{
    KEYS, all, begin_json, begin_json_of, filled, finish_json, pairs, pairs_of,
};
use kv_testkit::etcd::{RANGE, Served, connect, range};

#[test]
fn reads_that_have_begun_outlast_the_removal_of_their_keys() {
    let Served { cluster, mut client } = filled(Cluster::in_process(1));
    let json = begin_json(&cluster);

    let mut stream = client.open("/etcdserverpb.KV/RangeStream", &[]).unwrap();
    stream.send(&all());
    let mut streamed = vec![stream.receive::<RangeStreamResponse>().unwrap().unwrap()];

    let mut backup = connect(&cluster, 1);
    let mut snapshot = backup.open("/etcdserverpb.Maintenance/Snapshot", &[]).unwrap();
    snapshot.send(&SnapshotRequest::default());
    let mut saved = vec![snapshot.receive::<SnapshotResponse>().unwrap().unwrap()];

    let mut native = cluster.client();
    let mut pages = native.list(b"key/");
    let mut listed = vec![pages.next().unwrap()];

    let mut other = cluster.client();
    let mut old = Range::prefix(b"key/");
    old.options.revision = Some(other.get(b"key").unwrap().header.revision);
    other.delete_with(Delete { key: b"key/", range_end: b"key0", prev: false }).unwrap();
    other.put(b"key/119", b"new").unwrap();
    other.compact(Compact::Keep(0)).unwrap();
    let error = other.range(&old).unwrap_err();
    assert!(matches!(error.rpc_error(), Some(RpcError::Compacted { .. })), "{error}");

    assert!(finish_json(json) == pairs(), "JSON");

    streamed.extend(std::iter::from_fn(|| stream.receive().unwrap()));
    let streamed = streamed.iter().flat_map(|it| pairs_of(it.range_response.as_ref().unwrap()));
    assert!(streamed.eq(pairs()), "RangeStream");

    listed.extend(pages);
    let listed = listed.into_iter().flat_map(|page| page.unwrap().reply.kvs);
    assert!(listed.map(|pair| (pair.key.to_vec(), pair.value.to_vec())).eq(pairs()), "native");

    saved.extend(std::iter::from_fn(|| snapshot.receive().unwrap()));
    let file = saved.iter().map(|piece| &*piece.blob).collect::<Vec<_>>().concat();
    assert_eq!(saved[0].remaining_bytes, (file.len() - saved[0].blob.len()) as u64);
    let mut reader = etcd_file::Reader::open(Cursor::new(file)).unwrap();
    let mut found = Vec::new();
    let read = reader.versions(|version| {
        found.push((version.key.to_vec(), version.put.unwrap().value.to_vec()));
        Ok::<_, etcd_file::ReadError>(())
    });
    assert!(read.is_ok() && found == pairs(), "Snapshot");
}

#[test]
fn a_stream_equals_a_single_response_wherever_its_pieces_and_messages_end() {
    let mut served = Served::in_process(1);
    let mut native = served.cluster.client();
    for number in 0..60 {
        native.put(format!("key/{number:02}").as_bytes(), &vec![7; number % 6 * 9_000]).unwrap();
    }

    let limited = [1, 9, 10, 11, 47, 48, 0].map(|limit| RangeRequest { limit, ..all() });
    let without_pairs = [range("none", ""), RangeRequest { count_only: true, ..all() }];
    for request in limited.iter().chain(&without_pairs) {
        let expected = served.range(request);
        let mut stream = served.client.open("/etcdserverpb.KV/RangeStream", &[]).unwrap();
        stream.send(request);
        let messages = std::iter::from_fn(|| stream.receive::<RangeStreamResponse>().unwrap());
        let mut parts: Vec<_> = messages.map(|it| it.range_response.unwrap()).collect();

        let kvs = parts.iter().flat_map(|part| part.kvs.clone()).collect();
        assert_eq!(parts[0].kvs.len(), expected.kvs.len().min(10));
        assert!(RangeResponse { kvs, ..parts.pop().unwrap() } == expected, "{request:?}");
        assert!(parts.iter().all(|part| part.header.is_none() && part.count == 0 && !part.more));
    }
}

#[test]
fn reads_without_a_revision_succeed_between_constant_compactions() {
    let Served { cluster, mut client } = filled(Cluster::in_process(1));
    let is_done = AtomicBool::new(false);
    let mut other = cluster.client();

    let descending = RangeRequest { sort_order: SortOrder::Descend as i32, limit: 100, ..all() };
    let newest =
        RangeRequest { sort_target: SortTarget::Mod as i32, limit: 50, ..descending.clone() };
    let read = RequestOp { request: Some(RequestOpRequest::RequestRange(all())) };
    let txn = TxnRequest { success: vec![read], ..TxnRequest::default() };

    let (lists, txn, hash) = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                other.put(b"other", b"").unwrap();
                other.compact(Compact::Keep(0)).unwrap();
            }
        });
        let results = (
            [all(), descending, newest].map(|it| client.call::<RangeResponse>(RANGE, &it)),
            client.call::<TxnResponse>("/etcdserverpb.KV/Txn", &txn),
            client.call("/etcdserverpb.Maintenance/HashKV", &HashKVRequest::default()),
        );
        is_done.store(true, Ordering::Relaxed);
        results
    });

    let _: HashKVResponse = hash.unwrap();
    let [whole, descending, newest] = lists.map(Result::unwrap);
    assert!(pairs_of(&whole) == pairs() && !whole.more && whole.header.is_some());
    for (response, limit) in [(descending, 100), (newest, 50)] {
        assert!(pairs_of(&response).into_iter().eq(pairs().into_iter().rev().take(limit)));
        assert_eq!((response.count, response.more), (whole.count, true));
    }

    let Some(ResponseOpResponse::ResponseRange(read)) = txn.unwrap().responses.remove(0).response
    else {
        panic!("another response");
    };
    assert!(pairs_of(&read) == pairs());
}

#[test]
fn a_range_in_a_transaction_has_as_many_pairs_as_its_limit_allows() {
    let mut served = filled(Cluster::in_process(1));
    let revision = served.put("other", "").header.unwrap().revision;
    let pages = [100, 1000, 1].map(|limit| {
        let request =
            Some(RequestOpRequest::RequestRange(RangeRequest { revision, limit, ..all() }));
        let txn = TxnRequest { success: vec![RequestOp { request }], ..TxnRequest::default() };
        let mut response: TxnResponse = served.client.call("/etcdserverpb.KV/Txn", &txn).unwrap();
        match response.responses.remove(0).response {
            Some(ResponseOpResponse::ResponseRange(page)) => (page.kvs.len(), page.more),
            other => panic!("{other:?}"),
        }
    });
    assert_eq!(pages, [(100, true), (KEYS, false), (1, true)]);
}

#[test]
fn a_list_continues_after_a_key_of_the_greatest_length() {
    let mut served = Served::in_process(1);
    let longest = |last| [vec![b'k'; 4095], vec![last]].concat();
    let keys = [longest(7), longest(8), longest(u8::MAX), b"l".to_vec(), vec![u8::MAX; 4096]];
    for key in &keys {
        served.cluster.client().put(key, b"").unwrap();
    }
    let after = |key: &[u8]| [key, b"\0"].concat().into();
    for (at, key) in (1..).zip(&keys) {
        let rest = RangeRequest { key: after(key), ..range("", "\0") };
        let before = RangeRequest { range_end: after(key), ..range("a", "") };
        assert_eq!([rest, before].map(|it| served.range(&it).kvs.len()), [keys.len() - at, at]);
    }
}

#[test]
fn a_client_that_reads_a_sorted_list_in_a_trickle_does_not_block_other_lists() {
    let mut served = filled(Cluster::in_process(1));
    let sorted = r#"{"key":"a2V5Lw==","range_end":"a2V5MA==","sort_target":"MOD"}"#;
    let mut slow = begin_json_of(&served.cluster, sorted);
    let is_done = AtomicBool::new(false);
    let mut body = Vec::new();
    thread::scope(|scope| {
        scope.spawn(|| {
            while slow.by_ref().take(64 << 10).read_to_end(&mut body).is_ok_and(|bytes| bytes > 0) {
                if !is_done.load(Ordering::Relaxed) {
                    thread::sleep(std::time::Duration::from_millis(100));
                }
            }
        });
        let listed = served.range(&all());
        is_done.store(true, Ordering::Relaxed);
        assert!(pairs_of(&listed) == pairs());
    });
    assert!(String::from_utf8_lossy(&body).contains("max-answer-memory"), "it has lost its turn");
}

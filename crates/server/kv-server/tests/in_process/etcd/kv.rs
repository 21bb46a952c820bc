//! Reads, writes and compactions.

use etcd_messages::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, SortOrder, SortTarget,
};
use kv_testkit::etcd::{PUT, RANGE, Served, connect, failure, keys, put, range};

const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
const COMPACT: &str = "/etcdserverpb.KV/Compact";

#[test]
fn revisions_are_those_of_the_store_and_of_the_write() {
    let mut served = Served::in_process(1);
    let empty = served.range(&range("key", ""));
    let header = empty.header.unwrap();
    assert_eq!((header.revision, empty.count, empty.kvs.len()), (1, 0, 0));
    assert!(header.cluster_id != 0 && header.raft_term > 0);
    assert_eq!(header.member_id, kv_testkit::etcd::member_id(&mut served.client, 1));

    assert_eq!(served.put("key", "1").header.unwrap().revision, 2);
    assert_eq!(served.put("other", "1").header.unwrap().revision, 3);
    // A put of the same value is a change too.
    assert_eq!(served.put("key", "1").header.unwrap().revision, 4);

    let read = served.range(&range("key", ""));
    let pair = &read.kvs[0];
    assert_eq!((pair.create_revision, pair.mod_revision, pair.version, pair.lease), (2, 4, 2, 0));
    let old = served.range(&RangeRequest { revision: 2, ..range("key", "") });
    assert_eq!((old.header.unwrap().revision, old.kvs[0].version), (4, 1));

    let delete = |prev_kv| DeleteRangeRequest { key: "key".into(), prev_kv, ..Default::default() };
    let deleted: DeleteRangeResponse = served.client.call(DELETE, &delete(true)).unwrap();
    assert_eq!((deleted.header.unwrap().revision, deleted.deleted), (5, 1));
    assert_eq!(&deleted.prev_kvs[0], pair);

    // Without a change, there is no revision.
    let nothing: DeleteRangeResponse = served.client.call(DELETE, &delete(true)).unwrap();
    assert_eq!((nothing.header.unwrap().revision, nothing.deleted), (5, 0));

    // The key has another life.
    served.put("key", "2");
    let pair = &served.range(&range("key", "")).kvs[0];
    assert_eq!((pair.create_revision, pair.version), (6, 1));
}

#[test]
fn ranges_filter_sort_and_then_cut() {
    let mut served = Served::in_process(1);
    for (key, value) in [("a", "3"), ("b", "2"), ("c", "1"), ("d", "0"), ("b", "9")] {
        served.put(key, value);
    }

    let all = served.range(&range("a", "\0"));
    assert_eq!((keys(&all), all.count, all.more), (vec!["a", "b", "c", "d"], 4, false));
    let cut = served.range(&RangeRequest { limit: 2, ..range("\0", "\0") });
    assert_eq!((keys(&cut), cut.count, cut.more), (vec!["a", "b"], 4, true));
    let exact = served.range(&RangeRequest { limit: 4, ..range("a", "z") });
    assert!(!exact.more);
    assert_eq!(served.range(&range("c", "a")).count, 0);

    // The way in which locks find who comes before them.
    let sort = |target: SortTarget, order: SortOrder| RangeRequest {
        sort_target: target as i32,
        sort_order: order as i32,
        ..range("a", "z")
    };
    let before = RangeRequest {
        limit: 1,
        max_create_revision: 4,
        ..sort(SortTarget::Create, SortOrder::Descend)
    };
    let found = served.range(&before);
    assert_eq!((keys(&found), found.count, found.more), (vec!["c"], 4, true));

    // Without an order, everything but the key is sorted in ascending order.
    let by_value = served.range(&sort(SortTarget::Value, SortOrder::None));
    assert_eq!(keys(&by_value), ["d", "c", "a", "b"]);
    let backwards = served.range(&sort(SortTarget::Key, SortOrder::Descend));
    assert_eq!(keys(&backwards), ["d", "c", "b", "a"]);

    let only_keys = served.range(&RangeRequest { keys_only: true, ..range("a", "") });
    let pair = &only_keys.kvs[0];
    assert_eq!((pair.value.len(), pair.mod_revision, pair.version), (0, 2, 1));
    let count = RangeRequest { count_only: true, limit: 1, ..range("a", "z") };
    let count = served.range(&count);
    assert_eq!((count.kvs.len(), count.count, count.more), (0, 4, false));
}

/// The native protocol limits its answers to 10 000 pairs.
#[test]
fn long_ranges_come_whole_in_every_order() {
    const KEYS: i64 = 10_500;
    let mut served = Served::in_process(1);
    let mut native = served.cluster.client();
    let all: Vec<_> = (0..KEYS).map(|number| format!("{number:05}")).collect();
    for chunk in all.chunks(100) {
        let puts =
            chunk.iter().map(|key| kv_proto::Put::new(key.as_bytes(), &key.as_bytes()[3..]).into());
        let puts = kv_proto::Transaction::new([], puts.collect::<Vec<_>>());
        _ = native.transaction(&puts).unwrap();
    }

    let ascending = served.range(&range("0", "\0"));
    assert!(keys(&ascending).iter().eq(all.iter()));
    assert_eq!((ascending.count, ascending.more), (KEYS, false));

    let backwards = RangeRequest { sort_order: SortOrder::Descend as i32, ..range("0", "\0") };
    let mut descending = served.range(&backwards);
    descending.kvs.reverse();
    assert!(keys(&descending).iter().eq(all.iter()));

    let by_value =
        RangeRequest { sort_target: SortTarget::Value as i32, limit: KEYS - 1, ..range("0", "\0") };
    let sorted = served.range(&by_value);
    assert_eq!((sorted.kvs.len(), sorted.more), (all.len() - 1, true));
    assert!(sorted.kvs.is_sorted_by_key(|pair| (pair.value.clone(), pair.key.clone())));
}

#[test]
fn refusals_have_the_texts_that_clients_know() {
    let mut served = Served::in_process(1);
    served.put("key", "value");
    let client = &mut served.client;
    let mut refused = |request: PutRequest| client.call::<PutResponse>(PUT, &request).unwrap_err();
    assert_eq!(refused(put("", "value")), failure(3, "etcdserver: key is not provided"));
    let ignore_value = PutRequest { ignore_value: true, ..put("key", "value") };
    assert_eq!(refused(ignore_value), failure(3, "etcdserver: value is provided"));
    let ignore_lease = PutRequest { ignore_lease: true, lease: 1, ..put("key", "value") };
    assert_eq!(refused(ignore_lease), failure(3, "etcdserver: lease is provided"));
    let missing = PutRequest { ignore_value: true, ..put("missing", "") };
    assert_eq!(refused(missing), failure(3, "etcdserver: key not found"));
    let unknown = PutRequest { lease: 77, ..put("key", "value") };
    assert_eq!(refused(unknown), failure(5, "etcdserver: requested lease not found"));
    let long = PutRequest { value: vec![b'v'; 1_800_000].into(), ..put("key", "") };
    assert_eq!(refused(long), failure(3, "etcdserver: request is too large"));
    let longer = PutRequest { value: vec![b'v'; 3 << 20].into(), ..put("key", "") };
    let answer = refused(longer);
    assert_eq!(answer.code, 8);
    assert!(answer.message.starts_with("grpc: received message larger than max ("), "{answer}");

    let mut refused = |request| client.call::<RangeResponse>(RANGE, &request).unwrap_err();
    assert_eq!(refused(range("", "\0")), failure(3, "etcdserver: key is not provided"));
    let sorted = RangeRequest { sort_order: 9, ..range("key", "") };
    assert_eq!(refused(sorted), failure(3, "etcdserver: invalid sort option"));
    let future = RangeRequest { revision: 100, ..range("key", "") };
    let why = "etcdserver: mvcc: required revision is a future revision";
    assert_eq!(refused(future), failure(11, why));

    let mut refused = |method| client.call::<PutResponse>(method, &put("k", "v")).unwrap_err();
    let unknown = "unknown method Nope for service etcdserverpb.KV";
    assert_eq!(refused("/etcdserverpb.KV/Nope"), failure(12, unknown));
    assert_eq!(refused("/nope.Nope/Nope"), failure(12, "unknown service nope.Nope"));
}

#[test]
fn a_compaction_keeps_what_is_readable_at_its_revision() {
    let mut served = Served::in_process(1);
    for value in ["2", "3", "4"] {
        served.put("key", value);
    }
    let compact = |revision| CompactionRequest { revision, physical: true };
    let done: CompactionResponse = served.client.call(COMPACT, &compact(3)).unwrap();
    assert_eq!(done.header.unwrap().revision, 4);
    let at = |revision| RangeRequest { revision, ..range("key", "") };
    assert_eq!(served.range(&at(3)).kvs[0].value, "3");
    let compacted = failure(11, "etcdserver: mvcc: required revision has been compacted");
    let early = served.client.call::<RangeResponse>(RANGE, &at(2));
    assert_eq!(early.unwrap_err(), compacted);
    let mut refused = |revision| {
        served.client.call::<CompactionResponse>(COMPACT, &compact(revision)).unwrap_err()
    };
    assert_eq!(refused(3), compacted);
    let future = "etcdserver: mvcc: required revision is a future revision";
    assert_eq!(refused(5), failure(11, future));
}

#[test]
fn every_node_takes_writes_and_reads_its_own() {
    let served = Served::in_process(3);
    let mut revisions = Vec::new();
    for id in 1..=3 {
        let mut client = connect(&served.cluster, id);
        let written: PutResponse = client.call(PUT, &put("key", "value")).unwrap();
        let header = written.header.unwrap();
        assert_eq!(header.member_id, kv_testkit::etcd::member_id(&mut client, id as u64));
        revisions.push(header.revision);
        // Even a read that asks no other node sees it.
        let read = RangeRequest { serializable: true, ..range("key", "") };
        let read: RangeResponse = client.call(RANGE, &read).unwrap();
        assert_eq!(read.kvs[0].mod_revision, header.revision);
    }
    assert_eq!(revisions, [2, 3, 4]);
}

#[test]
fn a_new_store_can_be_compacted_once() {
    let mut served = Served::in_process(1);
    let first = CompactionRequest { revision: 1, physical: false };
    let mut compact =
        || served.client.call::<CompactionResponse>("/etcdserverpb.KV/Compact", &first);
    assert_eq!([compact().is_ok(), compact().is_ok()], [true, false]);
}

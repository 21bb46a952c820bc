//! More keys than the apply thread handles in one step: long reads, and large deletions.

use std::cmp::Reverse;
use std::thread;

use kv_gateway::etcd::messages::{
    DeleteRangeRequest, DeleteRangeResponse, EventType, LeaseGrantRequest, LeaseGrantResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    PutRequest, RangeRequest, RangeResponse, RequestOp, RequestOpRequest, SortOrder, SortTarget,
    TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchRequestRequestUnion,
    WatchResponse,
};

use super::client::{Client, Stream};
use super::{RANGE, Served, connect, keys, put, range, serve};
use crate::node::wait_for;

const LEASE: i64 = 7;

fn name(number: usize) -> String {
    format!("key/{number:05}")
}

/// Starts a cluster with this number of keys, which all have one lease.
fn filled(size: usize, count: usize) -> Served {
    let mut served = serve(size);
    let grant = LeaseGrantRequest { id: LEASE, ttl: 600 };
    let _: LeaseGrantResponse = wait_for("the feature level", || {
        served.client.call("/etcdserverpb.Lease/LeaseGrant", &grant).ok()
    });
    for first in (0..count).step_by(128) {
        let success = (first..count.min(first + 128)).map(|number| {
            let put = PutRequest { key: name(number).into(), lease: LEASE, ..put("", "old") };
            RequestOp { request: Some(RequestOpRequest::RequestPut(put)) }
        });
        let request = TxnRequest { success: success.collect(), ..TxnRequest::default() };
        let _: TxnResponse = served.client.call("/etcdserverpb.KV/Txn", &request).unwrap();
    }
    served
}

/// Watches all keys from now on. Returns the stream, and the revision before its first event.
fn watch(client: &mut Client) -> (Stream<'_>, i64) {
    let mut stream = client.open("/etcdserverpb.Watch/Watch", &[]).unwrap();
    let create = WatchCreateRequest {
        key: "key/".into(),
        range_end: "key0".into(),
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    stream.send(&WatchRequest {
        request_union: Some(WatchRequestRequestUnion::CreateRequest(create)),
    });
    let created: WatchResponse = stream.receive().unwrap().unwrap();
    (stream, created.header.unwrap().revision)
}

#[test]
fn a_lease_lists_more_keys_than_one_reply_holds_and_many_long_reads_take_turns() {
    const KEYS: usize = 10_100;
    let mut served = filled(1, KEYS);
    let request = LeaseTimeToLiveRequest { id: LEASE, keys: true };
    let lease: LeaseTimeToLiveResponse =
        served.client.call("/etcdserverpb.Lease/LeaseTimeToLive", &request).unwrap();
    assert_eq!((lease.id, lease.granted_ttl), (LEASE, 600));
    assert!(lease.keys.into_iter().eq((0..KEYS).map(name)));

    let newest = RangeRequest {
        sort_target: SortTarget::Create as i32,
        sort_order: SortOrder::Descend as i32,
        limit: 2,
        ..range("key/", "key0")
    };
    let all = served.range(&RangeRequest { limit: 0, keys_only: true, ..newest.clone() });
    let mut expected: Vec<_> = (0..KEYS).collect();
    expected.sort_by_key(|number| Reverse(number / 128));
    assert!(keys(&all).into_iter().eq(expected.into_iter().map(name)));
    assert!(all.header.is_some() && !all.more && all.count == i64::try_from(KEYS).unwrap());

    // More than may run concurrently. A sort by value also passes the reader threads.
    thread::scope(|scope| {
        for number in 0..20 {
            let (mut client, mut request) = (connect(&served.cluster, 1), newest.clone());
            let first = if number < 2 { 0 } else { KEYS - KEYS % 128 };
            if number < 2 {
                request.sort_target = SortTarget::Value as i32;
            }
            scope.spawn(move || {
                let response: RangeResponse = client.call(RANGE, &request).unwrap();
                assert_eq!(keys(&response), [name(first), name(first + 1)]);
                assert_eq!((response.count, response.more), (i64::try_from(KEYS).unwrap(), true));
            });
        }
    });
}

#[test]
fn large_deletions_are_atomic_for_reads_writes_watches_and_restarts() {
    const KEYS: usize = 4_000;
    let mut served = filled(3, KEYS);
    let mut watchers = [1, 1].map(|id| connect(&served.cluster, id));
    let [early, late] = &mut watchers;
    // Node 1 may be a follower, which this read lets catch up.
    let before = served.range(&range("key/00000", "")).header.unwrap().revision;
    let (mut early, _) = watch(early);

    let delete =
        DeleteRangeRequest { key: "key/".into(), range_end: name(2_000).into(), prev_kv: false };
    let deleted: DeleteRangeResponse =
        served.client.call("/etcdserverpb.KV/DeleteRange", &delete).unwrap();
    assert_eq!(deleted.deleted, 2_000);
    assert_eq!(served.range(&range("key/01999", "")).count, 0);
    assert_eq!(watch(late).1, before + 1, "a new watch begins behind the deletion");
    served.put("key/01999", "new");
    let _: LeaseRevokeResponse = served
        .client
        .call("/etcdserverpb.Lease/LeaseRevoke", &LeaseRevokeRequest { id: LEASE })
        .unwrap();
    served.cluster.kill(2);
    let left = served.range(&range("key/", "key0"));
    assert_eq!((keys(&left), left.kvs[0].version), (vec!["key/01999"], 1));
    let old = served.range(&RangeRequest { revision: before, ..range("key/", "key0") });
    assert!(keys(&old).into_iter().eq((0..KEYS).map(name)));

    let deletion = |number, revision| (EventType::Delete as i32, name(number), revision, true);
    let expected = (0..2_000)
        .map(|number| deletion(number, before + 1))
        .chain([(EventType::Put as i32, name(1_999), before + 2, false)])
        .chain((2_000..KEYS).map(|number| deletion(number, before + 3)));
    let mut seen = Vec::new();
    while seen.len() <= KEYS {
        let response: WatchResponse = early.receive().unwrap().unwrap();
        assert!([0, 2_000, 2_001].contains(&seen.len()), "a revision was divided");
        seen.extend(response.events.into_iter().map(|event| {
            let pair = event.kv.unwrap();
            (
                event.r#type,
                String::from_utf8(pair.key.into()).unwrap(),
                pair.mod_revision,
                event.prev_kv.is_some(),
            )
        }));
    }
    assert!(seen.into_iter().eq(expected));

    let cluster = &mut served.cluster;
    cluster.restart(2);
    wait_for("equal digests", || cluster.applied(2).filter(|it| Some(*it) == cluster.applied(1)));
}

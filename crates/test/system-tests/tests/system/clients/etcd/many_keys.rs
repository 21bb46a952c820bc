//! Deletions of more keys than the apply thread handles in one step.

use etcd_messages::{
    DeleteRangeRequest, DeleteRangeResponse, EventType, LeaseRevokeRequest, LeaseRevokeResponse,
    RangeRequest, WatchCreateRequest, WatchRequest, WatchRequestRequestUnion, WatchResponse,
};
use kv_testkit::etcd::{Served, connect, keys, numbered_key, range};
use kv_testkit::grpc::{Client, Stream};
use kv_testkit::wait_for;

const LEASE: i64 = 7;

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
fn large_deletions_are_atomic_for_reads_writes_watches_and_restarts() {
    const KEYS: usize = 4_000;
    let mut served = Served::start(3);
    served.put_leased_keys(LEASE, KEYS);

    let mut watchers = [1, 1].map(|id| connect(&served.cluster, id));
    let [early, late] = &mut watchers;
    // Node 1 may be a follower, which this read lets catch up.
    let before = served.range(&range("key/00000", "")).header.unwrap().revision;
    let (mut early, _) = watch(early);

    let delete = DeleteRangeRequest {
        key: "key/".into(),
        range_end: numbered_key(2_000).into(),
        prev_kv: false,
    };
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
    assert!(keys(&old).into_iter().eq((0..KEYS).map(numbered_key)));

    let deletion =
        |number, revision| (EventType::Delete as i32, numbered_key(number), revision, true);
    let expected = (0..2_000)
        .map(|number| deletion(number, before + 1))
        .chain([(EventType::Put as i32, numbered_key(1_999), before + 2, false)])
        .chain((2_000..KEYS).map(|number| deletion(number, before + 3)));

    let mut seen = Vec::new();
    while seen.len() <= KEYS {
        let response: WatchResponse = early.receive().unwrap().unwrap();
        assert!([0, 2_000, 2_001].contains(&seen.len()), "a revision was divided");
        seen.extend(response.events.into_iter().map(|event| {
            let pair = event.kv.unwrap();
            let key = String::from_utf8(pair.key.into()).unwrap();
            (event.r#type, key, pair.mod_revision, event.prev_kv.is_some())
        }));
    }
    assert!(seen.into_iter().eq(expected));

    let cluster = &mut served.cluster;
    cluster.restart(2);
    wait_for("equal digests", || cluster.applied(2).filter(|it| Some(*it) == cluster.applied(1)));
}

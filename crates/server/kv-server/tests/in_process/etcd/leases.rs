//! Leases.

use std::thread;
use std::time::Duration;

use etcd_messages::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest, PutResponse,
};
use kv_testkit::etcd::{PUT, Served, connect, failure, keys, put, range};
use kv_testkit::programs::SHORT_TIMING;
use kv_testkit::{Cluster, wait_for};

const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";
const LEASES: &str = "/etcdserverpb.Lease/LeaseLeases";

fn time_to_live(served: &mut Served, id: i64) -> LeaseTimeToLiveResponse {
    served.client.call(TIME_TO_LIVE, &LeaseTimeToLiveRequest { id, keys: true }).unwrap()
}

#[test]
fn a_lease_takes_its_keys_with_it() {
    let mut served = Served::in_process(3);
    let granted = served.grant(0, 100);
    assert!(granted.id > 0 && granted.ttl == 100, "{granted:?}");
    for key in ["a", "b", "c"] {
        let put = PutRequest { lease: granted.id, ..put(key, "value") };
        let _: PutResponse = served.client.call(PUT, &put).unwrap();
    }
    // Without the lease, a put takes the key off it.
    served.put("c", "value");
    let left = time_to_live(&mut served, granted.id);
    assert_eq!((left.granted_ttl, &*left.keys), (100, &["a".into(), "b".into()][..]));
    assert!((1..=100).contains(&left.ttl));
    let revoke = LeaseRevokeRequest { id: granted.id };
    let revoked: LeaseRevokeResponse = served.client.call(REVOKE, &revoke).unwrap();
    // Both keys are deleted with one revision.
    assert_eq!(revoked.header.unwrap().revision, 6);
    assert_eq!(keys(&served.range(&range("a", "z"))), ["c"]);
    let again = served.client.call::<LeaseRevokeResponse>(REVOKE, &revoke);
    assert_eq!(again.unwrap_err(), failure(5, "etcdserver: requested lease not found"));
    let unknown = time_to_live(&mut served, granted.id);
    assert_eq!((unknown.id, unknown.ttl, unknown.granted_ttl), (granted.id, -1, 0));
}

#[test]
fn ids_may_be_negative_and_short_times_are_raised() {
    let mut served = Served::new(Cluster::in_process_with(1, &SHORT_TIMING));
    let short = served.grant(-5, -1);
    assert_eq!(short.id, -5);
    assert_eq!(short.ttl, 2);
    served.grant(7, 50);
    let mut refused = |id, ttl| {
        served.client.call::<LeaseGrantResponse>(GRANT, &LeaseGrantRequest { id, ttl }).unwrap_err()
    };
    assert_eq!(refused(7, 50), failure(9, "etcdserver: lease already exists"));
    assert_eq!(refused(8, 9_000_000_001), failure(11, "etcdserver: too large lease TTL"));
    let all: LeaseLeasesResponse =
        served.client.call(LEASES, &LeaseLeasesRequest::default()).unwrap();
    assert!(all.leases.iter().any(|lease| lease.id == 7));
}

#[test]
fn a_lease_lives_as_long_as_it_is_renewed() {
    let mut served = Served::new(Cluster::in_process_with(1, &SHORT_TIMING));
    let ttl = served.grant(7, 1).ttl;
    let put = PutRequest { lease: 7, ..put("key", "value") };
    let _: PutResponse = served.client.call(PUT, &put).unwrap();
    let mut other = connect(&served.cluster, 1);
    let mut stream = other.open(KEEP_ALIVE, &[]).unwrap();
    for _ in 0..3 * 2 * ttl {
        // The answers have the order of the requests. An unknown lease is no error.
        for id in [7, 8] {
            stream.send(&LeaseKeepAliveRequest { id });
        }
        let first: LeaseKeepAliveResponse = stream.receive().unwrap().unwrap();
        let second: LeaseKeepAliveResponse = stream.receive().unwrap().unwrap();
        assert_eq!((first.id, first.ttl, second.id, second.ttl), (7, ttl, 8, 0));
        thread::sleep(Duration::from_millis(500));
    }
    stream.finish();
    assert_eq!(stream.receive::<LeaseKeepAliveResponse>(), Ok(None));
    assert_eq!(served.range(&range("key", "")).count, 1);
    wait_for("the lease to end", || (served.range(&range("key", "")).count == 0).then_some(()));
}

#[test]
fn leases_are_listed_in_the_order_of_their_expiry() {
    let mut served = Served::in_process(1);
    for (id, ttl) in [(1, 3000), (2, 1000), (-3, 2000), (4, 4000)] {
        served.grant(id, ttl);
    }
    let all: LeaseLeasesResponse =
        served.client.call(LEASES, &LeaseLeasesRequest::default()).unwrap();
    assert_eq!(all.leases.iter().map(|lease| lease.id).collect::<Vec<_>>(), [2, -3, 1, 4]);
}

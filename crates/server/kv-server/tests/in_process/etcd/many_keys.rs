//! Reads of more keys than the apply thread handles in one step.

use std::cmp::Reverse;
use std::thread;

use etcd_messages::{
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest, RangeResponse, SortOrder,
    SortTarget,
};
use kv_testkit::etcd::{RANGE, Served, connect, keys, numbered_key, range};

#[test]
fn a_lease_lists_more_keys_than_one_reply_holds_and_many_long_reads_take_turns() {
    const LEASE: i64 = 7;
    const KEYS: usize = 10_100;
    let mut served = Served::in_process(1);
    served.put_leased_keys(LEASE, KEYS);

    let request = LeaseTimeToLiveRequest { id: LEASE, keys: true };
    let lease: LeaseTimeToLiveResponse =
        served.client.call("/etcdserverpb.Lease/LeaseTimeToLive", &request).unwrap();
    assert_eq!((lease.id, lease.granted_ttl), (LEASE, 600));
    assert!(lease.keys.into_iter().eq((0..KEYS).map(numbered_key)));

    let newest = RangeRequest {
        sort_target: SortTarget::Create as i32,
        sort_order: SortOrder::Descend as i32,
        limit: 2,
        ..range("key/", "key0")
    };
    let all = served.range(&RangeRequest { limit: 0, keys_only: true, ..newest.clone() });
    let mut expected: Vec<_> = (0..KEYS).collect();
    expected.sort_by_key(|number| Reverse(number / 128));
    assert!(keys(&all).into_iter().eq(expected.into_iter().map(numbered_key)));
    assert!(all.header.is_some() && !all.more && all.count == i64::try_from(KEYS).unwrap());

    // More than may run concurrently. A sort by value also passes the reader threads.
    thread::scope(|scope| {
        for number in 0..20 {
            let mut client = connect(&served.cluster, 1);
            let mut request = newest.clone();
            let first = if number < 2 { 0 } else { KEYS - KEYS % 128 };
            if number < 2 {
                request.sort_target = SortTarget::Value as i32;
            }
            scope.spawn(move || {
                let response: RangeResponse = client.call(RANGE, &request).unwrap();
                assert_eq!(keys(&response), [numbered_key(first), numbered_key(first + 1)]);
                assert_eq!((response.count, response.more), (i64::try_from(KEYS).unwrap(), true));
            });
        }
    });
}

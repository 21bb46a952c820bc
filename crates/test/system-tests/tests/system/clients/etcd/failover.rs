//! Requests while leaders are killed or paused.

use std::thread;

use etcd_messages::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, MoveLeaderRequest, MoveLeaderResponse,
    PutRequest, PutResponse, RangeRequest, RangeResponse,
};
use kv_testkit::etcd::{PUT, RANGE, Served, connect, put, range};
use kv_testkit::http::metrics;
use kv_testkit::{Cluster, Signal, wait_for};

/// The node to which the client is connected. It is never killed.
const OWN: usize = 1;

/// etcd would fail some of these writes, and the client could not know whether they were applied.
#[test]
fn no_write_fails_or_counts_twice_when_leaders_die() {
    const ROUNDS: usize = 3;
    const WRITES: i64 = 150;
    let mut served = Served::start(3);
    let mut last = served.put("key", "value").header.unwrap().revision;

    for _ in 0..ROUNDS {
        // Leadership can move only to a node that has caught up since its restart.
        served.cluster.wait_until_equal();
        if served.cluster.leader() == OWN {
            let away =
                MoveLeaderRequest { target_id: kv_testkit::etcd::member_id(&mut served.client, 2) };
            let _: MoveLeaderResponse =
                served.client.call("/etcdserverpb.Maintenance/MoveLeader", &away).unwrap();
        }
        let leader = served.cluster.leader();
        assert_ne!(leader, OWN);

        let mut own = connect(&served.cluster, OWN);
        let writes = thread::spawn(move || {
            let write = |_| {
                // The store does not keep a response of this size for a duplicate of the write.
                let value = vec![b'v'; 2100].into();
                let put = PutRequest { value, prev_kv: true, ..put("key", "") };
                let done: PutResponse = own.call(PUT, &put).unwrap();
                let revision = done.header.unwrap().revision;
                assert_eq!(done.prev_kv.unwrap().mod_revision, revision - 1);
                revision
            };
            (0..WRITES).map(write).collect::<Vec<_>>()
        });

        wait_for("the first write", || {
            (served.range(&range("key", "")).kvs[0].mod_revision > last).then_some(())
        });
        served.cluster.kill(leader);

        let revisions = writes.join().unwrap();
        assert!((last + 1..).zip(&revisions).all(|(expected, found)| expected == *found));
        last += WRITES;
        served.cluster.restart(leader);
    }
}

#[test]
fn a_serializable_read_does_not_wait_for_a_lost_leader() {
    let mut served = Served::start(2);
    let leader = served.cluster.leader();
    let mut follower = connect(&served.cluster, 3 - leader);
    let _: PutResponse = follower.call(PUT, &put("key", "value")).unwrap();
    served.cluster.kill(leader);

    // The follower never catches up. Waiting for that would exceed the timeout of `etcdctl`.
    let mut read = follower.open(RANGE, &[("grpc-timeout", "5S")]).unwrap();
    read.send(&RangeRequest { serializable: true, ..range("key", "") });
    read.finish();
    read.receive::<RangeResponse>().unwrap().expect("a response");
}

/// A frozen leader closes no connection, so the follower gets no error for a renewal.
#[test]
fn a_renewal_at_a_follower_outlives_a_frozen_leader() {
    let mut served = Served::start(3);
    served.grant(7, 1000);
    let leader = served.cluster.leader();
    let mut follower = connect(&served.cluster, leader % 3 + 1);
    let mut stream = follower.open("/etcdserverpb.Lease/LeaseKeepAlive", &[]).unwrap();
    let mut renew = || {
        stream.send(&LeaseKeepAliveRequest { id: 7 });
        stream.receive::<LeaseKeepAliveResponse>().unwrap().unwrap().ttl
    };

    assert_eq!(renew(), 1000);
    served.cluster.signal(leader, Signal::STOP);
    assert_eq!(renew(), 1000);
}

#[test]
fn idle_members_measure_round_trips_without_new_connections_also_after_a_restart() {
    let mut cluster = Cluster::start_with_relays();
    let address = cluster.client_address(1);
    let trips = || metrics(&address).value("kv_peer_round_trip_seconds_count{peer=\"2\"}");
    let wait_for_two_trips = || {
        let before = trips();
        wait_for("two round trips", || (trips() > before + 1.5).then_some(()));
    };

    wait_for_two_trips();
    cluster.kill(2);
    cluster.restart(2);

    wait_for("a round without a new connection", || {
        let before = cluster.opened_peer_connections();
        wait_for_two_trips();
        (cluster.opened_peer_connections() == before).then_some(())
    });
}

#[test]
fn round_trips_are_measured_and_an_election_is_one_leader_change() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let address = cluster.client_address(leader % 3 + 1);
    let id = kv_testkit::etcd::member_id(&mut connect(&cluster, leader), leader as u64);
    let trips = format!("etcd_network_peer_round_trip_time_seconds_count{{To=\"{id:x}\"}}");
    wait_for("a round trip", || (metrics(&address).value(&trips) > 0.5).then_some(()));

    cluster.kill(leader);
    cluster.leader();
    let page = wait_for("the next leader", || {
        let page = metrics(&address);
        (page.value("etcd_server_leader_changes_seen_total") > 1.5).then_some(page)
    });
    // Each term has at most one leader, however often a node was without any.
    assert!(page.value("etcd_server_leader_changes_seen_total") <= page.value("kv_raft_term"));
}

#[test]
fn a_forwarded_write_moves_on_from_a_frozen_leader() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    let mut follower = connect(&cluster, leader % 3 + 1);
    follower.call::<PutResponse>(PUT, &put("before", "")).unwrap();

    cluster.signal(leader, Signal::STOP);
    follower.call::<PutResponse>(PUT, &put("after", "")).unwrap();
}

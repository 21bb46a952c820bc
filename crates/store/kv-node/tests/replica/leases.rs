//! The time that a leader counts: no lease ends before its time to live has passed.

use std::time::Duration;

use kv_node::replica::Event;
use kv_proto::admin::Alarm;
use kv_proto::{
    AlarmCommand, ClusterCommand, LeaseCommand, LeaseId, LeaseReply, RpcError, RpcReply,
};
use raft_storage::Room;

use crate::cluster::{Cluster, enclose_own};

const LEASE: LeaseId = LeaseId::new(7);

/// Returns a cluster that node 1 leads, with a new lease of ten seconds.
fn with_a_lease() -> Cluster {
    let mut cluster = Cluster::with_leader(1);
    cluster.change_leases_later(1, 1, LeaseCommand::Grant { id: Some(LEASE), ttl_millis: 10_000 });
    cluster.turn(1);
    cluster
}

/// Returns a cluster that node 1 leads, with a lease that has one of its ten seconds left.
fn near_the_end_of_a_lease() -> Cluster {
    let mut cluster = with_a_lease();
    cluster.pass(Duration::from_secs(9));
    cluster
}

#[test]
fn a_renewal_has_its_tick_in_front_whatever_follows_in_the_same_iteration() {
    let all: [fn(&mut Cluster); 4] = [
        |_| (),
        |cluster| cluster.trace_later(1, 3),
        |cluster| cluster.event(1, Event::Stop),
        |cluster| cluster.event(1, Event::LogRoom(Room::Low)),
    ];

    for (case, follows) in all.into_iter().enumerate() {
        let mut cluster = near_the_end_of_a_lease();
        cluster.change_leases_later(1, 2, LeaseCommand::Renew { ids: vec![LEASE] });
        follows(&mut cluster);
        cluster.turn(1);

        let end = cluster.clock(1).next_end.expect("the lease lives");
        assert!(end > 18_900, "case {case}: it ends at {end}");
    }
}

#[test]
fn full_disks_freeze_the_leases_and_space_restarts_their_ttl() {
    let mut cluster = near_the_end_of_a_lease();
    for (room, wait_millis, lives) in
        [(Room::Low, 60_000, true), (Room::Ample, 9500, true), (Room::Ample, 2000, false)]
    {
        for node in [2, 3, 1] {
            cluster.set_room(node, room);
        }
        cluster.pass(Duration::from_millis(wait_millis));
        assert_eq!(cluster.clock(1).next_end.is_some(), lives, "after {wait_millis} ms");
        assert_eq!(cluster.clock(2).is_frozen, room == Room::Low);
    }
}

#[test]
fn a_frozen_lease_is_renewed_without_an_entry_but_not_without_a_majority() {
    let mut cluster = near_the_end_of_a_lease();
    for node in [2, 3] {
        cluster.set_state_waits(node, true);
    }
    cluster.pass(Duration::from_mins(1));

    let renew = LeaseCommand::Renew { ids: vec![LEASE, LeaseId::new(8)] };
    let before = cluster.store(1).applied_index();
    cluster.change_leases_later(1, 2, renew.clone());
    cluster.pass(Duration::from_millis(100));

    let renewed = LeaseReply::Renewed { ttl_millis: vec![10_000, 0] };
    assert_eq!(cluster.answer(1, 2).map(|it| it.reply), Ok(RpcReply::Lease(renewed)));
    assert_eq!(cluster.store(1).applied_index(), before);

    cluster.cut_off(1);
    cluster.change_leases_later(1, 3, renew);
    cluster.pass(Duration::from_mins(1));
    assert!(cluster.answer(1, 3).is_err());
}

/// A disk at its limit is full again and again, with a moment of free space in between.
#[test]
fn short_periods_with_a_full_disk_do_not_count_for_a_lease_either() {
    let mut cluster = near_the_end_of_a_lease();
    for is_full in [true, false].repeat(50) {
        for node in [2, 3, 1] {
            cluster.set_state_waits(node, is_full);
        }
        cluster.pass(Duration::from_millis(if is_full { 200 } else { 1 }));
    }
    assert!(cluster.clock(1).next_end.is_some());
}

#[test]
fn leases_are_renewed_and_expire_under_the_alarm_of_the_quota() {
    let mut cluster = near_the_end_of_a_lease();
    let raise = AlarmCommand::Raise { kind: Alarm::NoSpace, member: 1, clears_itself: true };
    cluster.write(1, 2, enclose_own(&ClusterCommand::Alarm(raise)));
    cluster.put(1, 3, "key", "value");
    assert_eq!(cluster.error(1, 3), RpcError::Alarm(Alarm::NoSpace));

    cluster.change_leases_later(1, 4, LeaseCommand::Renew { ids: vec![LEASE] });
    cluster.turn(1);
    for (wait_seconds, lives) in [(9, true), (2, false)] {
        cluster.pass(Duration::from_secs(wait_seconds));
        assert_eq!(cluster.clock(1).next_end.is_some(), lives);
    }
}

/// No leader lasts for a tenth of the TTL, so only the ticks before the transfers count.
#[test]
fn a_lease_expires_on_time_while_leadership_is_transferred_again_and_again() {
    let mut cluster = with_a_lease();
    for round in 1..=22 {
        cluster.pass(Duration::from_millis(500));
        let leader = cluster.leader().expect("a node leads");
        if round != 20 && round != 21 {
            assert_eq!(cluster.clock(leader).next_end.is_some(), round < 20, "round {round}");
        }
        cluster.transfer(leader, 100 + round, leader % 3 + 1);
        assert_eq!(cluster.leader(), Some(leader % 3 + 1));
    }
}

#[test]
fn a_leader_that_shuts_down_passes_its_time_on() {
    let mut cluster = with_a_lease();
    cluster.pass(Duration::from_millis(500));

    cluster.stop(1);
    let successor = cluster.leader().filter(|leader| *leader != 1).expect("another node leads");
    assert!(cluster.clock(successor).now >= 400, "{:?}", cluster.clock(successor));
}

#[test]
fn a_leader_that_fails_loses_at_most_a_tenth_of_the_ttl() {
    let mut cluster = with_a_lease();
    cluster.pass(Duration::from_millis(6500));

    cluster.cut_off(1);
    let leader = cluster.wait_for_other_leader(1);
    assert!(cluster.clock(leader).now >= 5500, "{:?}", cluster.clock(leader));
}

/// Returns a single node with slow syncs, which has just responded to the grant of a lease.
fn with_slow_syncs(sync_millis: u64, ttl_millis: u64) -> Cluster {
    let mut cluster = Cluster::new(1).led_by(1);

    // With another lease, the clock already runs during the grant.
    let other = LeaseCommand::Grant { id: Some(LeaseId::new(8)), ttl_millis: 3_600_000 };
    cluster.change_leases_later(1, 1, other);
    cluster.wait_for_answer(1, 1);

    cluster.set_sync_time(1, sync_millis);
    cluster.change_leases_later(1, 2, LeaseCommand::Grant { id: Some(LEASE), ttl_millis });
    cluster.wait_for_answer(1, 2);
    cluster
}

/// Renews the lease, and returns the simulated time until the response.
fn renew(cluster: &mut Cluster, request: u64) -> Duration {
    cluster.change_leases_later(1, request, LeaseCommand::Renew { ids: vec![LEASE] });
    cluster.wait_for_answer(1, request)
}

fn was_renewed(cluster: &Cluster, request: u64) -> bool {
    let reply = cluster.answer(1, request).expect("it is committed").reply;
    reply != RpcReply::Lease(LeaseReply::Renewed { ttl_millis: vec![0] })
}

#[test]
fn on_a_slow_disk_a_lease_lives_as_long_as_it_is_renewed_after_each_response() {
    let mut cluster = with_slow_syncs(2000, 2000);
    for request in 10..20 {
        cluster.pass(Duration::from_secs(1));
        renew(&mut cluster, request);
        assert!(was_renewed(&cluster, request), "request {request}");
    }

    cluster.pass(Duration::from_secs(2));
    renew(&mut cluster, 20);
    assert!(!was_renewed(&cluster, 20));
}

#[test]
fn a_lease_does_not_expire_while_its_renewal_is_queued_behind_a_stalled_disk() {
    let mut cluster = with_slow_syncs(0, 3000);
    cluster.hold_disk(1);

    // These fill the window, and use up the allowance for small writes.
    (100..103).for_each(|request| cluster.put_from(1, 1, request, 1 << 20));
    (200..400).for_each(|request| cluster.put_from(1, request, request, 0));
    cluster.pass(Duration::from_secs(1));

    cluster.change_leases_later(1, 3, LeaseCommand::Renew { ids: vec![LEASE] });
    cluster.pass(Duration::from_millis(3500));
    cluster.release_disk(1);
    cluster.wait_for_answer(1, 3);

    assert!(was_renewed(&cluster, 3));
}

#[test]
fn a_renewal_waits_for_one_sync_and_not_for_that_of_a_tick() {
    let mut cluster = with_slow_syncs(500, 5000);
    for request in 10..20 {
        cluster.pass(Duration::from_millis(1700));
        let waited = renew(&mut cluster, request);

        // The leader first has to learn that its disk is slow.
        assert!(request == 10 || waited.as_millis() < 510, "request {request}: {waited:?}");
    }
}

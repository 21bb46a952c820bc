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

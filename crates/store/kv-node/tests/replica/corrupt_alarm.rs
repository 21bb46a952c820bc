//! Behind a `CORRUPT` alarm, nothing that removes data enters the log.

use std::time::Duration;

use kv_node::replica::{Event, Notice};
use kv_proto::admin::Alarm;
use kv_proto::{AlarmCommand, ClusterCommand, LeaseCommand, LeaseId, RpcError};

use crate::cluster::{Cluster, enclose_own};

const LEASE: LeaseId = LeaseId::new(7);
const RAISE: AlarmCommand =
    AlarmCommand::Raise { kind: Alarm::Corrupt, member: 9, clears_itself: false };
const DISARM: AlarmCommand = AlarmCommand::Disarm { kind: Alarm::Corrupt, member: 9 };

/// Returns a cluster that node 1 leads, with a lease that has 100 ms of its ten seconds left.
fn with_an_expiring_lease() -> Cluster {
    let mut cluster = Cluster::with_leader(1);
    cluster.change_leases_later(1, 1, LeaseCommand::Grant { id: Some(LEASE), ttl_millis: 10_000 });
    cluster.turn(1);
    cluster.pass(Duration::from_millis(9900));
    cluster
}

fn change_alarm(cluster: &mut Cluster, request: u64, command: AlarmCommand) {
    cluster.write(1, request, enclose_own(&ClusterCommand::Alarm(command)));
    cluster.turn(1);
}

fn rejected_revocation(cluster: &mut Cluster, node: u64, request: u64) -> RpcError {
    cluster.change_leases_later(node, request, LeaseCommand::Revoke { id: LEASE });
    cluster.error(node, request)
}

#[test]
fn the_alarm_counts_before_it_is_committed() {
    let mut cluster = with_an_expiring_lease();
    cluster.lose_entries();
    change_alarm(&mut cluster, 2, RAISE);
    assert_eq!(rejected_revocation(&mut cluster, 1, 3), RpcError::NoLeader);
    cluster.pass(Duration::from_millis(150));

    cluster.stop_losing_entries();
    cluster.pass(Duration::from_secs(20));
    assert_eq!(rejected_revocation(&mut cluster, 1, 4), RpcError::Alarm(Alarm::Corrupt));
    assert_eq!(cluster.store(1).lease_counts().live, 1);
}

#[test]
fn a_new_leader_respects_an_alarm_that_it_has_not_applied() {
    let mut cluster = with_an_expiring_lease();

    // The followers store the alarm, but get no notice of its commit.
    cluster.hold_disk(2);
    cluster.hold_disk(3);
    change_alarm(&mut cluster, 2, RAISE);
    cluster.cut_off(1);
    cluster.release_disk(2);
    cluster.release_disk(3);

    cluster.lose_entries();
    let leader = cluster.wait_for_other_leader(1);
    assert!(cluster.store(leader).alarms().is_empty());
    assert_eq!(rejected_revocation(&mut cluster, leader, 3), RpcError::NoLeader);

    cluster.stop_losing_entries();
    cluster.pass(Duration::from_secs(20));
    assert_eq!(rejected_revocation(&mut cluster, leader, 4), RpcError::Alarm(Alarm::Corrupt));
    assert_eq!(cluster.store(leader).lease_counts().live, 1);
}

#[test]
fn a_lease_that_is_renewed_under_the_alarm_has_its_whole_ttl_afterwards() {
    let mut cluster = with_an_expiring_lease();
    change_alarm(&mut cluster, 2, RAISE);
    cluster.change_leases_later(1, 3, LeaseCommand::Renew { ids: vec![LEASE] });
    cluster.pass(Duration::from_secs(20));
    change_alarm(&mut cluster, 4, DISARM);

    for (wait_millis, live) in [(9800, 1), (400, 0)] {
        cluster.pass(Duration::from_millis(wait_millis));
        assert_eq!(cluster.store(1).lease_counts().live, live);
    }
}

#[test]
fn the_leader_compacts_only_without_the_alarm() {
    let mut cluster = Cluster::with_leader(1);
    cluster.put(1, 1, "key", "value");
    let revision = cluster.store(1).revision();

    for (request, command) in [(2, RAISE), (3, DISARM)] {
        change_alarm(&mut cluster, request, command);
        cluster.event(1, Event::Notice(Notice::ExcessHistory(Some(revision))));
        cluster.turn(1);
        assert_eq!(cluster.store(1).compacted_revision() == revision, command == DISARM);
    }
}

//! The way out of full disks: the log is given up, and commands that free space are accepted.

use std::time::Duration;

use kv_node::replica::{Event, Notice};
use kv_proto::admin::Alarm;
use kv_proto::{
    AlarmCommand, ClusterCommand, Command, Compact, Delete, LeaseCommand, LeaseId, Operation, Put,
    RpcError, Setting, Transaction, Write,
};
use raft_driver::replica::LogRetention;
use raft_storage::Room;

use crate::cluster::{Cluster, enclose, enclose_own};

const LEASE: LeaseId = LeaseId::new(7);
const MOMENT: Duration = Duration::from_millis(300);

fn delete(key: &str) -> Vec<u8> {
    enclose(&Write::Command(Command::Delete(Delete::key(key.as_bytes()))))
}

fn compaction() -> Vec<u8> {
    enclose(&Write::Command(Command::Compact(Compact::Keep(0))))
}

/// Writes this many values of 1 MiB through node 1, as the requests from `first` on.
fn put_mebibytes(cluster: &mut Cluster, first: u64, count: u64) {
    let value = "x".repeat(1 << 20);
    for request in first..first + count {
        cluster.put(1, request, "junk", &value);
        cluster.answer(1, request).expect("a majority has space");
    }
}

fn set_all(cluster: &mut Cluster, room: Room) {
    for node in [2, 3, 1] {
        cluster.set_room(node, room);
    }
}

#[test]
fn full_disks_accept_the_commands_that_free_space_and_no_others() {
    let ways: [fn(&mut Cluster, u64); 3] = [
        |cluster, node| cluster.set_state_waits(node, true),
        |cluster, node| cluster.set_room(node, Room::Low),
        |cluster, node| cluster.set_room(node, Room::Scarce),
    ];

    let put = Operation::Put(Put::new(b"new", b""));
    let remove = Operation::Delete(Delete::key(b"b"));
    let grant = LeaseCommand::Grant { id: Some(LEASE), ttl_millis: 10_000 };
    let quota = [(Setting::Quota, Some(1 << 30))].into_iter().collect();
    let disarm = AlarmCommand::Disarm { kind: Alarm::NoSpace, member: 1 };
    let commands = [
        (enclose(&Write::Command(Command::Put(Put::new(b"new", b"")))), false),
        (
            enclose(&Write::Transaction(Transaction::new([], [remove.clone()]).or_else([put]))),
            false,
        ),
        (enclose(&Write::Lease(grant.clone())), false),
        (delete("a"), true),
        (enclose(&Write::Transaction(Transaction::new([], [remove]))), true),
        (enclose(&Write::Lease(LeaseCommand::Revoke { id: LEASE })), true),
        (compaction(), true),
        (enclose_own(&ClusterCommand::Settings(quota)), true),
        (enclose_own(&ClusterCommand::Alarm(disarm)), true),
    ];

    for fill in ways {
        let mut cluster = Cluster::with_leader(1);
        cluster.put(1, 1, "a", "value");
        cluster.put(1, 2, "b", "value");
        cluster.write(1, 3, enclose(&Write::Lease(grant.clone())));
        cluster.pass(MOMENT);

        for node in [2, 3, 1] {
            fill(&mut cluster, node);
        }
        cluster.pass(MOMENT);

        for (request, (command, is_accepted)) in (10..).zip(&commands) {
            let before = cluster.store(3).applied_index();
            cluster.write(1, request, command.clone());
            cluster.pass(MOMENT);
            assert_eq!(cluster.store(3).applied_index() - before, u64::from(*is_accepted));
            if !is_accepted {
                assert_eq!(cluster.error(1, request), RpcError::NoSpace { node: 1 });
            }
        }
        assert_eq!((cluster.store(3).size_in_use(), cluster.clock(3).next_end), (0, None));
    }
}

#[test]
fn a_leader_with_a_full_disk_still_compacts_and_clears_alarms_by_itself() {
    let mut cluster = Cluster::with_leader(1);
    (1..=3).for_each(|request| cluster.put(1, request, "key", "value"));
    let kind = Alarm::NoSpace;
    let member = 1;
    let raise = AlarmCommand::Raise { kind, member, clears_itself: true };
    cluster.write(1, 4, enclose_own(&ClusterCommand::Alarm(raise)));
    cluster.turn(1);
    set_all(&mut cluster, Room::Scarce);

    let revision = cluster.store(1).revision();
    cluster.event(1, Event::Notice(Notice::ExcessHistory(Some(revision))));
    cluster.event(1, Event::Notice(Notice::Alarm(Some(AlarmCommand::Disarm { kind, member }))));
    cluster.pass(MOMENT);

    assert_eq!(cluster.store(2).compacted_revision(), revision);
    assert!(cluster.store(2).alarms().is_empty());
}

#[test]
fn deletions_leave_space_for_the_compaction_and_both_leave_it_for_votes() {
    let mut cluster = Cluster::with_leader(1);
    set_all(&mut cluster, Room::Scarce);

    let mut requests = 0..1000;
    // In sectors. The followers stop the deletions early, in case more are on their way.
    for (command, expected) in [(delete("key"), 100..128), (compaction(), 320..400)] {
        let accepted = requests.by_ref().take_while(|request| {
            cluster.write(1, *request, command.clone());
            // The state is durable, but that does not give the log its space back.
            let applied = cluster.store(1).applied_index();
            cluster.stored(1, applied);
            cluster.answer(1, *request).is_ok()
        });
        let count = accepted.count();
        assert!(expected.contains(&count), "{count}");
    }
}

/// A put that the followers reject would never commit, and neither would the deletion behind it.
#[test]
fn a_leader_with_space_rejects_puts_while_no_majority_has_any() {
    let mut cluster = Cluster::with_leader(1);
    cluster.set_room(2, Room::Scarce);
    cluster.put(1, 1, "key", "value");
    cluster.answer(1, 1).expect("the two others are enough");

    cluster.set_room(3, Room::Scarce);
    cluster.pass(Duration::from_secs(5));
    cluster.put(1, 2, "key", "other");
    assert_eq!(cluster.error(1, 2), RpcError::NoSpace { node: 2 });

    cluster.write(1, 3, delete("key"));
    cluster.answer(1, 3).expect("it is committed");

    cluster.set_room(3, Room::Ample);
    cluster.put(1, 4, "key", "other");
    cluster.answer(1, 4).expect("a majority has space again");
}

#[test]
fn a_leader_with_space_stops_deletions_before_they_block_the_compaction() {
    let mut cluster = Cluster::with_leader(1);
    cluster.set_room(2, Room::Scarce);
    cluster.set_room(3, Room::Scarce);

    let accepted = (0..1000).take_while(|request| {
        cluster.write(1, *request, delete("key"));
        cluster.answer(1, *request).is_ok()
    });
    assert!((100..200).contains(&accepted.count()));

    cluster.write(1, 1000, compaction());
    cluster.answer(1, 1000).expect("it is committed");
}

#[test]
fn the_space_of_a_node_that_is_down_does_not_count() {
    let mut cluster = Cluster::with_leader(1);
    cluster.cut_off(3);
    cluster.set_room(2, Room::Low);
    cluster.pass(Duration::from_secs(1));

    cluster.put(1, 1, "key", "value");
    assert_eq!(cluster.error(1, 1), RpcError::NoSpace { node: 2 });
}

#[test]
fn the_report_of_a_full_disk_expires_if_the_next_one_is_lost() {
    let mut cluster = Cluster::with_leader(1);
    cluster.set_room(2, Room::Low);
    cluster.set_room(3, Room::Low);

    cluster.cut_off(3);
    cluster.set_room(3, Room::Ample);
    cluster.heal(3);

    cluster.put(1, 1, "key", "value");
    assert_eq!(cluster.error(1, 1), RpcError::NoSpace { node: 2 });

    cluster.pass(Duration::from_secs(1));
    cluster.put(1, 2, "key", "value");
    cluster.answer(1, 2).expect("a majority has space");
}

#[test]
fn nodes_that_restart_on_full_disks_elect_a_leader_that_accepts_a_deletion() {
    let mut cluster = Cluster::with_leader(1);
    cluster.put(1, 1, "key", "value");
    (1..=3).for_each(|node| cluster.restart(node));
    set_all(&mut cluster, Room::Scarce);

    let leader = cluster.wait_for_other_leader(0);
    cluster.write(leader, 2, delete("key"));
    cluster.answer(leader, 2).expect("it is committed");

    cluster.pass(MOMENT);
    assert!((1..=3).all(|node| cluster.value(node, "key").is_none()));
}

/// Otherwise the node whose disk is full first would never reach the deletion.
#[test]
fn a_follower_whose_state_is_still_written_on_a_full_disk_keeps_up() {
    let mut cluster = Cluster::with_leader(1);
    cluster.set_state_waits(2, true);
    for round in 0..3 {
        put_mebibytes(&mut cluster, 10 * round, 6);
        cluster.pass(MOMENT);
        let applied = cluster.store(2).applied_index();
        assert_eq!(applied, cluster.store(1).applied_index());
        cluster.stored(2, applied);
    }
}

#[test]
fn a_full_disk_takes_the_log_back_whatever_the_settings_say() {
    let mut cluster = Cluster::with_leader(1);
    let retention = LogRetention { entries: 10_000, bytes: 1 << 30 };
    for node in 1..=3 {
        cluster.event(node, Event::Notice(Notice::LogRetention(retention)));
    }

    // This follower is connected, and falls behind.
    cluster.set_room(3, Room::Scarce);
    put_mebibytes(&mut cluster, 0, 40);
    cluster.pass(MOMENT);

    let last = cluster.store(1).applied_index();
    for node in [2, 1] {
        cluster.stored(node, last);
        assert_eq!(cluster.cut(node), None);
        cluster.set_state_waits(node, true);
        assert_eq!(cluster.log_rooms_freed(node), 2, "the segments are not kept for reuse");
    }
    assert_eq!((cluster.cut(2), cluster.cut(1)), (Some(last - 4), Some(last - 32)));

    // No further state is stored, and the leader still notices that the follower is gone.
    cluster.cut_off(3);
    cluster.pass(Duration::from_secs(1));
    assert_eq!(cluster.cut(1), Some(last - 4));
}

#[test]
fn every_member_keeps_the_extra_log_within_the_size_limit_and_the_disk() {
    let mut cluster = Cluster::with_leader(1);
    for (node, bytes) in [(1, 1 << 30), (2, 8 << 20)] {
        let retention = LogRetention { entries: 1, bytes };
        cluster.event(node, Event::Notice(Notice::LogRetention(retention)));
        cluster.event(node, Event::Notice(Notice::ExtraLog(Some(10 << 20))));
    }

    cluster.cut_off(3);
    put_mebibytes(&mut cluster, 0, 20);
    cluster.pass(Duration::from_secs(1));

    let last = cluster.store(1).applied_index();
    cluster.stored(1, last);
    cluster.stored(2, last);
    assert_eq!((cluster.cut(1), cluster.cut(2)), (Some(last - 10), Some(last - 8)));

    cluster.set_state_waits(2, true);
    assert_eq!(cluster.cut(2), Some(last - 4));
}

//! Full and slow disks: no write is lost, and leadership moves to a node with a healthy disk.

use std::time::Duration;

use kv_node::replica::Event;
use kv_proto::{Consistency, DiskState, Outcome, RpcError, RpcReply};
use raft_core::NodeId;
use raft_driver::replica::DiskNotice;
use raft_storage::Room;

use crate::cluster::Cluster;

const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(300);

fn disk_of(cluster: &mut Cluster, node: u64, request: u64) -> DiskState {
    cluster.status(node, request);
    match cluster.answer(node, request).expect("a status").reply {
        RpcReply::Status(status) => status.node.disk,
        other => panic!("another kind of reply: {other:?}"),
    }
}

#[test]
fn a_leader_with_a_full_disk_transfers_leadership_and_the_next_one_accepts_writes() {
    let mut cluster = Cluster::with_leader(1);
    cluster.put(1, 1, "before", "value");

    cluster.set_room(1, Room::Low);
    let notices = cluster.take_notices(1);
    assert!(
        matches!(notices[..], [DiskNotice::Full, DiskNotice::TransfersLeadership(_)]),
        "{notices:?}"
    );
    let target = cluster.wait_for_other_leader(1);
    assert_eq!(disk_of(&mut cluster, 1, 2), DiskState::Full);

    cluster.put(target, 3, "after", "value");
    cluster.answer(target, 3).expect("it is committed");
    cluster.pass(Duration::from_millis(200));
    assert_eq!(cluster.value(1, "after"), Some(b"value".to_vec()), "what is left is used");

    cluster.get(1, 4, "after", Consistency::Linearizable);
    cluster.pass(Duration::from_millis(100));
    assert_eq!(cluster.found(1, 4), Some(b"value".to_vec()), "reads go on");
}

#[test]
fn with_all_disks_full_writes_are_refused_reads_continue_and_leadership_stays() {
    let mut cluster = Cluster::with_leader(1);
    cluster.put(1, 1, "key", "value");
    for node in [2, 3, 1] {
        cluster.set_room(node, Room::Low);
    }
    let term = cluster.term(1);

    for round in 0..20 {
        cluster.put(1, 100 + round, "key", "other");
        let refused = cluster.error(1, 100 + round);
        assert_eq!(refused, RpcError::NoSpace { node: 1 });
        assert_eq!(refused.outcome(), Outcome::NotApplied);
        cluster.get(1, 200 + round, "key", Consistency::Linearizable);
        cluster.pass(Duration::from_secs(1));
        assert_eq!(cluster.found(1, 200 + round), Some(b"value".to_vec()));
    }

    assert_eq!((cluster.leader(), cluster.term(1)), (Some(1), term), "nobody took over");
    assert_eq!(cluster.take_notices(1), [DiskNotice::Full], "a transfer would not help");
}

#[test]
fn writes_continue_when_a_disk_has_space_again() {
    let mut cluster = Cluster::with_leader(1);
    for node in [2, 3, 1] {
        cluster.set_room(node, Room::Low);
    }
    cluster.pass(Duration::from_secs(5));

    cluster.set_room(2, Room::Ample);
    cluster.set_room(3, Room::Ample);
    let leader = cluster.wait_for_other_leader(1);
    cluster.put(leader, 1, "key", "value");
    cluster.answer(leader, 1).expect("a majority has space");

    cluster.set_room(1, Room::Ample);
    assert_eq!(cluster.take_notices(1).last(), Some(&DiskNotice::HasRoom));
    assert_eq!(disk_of(&mut cluster, 1, 2), DiskState::Fine);
}

#[test]
fn a_follower_with_little_space_keeps_it_and_catches_up_later() {
    let mut cluster = Cluster::with_leader(1);
    cluster.set_room(2, Room::Scarce);
    let writes = cluster.log_writes(2);

    for request in 0..10 {
        cluster.put(1, request, "key", "value");
        cluster.answer(1, request).expect("the two others are enough");
    }
    cluster.pass(Duration::from_secs(3));
    assert_eq!((cluster.leader(), cluster.log_writes(2)), (Some(1), writes));
    assert_eq!(cluster.value(2, "key"), None);

    cluster.set_room(2, Room::Ample);
    cluster.pass(Duration::from_secs(1));
    assert_eq!(cluster.value(2, "key"), Some(b"value".to_vec()));
}

/// Puts a value of 256 KiB that starts with this number.
pub(crate) fn put_large(cluster: &mut Cluster, number: u64) {
    cluster.put(1, number, "key", &format!("{number:06}{}", "x".repeat(256 << 10)));
    cluster.answer(1, number).expect("a majority has it");
}

/// Returns the number at the start of the value on a node.
fn number(cluster: &Cluster, node: u64) -> Option<u64> {
    let value = cluster.value(node, "key")?;
    std::str::from_utf8(&value[..6]).unwrap().parse().ok()
}

#[test]
fn a_follower_without_space_for_its_state_file_accepts_commands_up_to_its_budget() {
    let mut cluster = Cluster::with_leader(1);
    cluster.set_state_waits(2, true);

    (1..=20).for_each(|request| put_large(&mut cluster, request));
    cluster.pass(Duration::from_millis(200));
    assert_eq!(number(&cluster, 2), Some(20), "5 MiB");

    (21..=40).for_each(|request| put_large(&mut cluster, request));
    cluster.pass(Duration::from_secs(3));
    let taken = number(&cluster, 2).unwrap();
    assert!((30..=32).contains(&taken), "8 MiB are {taken}");
    assert_eq!(cluster.leader(), Some(1));

    cluster.set_state_waits(2, false);
    cluster.pass(Duration::from_secs(1));
    assert_eq!(number(&cluster, 2), Some(40));
}

/// If such a node rejected all commands, it could be too far behind later: when the disks of the
/// others are full as well and their leader fails, the next leader needs this node for a majority
/// to serve reads.
#[test]
fn the_first_node_without_space_for_its_state_file_helps_the_next_leader() {
    let mut cluster = Cluster::with_leader(1);
    cluster.set_state_waits(2, true);
    (1..=12).for_each(|request| put_large(&mut cluster, request));
    cluster.set_state_waits(3, true);
    cluster.set_state_waits(1, true);

    cluster.cut_off(1);
    let leader = cluster.wait_for_other_leader(1);

    cluster.get(leader, 13, "key", Consistency::Linearizable);
    cluster.pass(Duration::from_secs(1));
    assert_eq!(cluster.found(leader, 13).map(|value| value.len()), Some(6 + (256 << 10)));
}

/// The log keeps old segments for reuse, whose space the state file or a snapshot may need.
#[test]
fn the_log_frees_spare_segments_for_the_state_file_and_for_snapshots() {
    let mut cluster = Cluster::with_leader(1);
    cluster.set_state_waits(2, true);
    assert_eq!(cluster.log_rooms_freed(2), 1);

    cluster.set_state_waits(2, false);
    assert_eq!(cluster.log_rooms_freed(2), 1);

    cluster.event(2, Event::SnapshotHasNoRoom);
    assert_eq!((cluster.log_rooms_freed(2), cluster.log_rooms_freed(1)), (2, 0));
}

#[test]
fn a_node_reports_a_full_disk_while_snapshots_do_not_fit() {
    let mut cluster = Cluster::with_leader(1);
    cluster.event(2, Event::SnapshotHasNoRoom);
    for (request, expected) in [(1, kv_proto::DiskState::Full), (2, kv_proto::DiskState::Fine)] {
        cluster.status(2, request);
        let reply = cluster.answer(2, request).unwrap().reply;
        let kv_proto::RpcReply::Status(status) = reply else { panic!("{reply:?}") };
        assert_eq!(status.node.disk, expected);
        cluster.pass(Duration::from_secs(31));
    }
}

#[test]
fn nodes_with_little_space_still_elect_a_leader_that_serves_reads() {
    let mut cluster = Cluster::with_leader(1);
    cluster.put(1, 1, "key", "value");
    cluster.pass(Duration::from_millis(200));
    for node in 1..=3 {
        cluster.set_room(node, Room::Scarce);
    }

    cluster.cut_off(1);
    let leader = cluster.wait_for_other_leader(1);

    cluster.get(leader, 2, "key", Consistency::Linearizable);
    cluster.pass(Duration::from_millis(200));
    assert_eq!(cluster.found(leader, 2), Some(b"value".to_vec()));
}

/// The new leader has a command that the others do not have. If they accepted no commands because
/// of their full disks, the leader could not commit an entry of its own term, and could serve no
/// reads.
#[test]
fn a_few_commands_of_an_earlier_term_are_accepted_so_that_a_new_leader_serves_reads() {
    let mut cluster = Cluster::with_leader(1);
    cluster.put(1, 1, "key", "value");
    cluster.pass(Duration::from_millis(200));

    cluster.lose_entries();
    cluster.put(1, 2, "key", "other");
    for node in [2, 3] {
        cluster.set_room(node, Room::Scarce);
    }
    cluster.stop_losing_entries();
    cluster.set_room(1, Room::Low);

    // The leader is disconnected for a while. Another node could lead, but the same one is elected
    // again.
    cluster.cut_off(1);
    cluster.cut_off(2);
    cluster.pass(Duration::from_secs(1));
    cluster.heal(1);
    cluster.pass(Duration::from_secs(1));
    assert_eq!(cluster.leader(), Some(1), "the other's log is behind");

    cluster.get(1, 3, "key", Consistency::Linearizable);
    cluster.pass(Duration::from_millis(200));
    assert_eq!(cluster.found(1, 3), Some(b"other".to_vec()));
}

/// A node with a full disk is seven large commands behind when the leader fails, and the next
/// leader sends them. The disk is also slow, so unacknowledged commands are sent again. If each
/// repetition used up budget, the node would reject the remaining ones, and the new leader could
/// serve no reads.
#[test]
fn repeated_commands_do_not_use_up_the_budget_again() {
    let mut cluster = Cluster::with_leader(1);
    cluster.put(1, 1, "key", "value");
    cluster.set_room(2, Room::Scarce);
    for request in 2..=8 {
        cluster.put(1, request, "key", &"x".repeat(256 << 10));
        cluster.answer(1, request).expect("the two others are enough");
    }

    cluster.cut_off(1);
    cluster.lose_entries();
    assert_eq!(cluster.wait_for_other_leader(1), 3, "the other's log is behind");

    cluster.hold_disk(2);
    cluster.stop_losing_entries();
    cluster.pass(Duration::from_secs(1));
    cluster.release_disk(2);
    cluster.pass(Duration::from_secs(1));

    cluster.get(3, 9, "key", Consistency::Linearizable);
    cluster.pass(Duration::from_millis(200));
    assert_eq!(cluster.found(3, 9).map(|value| value.len()), Some(256 << 10));
}

/// A leader may accept a command before its first entry has reached the others, and then send both
/// in one message. If nodes with little space rejected the whole message, the leader could not
/// commit an entry of its own term, and could serve no reads.
#[test]
fn nodes_with_little_space_accept_the_first_entry_of_a_leader_before_a_refused_command() {
    let mut cluster = Cluster::with_leader(1);
    cluster.put(1, 1, "key", "value");
    cluster.pass(Duration::from_millis(200));

    cluster.cut_off(1);
    cluster.lose_entries();
    let leader = cluster.wait_for_other_leader(1);
    cluster.put(leader, 2, "key", "other");
    for node in (1..=3).filter(|node| *node != leader) {
        cluster.set_room(node, Room::Scarce);
    }

    cluster.stop_losing_entries();
    cluster.pass(Duration::from_millis(500));
    assert_eq!(cluster.leader(), Some(leader));

    cluster.get(leader, 3, "key", Consistency::Linearizable);
    cluster.pass(Duration::from_millis(200));
    assert_eq!(cluster.found(leader, 3), Some(b"value".to_vec()));

    for node in 1..=3 {
        cluster.set_room(node, Room::Ample);
    }
    cluster.pass(Duration::from_secs(1));
    cluster.answer(leader, 2).expect("it is committed when there is room");
}

#[test]
fn a_probe_of_a_follower_that_is_behind_waits_until_its_deadline() {
    let mut cluster = Cluster::with_leader(1);
    cluster.hold_disk(2);
    cluster.put(1, 1, "key", "value");

    let (sender, events) = handoff::unbounded();
    let timeout = Duration::from_secs(7);
    let consistency = kv_proto::Consistency::Linearizable;
    kv_node::admission::inspect(kv_proto::Caller::Local, &sender, consistency, timeout, |_| ());
    cluster.event(2, events.recv().expect("it is admitted"));

    assert!(cluster.wait_for_answer(2, 0) >= timeout);
}

/// A follower with a full disk stays behind until it has space. A read there must not wait for its
/// whole timeout, because the leader can answer it.
#[test]
fn a_read_on_a_follower_that_cannot_catch_up_is_redirected() {
    let mut cluster = Cluster::with_leader(1);
    cluster.set_room(2, Room::Scarce);
    cluster.put(1, 1, "key", "value");
    cluster.answer(1, 1).expect("the two others are enough");

    cluster.get(2, 2, "key", Consistency::Linearizable);
    cluster.pass(Duration::from_secs(2));
    let client_address = Some("node-1:9080".to_owned());
    assert_eq!(cluster.error(2, 2), RpcError::NotLeader { leader: 1, client_address });

    cluster.set_room(2, Room::Ample);
    cluster.pass(Duration::from_secs(1));
    cluster.get(2, 3, "key", Consistency::Linearizable);
    cluster.pass(Duration::from_millis(200));
    assert_eq!(cluster.found(2, 3), Some(b"value".to_vec()), "it serves reads as others do");
}

#[test]
fn a_leader_whose_disk_stalls_gives_up_leadership_and_does_not_take_it_back() {
    let mut cluster = Cluster::with_leader(1);
    cluster.hold_disk(1);
    cluster.put(1, 1, "key", "value");

    let target = cluster.wait_for_other_leader(1);
    let notices = cluster.take_notices(1);
    let [DiskNotice::Stalled(waited)] = notices[..] else { panic!("{notices:?}") };
    assert!(waited > ELECTION_TIMEOUT_MAX && waited < 2 * ELECTION_TIMEOUT_MAX, "{waited:?}");
    assert_eq!(disk_of(&mut cluster, 1, 2), DiskState::Slow);

    let term = cluster.term(target);
    cluster.pass(Duration::from_secs(2));
    cluster.release_disk(1);
    let notices = cluster.take_notices(1);
    assert!(matches!(notices[..], [DiskNotice::Slow(waited)] if waited > Duration::from_secs(2)));

    // The disk of the new leader becomes full, and it asks both others. The node with the slow disk
    // declines.
    let third = 6 - 1 - target;
    cluster.cut_off(third);
    cluster.set_room(target, Room::Low);
    cluster.pass(Duration::from_secs(3));
    assert_eq!((cluster.leader(), cluster.term(target)), (Some(target), term), "no flapping");
    let asked = cluster.take_notices(target);
    assert!(asked.contains(&DiskNotice::TransfersLeadership(NodeId::new(1))), "{asked:?}");

    // After some time, that node accepts.
    cluster.pass(Duration::from_mins(1));
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn a_slow_write_is_reported_with_its_stages_and_the_next_one_is_not() {
    let mut cluster = Cluster::with_leader(1);
    cluster.cut_off(3);
    let mut write_for = |request, millis| {
        cluster.hold_disk(2);
        cluster.put(1, request, "key", "value");
        cluster.pass(Duration::from_millis(millis));
        cluster.release_disk(2);
        cluster.answer(1, request).expect("it is committed");
        cluster.take_slow_writes(1).concat()
    };

    assert_eq!(write_for(1, 200), "");
    let said = write_for(2, 400);
    assert!(said.contains("on the disk of n1 within "), "{said}");
    let rest = "on the disk of n2 after 400 ms, committed after 400 ms, applied after 400 ms";
    assert!(said.ends_with(rest), "{said}");
    assert_eq!(write_for(3, 400), "", "the log is not flooded");
}

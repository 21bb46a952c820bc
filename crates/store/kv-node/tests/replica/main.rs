//! The guarantees of a replica to its clients, tested with three replicas on one thread, without
//! clock, disk or sockets.

mod cluster;
mod commit_notices;
mod commit_record;
mod compaction;
mod corrupt_alarm;
mod disk;
mod freeing;
mod leases;
mod levels;
mod removals;
mod slow_disk;
mod starting;
mod transfer;
mod write_queue;

use std::time::Duration;

use cluster::{Answer, Cluster, KEEP};
use kv_proto::{Consistency, Outcome, Revision, RpcError, RpcReply};

#[test]
fn a_write_is_answered_when_it_is_applied() {
    let mut cluster = Cluster::with_leader(1);
    cluster.put(1, 7, "color", "blue");
    let Answer { header, reply } = cluster.answer(1, 7).expect("it is committed");
    assert_eq!(header.revision, Revision::new(2));
    assert!(matches!(reply, RpcReply::Put(_)));

    // The followers learn of the commit long before the next regular heartbeat.
    cluster.pass(Duration::from_millis(1));
    for node in 1..=3 {
        assert_eq!(cluster.value(node, "color"), Some(b"blue".to_vec()), "on node {node}");
    }
}

#[test]
fn all_writes_of_an_iteration_share_one_log_write() {
    let mut cluster = Cluster::with_leader(1);
    let writes = cluster.log_writes(1);
    cluster.hold_disk(1);

    for request in 0..100 {
        cluster.put_later(1, request, "key", "value");
    }
    cluster.turn(1);
    assert_eq!(cluster.log_writes(1), writes + 1);

    cluster.release_disk(1);
    for request in 0..100 {
        cluster.answer(1, request).expect("each is answered by itself");
    }
}

#[test]
fn a_follower_redirects_to_the_client_address_of_the_leader() {
    let mut cluster = Cluster::with_leader(1);
    cluster.put(2, 1, "key", "value");
    let client_address = Some("node-1:9080".to_owned());
    assert_eq!(cluster.error(2, 1), RpcError::NotLeader { leader: 1, client_address });
}

#[test]
fn without_a_leader_a_write_is_refused_at_once() {
    let mut cluster = Cluster::new(3);
    cluster.put(2, 1, "key", "value");
    assert_eq!(cluster.error(2, 1), RpcError::NoLeader);
}

#[test]
fn any_node_serves_linearizable_reads_of_acknowledged_writes() {
    let mut cluster = Cluster::with_leader(1);
    cluster.put(1, 1, "key", "value");
    cluster.answer(1, 1).expect("acknowledged");

    for node in 1..=3 {
        cluster.get(node, 50, "key", Consistency::Linearizable);
        assert_eq!(cluster.found(node, 50), Some(b"value".to_vec()), "on node {node}");
    }
}

#[test]
fn a_stale_read_needs_no_other_node() {
    let mut cluster = Cluster::with_leader(1);
    cluster.put(1, 1, "key", "value");
    cluster.pass(Duration::from_millis(100));

    cluster.cut_off(3);
    cluster.get(3, 2, "key", Consistency::Stale);
    assert_eq!(cluster.found(3, 2), Some(b"value".to_vec()));
}

#[test]
fn a_write_without_a_majority_times_out_as_unknown() {
    let mut cluster = Cluster::with_leader(1);
    cluster.cut_off(2);
    cluster.cut_off(3);

    cluster.put_within(1, 1, Duration::from_millis(100));
    cluster.pass(Duration::from_millis(150));

    let error = cluster.error(1, 1);
    assert!(
        matches!(error, RpcError::Timeout { waited_millis: 100.., outcome: Outcome::Unknown }),
        "{error:?}"
    );
}

#[test]
fn a_read_without_a_majority_times_out_as_not_applied() {
    let mut cluster = Cluster::with_leader(1);
    cluster.cut_off(1);
    cluster.get(1, 1, "key", Consistency::Linearizable);
    cluster.pass(Duration::from_secs(1));
    assert_eq!(cluster.error(1, 1).outcome(), Outcome::NotApplied);
}

/// The leader accepts a write, and is disconnected before another node has it. The others elect a
/// leader, whose entry replaces the write. So the client learns that the write was not applied.
#[test]
fn a_write_that_was_overwritten_is_definitely_not_applied() {
    let mut cluster = Cluster::with_leader(1);
    cluster.cut_off(1);
    cluster.put_within(1, 1, Duration::from_mins(1));

    let leader = cluster.wait_for_other_leader(1);
    cluster.heal(1);
    cluster.put(leader, 2, "other", "value");
    cluster.pass(Duration::from_millis(200));

    assert_eq!(cluster.error(1, 1), RpcError::Overwritten);
    assert_eq!(cluster.value(1, "key"), None);
}

/// The old leader stays disconnected. It answers with an unknown outcome after an election timeout,
/// instead of letting the client wait for its whole timeout.
#[test]
fn a_write_orphaned_by_a_lost_leadership_is_soon_unknown() {
    let mut cluster = Cluster::with_leader(1);
    cluster.cut_off(1);
    cluster.put_within(1, 1, Duration::from_mins(1));
    cluster.pass(Duration::from_secs(2));
    assert_eq!(cluster.error(1, 1), RpcError::LeadershipLost);
}

/// The write has reached another node before the old leader was disconnected. The next leader
/// commits it, and the old one answers the client after it is connected again.
#[test]
fn a_write_that_the_next_leader_commits_is_answered_by_the_old_one() {
    let mut cluster = Cluster::with_leader(1);
    cluster.hold_disk(1);
    cluster.hold_disk(2);
    cluster.hold_disk(3);
    cluster.put_within(1, 1, Duration::from_mins(1));

    cluster.cut_off(1);
    cluster.release_disk(1);
    cluster.release_disk(2);
    cluster.release_disk(3);
    let leader = cluster.wait_for_other_leader(1);
    cluster.heal(1);
    cluster.put(leader, 2, "other", "value");
    cluster.pass(Duration::from_millis(200));

    cluster.answer(1, 1).expect("it was committed after all");
    assert_eq!(cluster.value(leader, "key"), Some(b"value".to_vec()));
}

#[test]
fn a_stopping_node_finishes_requests_under_way_and_refuses_new_ones() {
    let mut cluster = Cluster::with_leader(1);
    cluster.hold_disk(1);
    cluster.put_within(1, 1, Duration::from_mins(1));

    cluster.stop(1);
    cluster.put_within(1, 2, Duration::from_mins(1));
    assert_eq!(cluster.error(1, 2), RpcError::ShuttingDown);

    cluster.release_disk(1);
    cluster.answer(1, 1).expect("it was under way");
    assert!(cluster.has_stopped(1));
}

/// Without other nodes, the write cannot be committed. It still gets a response, with an unknown
/// outcome.
#[test]
fn a_stopping_node_answers_all_requests_after_a_time_limit() {
    let mut cluster = Cluster::with_leader(1);
    cluster.cut_off(2);
    cluster.cut_off(3);
    cluster.put_within(1, 1, Duration::from_mins(1));

    cluster.stop(1);
    assert!(!cluster.has_stopped(1));
    cluster.get(1, 2, "key", Consistency::Stale);
    assert_eq!(cluster.error(1, 2), RpcError::ShuttingDown);

    cluster.pass(Duration::from_secs(3));
    assert!(cluster.has_stopped(1));
    assert_eq!(cluster.error(1, 1).outcome(), Outcome::Unknown);
}

/// Otherwise, writes would fail until an election timeout has passed.
#[test]
fn a_leader_that_stops_transfers_its_leadership_first() {
    let mut cluster = Cluster::with_leader(1);
    cluster.put(1, 1, "key", "value");

    cluster.stop(1);
    cluster.settle();
    assert!(cluster.has_stopped(1));
    let target = cluster.leader().expect("no time has passed");
    assert_ne!(target, 1);

    cluster.put(target, 2, "key", "another value");
    cluster.answer(target, 2).expect("it leads");
}

#[test]
fn a_corrupt_leader_transfers_its_leadership_and_serves_no_reads() {
    let mut cluster = Cluster::with_leader(1);
    cluster.put(1, 1, "key", "value");

    cluster.differs(1, true);
    let target = cluster.leader().expect("no time has passed");
    assert_ne!(target, 1);

    cluster.put(1, 2, "key", "value");
    for (request, consistency) in [(3, Consistency::Stale), (4, Consistency::Linearizable)] {
        cluster.get(1, request, "key", consistency);
    }
    for request in 2..=4 {
        assert_eq!(cluster.error(1, request), RpcError::Diverged { node: 1, index: 64 });
    }

    cluster.status(1, 5);
    cluster.answer(1, 5).expect("it still says how it is");

    cluster.put(target, 6, "key", "another value");
    cluster.answer(target, 6).expect("it leads");
    cluster.pass(Duration::from_secs(1));
    assert_eq!(cluster.value(1, "key"), Some(b"another value".to_vec()), "it goes on as a member");
}

#[test]
fn a_node_that_differs_without_being_corrupt_serves_clients() {
    let mut cluster = Cluster::with_leader(1);
    cluster.differs(1, false);
    cluster.put(1, 1, "key", "value");
    cluster.answer(1, 1).expect("it leads and serves");
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn status_has_the_role_and_every_member() {
    let mut cluster = Cluster::with_leader(1);
    cluster.status(2, 9);
    let Answer { reply: RpcReply::Status(status), .. } = cluster.answer(2, 9).unwrap() else {
        panic!("another kind of reply");
    };

    assert_eq!(status.node.leader, Some(1));
    let ids: Vec<u64> = status.members.iter().map(|member| member.id).collect();
    assert_eq!(ids, [1, 2, 3]);
    assert_eq!(status.node.applied_index, status.node.commit_index);
}

/// Writes `count` pairs, a hundred in each iteration.
fn put_many(cluster: &mut Cluster, node: u64, count: u64) {
    for request in 0..count {
        cluster.put_later(node, request, "key", "value");
        if request % 100 == 99 {
            cluster.turn(node);
        }
    }
}

#[test]
fn a_log_is_compacted_up_to_the_stored_state_except_for_slow_followers() {
    let mut cluster = Cluster::with_leader(1);
    put_many(&mut cluster, 1, 2_000);
    cluster.stored(1, 1_500);
    assert_eq!(cluster.cut(1), Some(1_500), "no further than what is stored");

    // The first entry of the log is the leader's own noop.
    cluster.stored(1, 2_001);
    assert_eq!(cluster.cut(1), Some(2_001 - KEEP.entries));
}

/// A follower with a new snapshot needs the entries that were written during the transfer. If the
/// leader compacted its log there, the follower would need another snapshot, and so on for ever.
#[test]
fn the_log_is_kept_for_a_connected_follower_up_to_its_size_limit() {
    let mut cluster = Cluster::with_leader(1);
    put_many(&mut cluster, 1, 500);
    cluster.hold_disk(3);

    for request in 501..=1_000 {
        cluster.put(1, request, "key", "value");
    }
    cluster.stored(1, 1_001);
    assert_eq!(cluster.cut(1), Some(501), "what it has is not needed");

    let large = "v".repeat(200_000);
    for request in 1_001..=1_020 {
        cluster.put(1, request, "key", &large);
    }
    cluster.stored(1, 1_021);
    let cut = cluster.cut(1).expect("the log is too large to wait for anybody");
    assert!((1_001..1_021).contains(&cut), "{cut}");
}

#[test]
fn the_log_is_not_kept_for_a_disconnected_follower() {
    let mut cluster = Cluster::with_leader(1);
    cluster.cut_off(3);
    put_many(&mut cluster, 1, 1_000);
    cluster.pass(Duration::from_secs(1));

    cluster.stored(1, 1_001);
    assert_eq!(cluster.cut(1), Some(1_001 - KEEP.entries));
}

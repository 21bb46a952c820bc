//! When a node writes its commit index to the log, and when it saves that sync.

use std::time::Duration;

use kv_proto::Consistency;
use raft_storage::Room;

use crate::cluster::{COMMIT_RECORD_DELAY, Cluster};

/// Returns the number of log writes of `node` in a long pause.
fn writes_in_a_pause(cluster: &mut Cluster, node: u64) -> usize {
    let before = cluster.log_writes(node);
    cluster.pass(COMMIT_RECORD_DELAY * 5);
    cluster.log_writes(node) - before
}

#[test]
fn after_a_pause_a_restarted_node_has_the_last_write_without_a_leader() {
    for node in [1, 2] {
        let mut cluster = Cluster::with_leader(1);
        cluster.put(1, 1, "key", "last");
        assert_eq!(writes_in_a_pause(&mut cluster, node), 1);

        cluster.cut_off(node);
        cluster.restart(node);
        cluster.pass(Duration::from_secs(1));
        assert_eq!(cluster.value(node, "key"), Some(b"last".to_vec()), "on node {node}");
    }
}

#[test]
fn regular_writes_need_no_commit_record() {
    let mut cluster = Cluster::with_leader(1);
    let before = [1, 2].map(|node| cluster.log_writes(node));

    for request in 0..10 {
        cluster.put(1, request, "key", "value");
        cluster.pass(COMMIT_RECORD_DELAY * 3 / 4);
    }

    let after = [1, 2].map(|node| cluster.log_writes(node));
    assert_eq!(after, before.map(|writes| writes + 10));
}

#[test]
fn a_durable_state_needs_no_commit_record() {
    let mut cluster = Cluster::with_leader(1);
    cluster.put(1, 1, "key", "value");
    // The first entry is the leader's noop.
    cluster.stored(1, 2);

    assert_eq!(writes_in_a_pause(&mut cluster, 1), 0);
}

#[test]
fn the_only_voter_needs_no_commit_record() {
    let mut cluster = Cluster::new(1);
    cluster.pass(Duration::from_secs(1));
    cluster.put(1, 1, "key", "value");
    cluster.answer(1, 1).expect("the node has elected itself");

    assert_eq!(writes_in_a_pause(&mut cluster, 1), 0);
}

#[test]
fn a_full_disk_gets_no_commit_record() {
    let mut cluster = Cluster::with_leader(1);
    cluster.put(1, 1, "key", "value");
    cluster.set_room(2, Room::Low);

    assert_eq!(writes_in_a_pause(&mut cluster, 2), 0);
}

#[test]
fn a_commit_record_on_stalled_disks_stops_no_read() {
    let mut cluster = Cluster::with_leader(1);
    cluster.put(1, 1, "key", "value");
    for node in 1..=3 {
        cluster.hold_disk(node);
    }

    assert_eq!(writes_in_a_pause(&mut cluster, 1), 1);
    assert_eq!(cluster.leader(), Some(1));
    cluster.get(2, 2, "key", Consistency::Linearizable);
    assert_eq!(cluster.found(2, 2), Some(b"value".to_vec()));

    for node in 1..=3 {
        cluster.release_disk(node);
    }
    cluster.put(1, 3, "key", "later");
    cluster.answer(1, 3).expect("writes continue behind the record");
}

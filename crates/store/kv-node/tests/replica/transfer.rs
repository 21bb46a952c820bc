//! Transfers of leadership to nodes that cannot take over.

use std::time::Duration;

use raft_storage::Room;

use crate::cluster::{Cluster, HEARTBEAT};

const MOMENT: Duration = Duration::from_millis(10);

fn expect_failed_transfer(cluster: &Cluster, node: u64, request: u64) {
    let error = cluster.error(node, request).to_string();
    assert!(error.contains("did not take over"), "{error}");
}

/// A process that is paused during a write takes the pause for a stall of its disk.
#[test]
fn a_node_that_was_stalled_declines_and_writes_continue() {
    let mut cluster = Cluster::with_leader(1);
    cluster.hold_disk(1);
    cluster.put(1, 1, "key", "value");
    let leader = cluster.wait_for_other_leader(1);
    cluster.release_disk(1);
    cluster.pass(4 * HEARTBEAT);

    cluster.transfer(leader, 2, 1);
    cluster.pass(MOMENT);
    expect_failed_transfer(&cluster, leader, 2);

    cluster.put(leader, 3, "key", "later");
    cluster.pass(MOMENT);
    cluster.answer(leader, 3).unwrap();
}

#[test]
fn writes_continue_while_the_target_is_silent_or_behind() {
    let mut cluster = Cluster::with_leader(1);
    cluster.cut_off(2);
    cluster.pass(2 * HEARTBEAT);

    cluster.transfer(1, 1, 2);
    cluster.put(1, 2, "key", "value");
    cluster.pass(MOMENT);
    cluster.answer(1, 2).unwrap();

    cluster.pass(7 * HEARTBEAT);
    expect_failed_transfer(&cluster, 1, 1);

    cluster.transfer(1, 3, 2);
    cluster.heal(2);
    cluster.pass(5 * HEARTBEAT);
    cluster.answer(1, 3).unwrap();
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn a_leader_that_stops_asks_the_next_voter_if_one_declines() {
    for (full, other) in [(2, 3), (3, 2)] {
        let mut cluster = Cluster::with_leader(1);
        cluster.set_room(full, Room::Low);

        cluster.stop(1);
        cluster.pass(MOMENT);
        assert!(cluster.has_stopped(1));
        assert_eq!(cluster.leader(), Some(other));
    }
}

//! The first election of nodes that start together: it must not wait for an election timeout.

use std::time::Duration;

use raft_core::RoleKind;
use raft_storage::Room;

use crate::cluster::{Cluster, HEARTBEAT};

/// Shorter than all intervals and timeouts of a node.
const AT_ONCE: Duration = Duration::from_millis(5);

/// Returns three nodes that have just restarted, with logs that start with the write of `key`.
fn restarted() -> Cluster {
    let mut cluster = Cluster::with_leader(2);
    cluster.put(2, 1, "key", "value");
    cluster.pass(Duration::from_millis(100));
    for node in 1..=3 {
        cluster.restart(node);
    }
    cluster
}

fn connect_all(cluster: &mut Cluster) {
    for node in 1..=3 {
        for other in (1..=3).filter(|other| *other != node) {
            cluster.connect(node, other);
        }
    }
}

#[test]
fn nodes_that_start_together_elect_a_leader_when_they_are_connected() {
    let mut cluster = restarted();
    cluster.pass(Duration::from_millis(20));
    assert_eq!(cluster.leader(), None, "nobody reaches anybody");

    connect_all(&mut cluster);
    cluster.pass(AT_ONCE);
    assert_eq!(cluster.leader(), Some(1));

    cluster.put(1, 2, "key", "another value");
    cluster.answer(1, 2).expect("it leads");
}

#[test]
fn a_node_with_the_newest_log_does_not_wait_for_its_turn() {
    let mut cluster = Cluster::with_leader(2);
    cluster.cut_off(1);
    cluster.put(2, 1, "key", "value");
    cluster.answer(2, 1).expect("two are a majority");

    for node in 1..=3 {
        cluster.restart(node);
    }
    cluster.heal(1);
    connect_all(&mut cluster);
    cluster.pass(AT_ONCE);

    assert_eq!(cluster.leader(), Some(2));
    assert_eq!(cluster.value(2, "key"), Some(b"value".to_vec()));
}

#[test]
fn a_node_with_a_full_disk_does_not_campaign_and_the_next_one_wins() {
    let mut cluster = restarted();
    cluster.set_room(1, Room::Low);

    connect_all(&mut cluster);
    cluster.pass(AT_ONCE);
    assert_eq!(cluster.leader(), None);

    cluster.pass(HEARTBEAT);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn a_majority_does_not_wait_for_a_missing_node() {
    let mut cluster = restarted();
    cluster.cut_off(1);
    cluster.connect(2, 3);
    cluster.connect(3, 2);
    cluster.pass(HEARTBEAT + AT_ONCE);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn a_node_that_has_lost_its_majority_does_not_campaign() {
    let mut cluster = restarted();
    cluster.connect(3, 1);
    cluster.pass(HEARTBEAT);
    cluster.disconnect(3, 1);
    cluster.pass(HEARTBEAT + AT_ONCE);
    assert_eq!(cluster.role(3), RoleKind::Follower, "its turn is over");
}

/// The node campaigns before it gets the leader's heartbeat, and the others deny their votes.
#[test]
fn a_node_that_starts_in_a_cluster_with_a_leader_does_not_disturb_it() {
    for node in [1, 3] {
        let mut cluster = Cluster::with_leader(2);
        let term = cluster.term(2);

        cluster.restart(node);
        for other in (1..=3).filter(|other| *other != node) {
            cluster.connect(node, other);
            cluster.connect(other, node);
        }

        for _ in 0..100 {
            cluster.pass(Duration::from_millis(10));
            assert_eq!(cluster.leader(), Some(2));
            assert_eq!((1..=3).map(|id| cluster.term(id)).max(), Some(term));
        }
    }
}

/// The leader itself restarts, so quickly that the others still follow it.
#[test]
fn a_leader_that_restarts_quickly_is_followed_by_an_election() {
    let mut cluster = Cluster::with_leader(1);
    cluster.restart(1);
    connect_all(&mut cluster);

    let leader = cluster.wait_for_other_leader(0);
    cluster.pass(HEARTBEAT);
    cluster.put(leader, 1, "key", "value");
    cluster.answer(leader, 1).expect("it leads");
}

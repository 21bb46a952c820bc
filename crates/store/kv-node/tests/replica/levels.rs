//! The feature level: the floor that every leader establishes, and the way to a level above it.

use std::time::Duration;

use kv_proto::levels::{MIN_FEATURE_LEVEL, QUOTA_LEVEL, TIMELINE_LEVEL};
use kv_proto::quota::{QuotaCommand, QuotaRule};
use kv_proto::{ClusterCommand, Feature, RpcError, RpcReply};
use raft_storage::Room;

use crate::cluster::{Cluster, enclose_own};

const FLOOR: u32 = MIN_FEATURE_LEVEL;

/// No level is above the real floor, so quotas play the part of the next level.
const LOWERED_FLOOR: u32 = QUOTA_LEVEL - 1;

const MOMENT: Duration = Duration::from_millis(100);

const LEVEL_MISSING: RpcError = RpcError::LevelMissing(Feature::Other);

fn level(cluster: &Cluster, node: u64) -> u32 {
    cluster.store(node).cluster().feature_level
}

/// Returns a cluster whose leader, node 1, keeps it at this level. The others are upgraded.
fn led_at(level: u32) -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.install(1, level..=level);
    cluster.install(2, FLOOR..=FLOOR);
    cluster.install(3, FLOOR..=FLOOR);
    for node in 1..=3 {
        cluster.announce(node, FLOOR);
    }
    cluster.led_by(1)
}

fn set_quota(cluster: &mut Cluster, node: u64, request: u64) -> Result<(), RpcError> {
    let rule = QuotaCommand::Set(QuotaRule::new("a/", None, Some(9)));
    cluster.write(node, request, enclose_own(&ClusterCommand::Quota(rule.into())));
    cluster.turn(node);
    cluster.answer(node, request).map(drop)
}

#[test]
fn an_upgraded_leader_raises_the_level_while_a_member_is_down() {
    for old_level in TIMELINE_LEVEL..FLOOR {
        let mut cluster = led_at(old_level);
        let timeline = cluster.store(1).cluster().timeline;
        assert_eq!(level(&cluster, 1), old_level);

        cluster.cut_off(1);
        let leader = cluster.wait_for_other_leader(1);
        cluster.pass(MOMENT);
        assert_eq!(level(&cluster, leader), FLOOR);
        assert_eq!(cluster.store(leader).cluster().timeline, timeline);
        assert_eq!(set_quota(&mut cluster, leader, 1), Ok(()));
    }
}

/// Below level 7, the replicas would reject a value that the settings allow.
#[test]
fn no_write_enters_the_log_before_the_floor_is_applied() {
    let mut cluster = led_at(6);
    cluster.cut_off(1);
    cluster.lose_entries();
    let leader = cluster.wait_for_other_leader(1);

    cluster.put(leader, 1, "key", "value");
    cluster.trace_later(leader, 2);
    assert_eq!(cluster.error(leader, 1), RpcError::NoLeader);
    assert_eq!(cluster.error(leader, 2), RpcError::NoLeader);

    cluster.stop_losing_entries();
    cluster.pass(10 * MOMENT);
    cluster.put(leader, 3, "key", &"x".repeat(3 << 19));
    cluster.answer(leader, 3).unwrap();
}

#[test]
fn a_follower_does_not_wait_for_the_floor() {
    let mut cluster = led_at(6);
    cluster.ask_time(2, 1);
    assert!(matches!(cluster.answer(2, 1).unwrap().reply, RpcReply::Time(Some(_))));

    cluster.put(2, 2, "key", "value");
    assert!(matches!(cluster.error(2, 2), RpcError::NotLeader { leader: 1, .. }));
    assert!(matches!(set_quota(&mut cluster, 2, 3), Err(RpcError::NotLeader { leader: 1, .. })));
}

#[test]
fn a_node_without_a_clock_sends_the_question_for_the_time_to_its_leader() {
    let mut cluster = Cluster::new(3);
    for node in 1..=3 {
        cluster.install(node, FLOOR..=FLOOR);
    }
    cluster.lose_entries();
    let mut cluster = cluster.led_by(1);

    cluster.ask_time(1, 1);
    cluster.ask_time(2, 1);
    assert_eq!(cluster.error(1, 1), RpcError::NoLeader);
    assert!(matches!(cluster.error(2, 1), RpcError::NotLeader { leader: 1, .. }));
}

#[test]
fn full_disks_do_not_keep_a_cluster_below_the_floor() {
    let mut cluster = led_at(6);
    cluster.cut_off(1);
    for node in [2, 3] {
        cluster.set_room(node, Room::Low);
    }

    let leader = cluster.wait_for_other_leader(1);
    cluster.pass(MOMENT);
    assert_eq!(level(&cluster, leader), FLOOR);

    cluster.put(leader, 1, "key", "value");
    assert!(matches!(cluster.error(leader, 1), RpcError::NoSpace { .. }));
}

/// Returns a cluster at the lowered floor, in which only node 3 lacks the next level.
fn before_the_last_upgrade() -> Cluster {
    let mut cluster = Cluster::new(3);
    for node in 1..=3 {
        cluster.install(node, LOWERED_FLOOR..=QUOTA_LEVEL);
    }
    for (node, announced) in [(1, QUOTA_LEVEL), (2, QUOTA_LEVEL), (3, LOWERED_FLOOR)] {
        cluster.announce(node, announced);
    }
    cluster.led_by(1)
}

#[test]
fn only_a_command_raises_the_level_above_the_floor_and_only_after_the_last_upgrade() {
    let mut cluster = before_the_last_upgrade();
    assert_eq!(set_quota(&mut cluster, 1, 1), Err(LEVEL_MISSING));
    assert_eq!(set_quota(&mut cluster, 2, 1), Err(LEVEL_MISSING));

    cluster.announce(3, QUOTA_LEVEL);
    cluster.pass(20 * MOMENT);
    assert_eq!(level(&cluster, 1), LOWERED_FLOOR);

    assert_eq!(set_quota(&mut cluster, 1, 2), Err(RpcError::NoLeader));
    assert_eq!(level(&cluster, 1), QUOTA_LEVEL);
    assert_eq!(set_quota(&mut cluster, 1, 3), Ok(()));
}

#[test]
fn a_command_that_fails_while_a_member_is_down_does_not_raise_the_level_later() {
    let mut cluster = before_the_last_upgrade();
    cluster.announce(3, QUOTA_LEVEL);
    cluster.pass(MOMENT);

    cluster.cut_off(3);
    cluster.pass(Duration::from_secs(10));
    assert_eq!(set_quota(&mut cluster, 1, 1), Err(LEVEL_MISSING));

    cluster.heal(3);
    cluster.pass(20 * MOMENT);
    assert_eq!(level(&cluster, 1), LOWERED_FLOOR);
}

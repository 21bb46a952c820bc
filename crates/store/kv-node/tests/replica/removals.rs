//! Removals of voters: one at a time, and only if the others can commit.

use std::time::Duration;

use kv_proto::{MemberCommand, Outcome, RpcError};
use raft_core::RoleKind;
use raft_storage::Room;

use crate::cluster::{Cluster, HEARTBEAT};
use crate::disk::put_large;

/// Otherwise two leaders in a row could each accept their own removal, and leave no voter.
#[test]
fn a_new_leader_removes_no_member_before_it_knows_the_removals_of_earlier_ones() {
    let mut cluster = Cluster::with_leader(1);
    // Node 2 is elected, but cannot commit the first entry of its term.
    cluster.lose_entries();
    cluster.transfer(1, 1, 2);
    assert_eq!(cluster.role(2), RoleKind::Leader);

    cluster.remove(2, 2, 3);
    assert_eq!(cluster.error(2, 2), RpcError::Busy);

    cluster.stop_losing_entries();
    cluster.pass(2 * HEARTBEAT);
    cluster.remove(2, 3, 3);
    cluster.answer(2, 3).expect("it is recorded");
}

/// A client waits for the election, so its request arrives in the very first moment of the term.
#[test]
fn a_new_leader_counts_no_voter_as_running_that_has_not_responded_to_it() {
    let mut cluster = Cluster::with_leader(1);
    cluster.cut_off(1);
    let leader = cluster.wait_for_other_leader(1);
    let follower = 5 - leader;
    cluster.pass(HEARTBEAT);

    for (request, removed) in [(1, follower), (2, leader)] {
        cluster.remove(leader, request, removed);
        assert_eq!(cluster.error(leader, request), RpcError::Busy);
    }

    cluster.pass(Duration::from_secs(1));
    cluster.remove(leader, 3, follower);
    let error = cluster.error(leader, 3).to_string();
    assert!(error.contains("only 1 of 2 voters are running"), "{error}");
}

#[test]
fn a_removal_waits_for_a_needed_voter_whose_connection_has_just_broken() {
    let mut cluster = Cluster::with_leader(1);
    cluster.cut_off(3);
    cluster.disconnect(1, 3);

    cluster.remove(1, 1, 2);
    assert_eq!(cluster.error(1, 1), RpcError::Busy);

    cluster.heal(3);
    cluster.pass(2 * HEARTBEAT);
    cluster.remove(1, 2, 2);
    cluster.answer(1, 2).expect("it is recorded");
}

#[test]
fn a_new_leader_removes_its_silent_predecessor_without_waiting() {
    let mut cluster = Cluster::with_leader(1);
    cluster.cut_off(1);
    let leader = cluster.wait_for_other_leader(1);
    cluster.pass(HEARTBEAT);

    cluster.remove(leader, 1, 1);
    cluster.answer(leader, 1).expect("it is recorded");
}

/// Otherwise the last two voters could both be recorded as removed.
#[test]
fn a_removal_waits_for_the_one_before_however_long_its_outcome_is_unknown() {
    let mut cluster = Cluster::with_leader(1);
    cluster.stored(1, 1);
    cluster.remove(1, 1, 3);
    cluster.pass(Duration::from_secs(10));

    cluster.remove(1, 2, 2);
    assert_eq!(cluster.error(1, 2), RpcError::Busy);
}

/// Only a leader checks a removal, and a write is proposed at the end of its iteration.
#[test]
fn a_candidate_that_is_elected_in_the_same_iteration_proposes_no_unchecked_removal() {
    let mut cluster = Cluster::with_leader(1);
    cluster.delay_votes();
    cluster.transfer(1, 1, 2);
    assert_eq!(cluster.role(2), RoleKind::Candidate);

    cluster.change_members_later(2, 2, MemberCommand::Remove { id: 3 });
    cluster.deliver_votes();
    cluster.turn(2);

    assert_eq!(cluster.role(2), RoleKind::Leader);
    assert_eq!(cluster.error(2, 2).outcome(), Outcome::NotApplied);
}

#[test]
fn a_removal_that_was_rejected_holds_up_no_other_once_the_log_is_stored() {
    let mut cluster = Cluster::with_leader(1);
    // The core accepts no proposals during a transfer, and this one cannot succeed.
    cluster.cut_off(3);
    cluster.transfer(1, 1, 3);
    cluster.remove(1, 2, 2);
    assert_eq!(cluster.error(1, 2).outcome(), Outcome::NotApplied);

    cluster.pass(Duration::from_secs(10));
    cluster.stored(1, cluster.store(1).applied_index());
    cluster.turn(1);
    cluster.remove(1, 3, 3);
    cluster.answer(1, 3).expect("it is recorded");
}

#[test]
fn a_rejected_removal_does_not_wait_for_a_commit_of_the_state() {
    let mut cluster = Cluster::with_leader(1);
    cluster.cut_off(3);
    cluster.transfer(1, 1, 3);
    cluster.remove(1, 2, 2);
    assert_eq!(cluster.error(1, 2).outcome(), Outcome::NotApplied);
    cluster.pass(Duration::from_secs(10));
    let log_end = cluster.store(1).applied_index();

    cluster.applied(1, log_end - 1);
    cluster.remove(1, 3, 3);
    assert!(cluster.error(1, 3).to_string().contains("removal of node 2 is still pending"));

    cluster.applied(1, log_end);
    cluster.remove(1, 4, 3);
    cluster.answer(1, 4).expect("it is recorded");
}

#[test]
fn no_voter_is_removed_if_the_quorum_would_need_one_that_stores_nothing() {
    let faults: [fn(&mut Cluster); 2] = [|it| it.set_room(3, Room::Scarce), |it| it.hold_disk(3)];
    for fault in faults {
        let mut cluster = Cluster::with_leader(1);
        fault(&mut cluster);
        cluster.put(1, 1, "key", "value");
        cluster.pass(Duration::from_secs(3));

        cluster.remove(1, 2, 2);
        let error = cluster.error(1, 2).to_string();
        assert!(error.contains("needs node 3, which has not stored"), "{error}");

        cluster.remove(1, 3, 3);
        cluster.answer(1, 3).expect("that node itself can go");
    }
}

#[test]
fn a_new_leader_counts_on_no_voter_that_was_behind_before_the_election() {
    let mut cluster = Cluster::with_leader(1);
    cluster.set_state_waits(3, true);
    (1..=40).for_each(|request| put_large(&mut cluster, request));
    cluster.transfer(1, 41, 2);
    assert_eq!(cluster.leader(), Some(2));

    for request in 1..=30 {
        cluster.remove(2, request, 1);
        let error = cluster.error(2, request);
        assert!(error == RpcError::Busy || error.to_string().contains("not stored"), "{error}");
        cluster.pass(Duration::from_millis(100));
    }

    let error = cluster.error(2, 30).to_string();
    assert!(error.contains("needs node 3, which has not stored"), "{error}");
}

#[test]
fn a_full_voter_is_counted_on_only_for_the_removal_of_another_full_one() {
    let mut cluster = Cluster::with_leader(1);
    cluster.set_room(3, Room::Low);
    cluster.pass(Duration::from_secs(3));

    cluster.remove(1, 1, 2);
    let error = cluster.error(1, 1).to_string();
    assert!(error.contains("needs node 3, whose disk is full"), "{error}");

    cluster.set_room(2, Room::Low);
    cluster.pass(Duration::from_secs(1));
    cluster.remove(1, 2, 2);
    cluster.answer(1, 2).expect("it is recorded");
}

#[test]
fn a_voter_that_lags_is_not_removed_if_the_quorum_needs_its_space() {
    let mut cluster = Cluster::with_leader(1);
    cluster.hold_disk(2);
    cluster.put(1, 1, "key", "value");
    cluster.set_room(3, Room::Low);
    cluster.pass(Duration::from_secs(3));

    cluster.remove(1, 2, 2);
    let error = cluster.error(1, 2).to_string();
    assert!(error.contains("needs node 3, whose disk is full"), "{error}");
}

#[test]
fn the_removal_of_a_crashed_voter_beside_a_full_one_only_waits() {
    let mut cluster = Cluster::with_leader(1);
    cluster.set_room(3, Room::Low);
    cluster.pass(Duration::from_secs(1));
    cluster.cut_off(2);
    cluster.disconnect(1, 2);

    cluster.remove(1, 1, 2);
    assert_eq!(cluster.error(1, 1), RpcError::Busy);

    cluster.pass(Duration::from_secs(1));
    cluster.remove(1, 2, 2);
    cluster.answer(1, 2).expect("it is recorded");
}

#[test]
fn a_voter_that_trails_a_stream_of_writes_holds_up_no_removal() {
    let mut cluster = Cluster::with_leader(1);
    cluster.set_sync_time(3, 100);
    for request in 0..100 {
        cluster.put(1, request, "key", "value");
        cluster.pass(Duration::from_millis(30));
    }

    cluster.remove(1, 100, 2);
    cluster.pass(Duration::from_millis(1));
    cluster.answer(1, 100).expect("it is recorded");
}

#[test]
fn a_voter_that_is_the_reason_why_nothing_commits_is_not_counted_on() {
    let mut cluster = Cluster::with_leader(1);
    cluster.cut_off(2);
    cluster.hold_disk(3);
    cluster.put(1, 1, "key", "value");
    cluster.pass(Duration::from_secs(3));

    cluster.remove(1, 2, 2);
    let error = cluster.error(1, 2).to_string();
    assert!(error.contains("needs node 3, which has not stored"), "{error}");
}

#[test]
fn a_voter_with_space_is_not_removed_while_another_one_restarts() {
    let mut cluster = Cluster::new(5).led_by(1);
    cluster.set_room(4, Room::Low);
    cluster.set_room(5, Room::Low);
    cluster.cut_off(3);
    cluster.pass(Duration::from_secs(3));

    cluster.remove(1, 1, 2);
    let error = cluster.error(1, 1).to_string();
    assert!(error.contains("whose disk is full"), "{error}");
}

#[test]
fn a_dead_voter_is_removed_beside_a_stalled_and_a_full_one() {
    let mut cluster = Cluster::new(5).led_by(1);
    cluster.hold_disk(3);
    cluster.put(1, 1, "key", "value");
    cluster.set_room(4, Room::Low);
    cluster.cut_off(5);
    cluster.pass(Duration::from_secs(3));

    cluster.remove(1, 2, 5);
    cluster.answer(1, 2).expect("it is recorded");
}

/// While nothing is written, a stalled disk looks like a healthy one.
#[test]
fn a_voter_leaves_only_when_the_remaining_majority_has_stored_its_removal() {
    for stalled in [1, 3] {
        let mut cluster = Cluster::with_leader(1);
        cluster.hold_disk(stalled);

        cluster.remove(1, 1, 2);
        cluster.learn_removal(1, 2);
        cluster.pass(Duration::from_millis(200));
        assert_eq!(cluster.voters(1), [1, 2, 3], "node {stalled} is stalled");

        cluster.release_disk(stalled);
        cluster.pass(Duration::from_millis(200));
        assert_eq!(cluster.voters(1), [1, 3]);
    }
}

#[test]
fn a_new_leader_finishes_no_removal_that_would_cost_its_quorum() {
    let mut cluster = Cluster::with_leader(1);
    cluster.remove(1, 1, 3);
    cluster.cut_off(1);
    let leader = cluster.wait_for_other_leader(1);

    cluster.learn_removal(leader, 3);
    cluster.pass(Duration::from_secs(5));
    cluster.learn_removal(5 - leader, 3);
    cluster.pass(Duration::from_secs(5));

    let leader = cluster.leader().expect("two of three voters run");
    cluster.put(leader, 2, "key", "value");
    cluster.answer(leader, 2).expect("two of three voters run");

    for (request, id) in [(3, 1), (4, 3)] {
        cluster.remove(leader, request, id);
        let error = cluster.error(leader, request).to_string();
        assert!(error.contains("removal of node 3 is still pending"), "{error}");
        assert!(error.contains("only 1 of 2 voters are running"), "{error}");
    }

    cluster.heal(1);
    cluster.learn_removal(1, 3);
    cluster.pass(Duration::from_secs(5));
    assert_eq!(cluster.voters(1), [1, 2]);
}

#[test]
fn a_recorded_removal_does_not_wait_for_a_pause_in_the_writes() {
    let mut cluster = Cluster::with_leader(1);
    cluster.set_sync_time(3, 100);
    cluster.remove(1, 100, 2);
    cluster.learn_removal(1, 2);

    for request in 0..30 {
        cluster.put(1, request, "key", "value");
        cluster.pass(Duration::from_millis(30));
    }
    assert_eq!(cluster.voters(1), [1, 3]);
}

#[test]
fn a_new_address_of_a_voter_whose_removal_waits_stays_out_of_the_log() {
    let mut cluster = Cluster::with_leader(1);
    cluster.hold_disk(3);
    cluster.remove(1, 1, 2);
    cluster.learn_removal(1, 2);
    let applied = cluster.store(1).applied_index();

    let raft_address = "new:1".into();
    let client_address = "new:2".into();
    cluster.change_members_later(1, 2, MemberCommand::Move { id: 2, raft_address, client_address });
    cluster.pass(HEARTBEAT);

    assert!(cluster.error(1, 2).to_string().contains("node 2 was removed"));
    assert_eq!(cluster.store(1).applied_index(), applied);
}

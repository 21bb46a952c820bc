//! When a linearizable read at a follower takes one round trip, and when it needs heartbeats.

use std::time::Duration;

use raft_core::{
    Body, ConfigChange, Index, Input, Message, Outcome, ReadMode, Snapshot, Ticket, Time,
};

use crate::cluster::{Cluster, at, message, n, replace};

/// The bit of a request id with which a follower vouches for its term.
const VOUCHED: u64 = 1 << 43;

fn is_served(cluster: &Cluster, ticket: Ticket) -> bool {
    matches!(cluster.outcome(ticket), Some(Outcome::ReadAt(_)))
}

/// Completes a read, and returns whether the leader responded without a heartbeat round.
fn reads_in_one_round_trip(cluster: &mut Cluster, id: u64) -> bool {
    let ticket = cluster.read(n(id));
    assert_eq!(cluster.deliver_kind("ReadIndex"), 1);
    let replies = cluster.deliver_kind("ReadIndexReply");

    cluster.settle();
    assert!(is_served(cluster, ticket));
    replies == 1
}

/// n1 leads, and n2 has completed its first read.
fn after_first_read(size: u64) -> Cluster {
    let mut cluster = Cluster::with_joining(size, 1);
    cluster.elect(n(1));
    assert!(!reads_in_one_round_trip(&mut cluster, 2));
    cluster
}

fn commit(cluster: &mut Cluster, leader: u64, command: &str) {
    let ticket = cluster.propose(n(leader), &[command])[0];
    cluster.settle();
    assert!(cluster.is_committed(ticket));
}

/// Begins a read at n2, and takes its request to n1 off the network.
fn intercept_read(cluster: &mut Cluster) -> (Ticket, Message) {
    let ticket = cluster.read(n(2));
    cluster.persist_everywhere();

    let link = (n(2), n(1));
    let at = cluster.network.find(link, |it| matches!(it.body, Body::ReadIndex { .. }));
    let request = at.and_then(|at| cluster.network.take(link, at));
    (ticket, request.expect("a request"))
}

#[test]
fn a_read_takes_one_round_trip_if_two_voters_are_a_quorum() {
    for size in 2..=5 {
        let mut cluster = after_first_read(size);
        assert_eq!(reads_in_one_round_trip(&mut cluster, 2), size <= 3, "{size} voters");
    }
}

#[test]
fn a_read_after_a_write_needs_only_two_messages() {
    let mut cluster = after_first_read(3);
    commit(&mut cluster, 1, "a");
    assert_eq!(cluster.status(n(2)).commit, Index::new(1));

    let ticket = cluster.read(n(2));
    cluster.deliver_kind("ReadIndex");
    cluster.deliver_kind("ReadIndexReply");

    assert_eq!(cluster.outcome(ticket), Some(Outcome::ReadAt(Index::new(2))));
    assert_eq!(cluster.network.busy_links(), []);
}

#[test]
fn the_first_read_after_a_restart_or_an_election_needs_heartbeats() {
    let mut cluster = after_first_read(3);

    cluster.crash(n(2), 0);
    cluster.restart(n(2));
    cluster.run(Duration::from_millis(100));
    assert!(!reads_in_one_round_trip(&mut cluster, 2));
    assert!(reads_in_one_round_trip(&mut cluster, 2));

    cluster.transfer(n(1), n(3));
    cluster.settle();
    assert!(!reads_in_one_round_trip(&mut cluster, 2));
    assert!(reads_in_one_round_trip(&mut cluster, 2));
}

#[test]
fn a_first_read_counts_although_its_request_was_retried() {
    let mut cluster = Cluster::new(3);
    cluster.elect(n(1));
    let (_, request) = intercept_read(&mut cluster);

    cluster.time_out(n(2));
    let retry = cluster.network.take((n(2), n(1)), 0).expect("a retry");
    assert!(matches!(retry.body, Body::ReadIndex { .. }));
    cluster.receive(request);
    cluster.settle();

    assert!(reads_in_one_round_trip(&mut cluster, 2));
}

#[test]
fn a_lease_read_does_not_count_as_the_first_read() {
    let drift = Some(Duration::from_millis(10));
    let mut cluster = Cluster::configured(3, |config| config.lease_drift = drift);
    cluster.elect(n(1));
    cluster.run(Duration::from_millis(100));

    let ticket = cluster.read_by(n(2), ReadMode::Lease);
    cluster.settle();
    assert!(is_served(&cluster, ticket));

    assert!(!reads_in_one_round_trip(&mut cluster, 2));
}

#[test]
fn a_read_at_a_learner_needs_heartbeats() {
    let mut cluster = after_first_read(3);
    cluster.change(n(1), ConfigChange::Demote(n(2)));
    cluster.settle();

    assert!(!reads_in_one_round_trip(&mut cluster, 2));
}

#[test]
fn a_read_during_a_membership_change_needs_heartbeats() {
    for change in [ConfigChange::Remove(n(3)), replace(&[1, 2, 4])] {
        let mut cluster = after_first_read(3);
        cluster.change(n(1), ConfigChange::AddLearner(n(4)));
        cluster.settle();

        cluster.change(n(1), change);
        assert!(!reads_in_one_round_trip(&mut cluster, 2));
        assert!(reads_in_one_round_trip(&mut cluster, 2));
    }
}

#[test]
fn every_read_at_a_recovering_node_needs_heartbeats() {
    let mut cluster = Cluster::new(3);
    cluster.elect(n(1));
    let copy = cluster.copy_disk(n(2));
    commit(&mut cluster, 1, "a");

    cluster.cut_between(&[2], &[3]);
    cluster.roll_back(n(2), copy);
    cluster.run(Duration::from_secs(1));
    assert!(cluster.status(n(2)).recovering);
    assert!(!reads_in_one_round_trip(&mut cluster, 2));
    assert!(!reads_in_one_round_trip(&mut cluster, 2));

    cluster.heal();
    cluster.run(Duration::from_secs(1));
    assert!(reads_in_one_round_trip(&mut cluster, 2));
}

#[test]
fn a_node_that_forgot_an_election_gets_no_read_index_from_the_deposed_leader() {
    let mut cluster = after_first_read(3);
    let copy = cluster.copy_disk(n(2));
    commit(&mut cluster, 1, "old");

    cluster.isolate(n(1));
    cluster.elect(n(3));
    commit(&mut cluster, 3, "new");
    cluster.roll_back(n(2), copy);
    cluster.heal();
    cluster.isolate(n(3));

    // The append names the leader, but neither node knows of the rollback yet.
    cluster.propose(n(1), &["stale"]);
    cluster.deliver_kind("Append");
    let (ticket, request) = intercept_read(&mut cluster);
    cluster.receive(request);

    assert_eq!(cluster.deliver_kind("ReadIndexReply"), 0);
    cluster.settle();
    assert!(!is_served(&cluster, ticket));
}

#[test]
fn a_duplicated_request_confirms_no_other_read() {
    let mut cluster = after_first_read(3);
    let (_, request) = intercept_read(&mut cluster);
    cluster.receive(request.clone());
    cluster.settle();

    let (at_follower, _) = intercept_read(&mut cluster);
    let at_leader = cluster.read(n(1));
    cluster.receive(request);

    assert_eq!(cluster.deliver_kind("ReadIndexReply"), 1);
    assert_eq!(cluster.outcome(at_follower), None);
    assert_eq!(cluster.outcome(at_leader), None);
}

#[test]
fn a_request_counts_only_if_it_vouches_for_the_leaders_term() {
    for (term, id, replies) in [(2, VOUCHED | 9, 1), (1, VOUCHED | 9, 0), (2, 9, 0)] {
        let mut cluster = after_first_read(3);
        cluster.transfer(n(1), n(3));
        cluster.settle();

        cluster.receive(message(2, 3, term, Body::ReadIndex { id, mode: ReadMode::Confirmed }));
        assert_eq!(cluster.deliver_kind("ReadIndexReply"), replies, "term {term}, id {id:x}");
    }
}

#[test]
fn a_vouched_request_waits_for_the_first_commit_of_the_term() {
    let mut cluster = Cluster::new(3);
    cluster.settle();
    cluster.win(n(1));

    let request = Body::ReadIndex { id: VOUCHED | 9, mode: ReadMode::Confirmed };
    cluster.receive(message(2, 1, 1, request));
    assert_eq!(cluster.deliver_kind("ReadIndexReply"), 0);
}

#[test]
fn a_read_index_commits_nothing_while_a_snapshot_is_installed() {
    let mut cluster = after_first_read(3);
    commit(&mut cluster, 1, "a");
    cluster.read(n(2));
    cluster.deliver_kind("ReadIndex");
    let reply = cluster.network.take((n(1), n(2)), 0).expect("a reply");

    // The node continues outside the cluster, whose oracle would reject an invented snapshot.
    let mut raft = cluster.nodes[&n(2)].raft.clone().expect("a running node");
    let snapshot = Snapshot { at: at(1, 9), cluster: raft.cluster().clone().into() };
    for message in [message(1, 2, 1, Body::Snapshot(snapshot)), reply] {
        raft.step(Time::ZERO, Input::Message(message), &mut Vec::new());
    }

    assert_eq!(raft.status().commit, Index::new(1));
}

/// The node is still in its term, but its stored commit index lags behind acknowledged writes.
#[test]
fn a_leader_that_has_restarted_returns_no_read_index() {
    let mut cluster = after_first_read(3);
    commit(&mut cluster, 1, "a");
    cluster.crash(n(1), 0);
    cluster.restart(n(1));

    let ticket = cluster.read(n(2));
    cluster.settle();
    assert_eq!(cluster.outcome(ticket), None);
}

#[test]
fn a_read_index_does_not_commit_the_entry_of_a_deposed_leader() {
    let mut cluster = after_first_read(3);
    cluster.isolate(n(1));
    cluster.propose(n(1), &["replaced"]);
    cluster.elect(n(3));
    cluster.heal();
    cluster.time_out(n(3));
    cluster.deliver_kind("Heartbeat");
    cluster.persist_everywhere();
    cluster.deliver_kind("HeartbeatReply");

    // No append arrives, so n1 keeps its own entry at the read index.
    for _ in 0..2 {
        cluster.read(n(1));
        for kind in ["ReadIndex", "Heartbeat", "HeartbeatReply"] {
            cluster.deliver_kind(kind);
        }
        assert_eq!(cluster.deliver_kind("ReadIndexReply"), 1);
    }

    assert_eq!(cluster.status(n(1)).commit, Index::new(1));
}

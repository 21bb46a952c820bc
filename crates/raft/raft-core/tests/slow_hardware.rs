//! Elections and leaders on hardware that is slower than the configured timeouts of 150 to 300 ms.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::{ConfigChange, NodeId, Outcome, ReadMode, RoleKind, Term, Time};

use crate::cluster::{Cluster, n};

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const CONFIGURED_MAX: Duration = Duration::from_millis(300);

/// Runs a cluster whose links are instant, and whose disks take these times for each sync.
fn run_with_syncs(cluster: &mut Cluster, sync_millis: [u32; 3], span: Duration) {
    // The end of each sync in progress, and the number of writes that the sync covers.
    let mut syncs: BTreeMap<NodeId, (Time, usize)> = BTreeMap::new();
    let end = cluster.now + span;

    while cluster.now < end {
        cluster.now = cluster.now + 10 * MILLISECOND;
        cluster.wake_due();

        for (id, millis) in (1..).map(n).zip(sync_millis) {
            let pending = cluster.nodes[&id].disk.pending.len();
            if pending == 0 {
                continue;
            }
            let new_sync = (cluster.now + millis * MILLISECOND, pending);
            let (done_at, writes) = *syncs.entry(id).or_insert(new_sync);
            if done_at <= cluster.now {
                syncs.remove(&id);
                cluster.persist(id, writes);
            }
        }

        while let Some(link) = cluster.network.busy_links().first() {
            cluster.deliver(*link, 0);
        }
    }
}

/// Cuts the leader off for `span`, and lets the cluster recover. Returns whether the leader stayed.
fn survives_silence(cluster: &mut Cluster, span: Duration) -> bool {
    let leader = cluster.leader().unwrap();
    let term = cluster.status(leader).term;

    cluster.isolate(leader);
    cluster.run(span);
    cluster.heal();
    cluster.run(5 * SECOND);

    cluster.status(leader).term == term
}

/// Returns a cluster with read leases that has had ten elections in quick succession.
fn backed_off() -> Cluster {
    let mut cluster = Cluster::configured(3, |config| config.lease_drift = Some(20 * MILLISECOND));
    cluster.elect(n(1));

    for _ in 0..10 {
        assert!(!survives_silence(&mut cluster, 2100 * MILLISECOND), "the back-off is capped");
    }
    cluster
}

#[test]
fn equally_slow_disks_need_one_election_and_its_leader_stays() {
    for millis in [100, 550, 2000] {
        let mut cluster = Cluster::new(3);
        cluster.elect(n(1));
        cluster.crash(n(1), 0);

        // Two syncs, after an election timeout and a few steps of the test's clock.
        run_with_syncs(&mut cluster, [millis; 3], (2 * millis + 350) * MILLISECOND);
        let leader = cluster.leader().unwrap();

        let ticket = cluster.propose(leader, &["a"])[0];
        run_with_syncs(&mut cluster, [millis; 3], 10 * SECOND);
        assert!(cluster.is_committed(ticket), "{millis} ms");
        assert_eq!(cluster.status(leader).term, Term::new(2), "{millis} ms");
    }
}

#[test]
fn a_fast_candidate_backs_off_until_a_slow_voter_can_respond() {
    // Only n2 can be elected, because n3 lacks an entry.
    let mut cluster = Cluster::new(3);
    cluster.elect(n(1));
    cluster.isolate(n(3));
    cluster.propose(n(1), &["a"]);
    cluster.settle();
    cluster.crash(n(1), 0);
    cluster.heal();

    run_with_syncs(&mut cluster, [0, 0, 2000], 15 * SECOND);
    assert_eq!(cluster.leader(), Some(n(2)));
}

#[test]
fn pre_votes_that_cross_do_not_split_the_vote() {
    let mut cluster = Cluster::new(3);
    cluster.elect(n(1));
    cluster.crash(n(1), 0);

    cluster.time_out(n(2));
    cluster.time_out(n(3));
    cluster.settle();

    assert_eq!(cluster.leader(), Some(n(2)));
}

#[test]
fn a_pause_of_all_disks_changes_no_leader() {
    let mut cluster = Cluster::new(3);
    cluster.elect(n(1));

    let ticket = cluster.propose(n(1), &["a"])[0];
    run_with_syncs(&mut cluster, [3900, 3500, 3500], 5 * SECOND);

    assert!(cluster.is_committed(ticket));
    assert_eq!(cluster.oracle.leaders().len(), 1);
}

#[test]
fn a_leader_whose_disk_hangs_steps_down_even_if_nothing_commits() {
    let mut cluster = Cluster::new(3);
    cluster.elect(n(1));

    cluster.propose(n(1), &["a"]);
    run_with_syncs(&mut cluster, [u32::MAX, 0, 60_000], 21 * SECOND);

    assert_eq!(cluster.status(n(1)).role, RoleKind::Follower);
}

#[test]
fn a_transfer_waits_for_slow_disks() {
    let mut cluster = Cluster::new(3);
    cluster.elect(n(1));
    cluster.propose(n(1), &["a"]);
    run_with_syncs(&mut cluster, [1000; 3], 2 * SECOND);

    cluster.propose(n(1), &["b"]);
    let ticket = cluster.transfer(n(1), n(2));
    run_with_syncs(&mut cluster, [1000; 3], 5 * SECOND);

    assert_eq!(cluster.outcome(ticket), Some(Outcome::Transferred));
}

/// Returns a cluster whose last `writes` took `sync_millis` each, and that was then idle for long.
fn idle_after_slow_writes(writes: u32, sync_millis: u32) -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.elect(n(1));
    cluster.run(SECOND);

    for _ in 0..writes {
        cluster.propose(n(1), &["a"]);
        run_with_syncs(&mut cluster, [sync_millis; 3], 3 * sync_millis * MILLISECOND);
    }
    cluster.run(Duration::from_mins(10));
    cluster
}

#[test]
fn an_idle_leader_forgets_a_stall() {
    let cluster = idle_after_slow_writes(1, 5000);

    let timeout = cluster.nodes[&n(1)].raft.as_ref().unwrap().progress_timeout();
    assert!(timeout < CONFIGURED_MAX + 10 * MILLISECOND, "{timeout:?}");
}

#[test]
fn slow_commits_of_long_ago_do_not_excuse_a_hung_disk() {
    let mut cluster = idle_after_slow_writes(3, 5000);

    cluster.propose(n(1), &["b"]);
    run_with_syncs(&mut cluster, [u32::MAX, 0, 0], SECOND);

    assert_eq!(cluster.status(n(1)).role, RoleKind::Follower);
}

#[test]
fn disks_that_are_still_slow_after_an_idle_time_change_no_leader() {
    for millis in [100, 200, 350, 550, 2000] {
        let mut cluster = idle_after_slow_writes(3, millis);

        let ticket = cluster.propose(n(1), &["b"])[0];
        run_with_syncs(&mut cluster, [2 * millis, millis, millis], 10 * SECOND);

        assert!(cluster.is_committed(ticket), "{millis} ms");
        assert_eq!(cluster.oracle.leaders().len(), 1, "{millis} ms");
    }
}

#[test]
fn a_transfer_waits_for_disks_that_are_still_slow_after_an_idle_time() {
    let mut cluster = idle_after_slow_writes(2, 1000);

    cluster.propose(n(1), &["b"]);
    let ticket = cluster.transfer(n(1), n(2));
    run_with_syncs(&mut cluster, [1000; 3], 5 * SECOND);

    assert_eq!(cluster.outcome(ticket), Some(Outcome::Transferred));
}

#[test]
fn the_back_off_lasts_while_it_is_needed_and_then_decays() {
    let mut cluster = backed_off();

    for _ in 0..100 {
        assert!(survives_silence(&mut cluster, 800 * MILLISECOND));
    }

    cluster.run(Duration::from_mins(4));
    for node in cluster.nodes.values() {
        assert_eq!(node.raft.as_ref().unwrap().progress_timeout(), CONFIGURED_MAX);
    }
    assert!(!survives_silence(&mut cluster, 400 * MILLISECOND));
}

#[test]
fn successful_elections_do_not_make_a_lost_vote_expensive() {
    let mut cluster = backed_off();
    let leader = cluster.leader().unwrap();
    let candidate = n(leader.get() % 3 + 1);
    cluster.crash(leader, 0);

    cluster.time_out(candidate);
    cluster.deliver_kind("PreVote");
    cluster.deliver_kind("PreVoteReply");
    cluster.persist_everywhere();
    cluster.deliver_kind("Vote");
    cluster.persist_everywhere();
    cluster.network.lose_all_to(candidate);
    assert_eq!(cluster.status(candidate).role, RoleKind::Candidate);

    cluster.run(4 * SECOND);
    assert!(cluster.leader().is_some());
}

#[test]
fn the_back_off_does_not_lengthen_a_lease() {
    let mut cluster = backed_off();
    let leader = cluster.leader().unwrap();
    cluster.time_out(leader);
    cluster.settle();
    let heartbeat_at = cluster.now;

    for (millis, has_lease) in [(129, true), (130, false)] {
        cluster.now = heartbeat_at + millis * MILLISECOND;
        let ticket = cluster.read_by(leader, ReadMode::Lease);
        assert_eq!(cluster.outcome(ticket).is_some(), has_lease, "{millis} ms");
    }
}

#[test]
fn a_partitioned_follower_does_not_back_off() {
    let mut cluster = Cluster::new(3);
    cluster.elect(n(1));

    cluster.isolate(n(3));
    cluster.run(30 * SECOND);

    assert_eq!(cluster.nodes[&n(3)].raft.as_ref().unwrap().progress_timeout(), CONFIGURED_MAX);
}

/// Interrupts the links between node 3 and `peers` again and again, for longer than the configured
/// timeout. Node 3 must learn to keep its leader, node 1.
fn assert_adapts_to_jitter(cluster: &mut Cluster, peers: &[u64]) {
    for gap in 0..20 {
        cluster.cut_between(&[3], peers);
        cluster.run(400 * MILLISECOND);
        assert!(gap < 10 || cluster.status(n(3)).leader == Some(n(1)), "gap {gap}");

        cluster.heal();
        cluster.run(SECOND);
    }
}

#[test]
fn a_follower_on_a_jittery_link_stops_timing_out() {
    let mut cluster = Cluster::new(3);
    cluster.elect(n(1));

    assert_adapts_to_jitter(&mut cluster, &[1, 2]);
}

#[test]
fn a_follower_whose_pre_votes_are_rejected_stops_timing_out() {
    let mut cluster = Cluster::new(5);
    cluster.elect(n(1));

    assert_adapts_to_jitter(&mut cluster, &[1]);
}

#[test]
fn a_learner_on_a_jittery_link_stops_timing_out() {
    let mut cluster = Cluster::with_joining(2, 1);
    cluster.elect(n(1));
    cluster.change(n(1), ConfigChange::AddLearner(n(3)));
    cluster.run(SECOND);

    assert_adapts_to_jitter(&mut cluster, &[1]);
}

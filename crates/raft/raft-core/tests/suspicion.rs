//! Elections after a node was told that its leader has probably died.

use std::time::Duration;

use raft_core::{Config, RoleKind};

use crate::cluster::{Cluster, n};

const HEARTBEAT: Duration = Duration::from_millis(100);

/// A cluster with etcd's timing, led by n1.
fn led_by_1(size: u64, change: impl Fn(&mut Config)) -> Cluster {
    let mut cluster = Cluster::configured(size, |config| {
        config.heartbeat_interval = HEARTBEAT;
        config.election_timeout_min = 10 * HEARTBEAT;
        config.election_timeout_max = 20 * HEARTBEAT;
        change(config);
    });
    cluster.now = cluster.now + 20 * HEARTBEAT;
    cluster.elect(n(1));
    cluster.run(HEARTBEAT);
    cluster
}

fn suspect(cluster: &mut Cluster, nodes: &[u64], peer: u64) {
    for id in nodes {
        let raft = cluster.nodes.get_mut(&n(*id)).unwrap().raft.as_mut().unwrap();
        raft.suspect(cluster.now, n(peer));
    }
}

#[test]
fn followers_that_suspect_their_leader_elect_another_in_one_term() {
    for size in [3, 5] {
        let mut cluster = led_by_1(size, |_| {});
        let term = cluster.status(n(2)).term;
        cluster.crash(n(1), 0);
        suspect(&mut cluster, &(2..=size).collect::<Vec<_>>(), 1);
        cluster.run(HEARTBEAT / 2);
        assert_eq!(cluster.leader(), Some(n(2)));
        cluster.run(30 * HEARTBEAT);
        assert_eq!(cluster.status(n(2)).term, term.next());
    }
}

#[test]
fn the_next_follower_wins_if_the_first_lacks_entries() {
    let mut cluster = led_by_1(3, |_| {});
    cluster.cut_between(&[1], &[2]);
    cluster.propose(n(1), &["x"]);
    cluster.settle();
    cluster.crash(n(1), 0);
    suspect(&mut cluster, &[2, 3], 1);
    cluster.run(3 * HEARTBEAT / 2);
    assert_eq!(cluster.leader(), Some(n(3)));
}

#[test]
fn a_repeated_suspicion_retries_a_campaign_that_came_too_early() {
    let mut cluster = led_by_1(3, |_| {});
    cluster.crash(n(1), 0);
    suspect(&mut cluster, &[2], 1);
    cluster.run(HEARTBEAT);
    assert_eq!(cluster.status(n(2)).role, RoleKind::PreCandidate);
    suspect(&mut cluster, &[2, 3], 1);
    cluster.run(HEARTBEAT / 2);
    assert_eq!(cluster.leader(), Some(n(2)));
}

#[test]
fn a_minority_that_suspects_a_live_leader_deposes_nobody() {
    for (size, minority) in [(2, &[2][..]), (3, &[2]), (4, &[2, 3]), (5, &[2, 3])] {
        let mut cluster = led_by_1(size, |_| {});
        let term = cluster.status(n(1)).term;
        for _ in 0..100 {
            suspect(&mut cluster, minority, 1);
            cluster.run(HEARTBEAT / 3);
        }
        assert!((1..=size).all(|id| cluster.status(n(id)).term == term), "of {size}");
        assert_eq!(cluster.leader(), Some(n(1)));
    }
}

#[test]
fn a_message_from_the_leader_cancels_the_suspicion() {
    let mut cluster = led_by_1(3, |_| {});
    suspect(&mut cluster, &[2, 3], 1);
    cluster.propose(n(1), &["x"]);
    cluster.settle();
    cluster.crash(n(1), 0);
    cluster.run(9 * HEARTBEAT);
    assert_eq!(cluster.leader(), None);
}

#[test]
fn a_suspicion_of_a_follower_or_with_leases_shortens_nothing() {
    for (drift, peer) in [(None, 5), (Some(HEARTBEAT), 1)] {
        let mut cluster = led_by_1(5, |config| config.lease_drift = drift);
        cluster.crash(n(1), 0);
        suspect(&mut cluster, &[2, 3, 4], peer);
        cluster.run(8 * HEARTBEAT);
        assert_eq!(cluster.leader(), None);
    }
}

#[test]
fn a_campaign_delay_also_delays_the_campaign_after_a_suspicion() {
    let mut cluster = led_by_1(3, |config| {
        config.campaign_delay = if config.id == n(2) { 40 * HEARTBEAT } else { Duration::ZERO };
    });
    cluster.crash(n(1), 0);
    suspect(&mut cluster, &[2, 3], 1);
    cluster.run(3 * HEARTBEAT / 2);
    assert_eq!(cluster.leader(), Some(n(3)));
}

#[test]
fn a_shortened_timer_is_reported_until_the_next_heartbeat() {
    let timer = |cluster: &Cluster, id| {
        let raft = cluster.nodes[&n(id)].raft.as_ref().unwrap();
        (raft.suspected_leader(), raft.election_deadline())
    };
    let mut cluster = led_by_1(3, |_| {});
    assert_eq!(timer(&cluster, 1), (None, None));

    suspect(&mut cluster, &[3], 1);
    assert_eq!(timer(&cluster, 3), (Some(n(1)), Some(cluster.now + 3 * HEARTBEAT / 2)));

    cluster.run(HEARTBEAT);
    let (suspected, deadline) = timer(&cluster, 3);
    assert_eq!(suspected, None);
    assert!(deadline >= Some(cluster.now + 9 * HEARTBEAT));
}

//! A large append that takes many election timeouts to arrive.

use std::time::Duration;

use raft_core::{ReadMode, RoleKind};

use crate::cluster::{Cluster, n};

const STEP: Duration = Duration::from_millis(50);

/// A cluster with the default timing and with leases, led by n1.
fn led_by_1() -> Cluster {
    let mut cluster = Cluster::configured(3, |config| config.lease_drift = Some(STEP / 5));
    cluster.now = cluster.now + 20 * STEP;
    cluster.elect(n(1));
    cluster.run(STEP);
    cluster
}

/// Lets five seconds pass in which `receivers` get bytes from `sender`, but no complete message.
fn trickle(cluster: &mut Cluster, sender: u64, receivers: &[u64]) {
    for _ in 0..100 {
        cluster.advance(STEP);
        for id in receivers {
            let raft = cluster.nodes.get_mut(&n(*id)).unwrap().raft.as_mut().unwrap();
            let response = raft.note_arriving(cluster.now, n(sender)).unwrap();
            cluster.receive(response);
        }
    }
}

#[test]
fn a_slow_append_causes_no_election_and_is_sent_once() {
    let mut cluster = led_by_1();
    cluster.propose(n(1), &["large"]);
    cluster.persist_everywhere();

    trickle(&mut cluster, 1, &[2, 3]);

    for id in 1..=3 {
        assert_eq!(cluster.status(n(id)).leader, Some(n(1)), "at n{id}");
    }
    assert_eq!(cluster.deliver_kind("Append"), 2);
}

#[test]
fn arriving_bytes_extend_no_lease_and_prove_no_read() {
    let mut cluster = led_by_1();
    trickle(&mut cluster, 1, &[2, 3]);

    let read = cluster.read_by(n(1), ReadMode::Lease);
    trickle(&mut cluster, 1, &[2, 3]);

    assert_eq!(cluster.outcome(read), None);
}

#[test]
fn bytes_from_another_node_than_the_leader_postpone_no_election() {
    let mut cluster = led_by_1();

    trickle(&mut cluster, 3, &[2]);

    assert_eq!(cluster.status(n(2)).role, RoleKind::PreCandidate);
}

#[test]
fn a_leader_waits_longer_for_responses_only_while_large_appends_are_in_flight() {
    for (bytes, role) in [(100, RoleKind::Follower), (200_000, RoleKind::Leader)] {
        let mut cluster = led_by_1();
        cluster.propose(n(1), &[&"x".repeat(bytes)]);
        cluster.persist_everywhere();

        cluster.advance(8 * STEP);
        assert_eq!(cluster.status(n(1)).role, role, "{bytes} bytes");

        cluster.advance(40 * STEP);
        assert_ne!(cluster.status(n(1)).role, RoleKind::Leader);
    }
}

#[test]
fn a_follower_that_has_timed_out_supports_no_election_once_bytes_arrive_again() {
    let mut cluster = led_by_1();
    let term = cluster.status(n(1)).term;
    cluster.cut_between(&[2], &[3]);
    trickle(&mut cluster, 1, &[3]);
    trickle(&mut cluster, 1, &[2]);
    cluster.heal();

    trickle(&mut cluster, 1, &[2]);
    cluster.settle_among(&[n(2), n(3)]);

    assert_eq!(cluster.status(n(3)).term, term);
}

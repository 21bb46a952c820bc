//! Leadership that a node hands over by itself.

use kv_testkit::{Cluster, wait_for};

#[test]
fn a_voter_that_never_leads_passes_its_entries_and_the_leadership_on() {
    let mut cluster = Cluster::unstarted(3);
    (2..=3).for_each(|id| cluster.spawn(id));
    cluster.restart_with(1, &["--never-lead"]);
    cluster.wait_for_features();

    let led_by = |cluster: &Cluster, ids: &[usize]| {
        wait_for("a leader without the flag", || ids.contains(&cluster.leader()).then_some(()));
    };
    led_by(&cluster, &[2, 3]);
    assert!(cluster.client().transfer_leadership(Some(1)).is_err());

    // Only nodes 1 and 2 have this write, so node 3 cannot be elected without it.
    cluster.kill(3);
    cluster.client().put(b"key", b"value").unwrap();
    cluster.kill(2);
    cluster.restart(3);

    led_by(&cluster, &[3]);
    assert_eq!(cluster.client().get(b"key").unwrap().reply.unwrap().value[..], *b"value");
}

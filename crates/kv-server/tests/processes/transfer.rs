//! Leadership that an operator moves.

use kv_client::Error;

use crate::node::{Cluster, wait_for};

#[test]
fn an_operator_moves_the_leadership_to_a_node_that_can_lead() {
    let cluster = Cluster::start(3);
    let first = cluster.leader();
    let next = first % 3 + 1;
    let mut client = cluster.client();
    // On a busy machine, a transfer can time out or be overtaken by an election.
    let mut transfer = |to: Option<usize>| {
        client.transfer_leadership(to.map(|id| id as u64)).ok().map(|_| cluster.leader())
    };
    // The second time, the leader is there already.
    for _ in 0..2 {
        wait_for("the chosen leader", || transfer(Some(next)).filter(|leader| *leader == next));
    }
    wait_for("another leader", || transfer(None).filter(|leader| *leader != next));
    client.put(b"key", b"value").unwrap();

    match client.transfer_leadership(Some(9)) {
        Err(Error::Server(why)) => {
            assert!(why.to_string().contains("node 9 is not a voter"), "{why}");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_voter_that_never_leads_passes_its_entries_and_the_leadership_on() {
    let mut cluster = Cluster::unstarted(3);
    cluster.restart_with(1, &["--never-lead"]);
    cluster.restart(2);
    cluster.restart(3);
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

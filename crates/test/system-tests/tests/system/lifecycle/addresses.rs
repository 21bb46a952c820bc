//! Nodes that move to other addresses, or advertise other ones than they listen at.

use kv_testkit::{Cluster, free_ports};

use crate::storage::snapshots::{assert_there, put_many};

/// The number of acknowledged writes before the first change.
const WRITES: u32 = 50;

fn cluster_id(cluster: &Cluster, id: usize) -> u64 {
    cluster.client().status(&cluster.client_address(id)).unwrap().header.cluster_id
}

#[test]
fn nodes_that_move_keep_their_data_and_the_id_of_their_cluster() {
    let mut cluster = Cluster::start(3);
    put_many(&cluster, 0, WRITES);
    let name = cluster_id(&cluster, 1);

    // One node moves, and the member list changes on one node after the other, while clients write.
    cluster.stop(3);
    cluster.set_raft_port(3, free_ports(1)[0]);
    cluster.restart(3);
    for (id, first) in [(1, WRITES), (2, 2 * WRITES)] {
        cluster.stop(id);
        cluster.restart(id);
        put_many(&cluster, first, first + WRITES);
    }
    cluster.wait_until_equal();

    // All nodes move at the same time.
    for (id, port) in (1..).zip(free_ports(3)) {
        cluster.stop(id);
        cluster.set_raft_port(id, port);
    }
    cluster.start_all();

    assert_there(&cluster, 0..3 * WRITES);
    cluster.wait_until_equal();
    for id in 1..=3 {
        assert_eq!(cluster_id(&cluster, id), name);
    }
}

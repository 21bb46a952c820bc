//! Nodes that start on older copies of their data directories.

use std::fs;
use std::process::Command;

use kv_testkit::http::{get, metrics};
use kv_testkit::programs::{self, server};
use kv_testkit::{Cluster, run, wait_for};

use crate::storage::snapshots::{MANY, SHORT_LOG, assert_there, is_log_compacted, put_many};

/// Copies the data directory of a node, which is stopped meanwhile.
fn keep_copy(cluster: &mut Cluster, id: usize) {
    cluster.stop(id);
    let data = cluster.data_dir(id);
    let copied = Command::new("cp").arg("-a").arg(&data).arg(data.with_extension("copy")).status();
    assert!(copied.unwrap().success());
    cluster.restart(id);
}

/// Replaces the data directory of a stopped node with its copy.
fn roll_back(cluster: &Cluster, id: usize) {
    let data = cluster.data_dir(id);
    fs::remove_dir_all(&data).unwrap();
    fs::rename(data.with_extension("copy"), data).unwrap();
}

#[test]
fn a_follower_that_is_shown_its_loss_waits_for_every_member_and_says_so() {
    // Only this leader can show the loss, so it must outlast a restart without a quorum.
    let patient = ["--election-timeout-min=3s", "--election-timeout-max=5s"];
    let mut cluster = Cluster::start_with(3, &[&SHORT_LOG[..], &patient].concat());
    put_many(&cluster, 0, 10);
    let rolled = cluster.leader() % 3 + 1;
    keep_copy(&mut cluster, rolled);
    cluster.wait_until_equal();

    let leader = cluster.leader();
    let behind = 6 - leader - rolled;
    cluster.kill(behind);
    put_many(&cluster, 10, 50);
    cluster.kill(rolled);
    roll_back(&cluster, rolled);
    cluster.restart(rolled);

    let address = cluster.client_address(rolled);
    let waits_for = |id: usize| {
        let reason = format!("has lost acknowledged entries, and waits for node {id}\n");
        let probe = || get(&address, "/readyz/serializable_read");
        wait_for("the reason", || probe().1.contains(&reason).then_some(()));
        assert_eq!((probe().0, get(&address, "/livez").0), (503, 200));
        assert!(metrics(&address).value(&format!("kv_peer_awaited{{peer=\"{id}\"}}")) > 0.0);
    };
    waits_for(behind);
    cluster.wait_for_log(rolled, "has lost log entries that it had acknowledged");

    let status = || run(programs::cli(std::slice::from_ref(&address)).arg("status"));
    let (_, said, _) = wait_for("no quorum", || Some(status()).filter(|it| it.0 != Some(0)));
    assert!(said.contains(&format!("no quorum until node {behind} responds")), "{said}");

    // The two nodes that lack the writes are a majority now.
    cluster.kill(leader);
    cluster.kill(rolled);
    cluster.restart(rolled);
    cluster.restart(behind);
    waits_for(leader);

    cluster.restart(leader);
    cluster.wait_for_log(rolled, "can vote again");
    cluster.wait_until_equal();
    assert_there(&cluster, 0..50);
}

#[test]
fn a_node_with_a_compacted_log_stops_if_it_is_ahead_of_its_leader() {
    let mut cluster = Cluster::start_with(3, &SHORT_LOG);
    put_many(&cluster, 0, 10);
    for id in [2, 3] {
        keep_copy(&mut cluster, id);
    }

    put_many(&cluster, 10, MANY);
    cluster.wait_until_equal();
    wait_for("the log to be cut", || is_log_compacted(&cluster, 1).then_some(()));

    let term = |cluster: &Cluster, id| {
        cluster.client().status(&cluster.client_address(id)).unwrap().reply.node.term
    };
    let ahead = term(&cluster, 1);
    cluster.kill_all();
    for id in [2, 3] {
        roll_back(&cluster, id);
        cluster.restart(id);
    }

    // With a later term, node 1 would depose their leader instead of following it.
    while term(&cluster, cluster.leader()) <= ahead {
        let leader = cluster.leader();
        cluster.kill(leader);
        cluster.restart(leader);
    }

    cluster.spawn(1);
    assert_eq!(cluster.wait_for_exit(1).code(), Some(1));
    assert!(cluster.log(1).contains("contradicts entries"));
    assert!(is_log_compacted(&cluster, 1), "it keeps its files");

    // By now the leader would send a snapshot, which shows no contradiction.
    put_many(&cluster, MANY, 3 * MANY);
    cluster.spawn(1);
    cluster.wait_for_log(1, "is suspended:");
    assert!(cluster.log(1).contains("'kv-server recover'"));

    // Beside a running leader, `--separate` is a mistake, which must not destroy the only copy.
    let resolved = run(server().arg("resolve").arg(cluster.data_dir(1)).arg("--separate"));
    assert_eq!(resolved.0, Some(0), "{resolved:?}");
    assert!(cluster.data_dir(1).join("before-rejoin-1/meta").exists());
}

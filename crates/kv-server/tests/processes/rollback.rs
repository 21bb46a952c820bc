//! Nodes that start on older copies of their data directories.

use std::fs;
use std::process::Command;

use crate::cli::{command, kv_cli};
use crate::http::{get, metrics};
use crate::node::{Cluster, run, server, wait_for};
use crate::snapshots::{MANY, SHORT_LOG, assert_there, is_log_cut, put_many, wait_until_equal};

/// Copies the data directory of a node, which is stopped meanwhile.
fn keep_copy(cluster: &mut Cluster, id: usize) {
    cluster.stop(id);
    let data = cluster.data(id);
    let copied = Command::new("cp").arg("-a").arg(&data).arg(data.with_extension("copy")).status();
    assert!(copied.unwrap().success());
    cluster.restart(id);
}

/// Replaces the data directory of a stopped node with its copy.
fn roll_back(cluster: &Cluster, id: usize) {
    let data = cluster.data(id);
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
    wait_until_equal(&cluster, 3);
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
    assert!(cluster.said(rolled).contains("has lost log entries that it had acknowledged"));
    if let Some(program) = kv_cli() {
        let status = || run(command(&program, std::slice::from_ref(&address)).arg("status"));
        let (_, said, _) = wait_for("no quorum", || Some(status()).filter(|it| it.0 != Some(0)));
        assert!(said.contains(&format!("no quorum until node {behind} responds")), "{said}");
    }

    // The two nodes that lack the writes are a majority now.
    cluster.kill(leader);
    cluster.kill(rolled);
    cluster.restart(rolled);
    cluster.restart(behind);
    waits_for(leader);

    cluster.restart(leader);
    wait_for("its vote", || cluster.said(rolled).contains("can vote again").then_some(()));
    wait_until_equal(&cluster, 3);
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
    wait_until_equal(&cluster, 3);
    wait_for("the log to be cut", || is_log_cut(&cluster, 1).then_some(()));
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
    assert_eq!(cluster.wait_for_end(1).code(), Some(1));
    assert!(cluster.said(1).contains("contradicts entries"));
    assert!(is_log_cut(&cluster, 1), "it keeps its files");

    // By now the leader would send a snapshot, which shows no contradiction.
    put_many(&cluster, MANY, 3 * MANY);
    cluster.spawn(1);
    wait_for("the suspension", || cluster.said(1).contains("is suspended:").then_some(()));
    assert!(cluster.said(1).contains("'kv-server recover'"));
    // Beside a running leader this is a mistake, which must not cost the only copy.
    let resolved = run(server().arg("resolve").arg(cluster.data(1)).arg("--separate"));
    assert_eq!(resolved.0, Some(0), "{resolved:?}");
    assert!(cluster.data(1).join("before-rejoin-1/meta").exists());
}

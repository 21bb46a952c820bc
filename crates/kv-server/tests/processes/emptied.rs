//! Nodes that are started on a directory that has lost its content.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use kv_proto::MemberCommand;

use crate::http::get;
use crate::node::{Cluster, free_ports, ready, refused, server, terminate, wait_for};
use crate::snapshots::{assert_there, is_there, put_many, wait_until_equal};

/// With these flags the nodes log their connections, which the tests wait for.
const TALKATIVE: [&str; 1] = ["--verbose"];

/// The number of acknowledged writes in each test.
const WRITES: u32 = 50;

/// Waits until every node was connected to every other one.
fn wait_until_met(cluster: &Cluster) {
    for id in 1..=3 {
        for other in (1..=3).filter(|other| *other != id) {
            let met = format!("connected to n{other} at");
            wait_for("all to meet", || cluster.said(id).contains(&met).then_some(()));
        }
    }
}

/// Returns three stopped nodes. The first two have acknowledged writes that the third does not
/// have, and then the second has lost its directory.
fn three_of_which_one_is_emptied() -> Cluster {
    let mut cluster = Cluster::start_with(3, &TALKATIVE);
    wait_until_met(&cluster);
    cluster.kill(3);
    put_many(&cluster, 0, WRITES);
    cluster.kill_all();
    fs::remove_dir_all(cluster.data(2)).unwrap();
    cluster
}

/// Without its data, node 2 would vote for node 3, which does not have the writes that nodes 1 and
/// 2 had acknowledged, and the two would serve without them.
#[test]
fn writes_that_an_emptied_node_had_acknowledged_are_not_lost() {
    let mut cluster = three_of_which_one_is_emptied();
    cluster.restart(3);
    cluster.spawn(2);
    let mut client = cluster.client_with_timeout(Duration::from_secs(1));
    wait_for("the emptied node to wait", || {
        let found = is_there(&mut client, 0);
        assert_ne!(found, Some(false), "an acknowledged write is gone");
        cluster.said(2).contains("is waiting").then_some(())
    });
    cluster.restart(1);
    wait_until_equal(&cluster, 3);
    assert_there(&cluster, 0..WRITES);
}

/// Waits until node `id` has stopped by itself, and returns its output.
fn stopped(cluster: &mut Cluster, id: usize) -> String {
    assert_eq!(cluster.wait_for_end(id).code(), Some(1), "{}", cluster.said(id));
    let said = cluster.said(id);
    assert!(!said.contains("panicked"), "{said}");
    // Both other nodes refuse it at the same moment. The end of the process must not cut off the
    // second reason after "kv-server: ".
    let last_word = said.lines().next_back().unwrap_or_default();
    assert!(last_word.starts_with("kv-server: n"), "{said}");
    last_word.to_owned()
}

#[test]
fn an_emptied_node_returns_repeatedly() {
    let mut cluster = three_of_which_one_is_emptied();
    cluster.restart(3);
    cluster.restart(1);
    for round in 0..2 {
        cluster.restart(2);
        wait_until_equal(&cluster, 3);
        assert_there(&cluster, 0..WRITES);
        // The node votes again: there is a majority with it and without another node.
        wait_for("its vote", || {
            (cluster.said(2).matches("can vote again").count() > round).then_some(())
        });
        cluster.kill(3);
        assert_there(&cluster, 0..WRITES);
        cluster.restart(3);
        wait_until_equal(&cluster, 3);
        cluster.kill(2);
        // The second time only the log is lost: the rest of the directory does not matter.
        let peers = fs::read(cluster.data(2).join("peers")).unwrap();
        fs::remove_dir_all(cluster.data(2)).unwrap();
        fs::create_dir(cluster.data(2)).unwrap();
        fs::write(cluster.data(2).join("peers"), peers).unwrap();
    }
}

#[test]
fn a_lost_directory_that_reappears_after_its_replacement_is_refused() {
    let mut cluster = Cluster::start_with(3, &TALKATIVE);
    wait_until_met(&cluster);
    put_many(&cluster, 0, WRITES);
    cluster.kill(2);
    let (lost, new) = (cluster.folder().join("lost"), cluster.folder().join("new"));
    fs::rename(cluster.data(2), &lost).unwrap();
    cluster.restart_with(2, &["--rejoin"]);
    wait_until_equal(&cluster, 3);
    cluster.kill(2);
    fs::rename(cluster.data(2), &new).unwrap();
    fs::rename(&lost, cluster.data(2)).unwrap();
    cluster.spawn(2);
    let said = stopped(&mut cluster, 2);
    assert!(said.contains("rejects this node"), "{said}");
    // The flag does not help, because the directory has a log, though a wrong one.
    let (code, said) = refused(cluster.command(2).arg("--rejoin").stderr(Stdio::piped()));
    assert_eq!(code, Some(1));
    assert!(said.contains("rejects this node"), "{said}");
    // Both other nodes refuse it, also after their restart.
    cluster.kill(1);
    cluster.kill(3);
    cluster.restart(1);
    cluster.restart(3);
    cluster.spawn(2);
    stopped(&mut cluster, 2);
    fs::remove_dir_all(cluster.data(2)).unwrap();
    fs::rename(&new, cluster.data(2)).unwrap();
    cluster.restart(2);
    wait_until_equal(&cluster, 3);
    assert_there(&cluster, 0..WRITES);
}

/// All nodes start at once, as after a power failure, and one has a new disk.
#[test]
fn an_emptied_node_that_starts_together_with_the_others_rejoins() {
    let mut cluster = three_of_which_one_is_emptied();
    for id in 1..=3 {
        cluster.spawn(id);
    }
    wait_for("its vote", || cluster.said(2).contains("can vote again").then_some(()));
    assert_there(&cluster, 0..WRITES);
    assert!((1..=3).all(|id| cluster.is_running(id)));
}

/// The emptied node is the only one that runs. Nothing shows that its directory is wrong, but
/// without a majority it serves no requests either.
#[test]
fn a_single_emptied_node_serves_no_requests_until_it_is_detected() {
    let mut cluster = three_of_which_one_is_emptied();
    cluster.restart(2);
    let mut client = cluster.client_with_timeout(Duration::from_secs(1));
    assert_eq!(is_there(&mut client, 0), None);
    cluster.restart(1);
    wait_for("it to wait", || cluster.said(2).contains("is waiting to rejoin").then_some(()));
    cluster.restart(3);
    wait_until_equal(&cluster, 3);
    assert_there(&cluster, 0..WRITES);
}

/// The first start may have a wrong cluster id, and the next one the correct id.
#[test]
fn a_refused_rejoin_does_not_prevent_the_next_one() {
    let mut cluster = Cluster::start_with(3, &TALKATIVE);
    wait_until_met(&cluster);
    put_many(&cluster, 0, WRITES);
    cluster.kill(2);
    fs::remove_dir_all(cluster.data(2)).unwrap();
    let mut mistaken = cluster.command(2);
    mistaken.args(["--rejoin", "--cluster-id", "bad"]).stderr(Stdio::piped());
    let (code, said) = refused(&mut mistaken);
    assert_eq!(code, Some(1));
    assert!(said.contains("belongs to cluster 0xbad"), "{said}");
    cluster.restart_with(2, &["--rejoin"]);
    wait_until_equal(&cluster, 3);
}

#[test]
fn a_node_with_a_damaged_peers_file_does_not_start_and_prints_the_remedy() {
    let mut cluster = Cluster::start_with(3, &TALKATIVE);
    wait_until_met(&cluster);
    put_many(&cluster, 0, WRITES);
    cluster.kill(1);
    let file = cluster.data(1).join("peers");
    let mut bytes = fs::read(&file).unwrap();
    bytes[40] ^= 1;
    fs::write(&file, bytes).unwrap();
    let (code, said) = refused(cluster.command(1).stderr(Stdio::piped()));
    assert_eq!(code, Some(1));
    assert!(said.contains("peers is damaged") && said.contains("remove it"), "{said}");
    fs::remove_file(&file).unwrap();
    cluster.restart(1);
    wait_until_equal(&cluster, 3);
    wait_for("the file to be made again", || file.exists().then_some(()));
}

/// The pods of a StatefulSet have one command line, however many there are.
#[test]
fn a_host_beyond_the_list_joins_restarts_and_rejoins_with_the_same_flags() {
    let cluster = Cluster::start(2);
    put_many(&cluster, 0, WRITES);
    let [raft, clients] = [0, 1].map(|_| format!("127.0.0.1:{}", free_ports(1)[0]));
    let dir = cluster.folder().join("kv-4");
    for is_emptied in [false, true, false] {
        let mut command = server();
        command.args(["--node-id", "kv-4", "--cluster", &cluster.flag(), "--bind", &raft]);
        let (mut node, _) = ready(
            command.args(["--client-bind", &clients, "--data-dir"]).arg(&dir).stderr(Stdio::null()),
        );
        // A learner is not ready.
        wait_for("its vote", || (get(&clients, "/readyz").0 == 200).then_some(()));
        let members = cluster.client().status(&clients).unwrap().reply.members;
        assert_eq!(members.iter().map(|it| it.id).collect::<Vec<_>>(), [1, 2, 5]);
        assert!(terminate(&mut node, "-TERM").success());
        if is_emptied {
            fs::remove_dir_all(&dir).unwrap();
        }
    }
}

#[test]
fn the_host_of_a_removed_founder_joins_with_another_id_and_keeps_it() {
    let mut cluster = Cluster::start(3);
    cluster.wait_for_features();
    cluster.kill(1);
    wait_for("the removal", || {
        cluster.client().change_members(MemberCommand::Remove { id: 1 }).ok()
    });
    let (clients, dir) = (cluster.client_address(1), cluster.folder().join("kv-0"));
    let ids = |address: &str| {
        let members = cluster.client().status(address).ok()?.reply.members;
        Some(members.iter().map(|it| it.id).collect::<Vec<_>>())
    };
    for id in [2, 3] {
        wait_for("the end of node 1", || {
            (ids(&cluster.client_address(id))? == [2, 3]).then_some(())
        });
    }
    for _ in 0..2 {
        let mut command = server();
        command.args([
            "--node-id",
            "kv-0",
            "--cluster",
            &cluster.flag(),
            "--client-bind",
            &clients,
        ]);
        let (mut node, _) = ready(command.arg("--data-dir").arg(&dir).stderr(Stdio::null()));
        wait_for("its place", || (ids(&clients)? == [2, 3, 1001]).then_some(()));
        assert!(terminate(&mut node, "-TERM").success());
    }
}

#[test]
fn recover_rejects_a_founder_that_never_had_data() {
    let mut cluster = Cluster::unstarted(3);
    cluster.restart(1);
    cluster.stop(1);
    let (code, said) =
        refused(server().args(["recover", "--yes", "--data-dir"]).arg(cluster.data(1)));
    assert!(code == Some(1) && said.contains("never received"), "{said}");
}

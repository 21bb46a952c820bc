//! Nodes that are started on a directory that has lost its content.

use std::fs;
use std::time::Duration;

use kv_proto::MemberCommand;
use kv_testkit::http::get;
use kv_testkit::programs::server;
use kv_testkit::{Cluster, rejected, wait_for, wait_for_ok};

use crate::lifecycle::fixtures::{
    AWAITS_FOUNDERS, IMPATIENT_REJOIN, begin_rejoin, bootstrap_only, confirm_rejoin, rejoin,
};
use crate::storage::snapshots::{assert_there, is_there, put_many};

/// The number of acknowledged writes in each test.
const WRITES: u32 = 50;

/// Waits until every node was connected to every other one.
fn wait_until_met(cluster: &Cluster) {
    for id in 1..=3 {
        for other in (1..=3).filter(|other| *other != id) {
            cluster.wait_for_log(id, &format!("connected to n{other} at"));
        }
    }
}

/// Returns three stopped nodes. The first two have acknowledged writes that the third does not
/// have, and then the second has lost its directory.
fn three_of_which_one_is_emptied() -> Cluster {
    let mut cluster = Cluster::start(3);
    wait_until_met(&cluster);
    cluster.kill(3);
    put_many(&cluster, 0, WRITES);
    cluster.kill_all();
    fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    cluster
}

/// Without its data, node 2 would vote for node 3, which does not have the writes that nodes 1 and
/// 2 had acknowledged, and the two would serve without them.
#[test]
fn writes_that_an_emptied_node_had_acknowledged_are_not_lost() {
    let mut cluster = three_of_which_one_is_emptied();
    cluster.restart(3);
    begin_rejoin(&mut cluster, 2);
    cluster.wait_for_log(2, "is waiting to rejoin");

    // The timeout spans several elections.
    let mut client = cluster.client_with_timeout(Duration::from_secs(6));
    assert_eq!(is_there(&mut client, 0), None, "the two nodes serve without the writes");

    cluster.restart(1);
    cluster.wait_until_equal();
    assert_there(&cluster, 0..WRITES);
}

/// Waits until node `id` has stopped by itself, and returns the reason that it has printed.
fn stopped(cluster: &mut Cluster, id: usize) -> String {
    assert_eq!(cluster.wait_for_exit(id).code(), Some(1), "{}", cluster.log(id));

    // The node may print its addresses while it exits. Those lines go to standard output, so they
    // can appear before or after the reason.
    let log = cluster.latest_log(id);
    let is_reason = |line: &&str| line.starts_with("kv-server:") && !line.contains(" ready: ");
    let reason = log.lines().rfind(is_reason).unwrap_or_default();

    // Both other nodes reject the node at the same moment. The exit must not cut off the second
    // reason after "kv-server: ".
    assert!(reason.starts_with("kv-server: n"), "{log}");
    reason.to_owned()
}

#[test]
fn an_emptied_node_returns_repeatedly() {
    let mut cluster = three_of_which_one_is_emptied();
    cluster.restart(3);
    cluster.restart(1);

    for round in 0..2 {
        rejoin(&mut cluster, 2);
        cluster.wait_until_equal();
        assert_there(&cluster, 0..WRITES);

        // The node votes again: there is a majority with it and without another node.
        wait_for("its vote", || {
            (cluster.log(2).matches("can vote again").count() > round).then_some(())
        });
        cluster.kill(3);
        assert_there(&cluster, 0..WRITES);
        cluster.restart(3);
        cluster.wait_until_equal();

        cluster.kill(2);
        // The second time only the log is lost: the rest of the directory does not matter.
        let peers = fs::read(cluster.data_dir(2).join("peers")).unwrap();
        fs::remove_dir_all(cluster.data_dir(2)).unwrap();
        fs::create_dir(cluster.data_dir(2)).unwrap();
        fs::write(cluster.data_dir(2).join("peers"), peers).unwrap();
    }
}

#[test]
fn a_lost_directory_that_reappears_after_its_replacement_is_rejected() {
    let mut cluster = Cluster::start(3);
    wait_until_met(&cluster);
    put_many(&cluster, 0, WRITES);

    cluster.kill(2);
    let lost = cluster.directory().join("lost");
    let new = cluster.directory().join("new");
    fs::rename(cluster.data_dir(2), &lost).unwrap();
    cluster.restart_with(2, &["--rejoin"]);
    cluster.wait_until_equal();

    cluster.kill(2);
    fs::rename(cluster.data_dir(2), &new).unwrap();
    fs::rename(&lost, cluster.data_dir(2)).unwrap();
    cluster.spawn(2);
    let said = stopped(&mut cluster, 2);
    assert!(said.contains("rejects this node"), "{said}");

    // The flag does not help, because the directory has a log, though a wrong one.
    let (code, said) = rejected(cluster.command(2).arg("--rejoin"));
    assert_eq!(code, Some(1));
    assert!(said.contains("rejects this node"), "{said}");

    // Both other nodes reject it, also after their restart.
    cluster.kill(1);
    cluster.kill(3);
    cluster.restart(1);
    cluster.restart(3);
    cluster.spawn(2);
    stopped(&mut cluster, 2);

    fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    fs::rename(&new, cluster.data_dir(2)).unwrap();
    cluster.restart(2);
    cluster.wait_until_equal();
    assert_there(&cluster, 0..WRITES);
}

/// All nodes start together, as after a power failure, and one has a new disk.
#[test]
fn with_auto_rejoin_an_emptied_node_that_starts_together_with_the_others_rejoins() {
    let mut cluster = three_of_which_one_is_emptied().with_flags(&["--auto-rejoin"]);
    for id in 1..=3 {
        cluster.spawn(id);
    }

    cluster.wait_for_log(2, "can vote again");
    assert_there(&cluster, 0..WRITES);
    assert!((1..=3).all(|id| cluster.is_running(id)));
}

/// The emptied node is the only one that runs. Nothing shows that its directory is wrong, but
/// without the other initial members it serves no requests either.
#[test]
fn a_single_emptied_node_serves_no_requests_until_it_is_detected() {
    let mut cluster = three_of_which_one_is_emptied();
    cluster.spawn(2);
    cluster.wait_for_log(2, AWAITS_FOUNDERS);

    // The read outlasts two election timeouts, in which the node could elect itself.
    let mut client = cluster.client_with_timeout(Duration::from_secs(5));
    assert_eq!(is_there(&mut client, 0), None);

    cluster.restart(1);
    confirm_rejoin(&cluster, 2);
    cluster.wait_for_log(2, "is waiting to rejoin");
    cluster.restart(3);
    cluster.wait_until_equal();
    assert_there(&cluster, 0..WRITES);
}

/// The first start may have a wrong cluster id, and the next one the correct id.
#[test]
fn a_rejected_rejoin_does_not_prevent_the_next_one() {
    let mut cluster = Cluster::start(3);
    wait_until_met(&cluster);
    put_many(&cluster, 0, WRITES);
    cluster.kill(2);
    fs::remove_dir_all(cluster.data_dir(2)).unwrap();

    let mut mistaken = cluster.command(2);
    mistaken.args(IMPATIENT_REJOIN).args(["--cluster-id", "bad"]);
    let (code, said) = rejected(&mut mistaken);
    assert_eq!(code, Some(1));
    assert!(said.contains("belongs to cluster 0xbad"), "{said}");

    cluster.restart_with(2, &["--rejoin"]);
    cluster.wait_until_equal();
}

#[test]
fn a_node_with_a_damaged_peers_file_does_not_start_and_prints_the_remedy() {
    let mut cluster = Cluster::start(3);
    wait_until_met(&cluster);
    put_many(&cluster, 0, WRITES);

    cluster.kill(1);
    let file = cluster.data_dir(1).join("peers");
    let mut bytes = fs::read(&file).unwrap();
    bytes[40] ^= 1;
    fs::write(&file, bytes).unwrap();

    let (code, said) = rejected(&mut cluster.command(1));
    assert_eq!(code, Some(1));
    assert!(said.contains("peers is damaged") && said.contains("remove it"), "{said}");

    fs::remove_file(&file).unwrap();
    cluster.restart(1);
    cluster.wait_until_equal();
    wait_for("the file to be made again", || file.exists().then_some(()));
}

/// The pods of a StatefulSet have one command line, however many there are.
#[test]
fn a_host_beyond_the_list_joins_restarts_and_rejoins_with_the_same_flags() {
    let mut cluster = Cluster::start(2);
    put_many(&cluster, 0, WRITES);
    let pod = cluster.add(&["--node-id", "kv-4", "--cluster", &cluster.member_list()]);
    let clients = cluster.client_address(pod);

    for is_emptied in [false, false, true] {
        if is_emptied {
            cluster.wipe(pod);
            rejoin(&mut cluster, pod);
        } else {
            cluster.restart(pod);
        }

        // A learner is not ready.
        wait_for("its vote", || (get(&clients, "/readyz").0 == 200).then_some(()));
        let members = cluster.client().status(&clients).unwrap().reply.members;
        assert_eq!(members.iter().map(|it| it.id).collect::<Vec<_>>(), [1, 2, 5]);
        cluster.stop(pod);
    }
}

#[test]
fn the_host_of_a_removed_founder_joins_with_another_id_and_keeps_it() {
    let mut cluster = Cluster::start(3);
    cluster.kill(1);
    // The killed node may have been the leader.
    wait_for_ok("the removal", || cluster.client().change_members(MemberCommand::Remove { id: 1 }));

    let clients = cluster.client_address(1);
    let dir = cluster.directory().join("kv-0");
    let client = cluster.client();
    let ids = |address: &str| {
        let members = client.status(address).ok()?.reply.members;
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
            &cluster.member_list(),
            "--client-bind",
            &clients,
        ]);
        command.arg("--data-dir").arg(&dir);
        cluster.restart_as(1, command);

        wait_for("its place", || (ids(&clients)? == [2, 3, 1001]).then_some(()));
        cluster.stop(1);
    }
}

#[test]
fn recover_rejects_a_founder_that_never_had_data() {
    let mut cluster = Cluster::unstarted(3);
    bootstrap_only(&mut cluster, &[1]);
    cluster.stop(1);

    let (code, said) =
        rejected(server().args(["recover", "--yes", "--data-dir"]).arg(cluster.data_dir(1)));
    assert!(code == Some(1) && said.contains("never received"), "{said}");
}

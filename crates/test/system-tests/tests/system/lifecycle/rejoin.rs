//! `--rejoin`: nodes that have lost their data directory.

use std::fs;

use kv_testkit::programs::cli;
use kv_testkit::{Cluster, rejected, run, wait_for, wait_until};

use crate::lifecycle::fixtures::{IMPATIENT_REJOIN, begin_rejoin, rejoin};
use crate::storage::snapshots::{
    MANY, SHORT_LOG, assert_there, installs, is_log_compacted, put_many, while_writing,
};

#[test]
fn a_wiped_node_is_rebuilt_while_writes_go_on_and_votes_again() {
    let mut cluster = Cluster::start_with(3, &SHORT_LOG);
    put_many(&cluster, 0, MANY);

    for wiped in [cluster.leader(), cluster.leader() % 3 + 1] {
        wait_for("the log to be cut", || is_log_compacted(&cluster, wiped).then_some(()));
        let before = installs(&cluster, wiped);
        while_writing(&mut cluster, MANY, |cluster| {
            cluster.kill(wiped);
            fs::remove_dir_all(cluster.data_dir(wiped)).unwrap();
            cluster.leader();
            cluster.restart_with(wiped, &["--rejoin"]);
            wait_for("a snapshot", || (installs(cluster, wiped) > before).then_some(()));
            cluster.wait_for_log(wiped, "can vote again");
        });
        cluster.wait_until_equal();

        // A majority exists only with this node.
        let other = wiped % 3 + 1;
        cluster.kill(other);
        assert_there(&cluster, (0..MANY).step_by(100));
        cluster.restart(other);
        cluster.wait_until_equal();
    }
}

#[test]
fn a_wiped_node_does_not_start_before_all_other_nodes_have_responded() {
    let mut cluster = Cluster::start(3);
    put_many(&cluster, 0, 50);

    let wiped = cluster.leader();
    let away = wiped % 3 + 1;
    cluster.kill(wiped);
    cluster.kill(away);
    fs::remove_dir_all(cluster.data_dir(wiped)).unwrap();

    let (code, said) = rejected(cluster.command(wiped).args(IMPATIENT_REJOIN));
    assert_eq!(code, Some(1), "{said}");
    let silent = format!("n{away} at {}", cluster.raft_address(away));
    assert!(said.contains(&silent) && said.contains("start the others first"), "{said}");

    // With a confirmation instead of the flag, the wiped node waits for the missing node.
    begin_rejoin(&mut cluster, wiped);
    cluster.wait_for_log(wiped, "is waiting to rejoin");
    cluster.restart(away);
    cluster.wait_until_equal();
    assert_there(&cluster, 0..50);
}

#[test]
fn doctor_reports_a_rejoin_after_a_restart_until_the_operator_dismisses_it() {
    let mut cluster = Cluster::start(3);
    cluster.wait_until_equal();
    cluster.wipe(3);
    rejoin(&mut cluster, 3);
    cluster.wait_for_log(3, "can vote again");
    cluster.kill(3);
    cluster.restart(3);

    let doctor = || run(cli(&cluster.endpoints()).arg("doctor")).1;
    let warning = "node 3: warning: the node rejoined";
    let report = wait_for("the warning", || Some(doctor()).filter(|it| it.contains(warning)));
    assert_eq!(report.matches("the node rejoined").count(), 1, "{report}");

    fs::remove_file(cluster.data_dir(3).join("rejoined")).unwrap();
    wait_until("the warning to disappear", || !doctor().contains(warning));
}

#[test]
fn the_flag_has_no_effect_with_an_existing_log() {
    let mut cluster = Cluster::start(3);
    put_many(&cluster, 0, 50);

    cluster.kill_all();
    for id in 1..=3 {
        cluster.restart_with(id, &["--rejoin"]);
    }
    assert_there(&cluster, 0..50);
}

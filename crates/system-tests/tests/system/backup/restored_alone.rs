//! Nodes that were restored without a member list never serve as separate clusters.

use std::fs;
use std::path::Path;

use kv_testkit::programs::server;
use kv_testkit::{Cluster, rejected, run, wait_until};

use crate::backup::restore::{everything, one_with_backup};

const REJECTION: &str = "would serve as a separate cluster";

fn restore_alone(cluster: &Cluster, node: usize, file: &Path) {
    let mut command = server();
    command.args(["restore", "--node-id", &node.to_string()]);
    command.args(["--bind", &cluster.raft_address(node)]);
    command.arg("--snapshot").arg(file).arg("--data-dir").arg(cluster.data_dir(node));

    let (code, _, error) = run(&mut command);
    assert_eq!(code, Some(0), "{error}");
}

#[track_caller]
fn assert_is_rejected(cluster: &Cluster, node: usize) {
    let (code, error) = rejected(&mut cluster.command(node));
    assert!(code == Some(1) && error.contains(REJECTION), "{error}");
}

#[test]
fn only_the_first_to_start_serves_and_the_others_join_it_once_they_are_empty() {
    let (old, file) = one_with_backup();
    let mut cluster = Cluster::unstarted(3);
    cluster.numbers().for_each(|node| restore_alone(&cluster, node, &file));

    cluster.restart(2);
    assert_is_rejected(&cluster, 1);
    assert_is_rejected(&cluster, 3);

    // A supervisor retries while the serving node restarts.
    cluster.stop(2);
    assert_is_rejected(&cluster, 1);
    cluster.restart(2);

    for node in [1, 3] {
        cluster.wipe(node);
        cluster.restart(node);
    }
    cluster.wait_for_voters(&[1, 2, 3]);
    assert_eq!(everything(&mut cluster.client_of(3)), everything(&mut old.client()));
}

#[test]
fn at_most_one_of_three_concurrent_starts_succeeds() {
    let (_old, file) = one_with_backup();
    let mut cluster = Cluster::unstarted(3);
    cluster.numbers().for_each(|node| restore_alone(&cluster, node, &file));

    cluster.numbers().for_each(|node| cluster.spawn(node));
    let is_rejected = |node: &usize| cluster.log(*node).contains(REJECTION);
    wait_until("every node to decide", || {
        cluster.numbers().all(|node| is_rejected(&node) || cluster.ready_as(node).is_some())
    });
    assert!(cluster.numbers().filter(is_rejected).count() >= 2);
}

#[test]
fn join_is_rejected_only_if_the_contact_has_data_of_its_own() {
    let (_old, file) = one_with_backup();
    let mut cluster = Cluster::unstarted(2);
    for (node, contact) in [(1, 2), (2, 1)] {
        restore_alone(&cluster, node, &file);
        let contact = cluster.raft_address(contact);
        cluster.set_member_flags(node, &["--join", &contact]);
    }

    cluster.restart(1);
    assert_is_rejected(&cluster, 2);
}

#[test]
fn nodes_that_share_a_file_with_join_become_one_cluster() {
    let (old, file) = one_with_backup();
    let mut cluster = Cluster::unstarted(2);
    let config = cluster.directory().join("node.toml");
    fs::write(&config, format!("join = '{}'", cluster.contacts(&[1, 2]))).unwrap();

    for node in cluster.numbers() {
        cluster.set_member_flags(node, &["--config", config.to_str().unwrap()]);
        let mut restore = server();
        restore.args(["restore", "--snapshot"]).arg(&file).args(cluster.command(node).get_args());
        let (code, _, warning) = run(&mut restore);
        assert!(code == Some(0) && warning.contains("separate cluster"), "{warning}");
    }
    cluster.restart(1);
    assert_is_rejected(&cluster, 2);

    // The rejection ends when the other node is seen to be empty.
    cluster.stop(1);
    cluster.wipe(1);
    cluster.spawn(1);
    cluster.wait_for_log(1, "waiting");
    cluster.restart(2);
    cluster.wait_until_ready(1);
    assert_eq!(everything(&mut cluster.client_of(1)), everything(&mut old.client()));
}

#[test]
fn a_partial_file_is_accepted_and_a_mistyped_flag_is_not() {
    let (old, file) = one_with_backup();
    fs::write(old.directory().join("node.toml"), "cert-file = 'node.crt'").unwrap();
    let mut restore = server();
    restore.current_dir(old.directory());
    restore.args(["restore", "--config", "node.toml", "--snapshot"]).arg(file);

    let (code, _, warning) = run(&mut restore);
    assert!(code == Some(0) && warning.contains("has no data-dir"), "{warning}");

    let (code, _, error) = run(restore.arg("--keyrin"));
    assert_eq!(code, Some(2));
    assert!(error.contains("'--keyring'") && error.contains("kv-server restore"), "{error}");
}

//! Nodes that were restored with different member lists never serve as separate clusters.

use std::fs;
use std::path::Path;
use std::time::Duration;

use kv_client::{BackupOptions, Kv, Options};
use kv_proto::Watch;
use kv_testkit::programs::{resolve, server};
use kv_testkit::{Cluster, TIMEOUT, run, wait_for};

use crate::backup::restore::{download, everything, one_with_backup, restore};

const SILENT: &str = "has not reported that it is empty";
const SERVING: &str = "serves another cluster";

fn restore_alone(cluster: &Cluster, node: usize, file: &Path) {
    let mut command = server();
    command.args(["restore", "--node-id", &node.to_string()]);
    command.args(["--bind", &cluster.raft_address(node)]);
    command.arg("--snapshot").arg(file).arg("--data-dir").arg(cluster.data_dir(node));

    let (code, _, error) = run(&mut command);
    assert_eq!(code, Some(0), "{error}");
}

#[track_caller]
fn assert_waits(cluster: &mut Cluster, node: usize, other: usize, why: &str) {
    cluster.spawn(node);
    cluster.wait_for_log(node, &format!("{} {why}", cluster.raft_address(other)));
    assert_eq!(cluster.ready_as(node), None);
}

#[test]
fn nodes_that_were_each_restored_alone_wait_until_all_but_one_are_empty() {
    let (old, file) = one_with_backup();
    let mut cluster = Cluster::unstarted(3);
    cluster.numbers().for_each(|node| restore_alone(&cluster, node, &file));

    assert_waits(&mut cluster, 2, 1, SILENT);
    assert_waits(&mut cluster, 1, 2, "is starting");
    assert_waits(&mut cluster, 3, 2, "is starting");

    for node in [1, 3] {
        cluster.wipe(node);
    }
    for node in [1, 3] {
        cluster.spawn(node);
    }
    cluster.numbers().for_each(|node| _ = cluster.wait_until_ready(node));
    cluster.wait_for_voters(&[1, 2, 3]);
    assert_eq!(everything(&mut cluster.client_of(3)), everything(&mut old.client()));
}

#[test]
fn the_operator_confirms_one_node_and_the_others_keep_waiting() {
    let (old, file) = one_with_backup();
    let mut cluster = Cluster::unstarted(3);
    cluster.numbers().for_each(|node| restore_alone(&cluster, node, &file));

    assert_waits(&mut cluster, 2, 3, SILENT);
    resolve(&cluster.data_dir(2), "--separate");
    cluster.wait_until_ready(2);
    assert_eq!(everything(&mut cluster.client_of(2)), everything(&mut old.client()));
    assert_waits(&mut cluster, 1, 2, SERVING);

    // The confirmed node restarts without another confirmation.
    cluster.stop(2);
    assert_waits(&mut cluster, 3, 2, SILENT);
    cluster.restart(2);
}

#[test]
fn a_directory_that_is_removed_during_the_wait_is_no_confirmation() {
    let (_old, file) = one_with_backup();
    let mut cluster = Cluster::unstarted(2);
    restore_alone(&cluster, 1, &file);
    assert_waits(&mut cluster, 1, 2, SILENT);

    fs::rename(cluster.data_dir(1), cluster.directory().join("old")).unwrap();
    assert_eq!(cluster.wait_for_exit(1).code(), Some(1));
    assert!(!cluster.data_dir(1).exists());
}

#[test]
fn members_with_the_complete_list_wait_for_one_that_serves_alone() {
    let (old, file) = one_with_backup();
    let mut cluster = Cluster::unstarted(3);
    restore_alone(&cluster, 1, &file);
    resolve(&cluster.data_dir(1), "--separate");
    cluster.restart(1);

    for node in [2, 3] {
        assert_eq!(restore(&cluster, node, &file).0, Some(0));
        assert_waits(&mut cluster, node, 1, SERVING);
    }

    // A supervisor restarts a waiting node while the serving one restarts.
    cluster.kill(1);
    cluster.kill(2);
    assert_waits(&mut cluster, 2, 1, SILENT);

    cluster.wipe(1);
    assert_eq!(restore(&cluster, 1, &file).0, Some(0));
    cluster.spawn(1);
    cluster.numbers().for_each(|node| _ = cluster.wait_until_ready(node));
    assert_eq!(everything(&mut cluster.client_of(2)), everything(&mut old.client()));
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
    assert_waits(&mut cluster, 1, 2, SILENT);
    assert_waits(&mut cluster, 2, 1, "is starting");

    cluster.kill(1);
    cluster.wipe(1);
    cluster.spawn(1);
    cluster.wait_until_ready(1);
    assert_eq!(everything(&mut cluster.client_of(1)), everything(&mut old.client()));
}

/// One of the addresses that the client knows stays silent, because the new cluster is smaller.
#[test]
fn a_client_of_the_old_cluster_fails_with_a_permanent_error() {
    let mut cluster = Cluster::start(2);
    let options = Options { timeout: Duration::from_secs(2) };
    let kv = Kv::with_options(cluster.endpoints(), options).unwrap();
    let client = cluster.client();
    let mut watcher = wait_for("a watch", || kv.watch(Watch::key("key")).ok());

    let file = cluster.directory().join("backup.snap");
    cluster.wait_for_features();
    fs::write(&file, download(&client, BackupOptions::default())).unwrap();
    cluster.kill_all();
    assert!(kv.get("key").unwrap_err().is_temporary());

    cluster.wipe(1);
    restore_alone(&cluster, 1, &file);
    resolve(&cluster.data_dir(1), "--separate");
    cluster.restart(1);

    let errors = [
        kv.get("key").unwrap_err(),
        watcher.next_within(TIMEOUT).unwrap_err(),
        client.backup(BackupOptions::default()).unwrap_err(),
    ];
    for error in errors {
        assert!(!error.is_temporary() && error.to_string().contains("a new client"), "{error}");
    }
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

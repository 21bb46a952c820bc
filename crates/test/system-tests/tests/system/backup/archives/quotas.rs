//! Quotas by prefix are part of every way back to a cluster's data.

use std::fs;

use kv_client::BackupOptions;
use kv_testkit::{Cluster, run};

use super::standby::start_from;
use super::{Archive, put};
use crate::backup::recover::{recover, start};
use crate::backup::restore::download;
use crate::operation::quotas::{assert_full_until_deletion, fill};

#[test]
fn a_full_prefix_survives_an_archive_a_backup_and_a_recovery() {
    let archive = Archive::new();
    let mut cluster = Cluster::start(1);
    let mut client = cluster.client();
    cluster.wait_for_features();

    // The archive has the rule only in its log, and the backup only in its state.
    let mut archiver = archive.follow(&cluster, &[]);
    fill(&mut client);
    archive.wait_for(put(&mut client, "last"));
    archiver.stop();
    archive.assert_intact();

    let backup = cluster.directory().join("backup.snap");
    fs::write(&backup, download(&client, BackupOptions::default())).unwrap();
    for file in [&archive.restore(&[]).unwrap().file, &backup] {
        assert_full_until_deletion(&mut start_from(file).client());
    }

    let file = cluster.directory().join("etcd.db");
    let flags = ["--format=etcd", "--output", file.to_str().unwrap()];
    let said = run(&mut archive.command("restore", &flags)).2;
    assert!(said.contains("cannot hold the quotas"), "{said}");

    cluster.kill(1);
    let (code, said, _) = run(&mut recover(&cluster.data_dir(1), &["--yes"]));
    assert_eq!(code, Some(0), "{said}");
    let _node = start(&said, &cluster.client_address(1));
    assert_full_until_deletion(&mut cluster.client_of(1));
}

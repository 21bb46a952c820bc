//! A backup of a standby restores as an open cluster, at a revision that its source has had.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use kv_client::BackupOptions;
use kv_proto::Revision;
use kv_proto::standby::{SourceAuth, Step};
use kv_store::Store;
use kv_testkit::http::post;
use kv_testkit::{Cluster, TIMEOUT, programs, run, users, wait_until};

use super::keys::changes;
use super::{Archive, pairs_at, put};
use crate::backup::restore::{download, everything, restore};
use crate::migration::scripted_mirror::{LEASE, ScriptedMirror};

const DAY_MILLIS: u64 = 86_400_000;

pub(super) fn start_from(file: &Path) -> Cluster {
    let mut cluster = Cluster::unstarted(1);
    let (code, _, said) = restore(&cluster, 1, file);
    assert_eq!(code, Some(0), "{said}");

    cluster.start_all();
    cluster
}

fn listed_revisions(archive: &Archive) -> Vec<u64> {
    changes(archive, &[""]).iter().map(|change| change["revision"].as_u64().unwrap()).collect()
}

#[test]
fn every_revision_of_a_batch_and_a_time_restore_in_both_formats() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut mirror = ScriptedMirror::attach(cluster.client());
    mirror.send(Step::Leases { granted: vec![(LEASE, 1000)], ended: vec![] });
    mirror.finish_copy(5, &[(3, "a", Some("1")), (4, "leased", Some(""))]);
    let mut archiver = archive.follow(&cluster, &[]);

    mirror.follow(&[(6, "a", Some("2")), (7, "a", None), (7, "b", Some("3")), (8, "c", Some("4"))]);
    let time = archive.wait_for(8);
    mirror.send_changes(Step::Stage { part: 0 }, &[(9, "d", Some("5"))]);
    mirror.send_changes(Step::Follow { part: 1 }, &[(9, "e", Some("6")), (10, "b", None)]);
    mirror.send_changes(Step::Stage { part: 0 }, &[(11, "f", Some("half a revision"))]);
    archiver.stop();

    archive.assert_intact();
    assert_eq!(listed_revisions(&archive), [6, 7, 7, 8, 9, 9, 10]);

    let by_revision = (5..=10).map(|revision| (format!("--revision={revision}"), revision));
    for (target, revision) in by_revision.chain([(format!("--at={time}"), 8)]) {
        let restored = archive.restore(&[&target]).unwrap();
        assert_eq!(restored.pairs(), pairs_at(&mut mirror.0, revision), "{target}");

        let file = restored.file.with_extension("db");
        let flags = [&target, "--format=etcd", "--output", file.to_str().unwrap()];
        assert_eq!(run(&mut archive.command("restore", &flags)).0, Some(0));
        let mut etcd = etcd_file::Reader::open(File::open(&file).unwrap()).unwrap();
        assert_eq!((etcd.compacted().unwrap(), etcd.leases().unwrap().len()), (revision, 1));
    }

    let opened = start_from(&archive.restore_revision(7).unwrap().file);
    let mut client = opened.client();
    put(&mut client, "written");
    assert_eq!(client.standby().unwrap().reply.standby, None);
    wait_until("the lease to expire", || everything(&mut client).kvs.len() == 2);
}

#[test]
fn a_restored_etcd_requires_a_login_only_if_its_clients_have_needed_one() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut mirror = ScriptedMirror::attach(users::enable_auth(&cluster));
    mirror.finish_copy(5, &[(3, "a", Some("1"))]);

    let password_file = cluster.directory().join("password");
    fs::write(&password_file, users::PASSWORD).unwrap();
    let login = ["--user=root", "--password-file", password_file.to_str().unwrap(), "--plaintext"];
    let mut archiver = archive.start(&cluster.client_address(1), &login);
    archive.wait_for(5);

    for (revision, is_enabled) in [(6, true), (8, false)] {
        let source = SourceAuth::new(revision, is_enabled);
        mirror.send(Step::Users { commands: vec![], source });
        mirror.follow(&[(revision, "a", Some("2")), (revision + 1, "a", None)]);
    }
    mirror.send(Step::Promote { revision: Revision::new(10) });
    archive.wait_for(10);
    archiver.stop();

    for (revision, requires_login) in [("6", true), ("8", false), ("10", true)] {
        let file = cluster.directory().join(format!("{revision}.db"));
        let flags = ["--revision", revision, "--format=etcd", "--output", file.to_str().unwrap()];
        let (code, _, said) = run(&mut archive.command("restore", &flags));
        assert_eq!(code, Some(0), "{said}");

        let mut etcd = etcd_file::Reader::open(File::open(&file).unwrap()).unwrap();
        assert_eq!(etcd.auth().unwrap().is_enabled, requires_login, "at revision {revision}");
    }
}

#[test]
fn no_moment_within_a_copy_is_restored_or_listed() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut archiver = archive.follow(&cluster, &[]);
    let rejection = |flags: &[&str]| {
        let (code, said) = archive.restore(flags).err().unwrap();
        assert_eq!(code, 1, "{said}");
        said
    };

    let mut mirror = ScriptedMirror::attach(cluster.client());
    mirror.begin_copy(3, &[(3, "a", Some("1"))]);
    archive.wait_for(3);
    assert!(rejection(&[]).contains("after its first copy"));

    // The archiver receives the parts of revision 5 together with a later revision.
    archiver.stop();
    mirror.begin_copy(5, &[(5, "b", Some("2"))]);
    mirror.finish_copy(5, &[(5, "c", Some("3"))]);
    mirror.follow(&[(6, "a", None)]);
    mirror.begin_copy(10, &[(10, "d", Some("4"))]);
    let mut archiver = archive.follow(&cluster, &[]);
    let time = archive.wait_for(10);

    assert_eq!(archive.restore_revision(5).unwrap().pairs().len(), 3);
    assert!(rejection(&[]).ends_with("--revision 6\n"));

    mirror.finish_copy(20, &[(20, "b", None)]);
    mirror.follow(&[(21, "e", Some("5"))]);
    archiver.stop();

    for target in [["--at", &time], ["--revision", "10"], ["--revision", "15"]] {
        assert!(rejection(&target).ends_with("--revision 6\n"), "{target:?}");
    }
    assert_eq!(archive.restore_revision(6).unwrap().pairs().len(), 2);
    assert_eq!(archive.restore_revision(20).unwrap().pairs(), pairs_at(&mut mirror.0, 20));

    assert!(archive.restore(&[]).unwrap().warnings.contains("had not caught up"));

    assert_eq!(listed_revisions(&archive), [6, 21]);
    let (_, _, said) = run(&mut archive.command("changes", &[""]));
    assert!(said.contains("revisions 7 to 20 have no history"), "{said}");
}

#[test]
fn an_incomplete_copy_is_neither_saved_nor_restored() {
    let archive = Archive::new();
    let mut cluster = Cluster::start(1);
    let address = cluster.client_address(1);
    let mut mirror = ScriptedMirror::attach(cluster.client());
    mirror.begin_copy(3, &[(3, "a", Some("1"))]);

    let file = cluster.directory().join("backup.snap");
    let (_, _, said) =
        run(programs::cli(&cluster.endpoints()).args(["snapshot", "save"]).arg(&file));
    assert!(said.contains("still copying") && !file.exists(), "{said}");
    assert!(post(&address, "/v3/maintenance/snapshot", "{}").1.contains("still copying"));

    // No program writes such a file, so it is made from the node's own state.
    cluster.stop(1);
    save_state(&cluster.data_dir(1), &file);
    let (code, _, said) = restore(&Cluster::unstarted(1), 1, &file);
    assert!(code != Some(0) && said.contains("still copying"), "{said}");

    cluster.restart(1);
    let archiver = archive.start(&address, &[]);
    archiver.wait_for_log("still copying");
    mirror.finish_copy(5, &[]);
    archive.wait_for(5);
    assert_eq!(archive.ranges()[0]["first_revision"], 5);
}

fn save_state(data_dir: &Path, file: &Path) {
    let options = kv_store::Options { reserve_bytes: 0, ..kv_store::Options::default() };
    let store = Store::open(data_dir, &options).unwrap();
    let mut snapshot = store.snapshots().unwrap().take_within(TIMEOUT).unwrap().unwrap();

    let mut file = File::create(file).unwrap();
    while let Some(piece) = snapshot.next_piece().unwrap() {
        file.write_all(&piece).unwrap();
    }
}

#[test]
fn a_restore_allows_for_the_writes_that_a_lagging_standby_has_missed() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut mirror = ScriptedMirror::attach(cluster.client());
    mirror.finish_copy(5, &[(3, "a", Some("1"))]);
    mirror.report_lag(DAY_MILLIS);
    archive.follow(&cluster, &[]).stop();

    let newest = archive.restore(&[]).unwrap();
    assert!(newest.warnings.contains("may lack the writes since"), "{}", newest.warnings);
    assert_eq!(archive.restore_revision(5).unwrap().warnings, "");

    let saved = cluster.directory().join("backup.snap");
    fs::write(&saved, download(&mirror.0, BackupOptions::default())).unwrap();
    for file in [&newest.file, &saved] {
        let opened = start_from(file);
        assert!(put(&mut opened.client(), "written") > DAY_MILLIS * 1000);
    }
}

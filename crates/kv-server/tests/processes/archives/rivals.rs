//! Several archivers and several clusters at one URL.

use std::process::Command;

use super::{Archive, pairs_at, put};
use crate::node::{Cluster, run, wait_for};

#[test]
fn a_second_archiver_stands_by_and_takes_over() {
    let Some(archive) = Archive::new() else { return };
    let cluster = Cluster::start(1);
    let mut client = cluster.client();
    let first = archive.follow(&cluster, &[]);
    let second = archive.start(&cluster.client_address(1), &[]);
    let stands_by = |said: String| said.contains("stands by");
    wait_for("one to stand by", || {
        put(&mut client, "key");
        (stands_by(first.said()) || stands_by(second.said())).then_some(())
    });
    let (_standby, active) =
        if stands_by(first.said()) { (first, second) } else { (second, first) };
    let before = put(&mut client, "before");
    drop(active);
    archive.wait_for(put(&mut client, "after"));
    assert_eq!(archive.series().len(), 1);
    assert_eq!(archive.restore_revision(before).unwrap().pairs(), pairs_at(&mut client, before));
    archive.assert_intact();
}

#[test]
fn another_cluster_neither_changes_nor_prunes_an_archive_and_is_never_chosen_by_a_guess() {
    let Some(archive) = Archive::new() else { return };
    let (cluster, other) = (Cluster::start(1), Cluster::start(1));
    let last = put(&mut cluster.client(), "key");
    archive.follow(&cluster, &[]).stop();
    let name = archive.series()[0]["series"].as_str().unwrap().to_owned();
    let objects = archive.objects(&name);
    let archiver =
        archive.start(&other.client_address(1), &["--keep", "1ms", "--full-interval", "200ms"]);
    archiver.wait_until_it_says("pruned series");
    archiver.stop();
    assert_eq!(archive.objects(&name), objects);
    let (code, said) = archive.restore(&[]).err().unwrap();
    assert!(code == 2 && said.contains(&name), "{said}");
    let restored = archive.restore(&["--series", &name[..6]]).unwrap();
    assert_eq!(restored.pairs(), pairs_at(&mut cluster.client(), last));
}

#[test]
fn a_cluster_that_runs_from_an_old_copy_of_its_disk_gets_a_series_of_its_own() {
    let Some(archive) = Archive::new() else { return };
    let mut cluster = Cluster::start(1);
    put(&mut cluster.client(), "shared");
    cluster.stop(1);
    let copy = cluster.folder().join("copy");
    assert_eq!(run(Command::new("cp").arg("-a").arg(cluster.data(1)).arg(&copy)).0, Some(0));
    cluster.restart(1);
    let archiver = archive.follow(&cluster, &[]);
    let revision = put(&mut cluster.client(), "original");
    let time = archive.wait_for(revision);
    archiver.stop();
    cluster.stop(1);
    std::fs::remove_dir_all(cluster.data(1)).unwrap();
    std::fs::rename(copy, cluster.data(1)).unwrap();
    cluster.restart(1);
    // The same timeline and term, and a longer log.
    let last = (0..20).map(|_| put(&mut cluster.client(), "copy")).last().unwrap();
    archive.follow(&cluster, &[]).wait_until_it_says("another history");
    let keys = |flags: &[&str]| {
        let pairs = archive.restore(flags).unwrap().pairs().into_iter();
        pairs.map(|it| String::from_utf8_lossy(&it.key).into_owned()).collect::<Vec<_>>()
    };
    assert_eq!(keys(&["--at", &time]), ["original", "shared"]);
    assert_eq!(keys(&["--revision", &last.to_string()]), ["copy", "shared"]);
    archive.assert_intact();
}

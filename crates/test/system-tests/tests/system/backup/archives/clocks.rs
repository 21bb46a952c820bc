//! An archiver whose clock is wrong.

use std::fs;

use kv_testkit::{Cluster, Process, faketime, run, wait_until};
use serde_json::Value;

use super::{Archive, put};

/// Gives all later commands a clock that [`set_clock`] moves.
fn with_clock() -> Archive {
    let library = faketime();
    let mut archive = Archive::new();
    archive.variables.extend([
        ("LD_PRELOAD", library.to_str().unwrap().into()),
        ("FAKETIME_TIMESTAMP_FILE", archive.dir.path().join("clock").to_str().unwrap().into()),
        ("FAKETIME_NO_CACHE", "1".into()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
    ]);
    set_clock(&archive, "+0");
    archive
}

fn set_clock(archive: &Archive, offset: &str) {
    let dir = archive.dir.path();
    fs::write(dir.join("clock.new"), format!("{offset}\n")).unwrap();
    fs::rename(dir.join("clock.new"), dir.join("clock")).unwrap();
}

#[test]
fn the_newest_moment_does_not_depend_on_a_clock_that_was_ahead() {
    let archive = with_clock();
    let cluster = Cluster::start(1);
    set_clock(&archive, "+2h");
    let mut archiver = archive.follow(&cluster, &[]);

    set_clock(&archive, "+0");
    archiver.wait_for_log("the clock was set back");
    wait_until("its full backup", || archiver.log().matches("is complete").count() > 1);

    let last = put(&mut cluster.client(), "key");
    archiver.stop();
    assert_eq!(archive.newest_revision(), Ok(last));
}

#[test]
fn a_clock_that_jumps_ahead_prunes_nothing_and_hides_no_change_of_users() {
    let archive = with_clock();
    let cluster = Cluster::start(1);
    let flags = ["--keep", "1d", "--full-interval", "200ms"];
    let fulls = |mut archiver: Process| {
        wait_until("full backups", || archiver.log().matches("is complete").count() > 8);
        archiver.stop();
    };

    fulls(archive.follow(&cluster, &flags));
    cluster.client().add_user("ann", None).unwrap();
    set_clock(&archive, "+40d");
    fulls(archive.follow(&cluster, &flags));

    assert_eq!(archive.objects("/index/0000000001").len(), 1);
    let (code, said) = archive.restore(&["--at", "20d ago"]).err().unwrap();
    assert!(code == 1 && said.contains("is in a gap"), "{said}");
    assert_eq!(run(&mut archive.command("verify", &["--checksums-only"])).0, Some(0));
}

#[test]
fn a_full_backup_is_not_dated_before_its_writes_after_the_clock_was_set_back() {
    let archive = with_clock();
    let cluster = Cluster::start(1);
    let header = |name: &str| -> Value {
        let text = String::from_utf8_lossy(&fs::read(archive.path(name)).unwrap()).into_owned();
        serde_json::from_str(text.split(' ').next().unwrap()).unwrap()
    };

    set_clock(&archive, "+9");
    let mut archiver = archive.follow(&cluster, &[]);
    archive.wait_for(put(&mut cluster.client(), "key"));
    archiver.stop();
    let written = header(&archive.objects("/log/").pop().unwrap())["content"]["newest"].clone();

    set_clock(&archive, "+0");
    let mut archiver = archive.follow(&cluster, &["--full-interval", "1ms"]);
    archiver.wait_for_log("full backup 2 is complete");
    archiver.stop();

    let full = header(&archive.objects("/index/")[1])["content"]["moment"].clone();
    assert!(full["millis"].as_u64().unwrap() >= written["millis"].as_u64().unwrap(), "{full}");
}

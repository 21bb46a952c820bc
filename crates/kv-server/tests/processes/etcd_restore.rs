//! etcd's runbooks that remove or replace `member/`.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;
use std::process::Command;

use crate::etcd_mode::{Running, Site};
use crate::full_disk::SmallDisk;
use crate::http::get;
use crate::node::{terminate, wait_for};
use crate::released::unpack;
use crate::takeover::{has_placeholder, rejection, value};

const RESTORED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/etcd-restored.tar.gz");

/// Replaces `member/` with that of a sample, in which the key `state` is `good`.
fn restore(site: &Site, name: char, sample: &str) {
    unpack(RESTORED, site.folder());
    let member = site.data(name).join("member");
    fs::create_dir_all(&member).unwrap();
    fs::remove_dir_all(&member).unwrap();
    fs::rename(site.folder().join("restored").join(sample).join("member"), member).unwrap();
}

/// Does the same for `a` with the sample `alone`, but keeps the directory itself, and copies.
fn restore_in_place(site: &Site) {
    let member = site.data('a').join("member");
    empty(&member);
    restore(site, 'b', "alone");
    copy(&site.data('b').join("member"), &member);
}

fn empty(dir: &Path) {
    fs::create_dir_all(dir).unwrap();
    for name in names(dir) {
        fs::remove_dir_all(dir.join(name)).unwrap();
    }
}

fn state(site: &Site, at: char) -> String {
    value(site, at, "state", None).unwrap()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    assert!(Command::new("cp").arg("-rT").args([from, to]).status().unwrap().success());
}

fn names(dir: &Path) -> Vec<String> {
    let names = fs::read_dir(dir).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.collect();
    names.sort();
    names
}

#[test]
fn a_node_follows_its_member_directory_and_keeps_what_it_had() {
    let site = Site::new();
    let (data, start) = (site.data('a'), || site.start('a', "a", &[]).ready());
    for earlier in ["", "good", "good"] {
        let a = start();
        assert_eq!(state(&site, 'a'), earlier);
        site.kv('a').put("state", "ruined").unwrap();
        drop(a);
        restore(&site, 'a', "alone");
    }
    drop(start());
    // It may be removed while the node is still stopping.
    let mut a = start();
    fs::write(data.join("config"), "of an installer").unwrap();
    fs::create_dir(data.join("tls")).unwrap();
    fs::remove_dir_all(data.join("member")).unwrap();
    assert!(terminate(&mut a.0, "-TERM").success());
    // This stops the next start before it creates a file.
    let a = site.start('a', "ab", &["--initial-cluster-state=existing"]);
    a.until("before-restore-4");
    let left = names(&data).into_iter().filter(|name| !name.contains("before-"));
    assert_eq!(left.collect::<Vec<_>>(), ["config", "lock", "tls"]);
    drop(a);
    let a = start();
    assert_eq!(state(&site, 'a'), "");
    drop(a);

    let aside = format!("--data-dir={}", data.join("before-restore-1").display());
    fs::remove_file(data.join("before-restore-1/etcd-index")).unwrap();
    let _a = site.start('a', "a", &[&aside]).ready();
    assert_eq!(state(&site, 'a'), "ruined");
}

#[test]
fn a_copy_of_the_placeholder_on_a_new_disk_does_not_start_an_empty_store() {
    let site = Site::new();
    drop(site.start('a', "a", &[]).ready());
    let database = site.data('a').join("member/snap/db");
    let copy = fs::read(&database).unwrap();
    fs::remove_dir_all(site.data('a')).unwrap();
    fs::create_dir_all(database.parent().unwrap()).unwrap();
    fs::write(&database, copy).unwrap();
    assert!(rejection(site.start('a', "a", &[])).contains("comes from a Quorate node"));
}

#[test]
fn a_member_directory_on_another_disk_stays_there() {
    let site = Site::new();
    fs::create_dir(site.data('a')).unwrap();
    symlink(site.data('b').join("member"), site.data('a').join("member")).unwrap();
    assert!(rejection(site.start('a', "a", &[])).contains("a link whose target is missing"));
    for _ in 0..2 {
        restore(&site, 'b', "alone");
        let _a = site.start('a', "a", &[]).ready();
        assert!(state(&site, 'a') == "good" && has_placeholder(&site.data('b')));
        site.kv('a').put("state", "ruined").unwrap();
    }
}

#[test]
fn a_member_directory_may_be_a_mount_point() {
    let site = Site::new();
    let member = site.data('a').join("member");
    let Some(_disk) = SmallDisk::mount(&member) else { return };
    for _ in 0..2 {
        restore_in_place(&site);
        let _a = site.start('a', "a", &[]).ready();
        assert_eq!(state(&site, 'a'), "good");
        assert!(has_placeholder(&site.data('a')));
        site.kv('a').put("state", "ruined").unwrap();
    }
    empty(&member);
    let _a = site.start('a', "a", &[]).ready();
    assert_eq!(state(&site, 'a'), "");
}

/// etcd would take an empty file for a new database, and serve an empty store.
#[test]
fn a_full_disk_never_leaves_an_empty_placeholder() {
    let site = Site::new();
    let data = site.data('a');
    let Some(disk) = SmallDisk::mount(&data) else { return };
    let (database, record) = (data.join("member/snap/db"), data.join("etcd-index"));
    restore_in_place(&site);
    let a = site.start('a', "a", &[]).ready();
    site.kv('a').put("state", "later").unwrap();
    drop(a);
    // Version 0.1.2 has left etcd's files in place, with this record.
    restore_in_place(&site);
    fs::write(&record, "1 1700000000000000000 0\n").unwrap();
    let of_etcd = fs::read(&database).unwrap();
    disk.fill();
    site.start('a', "a", &[]).until("It is outdated: never start etcd on it");
    assert!(fs::read(&database).is_ok_and(|it| it == of_etcd));

    // Earlier releases have left no `member/` at all.
    fs::remove_dir_all(data.join("member")).unwrap();
    fs::remove_file(record).unwrap();
    disk.fill();
    site.start('a', "a", &[]).until("cannot mark");
    assert!(!database.exists());

    disk.free();
    let _a = site.start('a', "a", &[]).ready();
    assert!(state(&site, 'a') == "later" && has_placeholder(&data));
}

#[test]
fn a_restore_under_a_running_node_counts_at_its_next_start() {
    let site = Site::new();
    drop(['a', 'b'].map(|name| site.start(name, "ab", &[])).map(Running::ready));
    let marker = || fs::read(site.data('a').join("etcd-index")).unwrap();
    let before = marker();
    let a = site.start('a', "ab", &[]);
    wait_for("its marker", || (marker() != before).then_some(()));
    restore(&site, 'a', "alone");
    drop([a, site.start('b', "ab", &[])].map(Running::ready));
    let _a = site.start('a', "ab", &[]).ready();
    assert_eq!(state(&site, 'a'), "good");
}

#[test]
fn a_restore_over_one_that_version_0_1_2_has_served_is_not_ignored() {
    let site = Site::new();
    let record = site.data('a').join("etcd-index");
    restore(&site, 'a', "alone");
    let a = site.start('a', "a", &[]).ready();
    site.kv('a').put("state", "later").unwrap();
    drop(a);
    restore(&site, 'a', "alone");
    let inode = fs::metadata(&record).unwrap().ino();
    fs::write(&record, format!("1 1700000000000000000 {inode}\n")).unwrap();
    assert!(rejection(site.start('a', "a", &[])).contains("a snapshot was restored into it"));
    // In a copy of the directory, another time is no sign of a restore.
    fs::write(&record, format!("1 1700000000000000000 {}\n", inode + 1)).unwrap();
    let _a = site.start('a', "a", &[]).ready();
    assert_eq!(state(&site, 'a'), "later");
}

#[test]
fn a_member_directory_that_restores_nothing_stops_the_start() {
    let site = Site::new();
    let (data, saved) = (site.data('a'), site.folder().join("saved"));
    let mut a = site.start('a', "a", &[]).ready();
    site.kv('a').put("state", "current").unwrap();
    copy(&data.join("member"), &saved.join("member"));
    assert!(terminate(&mut a.0, "-TERM").success());
    let rejects = |flags: &[&str], cause: &str| {
        let before = names(&data);
        let said = rejection(site.start('a', "a", flags));
        assert!(said.contains(cause) && names(&data) == before, "{said}");
    };
    rejects(&[&format!("--data-dir={}", saved.display())], "that node's data, which was beside it");
    copy(&saved, &data);
    rejects(&[], "replaced with a copy");
    fs::remove_file(data.join("member/snap/quorate")).unwrap();
    rejects(&[], "replaced with a copy");
    restore(&site, 'a', "alone");
    fs::write(data.join("member/snap/db"), "damaged").unwrap();
    rejects(&[], "is damaged");

    // The remedy in those messages, and then a copy of everything, with other times.
    fs::remove_dir_all(data.join("member")).unwrap();
    fs::remove_file(data.join("etcd-index")).unwrap();
    drop(site.start('a', "a", &[]).ready());
    copy(&data, &saved);
    copy(&saved, &data);
    let _a = site.start('a', "a", &[]).ready();
    assert_eq!(state(&site, 'a'), "current");
}

#[test]
fn a_restore_takes_effect_with_a_majority_also_on_one_machine_after_the_other() {
    let site = Site::with_peer_ports([61_031, 61_032, 61_033]);
    let restored = |name: char| {
        restore(&site, name, &name.to_string());
        site.start(name, "abc", &[])
    };
    // Empty members must not found a cluster beside the only copy.
    let a = restored('a');
    a.until("waits for a majority");
    assert_eq!(get(&site.address('a', 2), "/livez").0, 200);
    let empty = ['b', 'c'].map(|name| site.start(name, "abc", &[]));
    for node in &empty {
        node.until("has an empty data directory and is waiting");
    }
    // A node that waits must not go on with what it has found at its start.
    let [b, c] = empty;
    drop(c);
    for (name, node) in [('b', b), ('a', a)] {
        restore(&site, name, &name.to_string());
        assert!(rejection(node).contains("start again"));
    }
    let a = restored('a');
    let [a, b] = [a, restored('b')].map(Running::ready);
    assert_eq!(state(&site, 'a'), "good");
    site.kv('a').put("state", "ruined").unwrap();
    let c = restored('c').ready();
    assert_eq!(state(&site, 'c'), "ruined");

    // The same snapshot, with the same ids.
    drop(a);
    let a = restored('a');
    a.until("does not come from this restore");
    assert!(!has_placeholder(&site.data('a')));
    drop(b);
    let _majority = [a, restored('b')].map(Running::ready);
    assert_eq!(state(&site, 'a'), "good");
    site.kv('b').put("state", "new").unwrap();
    drop(c);
    let _c = restored('c').ready();
    assert_eq!(state(&site, 'c'), "new");
}

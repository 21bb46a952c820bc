//! etcd's runbooks that remove or replace `member/`.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use kv_proto::{Revision, Watch};
use kv_testkit::faults::SmallDisk;
use kv_testkit::http::get;
use kv_testkit::{TIMEOUT, programs, run, wait_for};

use crate::backup::restore::FIFTEEN_DIGITS;
use crate::migration::etcd_members::add;
use crate::migration::fixtures::{AsEtcd, EXISTING, unpack};
use crate::migration::takeover::{AGED, has_placeholder, value};

const RESTORED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/etcd-restored.tar.gz");

const DISK_MEGABYTES: usize = 64;

/// The samples `a`, `b` and `c` have fixed peer ports.
static SAMPLE_PORTS: Mutex<()> = Mutex::new(());

/// Replaces `member/` with that of a sample, in which the key `state` is `good`.
fn restore(etcd: &AsEtcd, name: char, sample: &str) {
    unpack(RESTORED, etcd.directory());
    let member = etcd.data_dir(name).join("member");
    fs::create_dir_all(&member).unwrap();
    fs::remove_dir_all(&member).unwrap();
    fs::rename(etcd.directory().join("restored").join(sample).join("member"), member).unwrap();
}

/// Does the same for `a` with the sample `alone`, but keeps the directory itself, and copies.
fn restore_in_place(etcd: &AsEtcd) {
    let member = etcd.data_dir('a').join("member");
    empty(&member);
    restore(etcd, 'b', "alone");
    copy(&etcd.data_dir('b').join("member"), &member);
}

fn empty(dir: &Path) {
    fs::create_dir_all(dir).unwrap();
    for name in names(dir) {
        fs::remove_dir_all(dir.join(name)).unwrap();
    }
}

fn state(etcd: &AsEtcd, at: char) -> String {
    value(etcd, at, "state", None).unwrap()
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
    let mut etcd = AsEtcd::new();
    let data = etcd.data_dir('a');
    for earlier in ["", "good", "good"] {
        etcd.start("a", "a", &[]);
        assert_eq!(state(&etcd, 'a'), earlier);
        etcd.kv('a').put("state", "ruined").unwrap();
        etcd.kill("a");
        restore(&etcd, 'a', "alone");
    }
    etcd.start("a", "a", &[]);
    etcd.kill("a");

    // `member/` may be removed while the node is still stopping.
    etcd.start("a", "a", &[]);
    fs::write(data.join("config"), "of an installer").unwrap();
    fs::create_dir(data.join("tls")).unwrap();
    fs::remove_dir_all(data.join("member")).unwrap();
    etcd.stop('a');

    // These flags make the next start wait before it creates a file.
    etcd.spawn("a", "ab", &EXISTING);
    etcd.wait_for_log('a', "before-restore-4");
    let left = names(&data).into_iter().filter(|name| !name.contains("before-"));
    assert_eq!(left.collect::<Vec<_>>(), ["config", "lock", "tls"]);
    etcd.kill("a");

    etcd.start("a", "a", &[]);
    assert_eq!(state(&etcd, 'a'), "");
    etcd.kill("a");

    let aside = format!("--data-dir={}", data.join("before-restore-1").display());
    fs::remove_file(data.join("before-restore-1/etcd-index")).unwrap();
    etcd.start("a", "a", &[&aside]);
    assert_eq!(state(&etcd, 'a'), "ruined");
}

#[test]
fn a_copy_of_the_placeholder_on_a_new_disk_does_not_start_an_empty_store() {
    let mut etcd = AsEtcd::new();
    etcd.start("a", "a", &[]);
    etcd.kill("a");

    let database = etcd.data_dir('a').join("member/snap/db");
    let copy = fs::read(&database).unwrap();
    fs::remove_dir_all(etcd.data_dir('a')).unwrap();
    fs::create_dir_all(database.parent().unwrap()).unwrap();
    fs::write(&database, copy).unwrap();

    assert!(etcd.rejected('a', "a", &[]).contains("comes from a Quorate node"));
}

#[test]
fn a_member_directory_on_another_disk_stays_there() {
    let mut etcd = AsEtcd::new();
    fs::create_dir(etcd.data_dir('a')).unwrap();
    symlink(etcd.data_dir('b').join("member"), etcd.data_dir('a').join("member")).unwrap();
    assert!(etcd.rejected('a', "a", &[]).contains("a link whose target is missing"));

    for _ in 0..2 {
        restore(&etcd, 'b', "alone");
        etcd.start("a", "a", &[]);
        assert!(state(&etcd, 'a') == "good" && has_placeholder(&etcd.data_dir('b')));
        etcd.kv('a').put("state", "ruined").unwrap();
        etcd.kill("a");
    }
}

#[test]
fn a_node_does_not_begin_beside_a_volume_that_is_mounted_only_at_member() {
    let mut etcd = AsEtcd::new();
    let data = etcd.data_dir('a');
    let _disk = SmallDisk::mount(&data.join("member"), DISK_MEGABYTES);

    assert!(etcd.rejected('a', "a", &[]).contains("mount the volume at"));
    restore_in_place(&etcd);
    assert!(etcd.rejected('a', "a", &[]).contains("mount the volume at"));
    assert!(names(&data) == ["member"] && !has_placeholder(&data));
}

#[test]
fn a_node_that_has_its_data_beside_such_a_volume_keeps_running() {
    let mut etcd = AsEtcd::new();
    let member = etcd.data_dir('a').join("member");
    etcd.start("a", "a", &[]);
    etcd.kv('a').put("state", "current").unwrap();
    etcd.stop('a');

    let saved = etcd.directory().join("saved");
    copy(&member, &saved);
    let _disk = SmallDisk::mount(&member, DISK_MEGABYTES);
    copy(&saved, &member);

    etcd.start("a", "a", &[]);
    assert_eq!(state(&etcd, 'a'), "current");
    etcd.wait_for_log('a', "mount the volume at");
}

#[test]
fn a_member_directory_may_be_a_mount_point_within_another_volume() {
    let mut etcd = AsEtcd::new();
    let _outer = SmallDisk::mount(&etcd.data_dir('a'), 2 * DISK_MEGABYTES);
    let member = etcd.data_dir('a').join("member");
    let _disk = SmallDisk::mount(&member, DISK_MEGABYTES);

    for _ in 0..2 {
        restore_in_place(&etcd);
        etcd.start("a", "a", &[]);
        assert_eq!(state(&etcd, 'a'), "good");
        assert!(has_placeholder(&etcd.data_dir('a')));
        etcd.kv('a').put("state", "ruined").unwrap();
        etcd.kill("a");
    }

    empty(&member);
    etcd.start("a", "a", &[]);
    assert_eq!(state(&etcd, 'a'), "");
}

/// etcd would take an empty file for a new database, and serve an empty store.
#[test]
fn a_full_disk_never_leaves_an_empty_placeholder() {
    let mut etcd = AsEtcd::new();
    let data = etcd.data_dir('a');
    let disk = SmallDisk::mount(&data, DISK_MEGABYTES);
    let database = data.join("member/snap/db");
    let record = data.join("etcd-index");

    restore_in_place(&etcd);
    etcd.start("a", "a", &[]);
    etcd.kv('a').put("state", "later").unwrap();
    etcd.kill("a");

    // Version 0.1.2 has left etcd's files in place, with this record.
    restore_in_place(&etcd);
    fs::write(&record, "1 1700000000000000000 0\n").unwrap();
    let of_etcd = fs::read(&database).unwrap();
    disk.fill();
    etcd.spawn("a", "a", &[]);
    etcd.wait_for_log('a', "It is outdated: never start etcd on it");
    etcd.kill("a");
    assert!(fs::read(&database).is_ok_and(|it| it == of_etcd));

    // Earlier releases have left no `member/` at all.
    fs::remove_dir_all(data.join("member")).unwrap();
    fs::remove_file(record).unwrap();
    disk.fill();
    etcd.spawn("a", "a", &[]);
    etcd.wait_for_log('a', "cannot mark");
    etcd.kill("a");
    assert!(!database.exists());

    disk.free();
    etcd.start("a", "a", &[]);
    assert!(state(&etcd, 'a') == "later" && has_placeholder(&data));
}

#[test]
fn a_restore_under_a_running_node_counts_at_its_next_start() {
    let mut etcd = AsEtcd::new();
    etcd.start("ab", "ab", &[]);
    etcd.kill("ab");

    let record = etcd.data_dir('a').join("etcd-index");
    let marker = || fs::read(&record).unwrap();
    let before = marker();
    etcd.spawn("a", "ab", &[]);
    wait_for("its marker", || (marker() != before).then_some(()));

    restore(&etcd, 'a', "alone");
    etcd.spawn("b", "ab", &[]);
    etcd.wait_until_serving("ab");
    etcd.kill("ab");

    etcd.start("a", "a", &[]);
    assert_eq!(state(&etcd, 'a'), "good");
}

#[test]
fn a_restore_over_one_that_version_0_1_2_has_served_is_not_ignored() {
    let mut etcd = AsEtcd::new();
    let record = etcd.data_dir('a').join("etcd-index");
    restore(&etcd, 'a', "alone");
    etcd.start("a", "a", &[]);
    etcd.kv('a').put("state", "later").unwrap();
    etcd.kill("a");

    restore(&etcd, 'a', "alone");
    let inode = fs::metadata(&record).unwrap().ino();
    fs::write(&record, format!("1 1700000000000000000 {inode}\n")).unwrap();
    assert!(etcd.rejected('a', "a", &[]).contains("a snapshot was restored into it"));

    // In a copy of the directory, another time is no sign of a restore.
    fs::write(&record, format!("1 1700000000000000000 {}\n", inode + 1)).unwrap();
    etcd.start("a", "a", &[]);
    assert_eq!(state(&etcd, 'a'), "later");
}

#[test]
fn a_member_directory_that_restores_nothing_stops_the_start() {
    let mut etcd = AsEtcd::new();
    let data = etcd.data_dir('a');
    let saved = etcd.directory().join("saved");
    etcd.start("a", "a", &[]);
    etcd.kv('a').put("state", "current").unwrap();
    copy(&data.join("member"), &saved.join("member"));
    etcd.stop('a');

    let rejects = |etcd: &mut AsEtcd, flags: &[&str], cause: &str| {
        let before = names(&data);
        let said = etcd.rejected('a', "a", flags);
        assert!(said.contains(cause) && names(&data) == before, "{said}");
    };
    rejects(
        &mut etcd,
        &[&format!("--data-dir={}", saved.display())],
        "that node's data, which was beside it",
    );

    copy(&saved, &data);
    rejects(&mut etcd, &[], "replaced with a copy");
    fs::remove_file(data.join("member/snap/quorate")).unwrap();
    rejects(&mut etcd, &[], "replaced with a copy");

    restore(&etcd, 'a', "alone");
    fs::write(data.join("member/snap/db"), "damaged").unwrap();
    rejects(&mut etcd, &[], "is damaged");

    // The remedy in those messages works. So does a copy of all files, despite its new timestamps.
    fs::remove_dir_all(data.join("member")).unwrap();
    fs::remove_file(data.join("etcd-index")).unwrap();
    etcd.start("a", "a", &[]);
    etcd.kill("a");
    copy(&data, &saved);
    copy(&saved, &data);
    etcd.start("a", "a", &[]);
    assert_eq!(state(&etcd, 'a'), "current");
}

#[test]
fn a_restore_takes_effect_with_a_majority_also_on_one_machine_after_the_other() {
    let _turn = SAMPLE_PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut etcd = AsEtcd::with_peer_ports([61_031, 61_032, 61_033]);
    let spawn_restored = |etcd: &mut AsEtcd, name: char| {
        restore(etcd, name, &name.to_string());
        etcd.spawn(&name.to_string(), "abc", &[]);
    };

    // Empty members must not bootstrap a cluster beside the only copy.
    spawn_restored(&mut etcd, 'a');
    etcd.wait_for_log('a', "waits for a majority");
    assert_eq!(get(&etcd.metrics_address('a'), "/livez").0, 200);
    etcd.spawn("bc", "abc", &[]);
    for name in ['b', 'c'] {
        etcd.wait_for_log(name, "has an empty data directory and is waiting");
    }

    // A node that waits must not go on with what it has found at its start.
    etcd.kill("c");
    for name in ['b', 'a'] {
        restore(&etcd, name, &name.to_string());
        assert!(etcd.wait_for_failure(name).contains("start again"));
    }

    spawn_restored(&mut etcd, 'a');
    spawn_restored(&mut etcd, 'b');
    etcd.wait_until_serving("ab");
    assert_eq!(state(&etcd, 'a'), "good");

    etcd.kv('a').put("state", "ruined").unwrap();
    spawn_restored(&mut etcd, 'c');
    etcd.wait_until_serving("c");
    assert_eq!(state(&etcd, 'c'), "ruined");

    // A second restore uses the same snapshot, and therefore the same IDs.
    etcd.kill("a");
    spawn_restored(&mut etcd, 'a');
    etcd.wait_for_log('a', "does not come from this restore");
    assert!(!has_placeholder(&etcd.data_dir('a')));

    etcd.kill("b");
    spawn_restored(&mut etcd, 'b');
    etcd.wait_until_serving("ab");
    assert_eq!(state(&etcd, 'a'), "good");

    etcd.kv('b').put("state", "new").unwrap();
    etcd.kill("c");
    spawn_restored(&mut etcd, 'c');
    etcd.wait_until_serving("c");
    assert_eq!(state(&etcd, 'c'), "new");
}

#[test]
fn a_limit_above_the_maximum_is_capped_from_the_first_request_on_and_is_reported() {
    let mut etcd = AsEtcd::new();
    restore(&etcd, 'a', "alone");
    etcd.start("a", "a", &["--max-request-bytes=104857600", "--max-txn-ops=16384"]);
    etcd.kv('a').put("large", vec![7; 10 << 20]).unwrap();

    etcd.wait_for_log('a', "--max-request-bytes is lowered to its maximum, 10485760");
    let (_, findings, _) = run(programs::cli(&[etcd.client_address('a')]).arg("doctor"));
    assert!(findings.contains("--max-request-bytes exceeds the maximum"), "{findings}");
    assert!(!findings.contains("max-txn-ops"), "{findings}");
}

#[test]
fn a_restore_ignores_an_old_wal_dir() {
    let mut etcd = AsEtcd::new();
    unpack(AGED, etcd.directory());
    restore(&etcd, 'a', "alone");

    etcd.start("a", "a", &["--wal-dir=a.wal"]);

    assert_eq!(state(&etcd, 'a'), "good");
}

#[test]
fn members_that_etcdutl_has_restored_alone_wait_until_all_but_one_are_empty() {
    let mut etcd = AsEtcd::new();
    for name in "abc".chars() {
        restore(&etcd, name, "alone");
    }

    etcd.spawn("a", "abc", &[]);
    etcd.wait_for_log('a', "has not reported that it is empty");
    etcd.spawn("bc", "abc", &[]);
    for name in "abc".chars() {
        let log = etcd.wait_for_log(name, "may have data of its own");
        assert!(!log.contains("ready to serve") && !has_placeholder(&etcd.data_dir(name)));
    }

    // A waiting node does not go on with a snapshot that has been replaced.
    restore(&etcd, 'b', "alone");
    assert!(etcd.wait_for_failure('b').contains("start again"));

    etcd.kill("c");
    for name in "bc".chars() {
        fs::remove_dir_all(etcd.data_dir(name)).unwrap();
    }
    etcd.spawn("bc", "abc", &EXISTING);
    etcd.wait_until_serving("a");
    assert_eq!(state(&etcd, 'a'), "good");
}

#[test]
fn a_restore_without_flags_lists_the_nodes_own_peer_url() {
    let mut etcd = AsEtcd::new();
    restore(&etcd, 'a', "plain");
    etcd.start("a", "a", &[]);

    assert_eq!(state(&etcd, 'a'), "good");
    assert_eq!(etcd.members('a')[0].peer_urls, [etcd.peer_url('a')]);
}

#[test]
fn member_ids_differ_for_scripts_that_round_them_to_53_bits() {
    for sample in [None, Some("alone")] {
        let mut etcd = AsEtcd::new();
        if let Some(sample) = sample {
            restore(&etcd, 'a', sample);
        }
        etcd.start("a", "a", &[]);
        add(&etcd, etcd.peer_url('b')).unwrap();

        let rounded = |id: u64| id.to_string().parse::<f64>().unwrap().to_bits();
        let members = etcd.members('a');
        assert_ne!(rounded(members[0].id), rounded(members[1].id), "{members:?}");
    }
}

/// As under kubeadm, the flags of `a` list only itself, and it needs no confirmation.
#[test]
fn a_member_that_was_restored_alone_and_a_restored_majority_never_both_serve() {
    let _turn = SAMPLE_PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut etcd = AsEtcd::with_peer_ports([61_031, 61_032, 61_033]);
    let serving =
        |etcd: &AsEtcd, name| format!("{} serves another cluster", etcd.peer_address(name));
    let restore_all = |etcd: &AsEtcd| {
        for (name, sample) in [('a', "alone"), ('b', "b"), ('c', "c")] {
            restore(etcd, name, sample);
        }
    };

    restore_all(&etcd);
    etcd.start("a", "a", &[]);
    etcd.spawn("bc", "abc", &[]);
    let rival = serving(&etcd, 'a');
    wait_for("the converting member to wait", || {
        "bc".chars().find(|name| etcd.wait_for_log(*name, "taking over").contains(&rival))
    });
    etcd.kill("abc");

    // In the other order, `a` learns of the cluster from its calls.
    restore_all(&etcd);
    etcd.start("bc", "abc", &[]);
    etcd.spawn("a", "a", &[]);
    assert!(!etcd.wait_for_log('a', &serving(&etcd, 'b')).contains("ready to serve"));
}

#[test]
fn revisions_and_the_term_rise_with_each_restore_but_not_with_a_restart() {
    let mut etcd = AsEtcd::new();
    let numbers = |etcd: &AsEtcd| {
        let header = etcd.kv('a').with(|client| client.put(b"key", b"")).unwrap().header;
        (header.revision.get(), header.term)
    };

    restore(&etcd, 'a', "alone");
    etcd.start("a", "a", &[]);
    let (first, term) = numbers(&etcd);
    assert!((1_000_000_000..FIFTEEN_DIGITS).contains(&first) && term > 1000, "{first} {term}");

    etcd.kill("a");
    etcd.start("a", "a", &[]);
    let (seen, _) = numbers(&etcd);
    assert_eq!(seen, first + 1);

    etcd.kill("a");
    restore(&etcd, 'a', "alone");
    etcd.start("a", "a", &[]);
    let (second, later_term) = numbers(&etcd);
    assert!(second > seen + 1 && later_term >= term, "{second} {later_term}");

    let mut watch = Watch::key("key");
    watch.options.from = Some(Revision::new(seen + 1));
    let end = etcd.kv('a').watch(watch).and_then(|mut it| it.next_within(TIMEOUT)).unwrap_err();
    assert!(end.to_string().contains("compacted"), "{end}");
}

//! Several archivers and several clusters at one URL.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kv_proto::Setting;
use kv_testkit::http::get;
use kv_testkit::{Cluster, Signal, programs, run, send_signal, wait_for, wait_until};

use super::moments::expire_together;
use super::{Archive, pairs_at, put, remove_log, revision};
use crate::backup::restore::restore;

#[test]
fn a_second_archiver_stands_by_and_takes_over() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut client = cluster.client();

    // While the node is paused, both archivers find the archive empty.
    cluster.signal(1, Signal::STOP);
    let [first, second] = [(); 2].map(|()| archive.start(&cluster.client_address(1), &[]));
    std::thread::sleep(Duration::from_millis(500));
    cluster.signal(1, Signal::CONT);

    let stands_by = |said: String| said.contains("stands by");
    wait_for("one to stand by", || {
        put(&mut client, "key");
        (stands_by(first.log()) || stands_by(second.log())).then_some(())
    });
    archive.wait_for(put(&mut client, "key"));

    let (_standby, active) = if stands_by(first.log()) { (first, second) } else { (second, first) };
    let before = put(&mut client, "before");
    drop(active);
    archive.wait_for(put(&mut client, "after"));

    assert_eq!(archive.series().len(), 1);
    assert_eq!(archive.restore_revision(before).unwrap().pairs(), pairs_at(&mut client, before));
    archive.assert_intact();
}

#[test]
fn another_cluster_neither_changes_nor_prunes_an_archive_and_is_never_chosen_by_a_guess() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let other = Cluster::start(1);
    let last = put(&mut cluster.client(), "key");
    archive.follow(&cluster, &[]).stop();
    let name = archive.series()[0]["series"].as_str().unwrap().to_owned();
    let objects = archive.objects(&name);

    let mut archiver =
        archive.start(&other.client_address(1), &["--keep", "1ms", "--full-interval", "200ms"]);
    archiver.wait_for_log("pruned series");
    archiver.stop();
    assert_eq!(archive.objects(&name), objects);

    let (code, said) = archive.restore(&[]).err().unwrap();
    assert!(code == 2 && said.contains(&name), "{said}");
    let restored = archive.restore(&["--series", &name[..6]]).unwrap();
    assert_eq!(restored.pairs(), pairs_at(&mut cluster.client(), last));

    fs::remove_dir_all(archive.path(&format!("{name}/index"))).unwrap();
    assert_eq!(archive.restore(&[]).err().unwrap().0, 2, "even if only the other is restorable");
}

#[test]
fn archivers_with_different_keys_end_in_one_growing_series() {
    let mut archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut client = cluster.client();
    let first = archive.follow(&cluster, &["--interval", "300ms"]);
    let name = archive.series()[0]["series"].as_str().unwrap().to_owned();

    archive.encrypt();
    let mut second = archive.start(&cluster.client_address(1), &["--full-interval", "500ms"]);
    first.wait_for_log("stands by");
    let objects = archive.objects(&name);

    // Ten full backups take longer than the first archiver waits for a silent series.
    let enough = second.log().matches("is complete").count() + 10;
    wait_until("the series to grow", || second.log().matches("is complete").count() >= enough);
    assert_eq!(archive.objects(&name), objects);
    assert_eq!(archive.series().len(), 2);

    second.stop();
    archive.wait_for(put(&mut client, "after"));
}

#[test]
fn the_archiver_of_a_copied_cluster_does_not_replace_that_of_the_original() {
    let archive = Archive::new();
    let mut cluster = Cluster::start(1);
    let copy = diverged_copy(&mut cluster, |cluster| _ = put(&mut cluster.client(), "copy"));
    let mut clone = Cluster::unstarted(1);
    fs::rename(copy, clone.data_dir(1)).unwrap();
    clone.restart(1);
    for _ in 0..50 {
        put(&mut cluster.client(), "original");
    }

    let original = archive.follow(&cluster, &[]);
    let other = archive.start(&clone.client_address(1), &["--full-interval", "200ms"]);
    other.wait_for_log("full backup 5 is complete");
    assert!(!original.log().contains("stands by"), "{}", original.log());
}

#[test]
fn a_paused_standby_does_not_take_over_at_a_segment_that_was_pruned() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let active = archive.follow(&cluster, &["--keep", "1ms", "--full-interval", "200ms"]);

    // With another --keep, an archiver waits before its first segment.
    let flags = ["--keep", "1d", "--interval", "1s"];
    let standby = archive.start(&cluster.client_address(1), &flags);
    standby.wait_for_log("continuing series");
    send_signal(standby.pid(), Signal::STOP);
    for _ in 0..2 {
        let newest = archive.path(&archive.objects("/log/").pop().unwrap());
        wait_until("a pruning", || !newest.exists());
    }

    send_signal(standby.pid(), Signal::CONT);
    standby.wait_for_log("archiver writes series");
    assert!(!standby.log().contains("taking over"), "{}{}", active.log(), standby.log());
}

#[test]
fn an_earlier_series_keeps_its_longer_retention() {
    let mut archive = Archive::new();
    let cluster = Cluster::start(1);
    archive.follow(&cluster, &["--keep", "30d"]).stop();
    let name = archive.series()[0]["series"].as_str().unwrap().to_owned();
    assert_eq!(run(&mut archive.command("prune", &["--keep", "1ms"])).0, Some(0));

    archive.encrypt();
    let second =
        archive.start(&cluster.client_address(1), &["--keep", "1ms", "--full-interval", "200ms"]);
    wait_until("prunings", || second.log().matches("pruned series").count() > 1);
    assert_eq!(archive.objects(&format!("{name}/index/0000000001")).len(), 1);
}

/// Archives a key, and then starts the cluster from a copy without it. Returns the key's time.
fn roll_back(archive: &Archive, cluster: &mut Cluster) -> String {
    put(&mut cluster.client(), "shared");
    cluster.stop(1);
    let copy = cluster.directory().join("copy");
    assert_eq!(run(Command::new("cp").arg("-a").arg(cluster.data_dir(1)).arg(&copy)).0, Some(0));

    cluster.restart(1);
    let mut archiver = archive.follow(cluster, &[]);
    let time = archive.wait_for(put(&mut cluster.client(), "original"));
    archiver.stop();

    cluster.stop(1);
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    fs::rename(copy, cluster.data_dir(1)).unwrap();
    cluster.restart(1);

    // The copy has the same timeline and term as the original, and gets a longer log.
    for _ in 0..20 {
        put(&mut cluster.client(), "copy");
    }
    time
}

fn keys(archive: &Archive, flags: &[&str]) -> Vec<String> {
    let pairs = archive.restore(flags).unwrap().pairs().into_iter();
    pairs.map(|it| String::from_utf8_lossy(&it.key).into_owned()).collect()
}

#[test]
fn a_cluster_that_runs_from_an_old_copy_of_its_disk_gets_a_series_of_its_own() {
    let archive = Archive::new();
    let mut cluster = Cluster::start(1);
    let time = roll_back(&archive, &mut cluster);

    archive.follow(&cluster, &[]).wait_for_log("another history");
    assert_eq!(keys(&archive, &["--at", &time]), ["original", "shared"]);
    let (code, said) = archive.restore(&[]).err().unwrap();
    assert!(code == 2 && said.contains("old copy of its disks"), "{said}");
    let second = archive.series()[1]["series"].as_str().unwrap().to_owned();
    assert_eq!(keys(&archive, &["--series", &second]), ["copy", "shared"]);
    archive.assert_intact();

    let first = archive.series()[0]["series"].as_str().unwrap().to_owned();
    let mut archiver = archive.follow(&cluster, &[]);
    for _ in 0..2 {
        archive.wait_for(put(&mut cluster.client(), "later"));
    }
    archiver.stop();

    let prune = archive.command("prune", &["--keep", "1ms", "--series", &first]).output();
    assert!(prune.unwrap().status.success());
    assert_eq!(keys(&archive, &["--series", &first]), ["original", "shared"]);

    for dir in ["log", "index"] {
        fs::remove_dir_all(archive.path(&format!("{second}/{dir}"))).unwrap();
    }
    assert_eq!(archive.restore(&[]).err().unwrap().0, 3, "the parts show that it has existed");
}

#[test]
fn a_change_of_the_key_neither_hides_an_old_copy_nor_looks_like_one() {
    let mut archive = Archive::new();
    let mut cluster = Cluster::start(1);
    roll_back(&archive, &mut cluster);
    archive.encrypt();
    archive.follow(&cluster, &[]).stop();
    assert_eq!(archive.restore(&[]).err().unwrap().0, 2);

    fs::remove_dir_all(archive.path(archive.series()[0]["series"].as_str().unwrap())).unwrap();
    let recipient = archive.variables.remove(0);
    put(&mut cluster.client(), "key");
    archive.follow(&cluster, &["--plaintext"]).stop();
    archive.variables.push(recipient);
    let last = put(&mut cluster.client(), "key");
    archive.follow(&cluster, &[]).stop();
    assert_eq!(archive.newest_revision(), Ok(last));
}

#[test]
fn a_history_that_cannot_be_compared_gets_a_full_backup_even_after_a_crash() {
    let archive = Archive::new();
    let mut cluster = Cluster::start(1);
    roll_back(&archive, &mut cluster);

    // A restart makes the node forget its earlier digests.
    cluster.stop(1);
    cluster.restart(1);

    // A file in place of its directory makes every full backup fail.
    let fulls = archive.path(&format!("{}/full", archive.series()[0]["series"].as_str().unwrap()));
    let aside = archive.dir.path().join("aside");
    fs::rename(&fulls, &aside).unwrap();
    fs::write(&fulls, "").unwrap();
    let archiver = archive.start(&cluster.client_address(1), &[]);
    archiver.wait_for_log("taking full backup 2");
    drop(archiver);

    fs::remove_file(&fulls).unwrap();
    fs::rename(aside, fulls).unwrap();
    // If a full storage is the cause, this is the remedy.
    assert!(archive.command("prune", &["--keep", "1d"]).output().unwrap().status.success());
    let mut archiver = archive.start(&cluster.client_address(1), &[]);
    archiver.wait_for_log("is complete");
    archiver.stop();

    assert_eq!(keys(&archive, &[]), ["copy", "shared"]);
}

#[test]
fn an_old_copy_that_has_forgotten_its_digests_is_not_restored_in_silence() {
    for changes_key in [false, true] {
        let mut archive = Archive::new();
        let mut cluster = Cluster::start(1);
        roll_back(&archive, &mut cluster);
        cluster.stop(1);
        cluster.restart(1);
        if changes_key {
            archive.encrypt();
        }

        let mut archiver = archive.follow(&cluster, &[]);
        archiver.wait_for_log("is complete");
        assert!(archiver.log().contains("cannot prove"), "{}", archiver.log());
        archiver.stop();

        // Neither a harmless restart nor a later series must hide the doubt.
        put(&mut cluster.client(), "copy");
        cluster.stop(1);
        cluster.restart(1);
        archive.follow(&cluster, &[]).wait_for_log("is complete");

        archive.variables.retain(|it| it.0 != "KV_BACKUP_RECIPIENT");
        let mut archiver = archive.follow(&cluster, &["--plaintext"]);
        let last = put(&mut cluster.client(), "copy");
        let time = archive.wait_for(last);
        archiver.stop();

        let series = archive.series().pop().unwrap()["series"].as_str().unwrap().to_owned();
        let last = last.to_string();
        for flags in [&[][..], &["--series", &series], &["--at", &time], &["--revision", &last]] {
            let said = archive.restore(flags).unwrap().warnings;
            let remedy = said.lines().find_map(|it| it.split_once("restore it with "));
            let flags: Vec<_> = remedy.expect(&said).1.split_whitespace().collect();
            assert_eq!(keys(&archive, &flags), ["original", "shared"]);
            assert_eq!(archive.restore(&flags).unwrap().warnings, "");
        }
    }
}

/// Leaves the cluster running, and returns a copy of its directory that `grow` has changed since.
fn diverged_copy(cluster: &mut Cluster, grow: impl Fn(&Cluster)) -> PathBuf {
    let [original, copy] = ["original", "copy"].map(|name| cluster.directory().join(name));
    cluster.stop(1);
    assert_eq!(
        run(Command::new("cp").arg("-a").arg(cluster.data_dir(1)).arg(&original)).0,
        Some(0)
    );

    cluster.restart(1);
    (0..40).for_each(|_| grow(cluster));
    cluster.stop(1);

    fs::rename(cluster.data_dir(1), &copy).unwrap();
    fs::rename(original, cluster.data_dir(1)).unwrap();
    cluster.restart(1);
    copy
}

fn start_from(cluster: &mut Cluster, copy: &Path) {
    cluster.stop(1);
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    fs::rename(copy, cluster.data_dir(1)).unwrap();
    cluster.restart(1);
}

#[test]
fn a_doubt_names_the_last_proven_moment_also_after_an_outage_of_the_storage() {
    let archive = Archive::new();
    let mut cluster = Cluster::start(1);
    let copy = diverged_copy(&mut cluster, |cluster| _ = put(&mut cluster.client(), "copy"));
    let mut archiver = archive.follow(&cluster, &[]);

    // A file in place of the archive makes every upload fail. The archiver is paused during the
    // swap, so that it never finds the path missing.
    let aside = archive.dir.path().join("aside");
    let paused = |change: &dyn Fn() -> std::io::Result<()>| {
        send_signal(archiver.pid(), Signal::STOP);
        change().unwrap();
        send_signal(archiver.pid(), Signal::CONT);
    };
    paused(&|| fs::rename(&archive.url, &aside).and_then(|()| fs::write(&archive.url, "")));
    archiver.wait_for_log("trying again");

    put(&mut cluster.client(), "original");
    let requests = || {
        let page = get(&cluster.client_address(1), "/metrics").1;
        let counts = page.lines().filter(|it| it.starts_with("kv_request_seconds_count"));
        counts.map(|it| it.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum::<u64>()
    };
    let before = requests();
    wait_until("the archiver to read it", || requests() > before + 20);

    start_from(&mut cluster, &copy);
    archiver.wait_for_log("cannot prove");
    paused(&|| fs::remove_file(&archive.url).and_then(|()| fs::rename(&aside, &archive.url)));
    archiver.wait_for_log("full backup 2 is complete");
    archive.wait_for(put(&mut cluster.client(), "copy"));
    archiver.stop();

    let said = archive.restore(&[]).unwrap().warnings;
    let flags: Vec<_> =
        said.split_once("restore it with ").expect(&said).1.split_whitespace().collect();
    assert_eq!(keys(&archive, &flags), ["original"]);
}

#[test]
fn a_lower_revision_proves_another_history() {
    let archive = Archive::new();
    let mut cluster = Cluster::start(1);
    let copy = diverged_copy(&mut cluster, |cluster| cluster.set(Setting::MaxLeases, 1000));
    let last = put(&mut cluster.client(), "original");
    archive.follow(&cluster, &[]).stop();

    start_from(&mut cluster, &copy);
    archive.start(&cluster.client_address(1), &[]).wait_for_log("another history");
    assert_eq!(keys(&archive, &["--revision", &last.to_string()]), ["original"]);
}

#[test]
fn an_archiver_that_was_away_for_many_entries_doubts_nothing() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    archive.follow(&cluster, &[]).stop();

    // These are more entries than the node's list of recent digests covers.
    let mut bench = programs::cli(&cluster.endpoints());
    let (code, _, said) = run(bench.args(["bench", "--total", "70000", "--value-size", "1"]));
    assert_eq!(code, Some(0), "{said}");

    let mut archiver = archive.follow(&cluster, &[]);
    assert!(!archiver.log().contains("cannot prove"), "{}", archiver.log());
    archiver.stop();
    assert_eq!(archive.restore(&[]).unwrap().warnings, "");
}

#[test]
fn a_member_that_has_kept_running_proves_the_history() {
    let mut archive = Archive::new();
    let mut cluster = Cluster::start(3);
    let endpoints = cluster.endpoints().join(",");
    archive.follow(&cluster, &[]).stop();

    for changes_key in [false, true] {
        put(&mut cluster.client(), "key");
        let is_served = |cluster: &Cluster| get(&cluster.client_address(1), "/health").0 == 200;
        wait_until("the write", || is_served(&cluster));
        cluster.stop(1);
        cluster.restart(1);
        wait_until("the node", || is_served(&cluster));

        if changes_key {
            archive.encrypt();
        }
        let mut archiver = archive.start(&endpoints, &[]);
        archive.wait_for(put(&mut cluster.client(), "key"));
        assert!(!archiver.log().contains("cannot prove"), "{}", archiver.log());
        archiver.stop();
    }
}

#[test]
fn neither_damage_nor_pruning_hides_an_old_copy() {
    let mut archive = Archive::new();
    let mut cluster = Cluster::start(1);
    roll_back(&archive, &mut cluster);
    assert_eq!(run(&mut archive.command("prune", &["--keep", "1ms"])).0, Some(0));

    // The archiver has written one more segment when it stopped. This damages that segment.
    fs::write(archive.path(archive.objects("/log/").last().unwrap()), "").unwrap();
    archive.follow(&cluster, &["--keep", "1ms"]).stop();
    assert_eq!(archive.restore(&[]).err().unwrap().0, 2);

    let second = archive.series()[1]["series"].as_str().unwrap().to_owned();
    archive.encrypt();
    let mut archiver = archive.follow(&cluster, &["--keep", "1ms"]);
    archiver.wait_for_log(&format!("pruned series {second}\n"));
    archiver.stop();
    assert_eq!(archive.restore(&[]).err().unwrap().0, 2);
}

#[test]
fn no_revision_mixes_two_histories_even_in_the_middle_of_an_entry() {
    let archive = Archive::new();
    let mut cluster = Cluster::start(1);
    roll_back(&archive, &mut cluster);
    let first = revision(&mut cluster.client());
    expire_together(&mut cluster.client());
    cluster.stop(1);
    cluster.restart(1);

    let mut archiver = archive.follow(&cluster, &[]);
    archiver.wait_for_log("is complete");
    archiver.stop();

    for revision in first + 9..first + 16 {
        let (code, said) = archive.restore_revision(revision).err().unwrap();
        assert!(code == 3 && said.contains("does not reproduce"), "{said}");
    }

    let (code, out, _) = run(&mut archive.command("changes", &[""]));
    assert!(code == Some(3) && out.contains("original") && !out.contains("copy"), "{out}");
}

#[test]
fn a_standby_takes_over_with_the_longer_keep_and_a_paused_archiver_returns_as_a_standby() {
    let archive = Archive::new();
    let cluster = Cluster::start_with(1, &["--log-keep-entries", "1"]);
    let mut client = cluster.client();
    let mut first = archive.follow(&cluster, &["--keep", "7d"]);
    let flags = ["--keep", "4d", "--full-interval", "200ms", "--interval", "1s"];
    let second = archive.start(&cluster.client_address(1), &flags);
    second.wait_for_log("so this one does too");

    first.signal(Signal::STOP);
    second.wait_for_log("taking over");
    remove_log(&cluster, &mut client);
    second.wait_for_log("full backup 6 is complete");

    first.signal(Signal::CONT);
    wait_for("one to stand by", || {
        let has_yielded =
            first.log().contains("stands by") || second.log().matches("stands by").count() > 1;
        has_yielded.then_some(())
    });

    assert_eq!(archive.series().len(), 1);
    for name in archive.objects("/log/") {
        let segment = fs::read(archive.path(&name)).unwrap();
        assert!(String::from_utf8_lossy(&segment).contains(r#""keep":604800000"#), "{name}");
    }
}

#[test]
fn a_node_that_is_left_of_the_old_cluster_does_not_hold_the_archiver_back() {
    let archive = Archive::new();
    let mut cluster = Cluster::start(3);
    let endpoints = cluster.endpoints().join(",");
    let _archiver = archive.start(&endpoints, &["--timeout", "1s"]);
    archive.wait_for(put(&mut cluster.client(), "key"));
    let restored = archive.restore(&[]).unwrap();

    for id in 1..=2 {
        cluster.kill(id);
    }
    for id in 1..=2 {
        fs::remove_dir_all(cluster.data_dir(id)).unwrap();
        assert_eq!(restore(&cluster, id, &restored.file).0, Some(0));
    }
    for id in 1..=2 {
        cluster.restart(id);
    }

    archive.wait_for(1_000_000_000);
}

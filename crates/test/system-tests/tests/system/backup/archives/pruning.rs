//! Retention: what `--keep` and `kv-backup prune` remove from an archive.

use std::fs;
use std::time::{Duration, SystemTime};

use kv_proto::{Compact, Setting};
use kv_testkit::faults::SmallDisk;
use kv_testkit::{Cluster, run, wait_for};

use super::health::wait_for_doctor;
use super::{Archive, pairs_at, put, remove_log};

#[test]
fn old_backups_go_while_every_kept_moment_stays() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut client = cluster.client();
    let mut archiver = archive.follow(&cluster, &["--keep", "2s", "--full-interval", "500ms"]);

    let first = put(&mut client, "first");
    wait_for("three prunings", || {
        put(&mut client, "key");
        (archiver.log().matches("pruned series").count() >= 3).then_some(())
    });
    archiver.stop();

    let [range] = &archive.ranges()[..] else { panic!("{:?}", archive.series()) };
    let time = |name: &str| range[name].as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
    assert!(time("to").duration_since(time("from")).as_millis() >= 2000, "{range}");
    let oldest = range["first_revision"].as_u64().unwrap();
    assert_eq!(archive.restore_revision(oldest).unwrap().pairs(), pairs_at(&mut client, oldest));

    assert_eq!(archive.restore_revision(first).err().unwrap().0, 1);
    assert_eq!(archive.objects("/log/000000000001"), Vec::<String>::new());
    assert_eq!(archive.objects("/full/0000000001"), Vec::<String>::new());
    archive.assert_intact();

    let flags = ["--keep", "7", "--endpoints", &cluster.client_address(1)];
    assert_eq!(run(&mut archive.command("run", &flags)).0, Some(2), "it has no unit");
}

#[test]
fn the_last_good_backup_stays_however_old_it_is() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    archive.follow(&cluster, &[]).stop();
    let mut archiver = archive.follow(&cluster, &["--full-interval", "1ms"]);
    archiver.wait_for_log("is complete");
    archiver.stop();

    for name in &archive.objects("/full/")[1..] {
        let mut bytes = fs::read(archive.path(name)).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(archive.path(name), bytes).unwrap();
    }

    assert_eq!(run(&mut archive.command("prune", &["--keep", "1ms"])).0, Some(0));
    let mut archiver = archive.follow(&cluster, &["--keep", "1ms"]);
    archiver.wait_for_log("so older backups are kept");
    let last = put(&mut cluster.client(), "key");
    archiver.stop();
    assert_eq!(archive.restore(&[]).unwrap().store.revision().get(), last);
}

#[test]
fn another_key_begins_a_series_and_the_old_one_goes_when_it_has_expired() {
    let mut archive = Archive::new();
    let cluster = Cluster::start(1);
    archive.follow(&cluster, &["--keep", "1s"]).stop();
    let old = archive.series()[0]["series"].as_str().unwrap().to_owned();

    archive.encrypt();
    let mut archiver = archive.follow(&cluster, &["--keep", "1s"]);
    archiver.wait_for_log(&format!("pruned series {old}"));
    archiver.stop();

    assert_eq!(archive.objects(&old), [""; 0]);
    archive.assert_intact();

    archive.variables.clear();
    let (code, _, said) =
        run(&mut archive.command("run", &["--endpoints", &cluster.client_address(1)]));
    assert!(code == Some(2) && said.contains("--plaintext"), "{said}");
}

#[test]
fn only_the_operator_prunes_a_storage_that_is_full() {
    for has_log_moved_on in [false, true] {
        let archive = Archive::new();
        let _disk = SmallDisk::mount(archive.url.as_ref(), 8);
        let cluster = Cluster::start_with(1, &["--log-keep-entries", "1"]);
        let mut client = cluster.client();
        let mut archiver = archive.follow(&cluster, &["--full-interval", "100ms"]);
        archiver.wait_for_log("full backup 20 is complete");
        archiver.stop();

        if has_log_moved_on {
            cluster.set(Setting::BackupMaxAge, 0);
            remove_log(&cluster, &mut client);
            client.delete(b"large").unwrap();
            client.compact(Compact::Keep(0)).unwrap();
        }

        let _ = fs::write(archive.path("../filler"), vec![0; 8 << 20]);
        let mut archiver = archive.start(&cluster.client_address(1), &["--keep", "1ms"]);
        archiver.wait_for_log("run 'kv-backup prune'");

        // The archiver cannot know whether another one is running with a longer retention.
        std::thread::sleep(Duration::from_secs(2));
        assert!(!archiver.log().contains("pruned series"));

        let (code, out, said) = run(&mut archive.command("prune", &["--keep", "1ms"]));
        assert!(code == Some(0) && out.starts_with("the archive had "), "{out}{said}");
        archive.wait_for(put(&mut client, "key"));
        archiver.stop();
        archive.assert_intact();
    }
}

#[test]
fn a_series_goes_entirely_although_its_marker_never_finds_space() {
    let mut archive = Archive::new();
    let cluster = Cluster::start(1);
    archive.follow(&cluster, &[]).stop();
    let old = archive.series()[0]["series"].as_str().unwrap().to_owned();
    archive.encrypt();
    let mut archiver = archive.follow(&cluster, &[]);
    archive.wait_for(put(&mut cluster.client(), "key"));
    archiver.stop();

    // As if another program took all space that is freed.
    let index = archive.path(&format!("{old}/index"));
    let manifest = index.join("0000000001");
    let bytes = fs::read(&manifest).unwrap();
    let disk = SmallDisk::mount(&index, 1);
    fs::write(&manifest, bytes).unwrap();
    disk.fill();

    let (code, _, said) = run(&mut archive.command("prune", &["--keep", "1ms"]));
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(archive.objects(&old), [format!("{old}/index/ballast")]);
}

#[test]
fn a_much_shorter_keep_applies_only_after_a_prune_has_confirmed_it() {
    const WARNING: &str = "--keep means 1 millisecond, but the archive keeps 7 days";
    let mut archive = Archive::new();
    let cluster = Cluster::start(1);
    archive.follow(&cluster, &["--keep", "7d"]).stop();

    // Neither a restart nor a new series confirms the mistake.
    let flags = ["--keep", "1ms", "--full-interval", "200ms"];
    let mut archiver = archive.follow(&cluster, &flags);
    archiver.wait_for_log("full backup 4 is complete");
    archiver.stop();
    archive.encrypt();
    let mut archiver = archive.follow(&cluster, &flags);
    archiver.wait_for_log(WARNING);
    archiver.wait_for_log("full backup 4 is complete");
    wait_for_doctor(&cluster, "warning: kv-backup does not apply its --keep");
    assert_eq!(archive.objects("/index/0000000001").len(), 2);

    assert_eq!(run(&mut archive.command("prune", &["--keep", "1ms"])).0, Some(0));
    archiver.wait_for_log("pruned series");
    archiver.stop();

    // The confirmation does not cover the same mistake after a return to the longer retention.
    let mut archiver = archive.follow(&cluster, &["--keep", "7d"]);
    archive.wait_for(put(&mut cluster.client(), "key"));
    archiver.stop();
    archive.follow(&cluster, &flags).wait_for_log(WARNING);
}

#[test]
fn a_keep_that_may_mean_months_or_minutes_begins_no_archive() {
    let cluster = Cluster::start(1);
    let archive = Archive::new();
    let start = |keep| archive.start(&cluster.client_address(1), &["--keep", keep]);

    let mut rejected = start("3m");
    assert_eq!(rejected.wait_for_exit().code(), Some(2), "{}", rejected.log());
    assert_eq!(archive.series().len(), 0);

    start("3months").wait_for_log("starting series");
}

#[test]
fn a_dry_run_predicts_a_prune_and_changes_nothing() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut archiver = archive.follow(&cluster, &["--keep", "1month", "--full-interval", "100ms"]);
    archiver.wait_for_log("full backup 3 is complete");
    archiver.stop();

    let objects = archive.objects("");
    let (code, plan, said) = run(&mut archive.command("prune", &["--keep", "1ms", "--dry-run"]));
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(archive.objects(""), objects);

    let (_, out, said) = run(&mut archive.command("prune", &["--keep", "1ms"]));
    let extent = plan.lines().next().unwrap().strip_prefix("would prune ").unwrap();
    assert!(said.contains(&format!("pruned {extent}\n")), "{plan}{said}");
    let size = out.trim().strip_suffix(" now").unwrap().rsplit_once("has ").unwrap().1;
    assert!(plan.contains(&format!("would have {size} with")), "{plan}{out}");
}

#[test]
fn only_old_temporary_files_of_the_same_cluster_are_removed() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    archive.follow(&cluster, &[]).stop();
    let series = archive.series()[0]["series"].as_str().unwrap().to_owned();
    let create = |series: &str, name: &str, hours| {
        let path = archive.path(series).join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let time = SystemTime::now() - Duration::from_hours(hours);
        fs::File::create(&path).unwrap().set_modified(time).unwrap();
        path
    };

    let recent = create(&series, "log/000000000001#2", 0);
    let unknown = create(&series, "log/notes#1", 2);
    let part = create(&series, "full/0000000009-00000000/000000#1", 2);
    assert_eq!(run(&mut archive.command("prune", &["--keep", "7d", "--dry-run"])).0, Some(0));
    assert!(part.exists());
    assert_eq!(run(&mut archive.command("prune", &["--keep", "7d"])).0, Some(0));
    assert!(!part.parent().unwrap().exists());

    let foreign = create("0000000000000001-00000001", "log/000000000001#1", 2);
    let segment = create(&series, "log/000000000001#1", 2);
    let mut archiver = archive.start(&cluster.client_address(1), &[]);
    let last = put(&mut cluster.client(), "key");
    wait_for("the removal", || (!segment.exists()).then_some(()));
    archiver.stop();

    assert!(recent.exists() && unknown.exists() && foreign.exists());
    assert_eq!(archive.restore(&["--series", &series]).unwrap().store.revision().get(), last);
}

//! What the cluster knows about an archiver that fails.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use kv_proto::Setting;
use kv_testkit::{Cluster, Need, Process, programs, require, run, wait_until};

use super::{Archive, wait_for_metric};

const SERVICE_USER: u32 = 64_123;

/// Returns an archive of a user whom file permissions restrict.
fn archive_of_service() -> Archive {
    require(Need::Root);
    let mut archive = Archive::new();

    // That user may be unable to enter the build directory.
    let binary = archive.dir.path().join("kv-backup");
    assert_eq!(run(Command::new("cp").arg(&archive.binary).arg(&binary)).0, Some(0));
    archive.binary = binary;

    for path in [archive.dir.path(), archive.url.as_ref(), &archive.binary] {
        chown(path, Some(SERVICE_USER), Some(SERVICE_USER)).unwrap();
    }
    archive
}

fn start_service(archive: &Archive, cluster: &Cluster, flags: &[&str]) -> Process {
    let mut command = archive.command("run", flags);
    command.args(["--endpoints", &cluster.client_address(1)]);
    Process::spawn(command.uid(SERVICE_USER).gid(SERVICE_USER))
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

pub(super) fn wait_for_doctor(cluster: &Cluster, finding: &str) {
    wait_until(finding, || {
        run(programs::cli(&cluster.endpoints()).arg("doctor")).1.contains(finding)
    });
}

#[test]
fn an_archiver_that_has_never_worked_leaves_an_alert_with_its_cause() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    fs::remove_dir(&archive.url).unwrap();
    fs::write(&archive.url, "no directory").unwrap();

    let flags = ["--endpoints", &cluster.client_address(1)];
    assert_eq!(run(&mut archive.command("run", &flags)).0, Some(2));
    let reason = "kv-backup cannot open the archive, because the bucket or directory was not found";
    wait_for_doctor(&cluster, &format!("warning: {reason}"));
    wait_for_metric(&cluster, "kv_backup_report_age_seconds ");

    cluster.set(Setting::BackupMaxAge, 5000);
    wait_for_doctor(&cluster, &format!("is stale: {reason}"));
}

#[test]
fn each_failing_task_makes_the_backup_stale_until_it_is_repaired() {
    let archive = archive_of_service();
    let cluster = Cluster::start(1);
    cluster.set(Setting::BackupMaxAge, 5000);
    let mut archiver = start_service(&archive, &cluster, &["--keep", "1ms"]);
    archive.wait_for(0);
    archiver.stop();

    let part = archive.path(&archive.objects("/full/")[0]);
    let first_backup = part.parent().unwrap();
    let backups = first_backup.parent().unwrap();
    for (path, mode, full_interval, task) in [
        (&*part, 0o000, "1d", "read the archive back"),
        (&backups.with_file_name("log"), 0o500, "1d", "upload new writes"),
        (first_backup, 0o500, "200ms", "prune the archive"),
        (backups, 0o500, "200ms", "take a full backup"),
    ] {
        set_mode(path, mode);
        let flags = ["--keep", "1ms", "--full-interval", full_interval];
        let mut archiver = start_service(&archive, &cluster, &flags);
        let finding = format!("is stale: kv-backup cannot {task}, because access is denied");
        wait_for_doctor(&cluster, &finding);

        set_mode(path, 0o700);
        wait_for_metric(&cluster, "kv_backup_stale 0");
        archiver.stop();
    }
}

#[test]
fn a_prune_by_root_leaves_every_file_to_the_service() {
    let archive = archive_of_service();
    let cluster = Cluster::start(1);
    let mut archiver = start_service(&archive, &cluster, &["--full-interval", "100ms"]);
    archiver.wait_for_log("full backup 3 is complete");
    archiver.stop();

    let (code, _, said) = run(&mut archive.command("prune", &["--keep", "1ms"]));
    assert!(code == Some(0) && said.contains("pruned series"), "{said}");
    assert_eq!(run(Command::new("find").args([&archive.url, "-user", "root"])).1, "");

    let flags = ["--keep", "1ms", "--full-interval", "100ms"];
    start_service(&archive, &cluster, &flags).wait_for_log("pruned series");
}

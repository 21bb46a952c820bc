//! Commands that read an archive while it is being pruned, or while its storage is slow.

use std::fs::{self, File};
use std::net::TcpListener;
use std::process::Stdio;
use std::time::SystemTime;

use kv_testkit::{Cluster, Process, Signal, run, send_signal, wait_until};

use super::Archive;

#[test]
fn verify_reads_once_although_a_pruning_overtakes_it() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut archiver = archive.follow(&cluster, &["--full-interval", "1ms"]);
    archiver.wait_for_log("full backup 12 is complete");
    archiver.stop();
    let fulls = archive.series()[0]["full_backups"].clone();

    // The first replay changes the directory's time, which shows that the index was read.
    let work_dir = archive.dir.path().join("work");
    fs::create_dir(&work_dir).unwrap();
    File::open(&work_dir).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    let mut verify = archive.command("verify", &["--work-dir", work_dir.to_str().unwrap()]);
    let verify = verify.stdout(Stdio::piped()).spawn().unwrap();
    wait_until("the first replay", || {
        work_dir.metadata().unwrap().modified().unwrap() > SystemTime::UNIX_EPOCH
    });

    send_signal(verify.id(), Signal::STOP);
    let (code, _, said) = run(&mut archive.command("prune", &["--keep", "1ms"]));
    send_signal(verify.id(), Signal::CONT);
    let output = verify.wait_with_output().unwrap();
    assert_eq!(code, Some(0), "{said}");

    let out = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && out.contains(&format!("(full backups: {fulls},")), "{out}");
    assert!(out.contains("s old: revision "), "{out}");
}

#[test]
fn a_restore_shows_progress_before_the_storage_has_responded() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut archive = Archive::new();
    archive.url = "s3://backups/prefix".into();
    archive.variables.extend([
        ("AWS_ENDPOINT_URL", format!("http://{}", silent.local_addr().unwrap())),
        ("AWS_ACCESS_KEY_ID", "key".into()),
        ("AWS_SECRET_ACCESS_KEY", "secret".into()),
    ]);

    let file = archive.dir.path().join("restored.snap");
    let restore = Process::spawn(archive.command("restore", &["--output"]).arg(file));
    restore.wait_for_log("reading the archive's index");
}

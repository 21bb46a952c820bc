//! Commands that read an archive while it is being pruned, or while its storage is slow.

use std::fs::{self, File};
use std::io::Read;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::SystemTime;

use kv_testkit::{Cluster, Process, Signal, run, send_signal, wait_until};

use super::{Archive, put};

/// More than a pipe holds. A command that prints this much waits until the test reads it.
const BLOCKING_BYTES: usize = 256 << 10;

fn spawn_piped(command: &mut Command) -> Child {
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Starts `changes`, and returns when the command waits in the output of a large value.
fn blocked_changes(archive: &Archive) -> Child {
    let mut changes = spawn_piped(&mut archive.command("changes", &["", "--values"]));
    changes.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    changes
}

/// Starts `restore`, and returns when the command waits between the index and the replay.
fn blocked_restore(archive: &Archive, revision: u64) -> Child {
    // Each foreign name causes a warning.
    let manifest = archive.path(&archive.objects("/index/")[0]);
    for number in 0..BLOCKING_BYTES / 200 {
        File::create(manifest.with_file_name(format!("{number:0200}"))).unwrap();
    }

    let flags = ["--format", "jsonl", "--revision", &revision.to_string()];
    let mut restore = spawn_piped(archive.command("restore", &flags).env("RUST_LOG", "warn"));
    restore.stderr.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    restore
}

#[test]
fn restore_and_changes_report_no_damage_when_a_pruning_overtakes_them() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut client = cluster.client();
    let take_full_backup = || {
        let mut archiver = archive.follow(&cluster, &["--full-interval", "1ms"]);
        archiver.wait_for_log("is complete");
        archiver.stop();
    };
    take_full_backup();
    client.put(b"large", &vec![b'x'; BLOCKING_BYTES]).unwrap();
    take_full_backup();

    // These are more segments than a replay reads ahead.
    let mut archiver = archive.follow(&cluster, &[]);
    let revision = put(&mut client, "pruned");
    for _ in 0..8 {
        archive.wait_for(put(&mut client, "pruned"));
    }
    archiver.stop();
    take_full_backup();

    let mut archiver = archive.follow(&cluster, &[]);
    archive.wait_for(put(&mut client, "kept"));
    archiver.stop();

    let changes = blocked_changes(&archive);
    let before_its_base = blocked_restore(&archive, revision);
    let after_its_base = blocked_restore(&archive, revision);
    let paths = archive.objects("/full/").into_iter().map(|name| archive.path(&name));
    let parts: Vec<_> = paths.map(|path| (fs::read(&path).unwrap(), path)).collect();
    assert_eq!(run(&mut archive.command("prune", &["--keep", "1ms"])).0, Some(0));

    let finish = |reader: Child, code| {
        let output = reader.wait_with_output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        let said: Vec<_> = said.lines().filter(|it| !it.contains("no archiver")).collect();
        assert_eq!(output.status.code(), Some(code), "{said:?}");
        assert_eq!(said.iter().filter(|it| it.contains("pruned")).count(), 1, "{said:?}");
        assert!(!said.iter().any(|it| it.contains("missing")), "{said:?}");
        output.stdout
    };
    assert_eq!(finish(before_its_base, 1), b"");
    assert!(finish(changes, 0).ends_with(b"put\tkept\tvalue\n"));

    // A pruning deletes the log first, so a restore may still get its full backup.
    for (bytes, path) in parts {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    assert_eq!(finish(after_its_base, 1), b"");
}

#[test]
fn a_closed_pipe_or_terminal_leaves_no_decrypted_state() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut client = cluster.client();
    let mut archiver = archive.follow(&cluster, &[]);
    client.put(b"large", &vec![b'x'; BLOCKING_BYTES]).unwrap();
    archive.wait_for(put(&mut client, "last"));
    archiver.stop();

    let count_files = || fs::read_dir(&archive.dir).unwrap().count();
    let before = count_files();

    let mut changes = blocked_changes(&archive);
    assert!(count_files() > before);
    drop(changes.stdout.take());
    assert!(changes.wait().unwrap().success());
    assert_eq!(count_files(), before);

    let changes = blocked_changes(&archive);
    send_signal(changes.id(), Signal::HUP);
    changes.wait_with_output().unwrap();
    assert_eq!(count_files(), before);
}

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

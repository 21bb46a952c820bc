//! Tests `import --from-etcd` and `import --from-snapshot`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use etcd_file::{Lease, Put, Totals, Version, Writer};
use kv_client::kv_proto::{Import, ImportedChange, ImportedPut, Revision};
use kv_testkit::{Cluster, programs};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::runs::{kv_cli, parsed, run};

/// Saved with `etcdctl snapshot save`.
const SNAPSHOT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../etcd/etcd-file/tests/data/etcd-3.4.23.db");

fn pairs(server: &Cluster) -> Value {
    parsed(&run(server, &["-o", "json", "list", "--values"]))["kvs"].clone()
}

#[test]
fn a_snapshot_of_etcd_becomes_the_content_of_a_new_cluster() {
    let server = Cluster::in_process(1);
    let import = run(&server, &["-o", "json", "import", "--from-snapshot", SNAPSHOT]);
    assert_eq!(import.code, 0, "{import:?}");
    let pairs = pairs(&server);
    assert_eq!(parsed(&import)["keys"], json!(pairs.as_array().map(Vec::len)));

    let put = run(&server, &["put", "colour", "green"]);
    assert_eq!((put.code, put.out.as_str()), (0, "ok\n"), "it serves its clients: {put:?}");

    let again = run(&server, &["import", "--from-snapshot", SNAPSHOT]);
    assert!(again.err.contains("import into a new cluster"), "{again:?}");
    assert_ne!(again.code, 0);
}

#[test]
fn a_running_store_is_copied_with_revisions_and_leases() {
    // The old cluster stands in for etcd, whose API it serves.
    let old = Cluster::in_process(1);
    let new = Cluster::in_process(1);
    for number in 0..30 {
        let number = number.to_string();
        assert_eq!(run(&old, &["put", &format!("keys/{number}"), &number]).code, 0);
    }
    let lease = run(&old, &["lease", "grant", "10m"]).out.trim().to_owned();
    for command in [
        vec!["put", "leased", "x", "--lease", &lease],
        vec!["put", "keys/3", "again"],
        vec!["delete", "keys/4"],
    ] {
        assert_eq!(run(&old, &command).code, 0, "{command:?}");
    }

    let import =
        run(&new, &["-o", "json", "import", "--now", "--from-etcd", &old.client_address(1)]);

    assert_eq!(import.code, 0, "{import:?}");
    assert_eq!(parsed(&import)["keys"], json!(30));
    assert_eq!(pairs(&new), pairs(&old));
    assert!(run(&new, &["lease", "list"]).out.contains(&lease));
}

#[test]
fn an_import_resumes_between_the_deletions_of_one_revision() {
    let old = Cluster::in_process(1);
    for command in [["put", "k/a", "v"], ["put", "k/b", "v"]] {
        assert_eq!(run(&old, &command).code, 0, "{command:?}");
    }
    for key in ["k/a", "k/b"] {
        assert_eq!(run(&old, &["delete", key]).code, 0);
    }

    // The interrupted import has reached the last revision, but has sent only one deletion.
    let new = Cluster::in_process(1);
    let put = |revision, key: &'static [u8]| {
        let revision = Revision::new(revision);
        ImportedChange::new(revision, 0, key, Some(ImportedPut::new(revision, 1, None, b"v")))
    };
    let last = Revision::new(5);
    let changes = [put(2, b"k/a"), put(3, b"k/b"), ImportedChange::new(last, 0, b"k/a", None)];
    new.client().import(&Import::new(changes, last)).expect("a new cluster");

    let import = run(&new, &["import", "--now", "--from-etcd", &old.client_address(1)]);

    assert_eq!(import.code, 0, "{import:?}");
    assert_eq!(run(&new, &["list"]).out, "");
}

#[test]
fn what_cannot_be_taken_over_is_refused_with_a_way_out() {
    let server = Cluster::in_process(1);
    let file = run(&server, &["import", "--from-snapshot", "Cargo.toml"]);
    assert!(file.code == 2 && file.err.contains("not a valid etcd snapshot"), "{file:?}");

    // Nothing listens at this address.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("a bound socket").to_string();
    drop(listener);
    let nobody = run(&server, &["import", "--now", "--from-etcd", &address]);
    assert!(nobody.code == 4 && nobody.err.contains(&address), "{nobody:?}");
    assert_eq!(run(&server, &["put", "a", "b"]).code, 0, "nothing was begun");
}

/// Writes an etcd database with these keys, value sizes and leases. Only lease 7 exists in it.
fn database(dir: &TempDir, pairs: &[(&str, usize, u64)]) -> String {
    let path = dir.path().join("db");
    let mut writer = Writer::new(File::create(&path).expect("a file")).expect("a file");
    for (revision, (key, value_bytes, lease)) in (2..).zip(pairs) {
        let value = &vec![b'v'; *value_bytes];
        let put = Some(Put { create_revision: revision, version: 1, value, lease: *lease });
        writer.add(&Version { revision, sub: 0, key: key.as_bytes(), put }).expect("a file");
    }

    let totals = Totals { compacted: 0, applied_index: 1, term: 1 };
    writer.finish(&totals, [Lease { id: 7, ttl_seconds: 600 }]).expect("a file");
    path.display().to_string()
}

#[test]
fn keys_that_do_not_fit_are_named_before_anything_is_written() {
    let server = Cluster::in_process(1);
    let dir = TempDir::new().expect("a directory");
    let long_key = format!("long-key/{}", "k".repeat(5000));
    let pairs =
        [("fine", 1, 7), (&long_key, 1, 0), ("huge", 3 << 20, 0), ("tight", (3 << 19) - 20, 0)];

    let import = run(&server, &["import", "--from-snapshot", &database(&dir, &pairs)]);
    assert_eq!(import.code, 2, "{import:?}");
    for key in ["long-key/", "huge", "tight"] {
        assert!(import.err.contains(key), "{import:?}");
    }
    assert!(import.err.len() < 2000 && !import.err.contains("fine"), "{import:?}");
    assert_eq!(run(&server, &["lease", "list"]).out, "");

    let fitting = database(&dir, &[("large", (3 << 19) - 200, 0)]);
    assert_eq!(run(&server, &["import", "--from-snapshot", &fitting]).code, 0);
}

#[test]
fn a_value_of_10_mib_is_imported_once_the_limit_is_raised() {
    let dir = TempDir::new().expect("a directory");
    let snapshot = database(&dir, &[("a", 400_000, 0), ("huge", 10 << 20, 0), ("z", 1, 0)]);
    let server = Cluster::in_process(1);
    let import = || run(&server, &["import", "--from-snapshot", &snapshot]);
    assert!(import().err.contains("config set max-request-bytes"));

    assert_eq!(run(&server, &["config", "set", "max-request-bytes", "10MiB"]).code, 0);
    let imported = import();
    assert_eq!(imported.code, 0, "{imported:?}");

    let file = dir.path().join("export").display().to_string();
    fs::write(&file, run(&server, &["export"]).out).expect("a file");
    let copied = run(&server, &["import", &file, "--prefix", "copy/"]);
    assert_eq!(copied.code, 0, "{copied:?}");
    assert_eq!(run(&server, &["get", "copy/huge"]).out.trim_end().len(), 10 << 20);
}

#[test]
fn a_lease_that_has_just_expired_does_not_stop_an_import() {
    let server = Cluster::in_process(1);
    let dir = TempDir::new().expect("a directory");
    let file = database(&dir, &[("held", 1, 7), ("expired", 1, 8)]);

    let import = run(&server, &["import", "--from-snapshot", &file]);
    assert!(import.code == 0 && import.err.contains("has no checksum"), "{import:?}");
    assert_eq!(run(&server, &["list"]).out, "held\n");
}

#[test]
fn a_cluster_in_use_gets_nothing_from_a_rejected_import() {
    let server = Cluster::in_process(1);
    let dir = TempDir::new().expect("a directory");
    assert_eq!(run(&server, &["put", "mine", "1"]).code, 0);

    let file = database(&dir, &[("a", 1, 7), ("b", 1, 0)]);
    let import = run(&server, &["import", "--from-snapshot", &file]);
    assert!(import.code != 0 && !import.err.contains("--abort"), "{import:?}");
    assert_eq!(run(&server, &["lease", "list"]).out, "");

    assert_eq!(run(&server, &["import", "--abort"]).code, 2);
    assert_eq!(run(&server, &["list"]).out, "mine\n");
}

#[test]
fn a_snapshot_with_a_bumped_revision_is_imported() {
    let server = Cluster::in_process(1);
    let file = SNAPSHOT.replace("3.4.23", "3.7.4-bumped");
    let import = run(&server, &["-o", "json", "import", "--from-snapshot", &file]);
    assert_eq!(parsed(&import), json!({"revision": 1_000_003, "keys": 2}));
}

#[test]
fn users_passwords_and_permissions_are_imported_and_in_force() {
    let server = Cluster::in_process(1);
    let file = SNAPSHOT.replace("3.4.23", "3.7.4-users");
    let import = run(&server, &["import", "--from-snapshot", &file]);
    assert!(import.err.contains("Authentication is enabled"), "{import:?}");

    assert!(run(&server, &["get", "a"]).err.contains("authentication is required"));
    assert_eq!(run(&server, &["--user", "ann:secret", "get", "a"]).out, "1\n");
    assert!(run(&server, &["--user", "ann:secret", "put", "a", "2"]).err.contains("denied"));
    let users = run(&server, &["--user", "root:toor", "user", "list"]);
    assert_eq!(users.out, "ann\tapp\ncert\t\nroot\troot\n");

    // Like etcd, this cluster serves its users in a snapshot, so it can be the next source.
    let next = Cluster::in_process(1);
    let import = |login: &[&str]| {
        run(
            &next,
            &[&["import", "--now", "--from-etcd", &server.client_address(1)], login].concat(),
        )
    };
    assert!(import(&[]).err.contains("add --etcd-user"));
    assert!(import(&["--etcd-user", "ann:secret"]).err.contains("the role root"));

    run(&next, &["role", "add", "app"]);
    run(&next, &["role", "grant", "app", "write", "a"]);
    assert!(import(&["--etcd-user", "root:toor"]).err.contains("the role app exists already"));

    run(&next, &["role", "revoke", "app", "a"]);
    assert_eq!(import(&["--etcd-user", "root:toor"]).code, 0);
    assert_eq!(run(&next, &["--user", "root:toor", "user", "list"]).out, users.out);
    assert_eq!(run(&next, &["--user", "ann:secret", "get", "a"]).out, "1\n");
    assert!(run(&next, &["--user", "ann:secret", "put", "a", "2"]).err.contains("denied"));
}

#[test]
fn a_user_that_exists_already_gets_its_password_from_etcd() {
    let server = Cluster::in_process(1);
    server.wait_for_features();
    let mut client = server.client();
    for name in ["root", "ann"] {
        client.add_user(name, Some("earlier".into())).expect("a user");
    }
    assert_eq!(run(&server, &["user", "grant", "root", "root"]).code, 0);
    assert_eq!(run(&server, &["auth", "enable"]).code, 0);

    let file = SNAPSHOT.replace("3.4.23", "3.7.4-users");
    let import = run(&server, &["--user", "root:earlier", "import", "--from-snapshot", &file]);
    assert_eq!(import.code, 0, "{import:?}");

    for (login, code) in [("ann:secret", 0), ("root:toor", 0), ("ann:earlier", 6)] {
        assert_eq!(run(&server, &["--user", login, "get", "a"]).code, code, "{login}");
    }
}

#[test]
fn a_file_of_another_kind_is_rejected_with_the_command_that_loads_it() {
    let server = Cluster::in_process(1);
    let dir = TempDir::new().expect("a directory");
    let [backup, export] =
        ["backup", "export"].map(|name| dir.path().join(name).display().to_string());
    assert_eq!(run(&server, &["snapshot", "save", &backup]).code, 0);
    fs::write(&export, r#"{"key":"a","value":"1"}"#).expect("a file");

    for (arguments, command) in [
        (&["import", SNAPSHOT][..], format!("kv-cli import --from-snapshot {SNAPSHOT}")),
        (&["import", &backup], format!("kv-server restore --snapshot {backup}")),
        (&["import", "--from-snapshot", &backup], format!("kv-server restore --snapshot {backup}")),
        (&["import", "--from-snapshot", &export], format!("kv-cli import {export}")),
    ] {
        let import = run(&server, arguments);
        // The message quotes a path that contains a space.
        let unquoted = import.err.replace(['\'', '"'], "");
        assert!(import.code == 2 && unquoted.contains(&command), "{import:?}");
    }
}

#[test]
fn only_enter_finishes_an_import_and_an_unfinished_one_can_be_aborted() {
    let old = Cluster::in_process(1);
    let new = Cluster::in_process(1);
    assert_eq!(run(&old, &["put", "early", "1"]).code, 0);

    let mut import = programs::command(env!("CARGO_BIN_EXE_kv-cli"))
        .args([
            "--endpoints",
            &new.client_address(1),
            "--timeout",
            "20s",
            "import",
            "--from-etcd",
            &old.client_address(1),
        ])
        .stdin(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program starts");
    let mut lines = BufReader::new(import.stderr.take().expect("it is piped")).lines();
    assert!(lines.any(|line| line.expect("text").contains("standard input is closed")));

    assert_eq!(run(&old, &["put", "late", "2"]).code, 0);
    let deadline = Instant::now() + Duration::from_mins(2);
    while run(&new, &["get", "late"]).code != 0 && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(50));
    }

    import.kill().and_then(|()| import.wait()).expect("it was running");
    assert!(run(&new, &["status"]).out.contains("import --abort"));
    assert!(run(&new, &["put", "mine", "3"]).err.contains("import --abort"));

    let abort = run(&new, &["-o", "json", "import", "--abort"]);
    assert_eq!(parsed(&abort), json!({"deleted": 2}));
    assert_eq!(run(&new, &["put", "mine", "3"]).code, 0);
    assert_eq!(run(&new, &["list"]).out, "mine\n");

    let new = Cluster::in_process(1);
    let flags = [
        "--endpoints",
        &new.client_address(1),
        "--timeout",
        "20s",
        "import",
        "--from-etcd",
        &old.client_address(1),
    ];
    assert_eq!(kv_cli(&flags, b"\n").code, 0);
    assert_eq!(pairs(&new), pairs(&old));
}

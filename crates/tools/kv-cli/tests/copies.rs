//! `export`, `import FILE` and `undo` preserve leases and large values.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use kv_testkit::{Cluster, programs};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::runs::{Run, fed, parsed};

/// Runs a command that must succeed.
fn run(server: &Cluster, arguments: &[&str]) -> Run {
    let run = fed(server, arguments, "");
    assert_eq!(run.code, 0, "{arguments:?}: {}", run.err);
    run
}

/// Puts `key` with a new lease, and returns the lease.
fn put_leased(server: &Cluster, key: &str) -> String {
    let lease = run(server, &["lease", "grant", "10m"]).out.trim().to_owned();
    run(server, &["put", key, "me", "--lease", &lease]);
    lease
}

#[test]
fn an_imported_key_keeps_its_lease() {
    let old = Cluster::in_process(1);
    let new = Cluster::in_process(1);
    let lease = put_leased(&old, "lock");

    let export = run(&old, &["export"]);
    let expected = json!({"key": "lock", "value": "me", "lease": lease, "lease_ttl_ms": 600_000});
    assert_eq!(parsed(&export), expected);

    // In the old cluster, the lock stays with its holder.
    for server in [&new, &old] {
        let import = fed(server, &["import", "-"], &export.out);
        assert!(import.code == 0 && import.err.contains("expire"), "{import:?}");
        assert_eq!(run(server, &["export"]).out, export.out);

        run(server, &["lease", "revoke", &lease]);
        assert_eq!(run(server, &["list"]).out, "");
    }
}

#[test]
fn a_key_whose_lease_has_expired_is_not_brought_back() {
    let server = Cluster::in_process(1);
    run(&server, &["put", "plain", "1"]);
    let lease = put_leased(&server, "lock");
    run(&server, &["lease", "revoke", &lease]);

    let export = run(&server, &["export", "--revision", "3"]).out;
    let import = fed(&server, &["import", "-"], &export);

    assert!(import.code == 0 && import.err.contains("skipped: 1"), "{import:?}");
    assert_eq!(run(&server, &["list"]).out, "plain\n");
}

#[test]
fn undo_restores_a_lease_or_says_that_it_is_gone() {
    let server = Cluster::in_process(1);
    let lease = put_leased(&server, "lock");

    run(&server, &["delete", "lock"]);
    assert!(run(&server, &["undo", "lock"]).err.contains("gets its earlier lease again"));
    assert_eq!(parsed(&run(&server, &["export"]))["lease"], json!(lease));

    run(&server, &["lease", "revoke", &lease]);
    assert!(run(&server, &["undo", "lock", "--force"]).err.contains("without a lease"));
    assert_eq!(parsed(&run(&server, &["export"]))["lease"], Value::Null);
}

#[test]
fn large_values_and_many_keys_are_copied_under_a_low_transaction_limit() {
    let server = Cluster::in_process(1);
    run(&server, &["config", "set", "max-txn-ops", "7"]);
    let line = |key: &str, bytes| format!("{}\n", json!({"key": key, "value": "v".repeat(bytes)}));
    let mut lines: String = (0..150).map(|number| line(&format!("k{number:03}"), 1)).collect();
    lines += &line("large", 1_500_000);

    let import = fed(&server, &["import", "-"], &lines);
    assert!(import.code == 0 && !import.err.contains("warning"), "{import:?}");

    run(&server, &["delete", "large"]);
    run(&server, &["undo", "large"]);
    assert!(run(&server, &["export"]).out == lines);
}

#[test]
fn a_file_is_checked_before_its_first_line_is_stored() {
    let server = Cluster::in_process(1);
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("file").display().to_string();
    let good = format!("{}\n", json!({"key": "a", "value": "1"})).repeat(3);

    for (bad, expected) in [
        (json!({"key": "b", "value": 2}), "expected one object per line"),
        (json!({"key": "needle".repeat(1000), "value": ""}), "needle"),
        (json!({"key": "needle", "value": "v".repeat(2 << 20)}), "needle"),
    ] {
        fs::write(&file, format!("{good}{bad}")).expect("a file");
        let import = fed(&server, &["import", &file], "");
        assert!(import.code == 2 && import.err.contains("line 4 "), "{import:?}");
        assert!(import.err.contains(expected), "{import:?}");
        assert_eq!(run(&server, &["list"]).out, "");
    }
}

#[test]
fn ignored_fields_cause_a_warning() {
    let server = Cluster::in_process(1);
    let import = fed(&server, &["import", "-"], r#"{"key":"a","value":"1","ttl":1,"lease":0}"#);
    assert!(import.code == 0 && import.err.contains("ignored (ttl)"), "{import:?}");
    assert_eq!(run(&server, &["get", "a"]).out, "1\n");
}

#[test]
fn an_export_outlasts_a_compaction() {
    let server = Cluster::in_process(1);
    let value = "v".repeat(1 << 20);
    let kv = kv_client::Kv::new([&server.client_address(1)]).unwrap();
    // The four values do not fit into one page.
    for key in ["a", "b", "c", "d"] {
        kv.put(key, &value).unwrap();
    }

    let mut export = programs::command(env!("CARGO_BIN_EXE_kv-cli"));
    export.args(["--endpoints", &server.client_address(1), "--timeout", "20s", "export"]);
    let mut export = export.stdout(Stdio::piped()).spawn().unwrap();
    // The export blocks at its second line, until the test reads that.
    let mut lines = BufReader::new(export.stdout.take().unwrap()).lines();
    lines.next().unwrap().unwrap();

    kv.delete("d").unwrap();
    kv.put("e", "later").unwrap();
    kv.compact(kv_proto::Compact::Keep(0)).unwrap();

    let last: Value = serde_json::from_str(&lines.last().unwrap().unwrap()).unwrap();
    assert!(export.wait().unwrap().success());
    assert!(last == json!({"key": "d", "value": value}));
}

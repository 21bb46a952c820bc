//! `changes` and `restore --format jsonl`: finding lost keys, and bringing only those back.

use std::fs;

use kv_proto::{Compact, LeaseChange, LeaseCommand, LeaseId, Put};
use kv_testkit::{Cluster, TIMEOUT, programs, run};
use serde_json::Value;

use super::{Archive, put, revision};

pub(super) fn changes(archive: &Archive, flags: &[&str]) -> Vec<Value> {
    let (code, out, said) = run(archive.command("changes", flags).args(["-o", "json"]));
    assert_eq!(code, Some(0), "{said}");
    assert!(!out.contains('\u{9b}'), "a value controls the terminal: {out:?}");
    out.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns the lines of a list without their revisions and times.
fn events(out: &str) -> Vec<&str> {
    out.lines().map(|line| line.splitn(3, '\t').last().unwrap()).collect()
}

#[test]
fn deleted_keys_are_found_and_brought_back_after_a_compaction() {
    let mut archive = Archive::new();
    archive.encrypt();
    let cluster = Cluster::start(1);
    let mut client = cluster.client();
    let cli = |args: &[&str]| run(programs::cli(&cluster.endpoints()).args(args)).1;
    let mut archiver = archive.follow(&cluster, &[]);

    let id = LeaseId::new(26);
    client.change_leases(&LeaseCommand::Grant { id: Some(id), ttl_millis: 600_000 }).unwrap();
    let value = "secret\u{9b}2J\u{202e}\x7f";
    client.put(b"app/a", value.as_bytes()).unwrap();
    client.put_with(Put { lease: LeaseChange::Attach(id), ..Put::new(b"app/b", b"") }).unwrap();
    client.put(b"app/\xff", b"\xfe\n").unwrap();
    let before = put(&mut client, "apple");
    let exported = cli(&["export", "app/"]);
    let time = archive.wait_for(before);

    client.change_leases(&LeaseCommand::Revoke { id }).unwrap();
    cli(&["delete", "app/", "--prefix"]);
    client.put(b"apple", b"later").unwrap();
    client.compact(Compact::Keep(0)).unwrap();
    archive.wait_for(revision(&mut client));
    archiver.stop();

    let listed = run(&mut archive.command("changes", &["app/"])).1;
    let puts = ["put\tapp/a", "put\tapp/b", "put\t\"app/\\xff\""];
    let deletions = ["delete\tapp/b", "delete\tapp/a", "delete\t\"app/\\xff\""];
    assert_eq!(events(&listed), [puts, deletions].concat());
    assert_eq!(changes(&archive, &["app/a"])[0].get("value"), None);
    assert_eq!(changes(&archive, &["app/a", "--values"])[0]["value"], value);

    let deleted = changes(&archive, &["app/", "--deleted"]);
    let revisions: Vec<_> = deleted.iter().map(|it| it["revision"].as_u64().unwrap()).collect();
    assert_eq!(revisions, [before + 1, before + 2, before + 2]);
    let since = deleted[0]["time"].as_str().unwrap();
    assert_eq!(changes(&archive, &["app/", "--since", since]), deleted);
    assert_eq!(changes(&archive, &["app/", "--until", &time]).len(), puts.len());
    assert_eq!(run(&mut archive.command("changes", &["app/", "--until", "1h ago"])).0, Some(1));

    let file = archive.dir.path().join("app.jsonl");
    let file = file.to_str().unwrap();
    let restore = |flags: &[&str]| {
        run(archive.command("restore", &["--prefix", "app/", "--format", "jsonl"]).args(flags))
    };
    assert_eq!(restore(&["--output", file]).0, Some(1), "the newest moment has no such key");
    assert_eq!(restore(&["--at", &time]).1, exported);
    let (code, _, said) = restore(&["--revision", &before.to_string(), "--output", file]);
    assert!(code == Some(0) && said.contains("keys with a lease: 1"), "{said}");

    cli(&["import", file]);
    assert_eq!(cli(&["export", "app/"]), exported);
    assert_eq!(cli(&["get", "apple"]).trim(), "later");
}

#[test]
fn later_keys_are_named_and_the_printed_command_deletes_them() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let kv = cluster.kv();
    let keys = || run(programs::cli(&cluster.endpoints()).arg("list")).1;
    let mut archiver = archive.follow(&cluster, &[]);

    let held = kv.lease(TIMEOUT).unwrap();
    let mut client = cluster.client();
    let lease = LeaseChange::Attach(held.id());
    client.put_with(Put { lease, ..Put::new(b"app/lock", b"") }).unwrap();
    kv.put("app/allow/0", "office").unwrap();
    let good = kv.put("prod/allow/0", "office").unwrap().to_string();

    kv.put("app/allow/1", "anyone").unwrap();
    kv.put("prod/allow/0", "wrong").unwrap();
    kv.put("prod/allow/1", "anyone").unwrap();
    archive.wait_for(put(&mut client, "product"));
    archiver.stop();

    for prefix in ["app/", "prod/"] {
        let file = archive.dir.path().join(prefix.replace('/', ".jsonl"));
        let flags = ["--revision", &good, "--prefix", prefix, "--format", "jsonl", "--output"];
        let (code, out, said) = run(archive.command("restore", &flags).arg(file));
        assert_eq!(code, Some(0), "{said}");
        let named: Vec<_> = out.lines().filter_map(|line| line.strip_prefix("  ")).collect();
        assert_eq!(named, [format!("{prefix}allow/1")], "{out}");

        let (_, command) = out.rsplit_once("run instead: ").unwrap();
        let mut shell = programs::command("sh");
        shell.args(["-c", &command.replace("kv-cli", r#""$0""#)]).arg(programs::path("kv-cli"));
        let (code, _, said) = run(shell.env("KV_ENDPOINTS", cluster.client_address(1)));
        assert_eq!(code, Some(0), "{said}");
    }

    let left = keys();
    let left: Vec<_> = left.lines().filter_map(|line| line.split('\t').next()).collect();
    assert_eq!(left, ["app/allow/0", "app/lock", "prod/allow/0", "product"]);
    assert_eq!(&*kv.get("prod/allow/0").unwrap().unwrap().value, b"office");
}

#[test]
fn the_list_of_changes_continues_after_damage_and_fails_at_its_end() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut client = cluster.client();
    let mut archive_a_put = |key| {
        let mut archiver = archive.follow(&cluster, &[]);
        archive.wait_for(put(&mut client, key));
        archiver.stop();
        archive.objects("/log/")
    };

    let intact = archive_a_put("first").len();
    let segments = archive_a_put("lost");
    let mut archiver = archive.follow(&cluster, &["--full-interval", "1ms"]);
    archiver.wait_for_log("is complete");
    archiver.stop();
    archive_a_put("last");
    for name in &segments[intact..] {
        fs::write(archive.path(name), "damaged").unwrap();
    }

    let (code, out, said) = run(&mut archive.command("changes", &[""]));
    assert_eq!(events(&out), ["put\tfirst", "put\tlast"]);
    assert!(code == Some(3) && said.contains(&segments[intact]), "{said}");
}

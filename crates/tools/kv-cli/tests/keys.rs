//! Tests the commands that compare, combine and move keys, against a real store.

use std::fs;

use serde_json::json;

use crate::fake::Fake;
use crate::runs::{Run, at, kv_cli, parsed};

/// Runs a command with this standard input.
fn fed(server: &Fake, arguments: &[&str], input: &[u8]) -> Run {
    kv_cli(&[&["--endpoints", &server.address, "--timeout", "20s"], arguments].concat(), input)
}

/// Runs the commands one after the other, and compares exit code and standard output.
#[track_caller]
fn expect_all(server: &Fake, steps: &[(&[&str], i32, &str)]) {
    for (command, code, out) in steps {
        let run = at(server, command);
        assert_eq!((run.code, run.out.as_str()), (*code, *out), "{command:?}: {run:?}");
    }
}

#[test]
fn a_put_changes_nothing_unless_its_guard_holds() {
    let server = Fake::real_store();
    expect_all(
        &server,
        &[
            (&["put", "lock", "me", "--if-absent"], 0, "ok\n"),
            (&["put", "lock", "you", "--if-absent"], 3, ""),
            (&["put", "lock", "you", "--if-value", "me", "--prev"], 0, "me\n"),
            (&["put", "lock", "me", "--if-value", "me"], 3, ""),
            (&["put", "lock", "me", "--if-revision", "2"], 3, ""),
            (&["put", "lock", "me", "--if-revision", "3"], 0, "ok\n"),
            (&["get", "lock"], 0, "me\n"),
        ],
    );

    let rejected = at(&server, &["put", "lock", "you", "--if-revision", "3"]);
    let why = "kv-cli: nothing was changed: lock exists, last modified at revision 4\n";
    assert_eq!((rejected.code, rejected.err.as_str()), (3, why));

    let put = at(&server, &["put", "lock", "you", "--prev", "-o", "json"]);
    let prev = json!({
        "key": "lock", "value": "me", "create_revision": 2, "mod_revision": 4, "version": 3,
    });
    assert_eq!(parsed(&put), json!({"revision": 5, "deleted": 0, "prev": [prev]}));
}

/// A deletion is a change as well, although the key has no revision any more.
#[test]
fn keys_are_deleted_only_if_nothing_changed_them_since() {
    let server = Fake::real_store();
    expect_all(
        &server,
        &[
            (&["put", "jobs/1", "a"], 0, "ok\n"),
            (&["put", "jobs/2", "b"], 0, "ok\n"),
            (&["delete", "jobs/1"], 0, "1\n"),
            (&["delete", "jobs/", "--prefix", "--if-revision", "3"], 3, ""),
            (&["put", "other", "c"], 0, "ok\n"),
            (&["delete", "jobs/", "--prefix", "--if-revision", "4", "--prev"], 0, "jobs/2\tb\n"),
            (&["put", "jobs/3", "d"], 0, "ok\n"),
            (&["delete", "jobs/", "--prefix", "--if-revision", "6"], 3, ""),
            (&["list"], 0, "jobs/3\nother\n"),
        ],
    );
}

#[test]
fn a_transaction_is_a_sentence_a_file_or_standard_input() {
    let server = Fake::real_store();
    let own: &[&str] =
        &["txn", "if", "missing", "owner", "then", "put", "owner", "me", "else", "get", "owner"];
    expect_all(
        &server,
        &[
            (own, 0, "ok\n"),
            (own, 3, "me\n"),
            (&["txn", "if", "version", "owner", ">", "1", "then", "delete", "owner"], 3, ""),
            (&["txn", "then"], 2, ""),
            (&["txn", "if", "missing", "owner"], 2, ""),
            (&["txn", "/no/such/file"], 2, ""),
            (&["txn", "if exists owner then get owner"], 0, "me\n"),
        ],
    );

    let lines = b"# Takes over.\r\nif value owner = me\r\n  and revision owner < 9\r\n\
        then put owner 'some one'\r\nand put then else\r\nthen get owner --values\r\n";
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("take-over.txt");
    fs::write(&file, lines).expect("it is written");

    let run = at(&server, &["txn", file.to_str().expect("it is text")]);
    assert_eq!((run.code, run.out.as_str()), (0, "ok\nok\nowner\tsome one\n"), "{run:?}");

    let run = fed(&server, &["txn", "-o", "json"], b"then delete owner --prev\nand get then\n");
    let response = parsed(&run);
    assert_eq!((&response["revision"], &response["succeeded"]), (&json!(4), &json!(true)));
    assert_eq!(response["replies"][0]["prev"][0]["value"], "some one");
    assert_eq!(response["replies"][1]["kvs"][0]["value"], "else");
}

#[test]
fn a_wrong_line_of_a_transaction_is_named_and_nothing_is_changed() {
    let server = Fake::real_store();
    let run = fed(&server, &["txn", "-"], b"then put a 1\nthen putt b 2\n");
    assert_eq!((run.code, run.out.as_str()), (2, ""));
    assert!(run.err.contains("line 2 of the transaction: "), "{}", run.err);
    assert_eq!(at(&server, &["list"]).out, "");
}

#[test]
fn what_is_exported_can_be_imported_elsewhere_byte_for_byte() {
    let server = Fake::real_store();
    let other = Fake::real_store();
    let script =
        b"put a 1\nput \"b\\xff\" \"\\x00\\xfe\"\nput c \"two\\nlines\"\nput d ''\nput d 4\n";
    assert_eq!(fed(&server, &[], script).code, 0);

    let exported = at(&server, &["export"]);
    assert_eq!(exported.out.lines().next(), Some(r#"{"key":"a","value":"1"}"#));

    let run = fed(&other, &["import", "-"], exported.out.as_bytes());
    assert_eq!((run.code, run.out.as_str()), (0, "4\n"), "{run:?}");
    assert_eq!(at(&other, &["export"]).out, exported.out);

    let rest = at(&server, &["export", "--revision", "5", "--after", "c"]);
    assert_eq!(rest.out, "{\"key\":\"d\",\"value\":\"\"}\n");

    let before_the_prefix = at(&server, &["export", "d", "--after", "a"]);
    assert_eq!(before_the_prefix.out, "{\"key\":\"d\",\"value\":\"4\"}\n");
}

#[test]
fn an_interrupted_import_says_how_to_continue() {
    let server = Fake::real_store();
    let lines = "{\"key\":\"a\",\"value\":\"1\"}\n\n{\"key\":\"a\",\"value\":\"2\"}\n{\"key\":3}\n";

    let run = fed(&server, &["import", "-"], lines.as_bytes());
    assert_eq!((run.code, run.out.as_str()), (2, ""));
    assert!(run.err.contains("line 4 ") && run.err.contains("add: --skip 2\n"), "{}", run.err);

    let fixed = lines.replace("{\"key\":3}", "{\"key\":\"b\",\"value\":\"3\"}");
    let run = fed(&server, &["import", "-", "--skip", "2"], fixed.as_bytes());
    assert_eq!((run.code, run.out.as_str()), (0, "2\n"), "{run:?}");
    assert_eq!(at(&server, &["list", "--values"]).out, "a\t2\nb\t3\n");
}

#[test]
fn many_keys_are_imported_in_few_transactions() {
    let server = Fake::real_store();
    let lines: Vec<_> =
        (0..1000).map(|n| format!("{{\"key\":\"k{n:03}\",\"value\":\"{n}\"}}\n")).collect();

    let run = fed(&server, &["import", "-", "-o", "json"], lines.concat().as_bytes());
    assert_eq!(parsed(&run), json!({"lines": 1000}), "{run:?}");

    let count = parsed(&at(&server, &["get", "", "--prefix", "--count-only", "-o", "json"]));
    assert_eq!(count, json!({"revision": 11, "count": 1000}));
}

#[test]
fn keys_are_sorted_counted_and_shown_as_a_table() {
    let server = Fake::real_store();
    assert_eq!(fed(&server, &[], b"put a 3\nput b 1\nput c 2\nput a 4\n").code, 0);

    expect_all(
        &server,
        &[
            (&["list", "--sort", "value"], 0, "b\nc\na\n"),
            (&["list", "--sort", "revision", "--descending", "--limit", "2"], 0, "a\nc\n"),
            (&["list", "--sort", "created", "--values"], 0, "a\t4\nb\t1\nc\t2\n"),
            (&["get", "a", "--to", "c", "--count-only"], 0, "2\n"),
            (&["get", "z", "--prefix", "--count-only"], 0, "0\n"),
            (&["get", "a", "--consistency", "stale", "--revision", "2"], 0, "3\n"),
        ],
    );

    let table = at(&server, &["get", "a", "-o", "table"]).out;
    let row = table.lines().find(|line| line.contains('4')).expect("a row");
    let cells: Vec<_> = row.split_whitespace().filter(|cell| *cell != "│").collect();
    assert_eq!(cells, ["a", "4", "5", "2", "2"], "{table}");
}

#[test]
fn a_diff_shows_what_was_there_and_what_is_there_now() {
    let server = Fake::real_store();
    assert_eq!(fed(&server, &[], b"put a 1\nput b 2\nput c 3\nput a 9\nput d 4\n").code, 0);

    expect_all(
        &server,
        &[
            (&["delete", "b"], 0, "1\n"),
            (&["put", "c", "3"], 0, "ok\n"),
            (&["diff", "--from", "4"], 0, "- a\t1\n+ a\t9\n- b\t2\n+ d\t4\n"),
            (&["diff", "--from", "4", "--to", "5", "a"], 0, "- a\t1\n+ a\t9\n"),
            (&["diff", "--from", "6", "--to", "5"], 2, ""),
            (&["diff", "--from", "99"], 2, ""),
        ],
    );

    let diff = parsed(&at(&server, &["diff", "--from", "6", "-o", "json"]));
    assert_eq!((&diff["from"], &diff["to"]), (&json!(6), &json!(8)));
    assert_eq!(diff["changes"][0]["before"]["key"], "b");
    assert_eq!(diff["changes"][0]["after"], json!(null));
}

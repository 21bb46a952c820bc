//! Tests that commands act on the cluster, the keys and the user that were meant.

use kv_testkit::{Cluster, programs};

use crate::desk::Desk;
use crate::fake::Fake;
use crate::prompt::Person;
use crate::runs::{at, kv_cli};

/// Returns a desk whose own server is the context `prod`, and the server of `staging`.
fn two_contexts() -> (Desk, Cluster) {
    let desk = Desk::new();
    let staging = Cluster::in_process(1);
    desk.sh(&format!(
        "kv context add prod; kv context add staging --endpoints {}; kv context use prod; \
         kv put k prod; kv --context staging put k staging",
        staging.client_address(1)
    ));
    (desk, staging)
}

#[test]
fn context_use_switches_a_script_and_the_commands_that_it_suggests() {
    let (desk, _staging) = two_contexts();

    let script = r"printf 'context use staging --timeout 9s\nmv k moved --prefix'";
    let run = desk.sh(&format!("{script} | kv --endpoints $SERVER"));
    desk.expect("kv --context prod get k", "prod\n");
    desk.fails("kv --context staging get k", 1, "not found");
    assert!(run.err.contains("kv-cli --context staging undo"), "{run:?}");
}

#[test]
fn the_credentials_of_a_session_stay_with_their_cluster() {
    let (desk, _staging) = two_contexts();

    let script = r"printf 'context use staging\ncontext show\nlock l -- env'";
    let run = desk.sh(&format!("{script} | KV_USER=of-prod:pw kv"));
    assert!(run.out.contains("KV_ENDPOINTS=") && !run.out.contains("of-prod"));
}

#[test]
fn after_a_failed_switch_no_command_reaches_the_previous_cluster() {
    let (desk, _staging) = two_contexts();

    for name in ["stagign", ""] {
        let run =
            desk.sh(&format!(r"printf 'context use {name}\ndel k\ncontext use prod\nget k' | kv"));
        assert!(run.code == 2 && run.out.ends_with("\nprod\n"), "{run:?}");
    }
}

#[test]
fn a_mistyped_switch_ends_a_script_or_a_paste() {
    let server = Fake::store();
    let script = |text: &str| kv_cli(&["--endpoints", &server.address], text.as_bytes());
    assert_eq!(script("ptu k v\nput k 'it's'\nput use v\nput k kept\n").out, "ok\nok\n");

    for line in ["contxt use b", "context sue b", "use b", "context use b # c", "context use 'b';"]
    {
        let run = script(&format!("{line}\ndel k\n"));
        assert!(run.code == 2 && run.err.contains("another cluster"), "{line}: {run:?}");
    }

    let mut person = Person::at(&server);
    person.sees("kv> ");
    person.types(b"contxt use b\rdel k\r");
    person.sees("another cluster");
    person.sees("kv> ");
    person.types(b"get k\r");
    person.sees("kept");
}

#[test]
fn the_prompt_shows_the_context_that_it_has_switched_to() {
    let (desk, _staging) = two_contexts();
    let mut program = programs::command("env");
    program.arg(format!("XDG_STATE_HOME={}", desk.home.path().display()));
    let mut person = Person::running(program.args([env!("CARGO_BIN_EXE_kv-cli"), "--timeout=20s"]));

    person.sees("[prod] kv> ");
    person.types(b"context use staging\rget k\r");
    person.sees("[staging] kv> ");
    person.sees("staging\r\n");
}

#[test]
fn the_lines_of_a_quoted_value_in_a_script_are_never_commands() {
    let server = Fake::store();
    let script = |text: &str| kv_cli(&["--endpoints", &server.address], text.as_bytes());

    let run = script("put k kept\n# 'tis\nput v 'one\n\ndel k\n# two'\nget v\nget none\n");
    assert_eq!(run.out, "ok\nok\none\n\ndel k\n# two\n");
    assert_eq!(run.err, "kv-cli: line 8: not found\n");

    for value in [
        "'it's\ndel k\n'",
        "'a\ndel k",
        "\"\\d\ndel k\n\"",
        "'a\nit's\ndel k\n'",
        "'a\nb' c\ndel k\n'",
    ] {
        assert_eq!(script(&format!("put v {value}\n")).code, 2, "{value}");
        assert_eq!(at(&server, &["get", "k"]).out, "kept\n", "{value}");
    }
}

#[test]
fn the_lines_of_a_pasted_value_are_never_commands() {
    // Not every terminal marks the start and the end of a paste.
    for (start, end) in [("\x1b[200~", "\x1b[201~"), ("", "")] {
        let server = Fake::store();
        at(&server, &["put", "k", "kept"]);
        let mut person = Person::at(&server);

        person.sees("kv> ");
        person.types(format!("{start}put v 'one\rdel k\rtwo'{end}\r").as_bytes());
        person.sees("ok");
        assert_eq!(at(&server, &["get", "v"]).out, "one\ndel k\ntwo\n");

        person.sees("kv> ");
        person.types(format!("{start}put v 'it's\rdel k\rtwo'{end}\r").as_bytes());
        person.sees("were skipped");
        person.sees("kv> ");
        person.types(b"get k\r");
        person.sees("kept");
    }
}

#[test]
fn a_password_in_a_name_is_rejected_without_being_repeated() {
    let desk = Desk::new();

    for line in [
        "echo secret | kv user add a:secret",
        "echo other >f; kv user add b:secret --new-password-file f",
        "echo secret >f; echo user add c:secret --new-password-file f | kv",
        "kv user add d:secret </dev/null",
    ] {
        let run = desk.sh(line);
        assert!(run.code == 2 && run.err.contains("NAME:PASSWORD"), "{run:?}");
        assert!(!run.err.contains("secret"), "{run:?}");
    }
    desk.expect("kv user list", "");
}

#[test]
fn a_name_may_contain_a_colon() {
    let desk = Desk::new();

    desk.sh("kv user add a:1 --no-password; echo pw | kv user add b:2 --force");
    desk.expect("kv user list", "a:1\t\nb:2\t\n");
}

#[test]
fn an_empty_key_grants_nothing_and_all_keys_need_their_flag() {
    let desk = Desk::new();
    desk.sh("kv role add web");

    for selection in ["--prefix", "--from-key", "--to z"] {
        desk.fails(&format!("kv role grant web readwrite \"$UNSET\" {selection}"), 2, "--all");
    }
    desk.expect("kv role get web", "");

    for keys in ["--all", "'' --prefix"] {
        desk.expect("kv role grant web read --all", "role web may read all keys\n");
        desk.expect(&format!("kv role revoke web {keys} >/dev/null; kv role get web"), "");
    }
}

#[test]
fn audit_prints_every_record_unless_it_is_given_a_limit() {
    let desk = Desk::new();
    desk.sh("kv role add web; seq 120 | sed 's/.*/put key &/' | kv");

    let count = |flags| desk.sh(&format!("kv audit key {flags}")).out.lines().count();
    kv_testkit::wait_until("all records", || count("--limit 999") == 120);
    assert_eq!((count(""), count("--limit 7")), (120, 7));
}

#[test]
fn a_limited_user_sees_each_readable_key_once() {
    let desk = Desk::new();
    desk.sh("for key in a/1 a/2 b/1 c/1; do kv put $key v; done");
    desk.limit_to("c/ a/1 a/");

    desk.expect("kv tree --depth 1", ". (3 keys)\n├── a/ (2 keys)\n└── c/ (1 key)\n");
    desk.expect("kv du | tail -1", "12 bytes\t3\ttotal\n");
    desk.fails("kv tree", 0, "only the keys that you may read");
    desk.fails("kv tree b/", 6, "permission denied");
}

#[test]
fn each_switch_warns_of_a_variable_that_overrides_it_in_later_runs() {
    let (desk, _staging) = two_contexts();
    let script = r"printf 'context use prod\ncontext use staging\nget k'";

    let run = desk.sh(&format!("{script} | KV_ENDPOINTS=$SERVER kv"));
    assert!(run.out.ends_with("\nstaging\n"), "{run:?}");
    assert_eq!(run.err.matches("KV_ENDPOINTS overrides the context in later runs").count(), 2);

    assert_eq!(desk.sh(&format!("{script} | kv")).err, "");
}

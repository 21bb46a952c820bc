//! Tests the output and the exit code of every command, against a server with the real protocol.

use kv_proto::{
    Difference, KeyValue, RangeReply, Revision, Role, Rpc, RpcError, RpcReply, Sending,
};
use kv_testkit::{Process, Signal, programs, wait_until};
use serde_json::{Value, json};
use std::os::unix::process::CommandExt;

use crate::fake::{Fake, Greeting, Play, nobody, status};
use crate::runs::{Run, at, kv_cli, parsed};

/// Runs a script of commands against `server`.
fn script(server: &Fake, lines: &str) -> Run {
    kv_cli(&["--endpoints", &server.address, "--timeout", "20s"], lines.as_bytes())
}

#[track_caller]
fn expect(run: &Run, code: i32, out: &str, err: &str) {
    assert_eq!((run.code, run.out.as_str(), run.err.as_str()), (code, out, err));
}

#[test]
fn put_get_delete_and_list_print_what_a_shell_can_use() {
    let server = Fake::store();
    expect(&at(&server, &["put", "colour", "green"]), 0, "ok\n", "");
    expect(&at(&server, &["get", "colour"]), 0, "green\n", "");

    at(&server, &["put", "colder", "-5"]);
    at(&server, &["put", "zebra", ""]);
    expect(&at(&server, &["list", "col"]), 0, "colder\ncolour\n", "");
    expect(&at(&server, &["list"]), 0, "colder\ncolour\nzebra\n", "");

    expect(&at(&server, &["delete", "colour"]), 0, "1\n", "");
    expect(&at(&server, &["delete", "colour"]), 0, "0\n", "");
}

#[test]
fn a_list_has_a_line_for_each_key_whatever_is_in_it() {
    let server = Fake::store();
    at(&server, &["put", "new\nline", "1"]);

    expect(&at(&server, &["list"]), 0, "\"new\\nline\"\n", "");
    expect(&script(&server, "get \"new\\nline\"\n"), 0, "1\n", "");
}

#[test]
fn a_missing_key_is_not_found() {
    let server = Fake::store();
    expect(&at(&server, &["get", "nothing"]), 1, "", "not found\n");

    let run = at(&server, &["-o", "json", "get", "nothing"]);
    expect(&run, 1, "{\"revision\":42,\"count\":0,\"kvs\":[]}\n", "not found\n");
}

#[test]
fn json_has_everything_a_program_needs() {
    let server = Fake::store();
    let put = at(&server, &["put", "a", "1", "-o", "json"]);
    assert_eq!(parsed(&put), json!({"revision": 42, "deleted": 0}));

    at(&server, &["put", "a", "2"]);
    let pair = json!({
        "key": "a", "value": "2", "create_revision": 43, "mod_revision": 44, "version": 2,
    });
    let expected = json!({"revision": 42, "count": 1, "kvs": [pair]});
    assert_eq!(parsed(&at(&server, &["-o", "json", "get", "a"])), expected);
    assert_eq!(parsed(&at(&server, &["-o", "json", "list"])), expected);

    let delete = at(&server, &["-o", "json", "delete", "a"]);
    assert_eq!(parsed(&delete), json!({"revision": 42, "deleted": 1}));
}

#[test]
fn a_long_list_is_whole_in_both_formats() {
    let server = Fake::store();
    let puts = (100..125).map(|number| format!("put k{number} v\n")).collect::<Vec<_>>().concat();
    assert_eq!(script(&server, &puts).out, "ok\n".repeat(25));

    assert_eq!(at(&server, &["list", "k"]).out.lines().count(), 25);
    let list = parsed(&at(&server, &["-o", "json", "list", "k"]));
    assert_eq!(list["kvs"].as_array().map(Vec::len), Some(25));
    assert_eq!(list["count"], 25);
}

#[test]
fn a_value_from_standard_input_is_kept_byte_for_byte() {
    let server = Fake::store();
    let arguments = ["--endpoints", &server.address, "put", "k", "-"];
    expect(&kv_cli(&arguments, b"\xff\x00\n"), 0, "ok\n", "");

    let list = parsed(&at(&server, &["-o", "json", "get", "k"]));
    let pair = &list["kvs"][0];
    assert_eq!((&pair["value"], &pair["encoding"]), (&json!("/wAK"), &json!("base64")));
}

#[test]
fn a_raw_value_is_what_was_put_to_the_last_byte() {
    let server = Fake::store();
    let value = include_bytes!("input/binary.bin");
    expect(&kv_cli(&["--endpoints", &server.address, "put", "k", "-"], value), 0, "ok\n", "");

    for (flag, end) in [(Some("--raw"), &b""[..]), (None, b"\n")] {
        let mut get = programs::command(env!("CARGO_BIN_EXE_kv-cli"));
        let get = get.args(["--endpoints", &server.address, "get", "k"]).args(flag).output();
        assert_eq!(get.expect("the program runs").stdout, [value, end].concat(), "{flag:?}");
    }
}

#[test]
fn many_keys_are_read_and_removed_by_prefix_and_by_range() {
    let server = Fake::store();
    script(&server, "put a1 one\nput a2 \"tab\\there\"\nput b 3\nput c 4\n");
    let steps: [(&[&str], i32, &str); 14] = [
        (&["get", "a", "--prefix"], 0, "a1\tone\na2\t\"tab\\there\"\n"),
        (&["get", "a2", "--to", "c", "--keys-only"], 0, "a2\nb\n"),
        (&["get", "b", "--values"], 0, "b\t3\n"),
        (&["get", "x", "--prefix"], 1, ""),
        (&["list", "--limit", "3"], 0, "a1\na2\nb\n"),
        (&["list", "b", "--to", "d", "--values"], 0, "b\t3\nc\t4\n"),
        (&["list", "b", "--to", "a"], 2, ""),
        // An unset shell variable must not delete every key.
        (&["delete", "", "--prefix"], 2, ""),
        (&["delete"], 2, ""),
        (&["delete", "a", "--prefix"], 0, "2\n"),
        (&["delete", "b", "--to", "c"], 0, "1\n"),
        (&["list"], 0, "c\n"),
        (&["delete", "--all"], 0, "1\n"),
        (&["list"], 0, ""),
    ];

    for (command, code, out) in steps {
        let run = at(&server, command);
        assert_eq!((run.code, run.out.as_str()), (code, out), "{command:?}: {run:?}");
    }
}

#[test]
fn json_without_values_has_none() {
    let server = Fake::store();
    at(&server, &["put", "a", "1"]);

    let list = parsed(&at(&server, &["list", "--keys-only", "-o", "json"]));
    let pair = json!({"key": "a", "create_revision": 43, "mod_revision": 43, "version": 1});
    assert_eq!(list["kvs"], json!([pair]));
}

#[test]
fn the_past_is_read_at_its_revision() {
    let server = Fake::single(|call| match call {
        Rpc::Range(range) if range.options.revision == Some(Revision::new(41)) => {
            let revision = Revision::new(40);
            let pair = KeyValue {
                key: range.key.clone().into(),
                value: (*b"old").into(),
                create_revision: revision,
                mod_revision: revision,
                version: 1,
                lease: None,
            };
            Play::Reply(RpcReply::Range(RangeReply {
                kvs: vec![pair],
                count: 1,
                ..Default::default()
            }))
        }
        _ => Play::Reply(RpcReply::Range(RangeReply::default())),
    });

    expect(&at(&server, &["get", "k", "--revision", "41"]), 0, "old\n", "");
    expect(&at(&server, &["get", "k"]), 1, "", "not found\n");
}

#[test]
fn lines_are_carried_out_in_order_and_a_failing_one_does_not_stop_the_rest() {
    let server = Fake::store();
    let lines = "put 'two words' \"and\\n\\x41\"\n\n# a remark\nget 'two words'\nget gone\nlist";
    let gone = "kv-cli: line 5: not found\n";
    expect(&script(&server, lines), 1, "ok\nand\nA\ntwo words\n", gone);

    let run = script(&server, "get gone\nnonsense\nput k v\n");
    assert_eq!((run.code, run.out.as_str()), (2, "ok\n"));

    expect(&script(&server, "quit\nget gone\n"), 0, "", "");
    expect(&script(&server, ""), 0, "", "");
}

/// The exit code is the highest of all lines, and not that of the last failed one.
#[test]
fn a_key_that_is_not_found_does_not_hide_a_write_whose_outcome_is_unknown() {
    let server = Fake::single(|call| match call {
        Rpc::Write(_) => Play::Drop,
        _ => Play::Reply(RpcReply::Range(RangeReply::default())),
    });

    let run = script(&server, "put k v\nget k\n");
    assert_eq!(run.code, 5, "{run:?}");
    assert!(run.err.ends_with("line 2: not found\n"), "{}", run.err);
}

#[test]
fn a_word_is_stored_as_it_was_typed() {
    let server = Fake::store();
    let run = kv_cli(&["--endpoints", &server.address], include_bytes!("input/unquoted.txt"));
    let out = "ok\n{\"a\":1}\nok\nC:\\temp\\new\nok\nok\nquoted \"word\"\n";
    expect(&run, 0, out, "");
    expect(&at(&server, &["get", "it"]), 0, "it's\n", "");

    for line in ["put j {\"a\": 1}", "put j two words"] {
        let run = script(&server, line);
        assert_eq!((run.code, run.out.as_str()), (2, ""), "{run:?}");
        assert!(run.err.contains("contains spaces, as in 'two words'"), "{}", run.err);
    }
}

#[test]
fn a_script_may_have_a_byte_order_mark_or_be_utf16() {
    for script in
        [&include_bytes!("input/byte-order-mark.txt")[..], include_bytes!("input/utf-16-le.txt")]
    {
        let server = Fake::store();
        expect(&kv_cli(&["--endpoints", &server.address], script), 0, "ok\nok\n1\n2\n", "");
    }
}

#[test]
fn a_value_of_a_script_that_is_not_utf8_is_stored_as_it_is_with_a_warning() {
    let server = Fake::store();
    let run = kv_cli(&["--endpoints", &server.address], b"put k Andr\xe9\nput l \xe9\n");

    assert_eq!((run.code, run.out.as_str()), (0, "ok\nok\n"));
    assert_eq!(run.err.matches("is not valid UTF-8").count(), 1, "{}", run.err);
    expect(&script(&server, "list --values k"), 0, "k\t\"Andr\\xe9\"\n", "");
}

/// Read as one long comment, such a script would do nothing and exit with code 0.
#[test]
fn a_script_with_the_line_ends_of_old_macs_is_refused() {
    let run = script(&Fake::store(), "# settings\rput a 1\rget a\r");
    assert_eq!((run.code, run.out.as_str()), (2, ""));
    assert!(run.err.contains("end lines with a newline"), "{}", run.err);
}

#[test]
fn values_of_a_script_cannot_come_from_the_script() {
    let run = script(&Fake::store(), "put k -\n");
    assert_eq!((run.code, run.out.as_str()), (2, ""));
    assert!(run.err.contains("put KEY - < FILE"), "{}", run.err);
}

#[test]
fn an_empty_key_and_a_large_value_are_refused_in_a_sentence() {
    let server = Fake::store();
    expect(
        &at(&server, &["put", "", "v"]),
        2,
        "",
        "kv-cli: the key is empty: a key needs at least one byte\n",
    );

    let arguments = ["--endpoints", &server.address, "put", "k", "-"];
    let run = kv_cli(&arguments, &vec![b'v'; (1 << 20) + 1]);
    expect(
        &run,
        2,
        "",
        "kv-cli: a value of 1048577 bytes is above the limit of 1048576: split it across several \
         keys, or raise max-request-bytes\n",
    );
}

#[test]
fn a_write_without_an_answer_ends_with_its_own_code() {
    let server = Fake::start(|call| match call {
        Rpc::Write(_) => Play::Drop,
        _ => Play::Hang,
    });

    let run = at(&server, &["put", "k", "v"]);
    assert_eq!(run.code, 5, "{run:?}");
    assert!(run.err.contains("may or may not have been applied"), "{}", run.err);
}

#[test]
fn only_a_write_says_that_nothing_was_changed() {
    // The server rejects the handshake, so no write is sent and its outcome is known.
    let greeting = Greeting::Refuse(RpcError::ShuttingDown);
    let server = Fake::start_with(1, greeting, |_| Play::Hang);
    let flags = ["--endpoints", &server.address, "--timeout", "100ms"];

    for (command, is_write) in
        [(&["put", "k", "v"][..], true), (&["delete", "k"], true), (&["get", "k"], false)]
    {
        let run = kv_cli(&[&flags, command].concat(), b"");
        assert_eq!((run.code, run.out.as_str()), (4, ""), "{run:?}");
        assert_eq!(run.err.contains("nothing was changed"), is_write, "{}", run.err);
    }
}

#[test]
fn a_cluster_that_is_down_is_unavailable() {
    let flags = ["--endpoints", &nobody(), "--timeout", "100ms"];
    for command in [["put", "k", "v"].as_slice(), &["get", "k"], &["status"]] {
        let run = kv_cli(&[&flags, command].concat(), b"");
        assert_eq!((run.code, run.out.as_str()), (4, ""), "{run:?}");
    }
}

#[test]
fn a_cluster_is_reached_at_its_raft_ports_plus_the_offset() {
    let server = Fake::store();
    let (_, port) = server.address.rsplit_once(':').expect("a port");
    let raft_port = port.parse::<u16>().expect("a number") - 7;
    let cluster = format!("1=127.0.0.1:{raft_port}");

    let flags = ["--cluster", &cluster, "--client-port-offset", "7", "put", "k", "v"];
    expect(&kv_cli(&flags, b""), 0, "ok\n", "");
}

#[test]
fn status_has_a_row_for_every_node_the_dead_ones_too() {
    let greeting = Greeting::Welcome { cluster_id: 7 };
    let members = [(1, None), (2, Some(nobody()))];
    let server = Fake::start_with(1, greeting, move |call| match call {
        // The second node may be healthy and only unreachable from here. A read decides.
        Rpc::Range(_) => Play::Reply(RpcReply::Range(RangeReply::default())),
        _ => Play::Reply(status(1, Role::Leader, &members)),
    });

    let run = at(&server, &["status"]);
    assert_eq!(run.code, 0, "{run:?}");
    assert!(run.out.contains("1 of 2 nodes up; node 1 leads in term 3"), "{}", run.out);
    assert!(run.out.contains("node 2 is down: connection refused"), "{}", run.out);

    let nodes = &parsed(&at(&server, &["-o", "json", "status"]))["nodes"];
    assert_eq!(nodes[0]["role"], "leader");
    assert_eq!(nodes[0]["address"], "127.0.0.1:8080");
    assert_eq!(nodes[0]["last_index"], 12);
    assert_eq!((&nodes[1]["id"], &nodes[1]["role"]), (&json!(2), &json!("down")));
    assert_eq!(nodes[1]["term"], Value::Null);
}

/// Without a quorum, the output must not name the last leader either.
#[test]
fn status_fails_if_nothing_can_be_read_or_written() {
    for (role, members) in [
        (Role::Leader, &[(1, None), (2, None), (3, None)][..]),
        (Role::Follower, &[(1, None), (2, None), (3, None)]),
        (Role::Candidate, &[(1, None)]),
    ] {
        let members = members.to_vec();
        let server = Fake::start(move |call| match call {
            Rpc::Status => Play::Reply(status(1, role, &members)),
            // Unlike "no leader", this error is not retried.
            _ => Play::Fail(RpcError::malformed("")),
        });

        for format in ["text", "json"] {
            let run = at(&server, &["status", "-o", format]);
            assert_eq!(run.code, 4, "{run:?}");
            assert!(run.err.contains("cannot serve reads or writes"), "{}", run.err);
            assert!(!run.out.is_empty() && !run.out.contains("leads in term"), "{}", run.out);
        }
    }
}

#[test]
fn signals_do_not_prolong_the_wait_for_a_report() {
    let server = Fake::store().withholding_its_report();

    for (name, verdict) in [("status", "1 of 1 nodes up"), ("doctor", "only one node")] {
        let mut command = programs::command(env!("CARGO_BIN_EXE_kv-cli"));
        command.args(["--endpoints", &server.address, "--timeout", "20s", name]);
        // If a group with a stopped process becomes orphaned, the kernel hangs up on all of it.
        let mut cli = Process::spawn(command.process_group(0));

        // Each stop interrupts the reads of all threads.
        wait_until("the command to give up on the report", || {
            cli.signal(Signal::STOP);
            cli.signal(Signal::CONT);
            cli.exit_status().is_some()
        });

        assert!(cli.log().contains(verdict), "{:?}: {}", cli.exit_status(), cli.log());
        assert!(cli.log().contains("node 1: not examined"), "{}", cli.log());
    }
}

#[test]
fn a_compaction_tells_the_oldest_revision_that_is_left() {
    let server = Fake::store();
    let told = "the oldest revision that can be read is 40\n";
    expect(&at(&server, &["compact", "--revision", "40"]), 0, told, "");
    expect(&at(&server, &["compact", "--keep", "2"]), 0, told, "");

    let run = at(&server, &["-o", "json", "compact", "--keep", "2"]);
    expect(&run, 0, "{\"revision\":42,\"compacted\":40}\n", "");

    for wrong in [vec!["compact"], vec!["compact", "--keep", "2", "--revision", "40"]] {
        assert_eq!(at(&server, &wrong).code, 2, "{wrong:?}");
    }
}

#[test]
fn a_node_whose_state_differs_is_shown_with_a_warning() {
    let server = Fake::single(|_| Play::Drop).with_difference(Difference {
        index: 4096,
        others: vec![1, 2],
        is_outvoted: true,
    });

    let run = at(&server, &["status"]);
    assert_eq!(run.code, 3, "it leads, so all writes are rejected: {run:?}");
    assert!(run.out.contains("WARNING") && run.out.contains("nodes 1, 2"), "{}", run.out);
    assert!(run.out.contains("at index 4096"), "{}", run.out);

    let node = &parsed(&at(&server, &["-o", "json", "status"]))["nodes"][0];
    assert_eq!((&node["differs_from"], &node["is_outvoted"]), (&json!([1, 2]), &json!(true)));
}

#[test]
fn a_snapshot_on_its_way_is_shown_with_how_far_it_is() {
    let server = Fake::start(|call| {
        let Rpc::Status = call else { return Play::Drop };
        let mut reply = status(1, Role::Leader, &[(1, Some(nobody()))]);
        if let RpcReply::Status(status) = &mut reply {
            let sending = Sending { to: 3, pieces: 12, bytes: 13 << 20, done: 370, total: 1000 };
            status.node.sending.push(sending);
        }
        Play::Reply(reply)
    });

    let run = at(&server, &["status"]);
    assert!(run.out.contains("node 1 is sending a snapshot to node 3"), "{}", run.out);
    assert!(run.out.contains("13.0 MiB so far, 37%"), "{}", run.out);

    let node = &parsed(&at(&server, &["-o", "json", "status"]))["nodes"][0];
    let told = json!([{"to": 3, "pieces": 12, "bytes": 13 << 20, "done": 370, "total": 1000}]);
    assert_eq!(node["sending"], told);
}

#[test]
fn a_list_of_the_keys_of_a_lease_fails_if_it_is_incomplete() {
    use kv_proto::LeaseReply;

    for (more, code) in [(false, 0), (true, 3)] {
        let server = Fake::single(move |_| {
            let keys = vec![b"first".as_slice().into()];
            let reply =
                LeaseReply::Remaining { granted_millis: 9, remaining_millis: 8, keys, more };
            Play::Reply(RpcReply::Lease(reply))
        });

        for command in ["ttl 1 --keys", "ttl 1 --keys -o json", "revoke 1 --dry-run"] {
            let run = at(&server, &Vec::from_iter(["lease"].into_iter().chain(command.split(' '))));
            assert_eq!(run.code, code, "{run:?}");
            assert!(run.out.contains("first") && run.err.contains("more keys") == more, "{run:?}");
        }
    }
}

#[test]
fn members_are_changed() {
    let server = Fake::store();
    expect(
        &at(&server, &["member", "remove", "1", "127.0.0.1:8080"]),
        0,
        "node 1 was removed\n",
        "",
    );

    let promoted = "node 4 will become a voter once it has caught up\n";
    expect(&at(&server, &["member", "promote", "4"]), 0, promoted, "");

    let join =
        |flags| format!("kv-server --join 127.0.0.1:8080{flags} --data-dir DIR --bind HOST:PORT\n");
    expect(&at(&server, &["member", "add"]), 0, &join(""), "");
    expect(&at(&server, &["member", "replace", "1"]), 0, &join(" --replace 1"), "");
    expect(&at(&server, &["member", "replace", "7"]), 2, "", "kv-cli: node 7 is not a member\n");
}

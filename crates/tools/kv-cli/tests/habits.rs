//! Tests etcdctl's habits, contexts, and the commands that show and edit data, with a real server.

use std::fs;

use serde_json::Value;

use crate::desk::Desk;
use crate::runs::parsed;

#[test]
fn the_habits_of_etcdctl_work_or_get_a_hint() {
    let desk = Desk::new();
    desk.expect(
        "kv put a 1; kv put a 2 --prev-kv; echo 3 | kv put m; kv put z 4",
        "ok\n1\nok\nok\n",
    );
    desk.expect("kv get a --rev 2 --consistency s; kv get m --raw", "1\n3\n");
    desk.expect("kv get a z --keys-only; kv get z --from-key", "a\nm\nz\t4\n");
    desk.expect("kv get n --from-key --print-value-only", "4\n");
    assert_eq!(desk.sh("kv get a -w json").out, desk.sh("kv get a -o json").out);

    desk.expect("kv compact 3", "the oldest revision that can be read is 3\n");
    assert!(desk.sh("kv lease timetolive $(kv lease grant 600)").out.contains("of 600s"));

    let status = desk.sh("kv endpoint health; kv endpoint status --cluster -w json").out;
    assert!(status.contains("revision 5, 3 keys, ") && status.contains(r#""keys":3,"#), "{status}");
    desk.fails("kv endpoint health --endpoints $SERVER,127.0.0.1:1", 3, "127.0.0.1:1 does not");

    desk.fails("kv del a z", 2, "--to END");
    desk.fails("kv defrag", 2, "frees the disk space by itself");

    // An unset variable in a script must not store an empty value.
    desk.fails("kv put a < /dev/null", 2, "VALUE");
    desk.fails(": | kv put a", 2, "VALUE");
}

#[test]
fn a_context_counts_unless_something_else_names_a_cluster() {
    let desk = Desk::new();
    let sh = |script| format!("unset ETCDCTL_ENDPOINTS; {script}");
    desk.sh("kv context add here --endpoints $SERVER; kv context add away --endpoints 127.0.0.1:1");

    desk.expect(&sh("KV_ENDPOINTS=127.0.0.1:1 kv --context here put k v"), "ok\n");
    desk.expect(&sh("kv context use here >/dev/null; kv get k"), "v\n");
    desk.expect(&sh("KV_CONTEXT=here kv lock l -- \"$PROGRAM\" get k"), "v\n");

    let list = format!("\taway\t127.0.0.1:1\t\n*\there\t{}\t\n", desk.server.client_address(1));
    desk.expect("kv context list", &list);

    // The context overrides etcdctl's variable, which names the server.
    desk.expect("kv context use away >/dev/null; kv get k --endpoints $SERVER", "v\n");
    desk.fails("\"$PROGRAM\" --timeout 100ms get k", 4, "127.0.0.1:1");
    desk.expect("KV_CACERT=of-another-cluster kv --context here get k", "v\n");

    desk.fails("kv --context gone get k", 2, "no context \"gone\"");
    desk.fails("kv context add secret --user root:pw", 2, "no password");

    desk.expect(
        "kv context rm away; kv context use",
        "removed \"away\"\nkv-cli now uses no context\n",
    );
}

#[test]
fn the_contexts_of_version_0_1_2_are_read_completely() {
    let desk = Desk::new();
    let stored = include_str!("released/contexts.json");
    let stored = stored.replace("127.0.0.1:61021", &desk.server.client_address(1));
    fs::create_dir(desk.home.path().join("kv-cli")).unwrap();
    fs::write(desk.home.path().join("kv-cli/contexts.json"), &stored).unwrap();

    desk.expect("unset ETCDCTL_ENDPOINTS; kv put k v", "ok\n");
    desk.fails("kv --context secure get k", 2, "/etc/sample/alice.crt");
    desk.fails("kv --context staging get k", 2, "/etc/sample/password");

    // A later version may add fields, but must keep these, even when it rewrites the file.
    let listed = parsed(&desk.sh("kv context use secure >/dev/null; kv -o json context list"));
    let stored: Value = serde_json::from_str(&stored).unwrap();
    for name in ["local", "secure", "staging"] {
        for (field, value) in stored["contexts"][name].as_object().unwrap() {
            assert_eq!(listed["contexts"][name][field], *value, "{field} of {name}");
        }
    }
}

#[test]
fn keys_are_shown_as_a_tree_and_by_their_sizes() {
    let desk = Desk::new();
    desk.sh("kv put app/db/host x; kv put app/db/port 1; kv put app/name shop; kv put /top/k ''");

    let tree = ". (4 keys)\n├── /top/ (1 key)\n│   └── k\n\
                └── app/ (3 keys)\n    ├── db/ (2 keys)\n    \
                └── name\n";
    desk.expect("kv tree --depth 2", tree);
    desk.expect("kv du app/", "12 bytes\t1\tapp/name\n24 bytes\t2\tapp/db/\n36 bytes\t3\ttotal\n");
}

#[test]
fn an_edit_is_a_guarded_write_that_loses_no_text() {
    let desk = Desk::new();
    desk.sh("kv put k old --lease $(kv lease grant 600 --id 7)");

    desk.expect("EDITOR=true kv edit k", "unchanged\n");
    desk.expect("EDITOR='echo new >' kv edit k; kv get k --raw", "ok\nnew");
    assert!(desk.sh("kv lease ttl 7 --keys").out.ends_with("k\n"));

    desk.fails("EDITOR=false kv edit k", 2, "nothing was changed");
    desk.fails("EDITOR='f() { echo mine >$1; false; }; f' kv edit k", 2, "your text is in");
    desk.fails("echo edit k | EDITOR=true kv", 2, "in a script");

    let run = desk.sh("EDITOR='\"$PROGRAM\" put k theirs; echo mine >' kv edit k");
    let (_, kept) = run.err.trim_end().split_once("your text is in ").unwrap();
    assert_eq!((run.code, &*fs::read_to_string(kept).unwrap()), (3, "mine\n"));
    desk.expect("kv get k", "theirs\n");
}

#[test]
fn a_diff_shows_the_lines_that_changed_in_a_recent_time() {
    let desk = Desk::new();
    desk.sh("seq 9 | kv put conf; seq 9 | sed 's/5/\x1b/' | kv put conf");

    let lines = "~ conf\n@@ line 2\n  2\n  3\n  4\n- 5\n+ \\x1b\n  6\n  7\n  8\n";
    desk.expect("kv diff --from 2 --lines", lines);

    // The cluster is less than an hour old, so these times mean its first revision.
    assert_eq!(desk.sh("kv diff --since 1h").out, desk.sh("kv diff --from 1 --lines").out);
    assert_eq!(desk.sh("kv diff --since 'yesterday 9:05'").out, desk.sh("kv diff --since 1h").out);

    desk.fails("kv undo c --since '2999-01-01 9:05'", 2, "in the future");
    desk.expect("kv undo c --prefix --since 1h", "back at revision 1: 0 restored, 1 deleted\n");
}

#[test]
fn the_last_change_under_a_prefix_is_undone_in_several_transactions() {
    let desk = Desk::new();
    desk.sh("kv config set max-txn-ops 2; for k in a b c d e; do kv put p/$k $k; done; \
         kv put p/lock me --lease $(kv lease grant 600 --id 7); kv delete p/ --prefix; \
         kv lease revoke 7; kv put other 1");

    let run = desk.sh("kv undo p/ --prefix; kv list p/ --count-only");
    assert_eq!(run.out, "back at revision 7: 5 restored, 0 deleted\n5\n");
    assert!(run.err.contains("leases have ended"), "{run:?}");

    desk.expect(
        "kv rollback p/ --to 3; kv list",
        "back at revision 3: 0 restored, 3 deleted\nother\np/a\np/b\n",
    );

    // A lease that was added is taken back, but a lock is not taken from its holder.
    desk.sh("kv lease grant 600 --id 8; kv put p/a a --lease 8; kv put p/8 held --lease 8");
    desk.expect("kv rollback p/ --to 3 >/dev/null; kv lease ttl 8 --keys | tail -n +2", "p/8\n");

    desk.fails("kv undo p/ --prefix --since 10", 2, "unit");
    desk.fails("kv undo '' --prefix", 2, "empty");
    desk.fails("kv undo none/ --prefix", 1, "not found");
}

#[test]
fn a_variable_that_overrides_the_context_is_named() {
    let desk = Desk::new();
    desk.sh("kv context add here --endpoints $SERVER; kv context add away --endpoints 127.0.0.1:1");
    desk.sh("echo \"endpoints = '$SERVER'\" > file");
    let goes = format!(
        "overrides the context \"away\", so commands go to {}",
        desk.server.client_address(1)
    );

    for (setting, origin) in [
        ("KV_ENDPOINTS=$SERVER", "KV_ENDPOINTS"),
        ("KV_CONTEXT=here", "KV_CONTEXT"),
        ("KV_CLI_CONFIG=file", "file, line 1"),
    ] {
        for command in ["context use away", "context list", "context show", "put k v"] {
            desk.fails(&format!("{setting} kv {command}"), 0, &format!("{origin} {goes}"));
        }
        let shown = parsed(&desk.sh(&format!("{setting} kv context show -o json")));
        assert_eq!(shown["source"], origin);
    }

    let shown = "context\taway\nendpoints\t127.0.0.1:1\nsource\tthe context in use\n";
    desk.expect("kv context show", shown);

    // Neither a flag nor a variable that names the same cluster causes a warning.
    assert_eq!(desk.sh("kv get k --endpoints $SERVER").err, "");
    assert_eq!(desk.sh("kv context use here; KV_ENDPOINTS=$SERVER kv get k").err, "");
}

#[test]
fn the_credentials_of_etcdctl_count_beside_endpoints_or_are_named() {
    let desk = Desk::new();
    let sh = |script| format!("unset ETCDCTL_ENDPOINTS; {script}");
    desk.fails(&sh("ETCDCTL_CACERT=gone.crt kv --endpoints https://$SERVER get k"), 2, "gone.crt");

    // A minimal system has no CAs of its own, and that error would come first.
    let ca = rcgen::generate_simple_self_signed([]).unwrap().cert;
    std::fs::write(desk.home.path().join("ca.crt"), ca.pem()).unwrap();
    let get = "ETCDCTL_CACERT=ca.crt ETCDCTL_CERT=gone.pem kv --endpoints https://$SERVER get k";
    desk.fails(&sh(get), 2, "gone.pem");

    // An endpoint without https:// ignores etcdctl's TLS variables.
    let plain = desk.sh(&sh("ETCDCTL_CACERT=gone.crt kv --endpoints $SERVER put k v"));
    assert_eq!((plain.code, &*plain.err), (0, ""));

    desk.limit_to("own/");
    let root = "export ETCDCTL_USER=root ETCDCTL_PASSWORD=pw";
    desk.expect(&format!("{root}; kv get k"), "v\n");

    // The password goes only to ETCDCTL_ENDPOINTS, and replaces no login elsewhere.
    for other in [
        "ETCDCTL_ENDPOINTS=https://$SERVER kv --endpoints $SERVER",
        "unset ETCDCTL_ENDPOINTS; kv --endpoints $SERVER",
        "KV_ENDPOINTS=$SERVER kv",
    ] {
        desk.fails(&format!("{root}; {other} get k"), 6, "not used: ETCDCTL_USER");
    }
}

#[test]
fn a_committed_transaction_is_never_reported_as_invalid() {
    let desk = Desk::new();

    for format in ["text", "json", "table"] {
        let run = desk.sh(&format!("kv -o {format} txn then put k green then get k --raw"));
        assert!(run.code == 0 && run.out.contains("green"), "{format}: {run:?}");
    }
    desk.fails("kv -o table get k --raw", 2, "remove --output");
}

#[test]
fn prefix_is_accepted_wherever_people_add_it() {
    let desk = Desk::new();
    desk.sh("kv put app/a 1; kv put app/b 2; kv put other 3; kv role add r");

    for command in ["export", "tree", "du", "diff --from 1", "list", "rollback --to 2 --dry-run"] {
        let plain = desk.sh(&format!("kv {command} app/")).out;
        desk.expect(&format!("kv {command} app/ --prefix"), &plain);
        desk.expect(&format!("echo {command} app/ --prefix=true | kv"), &plain);
    }

    desk.expect("kv history app/ --prefix", "2\tput\tapp/a\t1\n3\tput\tapp/b\t2\n");
    desk.expect("kv get app/ --prefix=true --keys-only=true", "app/a\napp/b\n");
    desk.expect("kv txn then get app/ --prefix=true --keys-only", "app/a\napp/b\n");
    desk.expect("kv del app/ --prefix=false --prev-kv=false", "0\n");
    assert_eq!(desk.sh("kv role grant-permission r --prefix=true readwrite app/").code, 0);

    // For `import`, and after `--`, the word is data.
    desk.expect("echo /A=1 | kv import - --prefix=true --dry-run=true", "true/A\t1\n");
    desk.expect("kv put -- k --prefix=true; kv get k", "ok\n--prefix=true\n");
}

#[test]
fn a_hint_leads_to_the_right_command() {
    let desk = Desk::new();
    for (typed, right, wrong) in [
        ("--insecure-transport=false get k", "https://", "skip-tls"),
        ("--insecure-discovery get k", "https://", "skip-tls"),
        ("clear", "Ctrl-L", "delete"),
        ("members", "member", "status"),
        ("lease delete 7", "revoke", "did you mean delete"),
        ("user remove ann", "delete", "revoke"),
        ("role create r", "add", "put"),
        ("snapshot restore f", "kv-server restore", "save"),
        ("edit k --prefix", "range of keys", "-- --prefix"),
        ("tree a --frobnicate", "--frobnicate", "-- --frobnicate"),
        ("put k v --ttl 5", "lease grant", "-- --ttl"),
        ("get k --prefix=perhaps", "takes no value", "-- --"),
    ] {
        for script in [format!("kv {typed}"), format!("echo {typed} | kv")] {
            let run = desk.sh(&script);
            let is_right = run.err.contains(right) && !run.err.contains(wrong);
            assert!(run.code == 2 && is_right, "{script}: {run:?}");
        }
    }
}

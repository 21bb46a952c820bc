//! `apply` makes a prefix match a file, and harms nothing that others have written.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::{fs, thread};

use kv_client::Kv;
use proptest::collection::btree_map;
use proptest::test_runner::{Config, TestRunner};
use serde_json::json;

use crate::desk::Desk;
use crate::runs::{Run, parsed};

const APPLY: &str = "kv apply app.yaml --prefix app/";
const LIST: &str = "kv list app/ --values";

/// What [`LIST`] prints for a new [`desk`], and after `apply --prune`.
const BEFORE: &str = "app/gone\tx\napp/host\told-secret\napp/same\t1\n";
const AFTER: &str = "app/host\tnew-secret\napp/port\t5432\napp/same\t1\n";

/// What `apply --prune` prints for a new [`desk`].
const NAMES: &str = "delete\tapp/gone\nupdate\tapp/host\ncreate\tapp/port\n";

/// Returns a cluster and a file that differ in each possible way.
fn desk() -> Desk {
    let desk = Desk::new();
    let kv = client(&desk);
    for (key, value) in BEFORE.lines().filter_map(|line| line.split_once('\t')) {
        kv.put(key, value).unwrap();
    }
    save(&desk, "host: new-secret\nport: 5432\nsame: 1\n");
    desk
}

fn client(desk: &Desk) -> Kv {
    Kv::new([desk.server.client_address(1)]).unwrap()
}

fn save(desk: &Desk, text: &str) {
    fs::write(desk.home.path().join("app.yaml"), text).unwrap();
}

fn revision(desk: &Desk) -> u64 {
    client(desk).revision().unwrap().get()
}

/// Runs `apply` with further flags, and asserts its exit code.
#[track_caller]
fn apply(desk: &Desk, flags: &str, code: i32) -> Run {
    let run = desk.sh(&format!("{APPLY} {flags}"));
    assert_eq!(run.code, code, "{run:?}");
    run
}

#[test]
fn only_the_differences_are_written_in_one_transaction_and_no_value_is_printed() {
    let desk = desk();
    let start = revision(&desk);

    let run = apply(&desk, "--prune", 0);
    assert_eq!(run.out, NAMES);
    assert!(!run.err.contains("secret") && !run.err.contains("transactions"), "{run:?}");
    assert_eq!(revision(&desk), start + 1);
    assert_eq!(client(&desk).get("app/same").unwrap().unwrap().version, 1);
    desk.expect(LIST, AFTER);
}

#[test]
fn a_dry_run_shows_the_diff_and_a_check_exits_with_3() {
    let desk = desk();
    let diff = "- app/gone\tx\n- app/host\told-secret\n+ app/host\tnew-secret\n+ app/port\t5432\n";

    assert_eq!(apply(&desk, "--prune --dry-run", 0).out, diff);
    assert_eq!(apply(&desk, "--prune --dry-run --check", 3).out, diff);
    assert_eq!(apply(&desk, "--prune --check", 3).out, NAMES);
    desk.expect(LIST, BEFORE);

    apply(&desk, "", 0);
    assert_eq!(apply(&desk, "--check", 0).out, "");
    assert_eq!(apply(&desk, "--check --prune", 3).out, "delete\tapp/gone\n");
}

#[test]
fn a_closed_pipe_does_not_hide_a_failed_check() {
    let desk = desk();
    // Descriptor 4 is a pipe whose reader has gone, as `head` does after its last line.
    let closed = "rm -f pipe; mkfifo pipe; exec 3<>pipe 4>pipe 3<&-";

    desk.fails(&format!("{closed}; {APPLY} --check >&4"), 3, "differs from the file");
    desk.expect(&format!("{closed}; {APPLY} --dry-run >&4"), "");

    for flags in ["--dry-run", ""] {
        let txn = format!("kv txn {flags} if missing app/host then put a 1 else put b 1");
        desk.fails(&format!("{closed}; {txn} >&4"), 3, "a comparison failed");
    }

    let applied = apply(&desk, "", 0);
    let (_, undo) = applied.err.trim_end().split_once("run: kv-cli ").unwrap();
    desk.sh("kv put app/host later");
    for flags in ["--dry-run", ""] {
        desk.fails(&format!("{closed}; kv {undo} {flags} >&4"), 3, "later revisions");
    }
}

#[test]
fn json_and_tables_have_values_only_in_a_dry_run() {
    let desk = desk();
    assert!(apply(&desk, "--dry-run -o table", 0).out.contains("secret"));
    assert!(!apply(&desk, "--check -o table", 3).out.contains("secret"));

    let preview = parsed(&apply(&desk, "--dry-run -o json", 0));
    assert_eq!(preview["changes"][0]["before"]["value"], "old-secret");
    assert_eq!(preview["changes"][0]["after"]["value"], "new-secret");

    let changes = json!([
        { "action": "update", "key": "app/host" },
        { "action": "create", "key": "app/port" },
    ]);
    assert_eq!(
        parsed(&apply(&desk, "-o json", 0)),
        json!({ "created": 1, "updated": 1, "deleted": 0, "changes": changes })
    );
}

#[test]
fn control_characters_do_not_reach_the_terminal() {
    let desk = Desk::new();
    save(&desk, &json!({ "k\x1b[2J": "a\n\x1b[2J\n" }).to_string());

    for flags in ["--dry-run", "--dry-run -o table", ""] {
        let run = apply(&desk, flags, 0);
        assert!(!run.out.contains('\x1b') && !run.err.contains('\x1b'), "{run:?}");
    }
}

#[test]
fn a_script_can_shorten_a_list() {
    let desk = Desk::new();
    for text in ["l: [x, y, z]\n", "l: [z]\n"] {
        save(&desk, text);
        desk.fails("echo 'apply app.yaml --prefix app/ --prune' | kv", 0, "to undo");
    }
    desk.expect(LIST, "app/l/0\tz\n");
}

#[test]
fn prune_needs_a_prefix_that_ends_with_the_separator_or_a_slash() {
    let desk = desk();
    for prefix in ["app", "''", "app --separator ."] {
        desk.fails(&format!("kv apply app.yaml --prune --prefix {prefix}"), 2, "the separator");
    }
    desk.fails("kv apply app.yaml --prune --prefix app. --separator .", 0, "3 created");
    desk.fails("kv apply app.yaml --prune --prefix web/ --separator .", 0, "3 created");
    desk.expect(LIST, BEFORE);
}

#[test]
fn an_empty_broken_or_mistaken_file_changes_nothing() {
    let desk = desk();
    for text in ["", "# nothing\n", "{}\n", "host:\n"] {
        save(&desk, text);
        assert!(apply(&desk, "--prune", 2).err.contains("rejects an empty file"));
    }

    let piped = "kv apply - --prefix app/ --prune";
    for (text, cause) in [
        ("host: new\nport: [1,\n", "line"),
        ("{\"key\":\"a\",\"value\":\"b!\"}\n{\"key\":", "line 2"),
        (r#"{"key":"a","value":"b!","lease":"1f"}"#, "a lease"),
    ] {
        save(&desk, text);
        desk.fails(&format!("{piped} < app.yaml"), 2, cause);
    }

    desk.expect(LIST, BEFORE);
}

#[test]
fn an_export_never_gets_its_prefix_twice_and_a_document_never_prunes_the_original_keys() {
    let desk = desk();
    desk.sh("kv export app/ > app.jsonl; echo 'app: {gone: x}' > nested.yaml");

    let repeats = "every name in the file already starts with the prefix";
    let run = desk.sh("kv put app/later x; kv apply app.jsonl --prefix app/ --prune");
    assert!(run.code == 0 && !run.err.contains("warning"), "{run:?}");
    desk.expect(LIST, BEFORE);

    let nested = "kv apply nested.yaml --prefix app/";
    desk.fails(nested, 0, repeats);
    desk.fails(&format!("{nested} --prune"), 2, "would become app/app/gone");

    for command in ["kv apply app.jsonl --prefix ''", APPLY] {
        let run = desk.sh(command);
        assert!(run.code == 0 && !run.err.contains("warning"), "{run:?}");
    }
}

#[test]
fn leased_keys_and_objects_of_kubernetes_are_never_changed() {
    let desk = desk();
    desk.sh("kv put app/owner ann --lease $(kv lease grant 600); kv put app/pod k8s:enc:x");

    let run = apply(&desk, "--prune", 0);
    assert_eq!(run.out, NAMES);
    assert!(run.err.contains("app/owner stays") && run.err.contains("app/pod stays"), "{run:?}");
    apply(&desk, "--prune --check", 0);

    let start = revision(&desk);
    for (text, code, reason) in [
        ("host: a\nowner: bob\n", 3, "has a lease"),
        ("host: a\npod: b\n", 3, "belongs to Kubernetes"),
        ("owner: ann\n", 0, "has a lease"),
    ] {
        save(&desk, text);
        for flags in ["--dry-run", ""] {
            assert!(apply(&desk, flags, code).err.contains(reason));
        }
    }
    assert_eq!(revision(&desk), start);
}

#[test]
fn an_empty_entry_keeps_its_key_but_not_the_keys_below_it() {
    let desk = desk();
    desk.sh("kv put app/labels/team sales");
    save(&desk, "gone: x\nhost:\nlabels:\nsame: 1\n");

    let run = apply(&desk, "--prune", 0);
    assert!(run.err.contains("app/host stays"), "{run:?}");
    desk.expect(LIST, BEFORE);
    assert_eq!(apply(&desk, "--null empty", 0).out, "update\tapp/host\ncreate\tapp/labels\n");
}

#[test]
fn a_change_with_too_many_keys_is_announced_and_has_one_way_back() {
    let desk = desk();
    desk.sh("kv config set max-txn-ops 2");
    let start = revision(&desk);

    assert!(apply(&desk, "--prune --dry-run", 0).err.contains("need 2 transactions"));
    let run = apply(&desk, "--prune", 0);
    assert_eq!(revision(&desk), start + 2);
    desk.expect(LIST, AFTER);

    assert_eq!(desk.follow(&run, "to undo").code, 0);
    desk.expect(LIST, BEFORE);
}

#[test]
fn large_values_share_a_transaction_where_they_fit_and_never_lose_their_guard() {
    let desk = Desk::new();
    for (kib, transactions) in [(760, 1), (770, 2)] {
        let value = "!".repeat(kib << 10);
        save(&desk, &json!({ "a": value, "b": value }).to_string());
        let start = revision(&desk);

        assert_eq!(apply(&desk, "", 0).err.contains("max-request-bytes"), transactions > 1);
        assert_eq!(revision(&desk), start + transactions);
    }

    save(&desk, &json!({ "a": "!".repeat((3 << 19) - 60) }).to_string());
    desk.fails(APPLY, 2, "detects concurrent edits");
}

/// Runs `apply --prune`. Just before its first transaction, another client writes `key`.
fn race(desk: &Desk, key: &str) -> Run {
    race_with(desk, "--prune", "new-secret", |other| {
        other.put(key, "theirs").unwrap();
    })
}

/// Runs `apply` through a proxy, which calls `edit` before each request that contains `marker`.
fn race_with(desk: &Desk, flags: &str, marker: &str, edit: impl Fn(&Kv) + Sync) -> Run {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = listener.local_addr().unwrap();
    let address = desk.server.client_address(1);
    let other = client(desk);
    let is_finished = AtomicBool::new(false);

    let forward = &|mut from: TcpStream, mut to: TcpStream| {
        let mut seen = Vec::new();
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            seen.extend_from_slice(&buffer[..count]);
            if String::from_utf8_lossy(&seen).contains(marker) {
                edit(&other);
                seen.clear();
            }
            let _ = to.write_all(&buffer[..count]);
        }
        let _ = to.shutdown(Shutdown::Both);
    };

    thread::scope(|scope| {
        scope.spawn(|| {
            for user in listener.incoming().take_while(|_| !is_finished.load(Ordering::SeqCst)) {
                let mut user = user.unwrap();
                let mut server = TcpStream::connect(&address).unwrap();
                let from = user.try_clone().unwrap();
                let to = server.try_clone().unwrap();
                scope.spawn(move || forward(from, to));
                scope.spawn(move || io::copy(&mut server, &mut user));
            }
        });

        let run = desk.sh(&format!("{APPLY} {flags} --endpoints {proxy}"));

        // A connection wakes the accepting thread.
        is_finished.store(true, Ordering::SeqCst);
        TcpStream::connect(proxy).unwrap();
        Run { err: run.err.replace(&proxy.to_string(), &address), ..run }
    })
}

#[test]
fn a_concurrent_edit_is_neither_overwritten_nor_deleted() {
    let desk = desk();
    for key in ["app/port", "app/host", "app/gone"] {
        let run = race(&desk, key);
        assert!(run.code == 3 && run.err.contains("0 of 3 changes"), "{run:?}");
        assert!(run.err.contains(&format!("has just changed {key}")), "{run:?}");
    }
    desk.expect(LIST, "app/gone\ttheirs\napp/host\ttheirs\napp/port\ttheirs\napp/same\t1\n");
}

#[test]
fn a_concurrent_run_that_changes_other_keys_is_not_mixed_with_this_one() {
    let desk = desk();
    for key in ["app/same", "app/extra"] {
        let run = race(&desk, key);
        assert!(run.code == 3 && run.err.contains(&format!("just changed {key}")), "{run:?}");
    }

    desk.sh("kv put app/same 1");
    let run =
        race_with(&desk, "", "new-secret", |other| assert!(other.delete("app/same").unwrap()));
    assert!(run.code == 3 && run.err.contains("just changed app/same"), "{run:?}");
    desk.expect("kv get app/host", "old-secret\n");
}

#[test]
fn a_concurrent_edit_of_a_key_that_the_file_does_not_govern_stops_nothing() {
    for keeps_changing in [false, true] {
        let desk = desk();
        let has_written = AtomicBool::new(false);
        let run = race_with(&desk, "", "new-secret", |other| {
            if !has_written.swap(true, Ordering::SeqCst) || keeps_changing {
                other.put("app/neighbour", "theirs").unwrap();
            }
        });

        assert!(run.code == 0 && !run.err.contains("warning"), "{run:?}");
        desk.expect("kv get app/host", "new-secret\n");
    }
}

#[test]
fn a_busy_neighbour_does_not_let_a_mix_with_another_edit_pass() {
    let desk = desk();
    let attempts = AtomicUsize::new(0);
    let run = race_with(&desk, "", "new-secret", |other| {
        // The fifth attempt guards only the keys that it writes.
        let is_guarded = attempts.fetch_add(1, Ordering::SeqCst) < 4;
        other.put(if is_guarded { "app/neighbour" } else { "app/same" }, "theirs").unwrap();
    });

    assert!(run.code == 3 && run.err.contains("just changed app/same"), "{run:?}");
    assert_eq!(desk.follow(&run, "to undo").code, 0);
    desk.expect("kv get app/host; kv get app/same", "old-secret\ntheirs\n");
}

#[test]
fn only_the_first_transactions_of_a_large_change_compare_the_whole_prefix() {
    let desk = Desk::new();
    desk.sh("kv config set max-txn-ops 2");
    let file: BTreeMap<_, _> = (0..60).map(|number| (format!("{number:02}"), "value")).collect();
    save(&desk, &json!(file).to_string());

    // Each comparison of the whole prefix names its end. So do three reads.
    let requests = AtomicUsize::new(0);
    let run = race_with(&desk, "--prune", "app0", |_| _ = requests.fetch_add(1, Ordering::SeqCst));
    assert!(run.code == 0 && run.err.contains("need 30 transactions"), "{run:?}");
    assert_eq!(requests.into_inner(), 8 + 3);

    // A late edit of a key that is written already is still noticed, before any deletion.
    desk.sh("kv put app/zz kept");
    save(&desk, &json!(file).to_string().replace("value", "other"));
    let run = race_with(&desk, "--prune", "app/59", |other| {
        other.put("app/00", "theirs").unwrap();
    });
    assert!(run.code == 3 && run.err.contains("just changed app/00"), "{run:?}");
    desk.expect("kv get app/zz", "kept\n");

    // Without a race, the deletion may share its transaction with the last put.
    let shorter: BTreeMap<_, _> = file.into_iter().take(59).collect();
    save(&desk, &json!(shorter).to_string());
    assert_eq!(race_with(&desk, "--prune", "app/59", |_| {}).code, 0);
    desk.expect("kv list app/ --count-only", "59\n");
}

#[test]
fn a_change_that_stops_halfway_was_announced_and_names_the_way_back() {
    let desk = desk();
    desk.sh("kv config set max-txn-ops 2");

    let run = race_with(&desk, "--prune", "app/gone", |other| {
        other.put("app/gone", "theirs").unwrap();
    });
    assert!(run.code == 3 && run.err.contains("2 of 3 changes"), "{run:?}");
    assert!(run.err.contains("need 2 transactions"), "{run:?}");

    assert_eq!(desk.follow(&run, "to undo").code, 0);
    desk.expect(LIST, "app/gone\ttheirs\napp/host\told-secret\napp/same\t1\n");
}

#[test]
fn rights_to_the_prefix_suffice_and_the_way_back_spares_later_edits() {
    let desk = desk();
    desk.limit_to("app/ web/host");
    assert_eq!(desk.sh("kv apply app.yaml --prefix web/ --prune --check").code, 6);

    let run = apply(&desk, "--prune", 0);
    desk.sh("kv put app/host later");
    assert_eq!(desk.follow(&run, "to undo").code, 3);
    desk.expect(LIST, "app/gone\tx\napp/host\tlater\napp/same\t1\n");
}

#[test]
fn any_file_is_reached_in_one_run_and_left_by_the_printed_way_back() {
    let desk = Desk::new();
    let kv = client(&desk);
    desk.sh("kv config set max-txn-ops 4");

    // Few names and values, so that keys often stay, change, or look as if they had moved.
    let keys = || btree_map("[a'éè](/[ $])?", "[x\n]?", 1..8);
    let cases = Cell::new(0);
    let config = Config { cases: 16, failure_persistence: None, ..Config::default() };

    let result = TestRunner::new(config).run(&(keys(), keys()), |(earlier, file)| {
        cases.set(cases.get() + 1);
        let prefix = format!("-it's {}/", cases.get());
        let stored = || -> BTreeMap<String, String> {
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
            let pairs = kv.list(&prefix).map(Result::unwrap);
            pairs.map(|pair| (text(&pair.key[prefix.len()..]), text(&pair.value))).collect()
        };

        for (name, value) in &earlier {
            kv.put(format!("{prefix}{name}"), value).unwrap();
        }
        save(&desk, &json!(file).to_string());
        let command = format!("kv apply app.yaml --prune \"--prefix={prefix}\"");

        let first = desk.sh(&command);
        assert_eq!(first.code, 0, "{first:?}");
        assert_eq!(stored(), file);

        let applied = kv.revision().unwrap();
        desk.expect(&command, "");
        assert_eq!(kv.revision().unwrap(), applied);

        if earlier != file {
            let undo = desk.follow(&first, "to undo");
            assert_eq!(undo.code, 0, "{undo:?}");
        }
        assert_eq!(stored(), earlier);
        Ok(())
    });
    result.unwrap();
}

#[test]
fn an_export_does_not_empty_another_prefix() {
    let desk = Desk::new();
    desk.sh("kv put env/staging/db/host new; kv put prod/db/host old; kv put prod/db/gone x");
    desk.sh("kv put env/staging_old/db/host stale");

    let start = revision(&desk);
    for export in ["get env/staging/ --prefix -o json", "export env/staging/", "export env/staging"]
    {
        let command = format!("kv {export} | kv apply - --prefix prod/ --prune");
        desk.fails(&command, 2, "an export has whole keys");
    }
    assert_eq!(revision(&desk), start);
}

#[test]
fn an_export_keeps_a_copy_up_to_date_and_a_document_may_replace_every_key() {
    let desk = desk();
    let copy = "kv export app/ | kv apply - --prefix copy/ --prune";
    desk.fails(copy, 0, "3 created");
    desk.fails(&format!("kv mv app/gone app/new; {copy}"), 0, "1 created, 0 updated, 1 deleted");

    // No key of the export has a counterpart in the copy.
    desk.sh("kv put releases/v1/a 1; kv put old/releases/v0/a 0");
    let copy = "kv export releases/ | kv apply - --prefix old/ --prune";
    desk.fails(copy, 0, "1 created, 0 updated, 1 deleted");

    save(&desk, "other: 1\n");
    assert!(apply(&desk, "--prune", 0).err.contains("3 deleted"));
}

#[test]
fn an_empty_section_needs_a_value() {
    let desk = Desk::new();
    save(&desk, "a: {tls: {}}\nb: {tls: {}}\nl: []\n");

    for command in ["apply", "apply --check", "import"] {
        let command = format!("kv {command} app.yaml --prefix app/");
        desk.fails(&command, 2, "app/a/tls, app/b/tls; add --empty-section true");
    }
    desk.expect(LIST, "");

    let run = apply(&desk, "--empty-section true", 0);
    assert!(run.err.contains("the text []: app/l") && !run.err.contains("warning"), "{run:?}");
    desk.expect(LIST, "app/a/tls\ttrue\napp/b/tls\ttrue\napp/l\t[]\n");
}

#[test]
fn an_item_that_has_left_a_list_stops_the_change_but_a_key_from_elsewhere_does_not() {
    let desk = Desk::new();
    desk.sh("kv put app/allow/0 a; kv put app/allow/1 b; kv put app/allowed x; kv put app/z x; \
             kv put app/none '[]'; kv put app/tls '{}'");
    let start = revision(&desk);

    for (text, names) in [
        ("allow: [c]", "app/allow/1;"),
        ("allow:", "app/allow/0, app/allow/1;"),
        ("allow: []", "app/allow/0, app/allow/1;"),
        ("allow: a", "app/allow/0, app/allow/1;"),
        ("allow: [a, b]\nnone: [c]", "app/none;"),
        ("tls: {certResolver: acme}", "app/tls;"),
    ] {
        save(&desk, text);
        for command in ["apply", "apply --check", "apply --dry-run", "import"] {
            let command = format!("kv {command} app.yaml --prefix app/");
            desk.fails(&command, 3, &format!("would stay: {names}"));
        }
    }
    assert_eq!(revision(&desk), start);

    save(&desk, "allow: [a, b, c]\nz: {below: x}");
    apply(&desk, "", 0);
    desk.expect("kv import app.yaml --prefix app/", "4\n");

    save(&desk, "allow: [c]");
    apply(&desk, "--prune", 0);
    desk.expect(LIST, "app/allow/0\tc\n");
}

#[test]
fn a_user_must_be_able_to_read_the_lists_of_a_file_but_not_the_keys_between_them() {
    let desk = Desk::new();
    desk.limit_to("app/a/ app/z/ app/only/0");
    let import = "kv import app.yaml --prefix app/";

    save(&desk, "a: [1, 2]\nz: {k: 1}");
    desk.expect(import, "3\n");
    save(&desk, "a: [1]\nz: {k: 1}");
    desk.fails(import, 3, "would stay: app/a/1;");

    save(&desk, "only: [1]");
    desk.fails(import, 6, "cannot look for keys that have left a list");
    desk.fails(APPLY, 6, "cannot look for keys that have left a list");
}

#[test]
fn the_profiles_of_spring_are_never_merged() {
    let desk = Desk::new();
    let apply = "kv apply a.properties --prefix app/ --prune";
    let save_with = |condition: &str| {
        let text = format!("a=1\n#---\nb=2\n# title\n#---\nc=3\n!---\n{condition}=dev\n");
        fs::write(desk.home.path().join("a.properties"), text).unwrap();
    };

    for condition in ["spring.config.activate.on-profile", "spring.profiles"] {
        save_with(condition);
        desk.fails(apply, 2, "has 3 Spring documents, and line 8");
        desk.fails("kv import a.properties", 2, "--document N");
    }
    desk.expect("kv list", "");
    desk.fails(&format!("{apply} --document 4"), 2, "the file has 3");

    assert!(!desk.sh(&format!("{apply} --document 2")).err.contains("warning"));
    desk.expect(LIST, "app/b\t2\napp/c\t3\n");

    // Without a condition, Spring reads all documents too.
    save_with("spring.profiles.active");
    desk.fails(apply, 0, "2 created");
}

#[test]
fn a_flag_without_an_effect_causes_a_warning() {
    let desk = Desk::new();
    desk.sh("echo A=1 > a.env; echo 'a: 1' > a.yaml; kv put k v; kv export k > a.jsonl");

    for (file, flag, value) in [
        ("a.env", "--document", "2"),
        ("a.env", "--null", "empty"),
        ("a.env", "--separator", "."),
        ("a.jsonl", "--empty-section", "true"),
        ("a.yaml", "--literal", ""),
    ] {
        let command = format!("kv apply {file} --prefix app/ {flag} {value}");
        desk.fails(&command, 0, &format!("{flag} has no effect"));
    }

    for rest in ["a.env --prefix app. --separator . --literal", "a.yaml --prefix a/ --separator ."]
    {
        let run = desk.sh(&format!("kv apply {rest}"));
        assert!(run.code == 0 && !run.err.contains("warning"), "{run:?}");
    }
}

#[test]
fn deployments_are_undone_newest_first() {
    let desk = Desk::new();
    let mut earlier = Vec::new();
    for text in ["{a: 1, b: 1}", "{a: 2, b: 2, c: 2}", "{a: 3, b: 2}", "{a: 2, b: 1, c: 4}"] {
        save(&desk, text);
        earlier.push((desk.sh(LIST).out, apply(&desk, "--prune", 0)));
    }

    for (keys, deployment) in earlier.iter().rev() {
        for _ in 0..2 {
            let undo = desk.follow(deployment, "to undo");
            assert_eq!(undo.code, 0, "{undo:?}");
            desk.expect(LIST, keys);
        }
    }
}

#[test]
fn a_change_that_was_reverted_and_then_made_again_is_spared() {
    let desk = Desk::new();
    let deploy = |text| {
        save(&desk, text);
        apply(&desk, "--prune", 0)
    };
    deploy("{host: db1, password: old}");
    let first_try = deploy("{host: db2, password: old}");
    deploy("{host: db1, password: old}");
    deploy("{host: db2, password: new}");

    assert_eq!(desk.follow(&first_try, "to undo").code, 3);
    desk.expect(LIST, "app/host\tdb2\napp/password\tnew\n");
}

#[test]
fn a_copy_follows_a_prefix_whose_keys_are_all_replaced() {
    let desk = Desk::new();
    let copy = "kv export app/ | kv apply - --prefix copy/ --prune";
    desk.fails(&format!("kv put app/v1 a; {copy}"), 0, "1 created");
    desk.fails(&format!("kv mv app/v1 app/v2; {copy}"), 0, "1 created, 0 updated, 1 deleted");
}

#[test]
fn a_prefix_never_ends_inside_a_word() {
    let desk = Desk::new();
    desk.sh("echo 'host: a' > app.yaml; kv put apple/secret x; kv put web/host x");

    desk.fails("kv apply app.yaml --prefix app", 2, "did you mean app/?");
    desk.fails("kv import app.yaml --prefix app", 2, "did you mean app/?");
    desk.fails("kv export app --format yaml", 2, "did you mean app/?");
    desk.fails("kv export web --format yaml", 2, "did you mean web/?");
    desk.expect("kv list --count-only", "2\n");

    desk.expect("kv apply app.yaml --prefix APP_", "create\tAPP_host\n");
    desk.expect("echo '/host: a' | kv apply - --prefix db", "create\tdb/host\n");
    let run = desk.sh("kv export APP_ --format env");
    assert_eq!((&*run.out, &*run.err), ("host=a\n", ""));
}

#[test]
fn only_numbered_keys_count_as_items_also_in_properties() {
    let desk = Desk::new();
    desk.sh("kv put app/db/password secret; kv put 'app/allow[1]' b");

    save(&desk, "db:\nport: 1\n");
    apply(&desk, "", 0);

    desk.sh("echo 'allow[0]=a' > a.properties");
    desk.fails("kv apply a.properties --prefix app/", 3, "allow[1]");
    desk.fails("kv import a.properties --prefix app/", 3, "allow[1]");
}

#[test]
fn a_whole_file_is_one_value_with_a_diff_a_check_and_an_undo() {
    let desk = Desk::new();
    desk.limit_to("web.yaml");
    let command = "kv apply app.yaml --as-key web.yaml";
    let first = "# Routes\r\n/z: !include z\n/a: {}\ndebug: False\n";

    save(&desk, first);
    desk.expect(command, "create\tweb.yaml\n");
    desk.expect("kv get web.yaml --raw", first);
    desk.expect("kv apply - --as-key web.yaml --check < app.yaml", "");
    desk.expect(command, "");

    save(&desk, &first.replace("False", "True"));
    desk.fails(&format!("{command} --check"), 3, "differs from the file");
    let diff = desk.sh(&format!("{command} --dry-run")).out;
    assert!(diff.ends_with("  /a: {}\n- debug: False\n+ debug: True\n"), "{diff}");

    let run = desk.sh(command);
    assert_eq!((run.code, &*run.out), (0, "update\tweb.yaml\n"), "{run:?}");
    assert_eq!(desk.follow(&run, "to undo").code, 0);
    desk.expect("kv get web.yaml --raw", first);
}

#[test]
fn a_whole_file_is_one_file_that_is_neither_empty_nor_too_large() {
    let desk = desk();
    desk.sh(": > empty; head -c 2000000 /dev/zero > large");

    for (rest, cause) in [
        ("empty", "rejects an empty file"),
        ("large", "nothing was changed"),
        ("missing", "cannot read missing"),
        ("app.yaml app.yaml", "stores one file"),
        ("app.yaml --prune", "cannot be used with"),
        ("app.yaml --prefix app/", "cannot be used with"),
    ] {
        desk.fails(&format!("kv apply {rest} --as-key app/host"), 2, cause);
    }
    desk.fails("kv apply app.yaml", 2, "--as-key");
    desk.expect(LIST, BEFORE);
}

#[test]
fn a_later_file_merges_sections_and_replaces_everything_else() {
    let desk = Desk::new();
    desk.sh("kv put app/token kept");
    let base = "{db: {host: a, port: 1}, allow: [a, b], tls: {ca: a}, log: off, token: staging}";
    let later = "{db: {host: b}, allow: [c], tls: false, log: {level: info}, token: ~}";
    desk.sh(&format!("echo '{base}' > app.yaml; echo '{later}' > prod.yaml"));

    let start = revision(&desk);
    apply(&desk, "prod.yaml --prune", 0);
    assert_eq!(revision(&desk), start + 1);
    desk.expect(
        LIST,
        "app/allow/0\tc\napp/db/host\tb\napp/db/port\t1\napp/log/level\tinfo\napp/tls\tfalse\n\
         app/token\tkept\n",
    );
    apply(&desk, "prod.yaml --prune --check", 0);

    desk.sh(r"printf 'l[0]=a\nl[1]=b\nk=1\n' > a.properties; echo 'l[0]=c' > b.properties");
    desk.sh("kv apply a.properties b.properties --prefix p/");
    desk.expect("kv list p/ --values", "p/k\t1\np/l[0]\tc\n");
}

#[test]
fn a_list_and_a_single_value_of_one_name_never_stay_side_by_side() {
    let desk = Desk::new();
    desk.sh(r"printf 'l[0]=a\nl[1]=b\n' > list.properties; echo 'l=c,d' > one.properties");
    desk.sh("echo 'l: [x, y, z]' > list.yaml");

    for (files, stored) in [
        ("list.properties one.properties", "app/l\tc,d\n"),
        ("list.yaml one.properties", "app/l\tc,d\n"),
        ("list.yaml list.properties", "app/l[0]\ta\napp/l[1]\tb\n"),
        ("one.properties list.properties", "app/l[0]\ta\napp/l[1]\tb\n"),
    ] {
        desk.sh(&format!("kv apply {files} --prefix app/ --prune"));
        desk.expect(LIST, stored);
    }

    desk.fails("kv apply one.properties --prefix app/", 3, "would stay: 'app/l[0]', 'app/l[1]';");
    desk.sh("kv apply one.properties --prefix app/ --prune");
    desk.fails("kv apply list.properties --prefix app/", 3, "would stay: app/l;");

    // These are no items, and an export has no lists.
    desk.sh("kv put app/l/0/owner x; kv put app/l/2fa x; kv put app/l.1 x; kv put copy/app/l/0 x");
    desk.fails("kv apply one.properties --prefix app/", 0, "nothing to change");
    desk.fails("kv export app/ | kv apply - --prefix copy/", 0, "4 created");
}

#[test]
fn a_later_file_that_is_empty_broken_or_ambiguous_is_named_and_changes_nothing() {
    let desk = Desk::new();
    save(&desk, "db: {password: staging}");

    for (text, cause) in [
        ("", "leave it out"),
        ("a: [", "not valid YAML"),
        ("{a: 1, db: ~}", "app/db is empty, but has entries"),
        ("db: {}", "app/db is empty, but has entries"),
        ("db.password: prod", "app/db.password would not replace app/db/password"),
    ] {
        desk.sh(&format!("echo '{text}' > prod.yaml"));
        let run = apply(&desk, "prod.yaml --empty-section true", 2);
        assert!(run.err.contains(cause) && run.err.contains("file is prod.yaml"), "{run:?}");
    }
    desk.expect(LIST, "");
}

#[test]
fn a_pasted_undo_that_lacks_an_identity_names_the_flag() {
    let desk = desk();
    let run = apply(&desk, "--prune", 0);
    desk.limit_to("app/");
    desk.sh("kv logout; echo pw > pw; kv context add prod --user ann --password-file pw; \
             kv context use prod");

    let pasted = desk.follow(&run, "to undo");
    assert!(pasted.code == 6 && pasted.err.contains("with --context prod"), "{pasted:?}");

    let secure = "kv context use; \"$PROGRAM\" --timeout 1s --endpoints https://$SERVER undo app/a";
    desk.fails(secure, 4, "add --credentials");
}

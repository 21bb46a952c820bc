//! `cp` and `mv`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use kv_client::Kv;
use kv_testkit::programs;
use serde_json::json;

use crate::desk::Desk;
use crate::prompt::Person;
use crate::runs::parsed;

/// Returns a desk with these keys, each of which has its name as its value.
fn desk(keys: &str) -> Desk {
    let desk = Desk::new();
    desk.expect(&format!("for k in {keys}; do echo put $k $k; done | kv >/dev/null"), "");
    desk
}

#[test]
fn a_key_keeps_its_lease_and_overwrites_none_unasked() {
    let desk = desk("taken dir/k");
    desk.sh("kv put a 1 --lease $(kv lease grant 600 --id 7)");
    desk.expect("kv cp a b; kv mv a c; kv lease ttl 7 --keys | tail -n +2", "1\n1\nb\nc\n");

    for verb in ["cp", "mv"] {
        desk.fails(&format!("kv {verb} b taken"), 3, "taken exists: add --force");
        desk.fails(&format!("kv {verb} a z"), 1, "not found");
        desk.fails(&format!("kv {verb} dir/ z"), 1, "add --prefix");
        desk.fails(&format!("kv {verb} b dir/"), 2, "not a directory");
        desk.fails(&format!("kv {verb} dir/ new --prefix"), 2, "end both with a slash");
        desk.fails(&format!("kv {verb} b b --force"), 2, "the same");
        desk.fails(&format!("kv {verb} '' b --prefix"), 2, "empty");
    }

    let moved = parsed(&desk.sh("kv mv b taken --force -o json"));
    assert_eq!(moved, json!({"keys": 1, "revision": 7, "atomic": true}));
    desk.expect("kv list --values", "c\t1\ndir/k\tdir/k\ntaken\t1\n");
}

#[test]
fn a_prefix_moves_in_one_revision_that_can_be_undone() {
    let desk = desk("a/1 a/3 b/2");

    let moved = desk.sh("kv mv a/ b/ --prefix -o json");
    assert_eq!(parsed(&moved), json!({"keys": 2, "revision": 5, "atomic": true}));
    desk.expect("kv list --values", "b/1\ta/1\nb/2\tb/2\nb/3\ta/3\n");

    desk.follow(&moved, "undo");
    desk.expect("kv list", "a/1\na/3\nb/2\n");
}

#[test]
fn overlapping_prefixes_lose_no_key() {
    let desk = desk("a/x a/b/x");
    desk.fails("kv cp a/ a/b/ --prefix", 3, "a/b/x exists");
    desk.expect("kv mv a/ a/b/ --prefix; kv list --values", "2\na/b/b/x\ta/b/x\na/b/x\ta/x\n");
    desk.expect("kv mv a/b/ a/ --prefix; kv list --values", "2\na/b/x\ta/b/x\na/x\ta/x\n");
    desk.fails("kv mv a/b/ a/ --prefix", 3, "a/x exists");

    desk.sh("kv config set max-txn-ops 2");
    desk.fails("kv mv a/ a/b/ --prefix --non-atomic", 2, "through a third prefix");
}

#[test]
fn several_transactions_need_consent_and_a_free_destination() {
    let desk = desk("$(seq -f a/%03g 300) c/300");
    desk.fails("kv mv a/ b/ --prefix", 2, "not atomic");
    desk.expect("kv mv a/ b/ --prefix --dry-run | wc -l", "600\n");
    desk.fails("kv cp a/ c/ --prefix --non-atomic", 3, "c/300 exists");
    desk.expect("kv list --count-only", "301\n");

    let copied = parsed(&desk.sh("kv cp a/ c/ --prefix --non-atomic --force -o json"));
    assert_eq!((&copied["keys"], &copied["atomic"]), (&json!(300), &json!(false)));

    let moved = desk.sh("kv mv a/ b/ --prefix --non-atomic");
    desk.expect("for p in a/ b/ c/; do kv list $p --count-only; done", "0\n300\n300\n");

    for prefix in ["a/", "b/", "c/"] {
        desk.fails(&format!("kv undo {prefix} --prefix"), 2, "look like the parts");
    }
    desk.follow(&moved, "undo");
    desk.expect("for p in a/ b/; do kv list $p --count-only; done", "300\n0\n");
}

#[test]
fn a_person_is_asked_before_the_first_change() {
    let desk = desk("a/1 a/2 a/3");
    desk.sh("kv config set max-txn-ops 2");
    let mut program = programs::command(env!("CARGO_BIN_EXE_kv-cli"));
    program.args(["--endpoints", &desk.server.client_address(1), "--timeout", "20s"]);
    let mut person = Person::running(&mut program);

    // The command would ask for consent, so its dry run only warns.
    person.sees("kv> ");
    person.types(b"mv a/ b/ --prefix --dry-run\r");
    person.sees("3 would be written");
    person.sees("not atomic");

    for (reply, result, left) in [("\n", "nothing was changed", "3\n"), ("y\n", "run: undo", "0\n")]
    {
        person.sees("kv> ");
        person.types(b"mv a/ b/ --prefix\r");
        assert!(person.sees("[y/N]").contains("not atomic"));
        person.types(reply.as_bytes());
        person.sees(result);
        desk.expect("kv list a/ --count-only", left);
    }
}

#[test]
fn large_values_are_moved() {
    let desk = Desk::new();
    let kv = Kv::new([&desk.server.client_address(1)]).unwrap();
    let value = vec![b'v'; 1_400_000];
    for key in [b"a/1", b"a/2"] {
        kv.with(|client| client.with_long_values(|client| client.put(key, &value))).unwrap();
    }

    desk.fails("kv mv a/ b/ --prefix", 2, "not atomic");
    desk.expect("kv mv a/ b/ --prefix --non-atomic; kv cp b/2 c", "2\n1\n");
    assert!(*kv.get("c").unwrap().unwrap().value == *value);
    desk.fails("kv undo a/ --prefix", 2, "look like the parts");
}

#[test]
fn no_concurrent_write_is_lost() {
    let desk = desk("a/seed");
    let kv = Kv::new([&desk.server.client_address(1)]).unwrap();
    let is_done = AtomicBool::new(false);

    let written = thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut count = 0;
            while count < 5000 && !is_done.load(Ordering::Relaxed) {
                kv.put(format!("a/{count}"), "v").unwrap();
                count += 1;
            }
            count
        });

        // A move may give up, or find nothing.
        desk.sh("for i in $(seq 10); do kv mv a/ b/ --prefix --non-atomic || true; done");
        is_done.store(true, Ordering::Relaxed);
        writer.join().unwrap()
    });

    desk.expect("kv list --count-only", &format!("{}\n", written + 1));
}

#[test]
fn a_limited_user_moves_between_its_own_prefixes() {
    let desk = desk("a/1 a/2 secret/1");
    desk.limit_to("a/ b/");

    desk.fails("kv mv a/ secret/ --prefix --force", 6, "");
    desk.fails("kv cp secret/1 a/3", 6, "");

    let moved = desk.sh("kv mv a/ b/ --prefix");
    assert_eq!(moved.out, "2\n", "{moved:?}");
    assert_eq!(desk.follow(&moved, "undo").code, 0);
    desk.expect("kv mv a/1 b/1; kv list a/; kv list b/", "1\na/2\nb/1\n");
}

#[test]
fn an_undo_of_half_a_move_changes_nothing_and_offers_the_whole() {
    const LIST: &str = "for p in a/ b/ k l; do kv list $p --values; done";
    for is_limited in [false, true] {
        let desk = desk("a/x a/v/x k");
        desk.sh("kv put a/on true; kv put a/tls/on true");
        if is_limited {
            desk.limit_to("a/ b/ k l");
        }
        let before = desk.sh(LIST).out;

        for half in [
            "mv a/ b/ --prefix; kv undo b/ --prefix",
            "mv k l; kv undo l",
            "mv a/ a/v/ --prefix; kv undo a/v/ --prefix",
            "mv a/ a/v/ --prefix; kv undo a/v/v/x",
        ] {
            let undo = desk.sh(&format!("kv {half}"));
            assert!(undo.code == 3 && undo.err.contains("nothing was changed"), "{undo:?}");
            assert_eq!(desk.follow(&undo, "move it back").code, 0);
            desk.expect(LIST, &before);
        }

        // Once the old key is back, the new one is a copy.
        desk.expect("{ kv mv k l; kv undo k; kv undo l; } >&2; kv list k; kv list l", "k\n");
    }
}

#[test]
fn later_writes_do_not_hide_a_move_from_undo() {
    let desk = desk("a/1 a/2");
    let moved = desk.sh("kv mv a/ b/ --prefix; kv put b/1 edited; kv put b/2 edited");

    for undo in ["undo b/1 --revision 4", "rollback b/ --to 3"] {
        desk.fails(&format!("kv {undo}"), 3, "moved the value of a/1 to b/1");
    }

    desk.sh("kv put a/2 new");
    assert_eq!(desk.follow(&moved, "undo").code, 3);
    desk.expect("kv rollback b/ --to 3 --force >&2; kv list b/", "");
}

#[test]
fn a_value_that_has_moved_out_and_back_does_not_stop_an_undo() {
    let desk = desk("app/db app/cfg");
    desk.sh("kv mv app/db tmp; kv mv tmp app/db; kv put app/cfg wrong");
    desk.expect("kv rollback app/ --to 3", "back at revision 3: 1 restored, 0 deleted\n");
}

#[test]
fn the_undo_of_a_large_move_is_a_move_too() {
    let desk = desk("$(seq -f a/%03g 300)");
    desk.follow(&desk.sh("kv mv a/ b/ --prefix --non-atomic"), "undo");
    desk.fails("kv undo a/ --prefix --revision 305-309", 3, "has moved the value of b/");
}

#[test]
fn a_copy_resumes_without_overwriting_what_others_have_written() {
    let desk = desk("a/1 a/2 a/3");
    desk.sh("kv cp a/1 b/1; kv put b/15 other; kv put b/3 theirs");

    desk.fails("kv cp a/ b/ --prefix", 3, ": b/3 exists");
    desk.expect("kv del b/3; kv cp a/ b/ --prefix", "1\n3\n");
}

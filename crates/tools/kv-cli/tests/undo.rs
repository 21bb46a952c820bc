//! `undo` works whenever it is offered, and never reverts a part of a command in silence.

use std::{fs, thread};

use kv_client::Kv;

use crate::desk::Desk;
use crate::runs::parsed;

/// Imports 250 right values under `app/`, and writes a file with wrong ones.
fn desk() -> Desk {
    let desk = Desk::new();
    desk.expect(
        "for v in right wrong; do seq 250 | sed \"s/.*/K&=$v/\" > $v.env; done; \
         kv import right.env --prefix app/",
        "250\n",
    );
    desk
}

/// A script that prints the number of wrong values.
const WRONG: &str = "kv get app/ --prefix | grep -c wrong || true";

#[test]
fn an_import_prints_the_command_that_reverts_all_of_it_and_nothing_else() {
    let desk = desk();
    let import = desk.sh("kv --endpoints $SERVER import wrong.env --prefix app/");
    assert!(import.err.contains(&format!("--endpoints {} undo", desk.server.client_address(1))));

    desk.sh("kv put app/K999 later");
    assert_eq!(
        desk.follow(&import, "undo").out,
        "reverted revisions 5-7: 250 restored, 0 deleted\n"
    );
    desk.expect(&format!("{WRONG}; kv get app/K999"), "0\nlater\n");

    assert_eq!(desk.follow(&import, "undo").out, "reverted revisions 5-7: 0 restored, 0 deleted\n");
}

#[test]
fn the_undo_of_an_import_without_a_prefix_spares_what_others_have_written() {
    let desk = Desk::new();
    // The other client writes between the two transactions of the import.
    let import = desk.sh(r#"record() { echo "{\"key\":\"$1\",\"value\":\"wrong!\"}"; }
        kv put 1 old; kv put 101 old
        { for k in $(seq 101); do record $k; done
          until kv get 2 >&2; do :; done
          kv put other theirs >&2; kv put 101 theirs >&2; record "it's"; } | kv import -"#);
    desk.sh("kv put 7 later");

    let undo = desk.follow(&import, "undo");
    assert!(undo.code == 3 && undo.err.contains("1 of the keys stay"), "{undo:?}");
    desk.expect("kv list --values", "1\told\n101\ttheirs\n7\tlater\nother\ttheirs\n");
}

#[test]
fn a_bare_undo_asks_instead_of_reverting_a_part() {
    let desk = desk();
    desk.sh("kv import wrong.env --prefix app/");

    // The second prefix has only a few keys of each transaction.
    desk.fails("kv undo app/K20 --prefix", 2, "revisions 5 to 7 look like");
    let undo = desk.sh("kv undo app/ --prefix");
    assert!(undo.code == 2 && undo.err.contains("revisions 5 to 7 look like"), "{undo:?}");
    desk.expect(WRONG, "250\n");

    assert_eq!(desk.follow(&undo, "all of them").code, 0);
    desk.fails("kv undo app/ --prefix", 2, "revisions 8 to 9 look like");
    desk.expect(WRONG, "0\n");
}

#[test]
fn a_second_undo_says_that_it_brings_the_change_back() {
    let desk = desk();
    let first = desk.sh("kv put app/K1 wrong; kv undo app/ --prefix");
    assert!(first.code == 0 && first.err.contains("to go further back"), "{first:?}");
    assert!(first.err.contains(" rollback --to 1 app/"), "{first:?}");

    let second = desk.sh("kv undo app/ --prefix");
    assert!(second.err.contains("warning: revision 6 had itself reverted"), "{second:?}");

    desk.follow(&second, "to undo this undo");
    desk.expect(WRONG, "0\n");
}

#[test]
fn a_value_that_is_older_than_the_history_is_restored() {
    let desk = Desk::new();
    desk.sh("kv put k old; kv put other 1; kv put other 2; kv compact --keep 0; kv put k new");

    desk.expect("kv history k | cut -f1,4", "2\told\n5\tnew\n");
    desk.expect("kv undo k --revision 3", "6\tput\tk\told\n");

    desk.fails("kv undo other", 2, "only changes after revision 4 can be undone");
    desk.fails("kv undo other --prefix", 2, "the history begins at revision 4");
    desk.fails("kv undo k --prefix --revision 4-5", 2, "only changes after revision 4");
    desk.fails("kv undo k --prefix --revision 5-99", 2, "does not exist yet");
}

#[test]
fn the_largest_value_that_can_be_stored_is_restored() {
    let desk = Desk::new();
    let key = "k".repeat(200);
    let kv = Kv::new([&desk.server.client_address(1)]).unwrap();
    let put = |value: &Vec<u8>| {
        kv.with(|client| client.with_long_values(|client| client.put(key.as_bytes(), value)))
            .is_ok()
    };

    // Tries ever smaller values, until the cluster accepts one.
    let sizes = (0..(3 << 19) - 200).rev().step_by(8);
    let value = sizes.map(|size| vec![b'v'; size]).find(put).unwrap();
    let record = format!("{{\"key\":\"{key}\",\"value\":\"wrong!\"}}");
    fs::write(desk.home.path().join("wrong"), record).unwrap();

    for undo in [&*format!("undo {key}"), "undo k --prefix", ""] {
        let import = desk.sh("kv import wrong");
        let run = match undo {
            "" => desk.follow(&import, "undo"),
            undo => desk.sh(&format!("kv {undo}")),
        };
        assert_eq!(run.code, 0, "{undo}: {}", run.err);
        assert!(*kv.get(&key).unwrap().unwrap().value == *value, "{undo}");
    }
}

#[test]
fn a_limited_user_can_undo_what_it_may_write() {
    let desk = desk();
    desk.limit_to("app/");
    let import = desk.sh("kv import wrong.env --prefix app/");

    desk.fails("kv undo app/ --prefix", 2, "revisions 5 to 7 look like");
    assert_eq!(desk.follow(&import, "undo").code, 0);
    desk.expect(WRONG, "0\n");

    desk.expect("kv del app/K1; kv undo app/K1 | cut -f4", "1\nright\n");
    desk.expect("kv history app/K1 | wc -l; kv diff app/K1 --since 1h | wc -l", "5\n111\n");
}

#[test]
fn a_printed_undo_goes_to_its_own_cluster() {
    let desk = Desk::new();
    let other = Desk::new();
    other.sh("kv put app/db precious");
    let import = desk.sh("echo /A=1 | KV_ENDPOINTS=$SERVER kv import - --prefix app/db");

    assert_eq!(
        other.follow(&import, "undo").out,
        "reverted revisions 2-2: 0 restored, 1 deleted\n"
    );
    other.expect("kv get app/db", "precious\n");
    desk.expect("kv list --count-only", "0\n");
}

#[test]
fn a_bare_undo_sees_past_the_write_of_another_client() {
    let desk = Desk::new();
    desk.sh("seq 100 | sed 's/.*/A&=1/' | kv import - --prefix i/; kv put i/theirs 1; \
             seq 50 | sed 's/.*/B&=1/' | kv import - --prefix i/");

    let undo = desk.sh("kv undo i/ --prefix");
    assert_eq!((undo.code, desk.follow(&undo, "all of them").code), (2, 0));
    desk.expect("kv list", "i/theirs\n");
}

#[test]
fn an_undo_fails_if_a_wrong_value_stays_because_a_lease_has_ended() {
    let desk = Desk::new();
    desk.sh("kv put K old --lease $(kv lease grant 600 --id 7)");
    let import = desk.sh("echo K=wrong | kv import -; kv lease revoke 7");

    let undo = desk.follow(&import, "undo");
    assert!(undo.code == 3 && undo.err.contains("such as K keep"), "{undo:?}");
    desk.fails("kv undo never --revision 2", 0, "add --prefix");
}

#[test]
fn a_limited_user_can_undo_an_import_into_two_of_its_prefixes() {
    let desk = Desk::new();
    desk.limit_to("app/ stg/");
    let import = desk.sh("printf 'app/A=1\\nstg/A=1\\n' | kv import -");
    assert_eq!(desk.follow(&import, "undo").out, "reverted revisions 2-2: 0 restored, 2 deleted\n");
}

#[test]
fn a_lock_stays_with_its_new_holder() {
    let desk = Desk::new();
    desk.sh("kv put app/lock ann --lease $(kv lease grant 600); kv del app/lock; \
             kv put app/lock bob --lease $(kv lease grant 600)");

    desk.expect("kv rollback app/ --to 2 >&2; kv get app/lock", "bob\n");
}

#[test]
fn an_old_undo_command_spares_what_was_written_again_with_the_same_value() {
    let desk = Desk::new();
    desk.expect("printf 'HOST=wrong\\nPORT=1\\n' > a.env; kv import a.env --prefix app/", "2\n");
    let undo = "kv undo app/ --prefix --revision 2-2";
    desk.expect(undo, "reverted revisions 2-2: 0 restored, 2 deleted\n");

    desk.expect("sed -i.old s/wrong/right/ a.env; kv import a.env --prefix app/", "2\n");
    desk.fails(undo, 3, "2 of the keys stay");
    desk.expect("kv list app/", "app/HOST\napp/PORT\n");

    desk.fails(&format!("{undo} --force"), 3, "1 of the keys stay");
    desk.expect("kv list app/", "app/HOST\n");
}

#[test]
fn an_undo_that_leaves_a_wrong_value_for_good_fails() {
    let desk = Desk::new();
    desk.sh(
        "kv lease grant 600 --id 7; kv put e/x good --lease 7; kv put e/x bad; kv lease revoke 7",
    );
    desk.fails("kv undo e/ --prefix", 3, "keep their new values");
}

#[test]
fn an_undo_of_a_prefix_revives_no_lock() {
    for revision in ["", "--revision 4", "--revision 4-4"] {
        let desk = Desk::new();
        desk.sh("kv lease grant 600 --id 1f; kv put app/lock/1f '' --lease 1f; kv put app/a/1f a");

        desk.fails(
            &format!("kv del app/ --prefix; kv undo app/ --prefix {revision}"),
            0,
            "lock/1f",
        );
        desk.expect("kv list app/", "app/a/1f\n");
        desk.expect("kv lock app/lock --timeout 5s -- echo free", "free\n");
    }
}

#[test]
fn an_undo_of_some_revisions_takes_no_lock_from_its_holder() {
    let desk = Desk::new();
    desk.sh("kv lease grant 600 --id 1f; kv put app/a a; kv put app/lock/1f '' --lease 1f");

    desk.fails("kv undo app/ --prefix --revision 2-3", 0, "app/lock/1f");
    desk.expect("kv list app/", "app/lock/1f\n");
}

#[test]
fn an_undo_loses_no_value_that_was_moved_from_a_key_that_stays_deleted() {
    for (key, then) in [("app/old", "kv lease revoke 1f"), ("app/1f", "true")] {
        let desk = Desk::new();
        desk.sh(&format!(
            "kv lease grant 600 --id 1f; kv put {key} only --lease 1f; \
             kv txn then put app/new only and delete {key}; {then}"
        ));

        desk.fails("kv undo app/ --prefix", 3, "--force");
        desk.expect("kv get app/new", "only\n");
    }
}

#[test]
fn an_undo_loses_no_value_that_was_moved_from_a_key_with_a_new_holder() {
    let desk = Desk::new();
    desk.sh("kv lease grant 600 --id 1f; kv lease grant 600 --id 2f; kv put app/a only --lease 1f");
    desk.sh("kv put app/b other; kv mv app/a app/b --force; kv put app/a new --lease 2f");

    desk.fails("kv rollback app/ --to 3", 3, "--force");
    desk.expect("kv get app/b", "only\n");
}

#[test]
fn an_undo_of_one_key_makes_no_lock_permanent() {
    let desk = Desk::new();
    desk.sh("kv lease grant 600 --id 1f; kv put lock/1f '' --lease 1f; kv lease revoke 1f");

    desk.fails("kv undo lock/1f", 3, "--force");
    desk.expect("kv list lock/", "");

    desk.sh("kv undo lock/1f --force");
    desk.expect("kv list lock/", "lock/1f\n");
}

#[test]
fn an_undo_names_a_key_that_regains_a_lease() {
    let desk = Desk::new();
    desk.sh("kv put app/lock ann --lease $(kv lease grant 600)");

    for undo in ["undo app/lock", "undo app/ --prefix", "rollback app/ --to 2"] {
        desk.fails(&format!("kv del app/lock; kv {undo}"), 0, "app/lock gets its earlier lease");
    }
}

#[test]
fn a_printed_undo_names_the_user_of_etcdctl() {
    let desk = Desk::new();
    desk.limit_to("app/");
    desk.fails("echo A=1 | ETCDCTL_USER=root:pw kv import -", 0, " --user root undo ");
}

#[test]
fn a_printed_undo_has_the_password_of_etcdctl_only_for_that_user_and_cluster() {
    let desk = Desk::new();
    desk.limit_to("app/");
    let import = desk.sh("echo A=1 | ETCDCTL_USER=root:pw kv import -");
    let (_, undo) = import.err.trim_end().split_once("run: kv-cli ").unwrap();

    // Without a controlling terminal, the program cannot ask for the password.
    let detached = "perl -MPOSIX -e 'setsid; exec @ARGV' \"$PROGRAM\" --timeout 20s";
    for variables in [
        "ETCDCTL_USER=ann:pw",
        "ETCDCTL_USER=root:pw ETCDCTL_ENDPOINTS=",
        "ETCDCTL_USER=root:pw ETCDCTL_ENDPOINTS=other.invalid:2379",
        "ETCDCTL_USER=root:pw ETCDCTL_ENDPOINTS=https://$SERVER",
    ] {
        desk.fails(&format!("{variables} {detached} {undo}; :"), 2, "cannot ask for a password");
    }

    desk.fails(&format!("ETCDCTL_USER=root:pw {detached} {undo}; :"), 0, "");
    desk.fails("ETCDCTL_USER=root:pw kv get A", 1, "");
}

#[test]
fn a_write_between_two_reverted_revisions_stays() {
    let desk = Desk::new();
    desk.sh("for v in 2 3 4 5; do kv put k $v; done; kv undo k --prefix --revision 3-3,5-5");
    desk.expect("kv get k", "4\n");
}

#[test]
fn a_dry_run_lists_what_the_undo_does_and_writes_nothing() {
    let desk = Desk::new();
    desk.sh("kv put a/edited 1; kv put a/gone 2; kv put a/edited 3; kv del a/gone; kv put a/new 4");

    let run = desk.sh("kv rollback a/ --to 3 --dry-run");
    assert_eq!(run.out, "restore\ta/edited\nrecreate\ta/gone\ndelete\ta/new\n");
    assert!(run.err.contains("2 would be restored, 1 would be deleted"), "{run:?}");
    desk.expect("kv undo a/new --dry-run", "delete\ta/new\n");
    desk.fails("kv undo a/ --prefix --revision 2-2 --dry-run", 3, "later revisions");

    let json = parsed(&desk.sh("kv undo a/edited --dry-run --output json"));
    assert_eq!(json["changes"][0]["current"]["value"], "3");
    assert_eq!(json["changes"][0]["restored"]["value"], "1");

    desk.expect("kv rollback a/ --to 3", "back at revision 3: 2 restored, 1 deleted\n");
}

#[test]
fn a_key_that_keeps_changing_is_named_and_can_be_skipped() {
    let desk = desk();
    desk.sh("kv import wrong.env --prefix app/");
    let kv = Kv::new([&desk.server.client_address(1)]).unwrap();

    thread::scope(|scope| {
        let user = scope.spawn(|| {
            // An attempt may fit between two writes.
            let undo = |_| desk.sh("kv rollback app/ --to 4 --skip app/K1");
            let stopped = (0..1000).map(undo).find(|run| run.code != 0).unwrap();
            assert!(stopped.code == 3 && stopped.err.contains("changed 'app/it'"), "{stopped:?}");
            assert_eq!(desk.follow(&stopped, "to skip").code, 0);
        });
        while !user.is_finished() {
            kv.put("app/it's", "alive").unwrap();
        }
    });

    desk.expect(&format!("{WRONG}; kv get app/K1"), "1\nwrong\n");
    desk.fails("kv undo app/ --prefix --skip K1", 2, "lacks the prefix");
}

#[test]
fn an_undo_writes_an_object_of_kubernetes_only_with_force() {
    for words in [
        "undo /registry/namespaces/shop",
        "undo /registry/namespaces/shop --revision 3-3",
        "undo /registry/ --prefix",
        "undo /registry/ --prefix --revision 3-3",
        "rollback /registry/ --to 2",
    ] {
        let desk = Desk::new();
        desk.sh("kv put /registry/namespaces/shop x; kv del /registry/namespaces/shop");

        for flag in ["--dry-run", ""] {
            desk.fails(&format!("kv {words} {flag}"), 3, "shop belongs to Kubernetes");
        }
        desk.expect("kv list", "");

        desk.expect(&format!("kv {words} --force >&2; kv list"), "/registry/namespaces/shop\n");
    }
}

#[test]
fn other_keys_beside_the_objects_of_kubernetes_are_reverted() {
    let desk = Desk::new();
    desk.expect("kv put /registry/billing/1 a >&2; kv undo /registry/billing/1 >&2; kv list", "");

    desk.sh("kv put /registry/billing/1 b; kv put /registry/pods/shop/web x");
    desk.fails("kv rollback /registry/ --to 3", 3, "web belongs to Kubernetes");
    desk.expect("kv list", "/registry/pods/shop/web\n");
}

#[test]
fn a_dead_registration_returns_only_with_force() {
    let desk = Desk::new();
    desk.sh("kv lease grant 600 --id 7; kv put services/web up --lease 7; kv del services/web");
    desk.expect("kv undo services/web >&2; kv lease ttl 7 --keys | tail -n +2", "services/web\n");

    desk.sh("kv lease revoke 7");
    for flags in ["", "--dry-run", "--revision 5"] {
        desk.fails(&format!("kv undo services/web {flags}"), 3, "add --force");
    }
    desk.expect("kv rollback services/ --to 4 >&2; kv list", "");

    desk.expect("kv undo services/web --force >&2; kv list", "services/web\n");
}

#[test]
fn a_released_lock_returns_only_with_force() {
    let desk = Desk::new();
    desk.sh("kv lease grant 600 --id 1f; kv put lock/1f '' --lease 1f; kv del lock/1f");

    desk.fails("kv undo lock/1f", 3, "looks like a lock");
    desk.expect("kv list", "");
    desk.expect("kv undo lock/1f --force >&2; kv lease ttl 1f --keys | tail -n +2", "lock/1f\n");
}

#[test]
fn a_bare_revision_reverts_no_later_change_of_the_prefix() {
    for (choice, left) in [("only revision 3", "a/x\tgood\na/y\tnew\n"), ("later", "a/x\tgood\n")] {
        let desk = Desk::new();
        desk.sh("kv put a/x good; kv put a/x bad; kv put a/y new");

        let undo = desk.sh("kv undo a/ --prefix --revision 3");
        assert!(undo.code == 2 && undo.err.contains("revision 4 has changed a/y"), "{undo:?}");
        desk.expect("kv list --values", "a/x\tbad\na/y\tnew\n");

        assert_eq!(desk.follow(&undo, choice).code, 0);
        desk.expect("kv list --values", left);
    }
}

#[test]
fn a_bare_revision_is_reverted_if_only_other_prefixes_have_changed_since() {
    let desk = Desk::new();
    desk.sh("kv put a/x good; kv put a/x bad; kv put b/y new");
    desk.expect("kv undo a/ --prefix --revision 3", "back at revision 2: 1 restored, 0 deleted\n");
}

#[test]
fn one_revision_of_one_key_is_undone_unless_that_loses_a_value() {
    let desk = Desk::new();
    desk.sh("kv put db good; kv put db bad; kv put db-replica new");
    desk.expect("kv undo db --revision 3-4", "5\tput\tdb\tgood\n");

    desk.fails("kv put db later; kv undo db --revision 3-3", 3, "a later revision has changed db");
    desk.fails("kv undo db --revision 4-4", 2, "nothing to revert");
    desk.fails("kv mv db-replica d; kv undo d --revision 7-7", 3, "has moved the value");
    desk.expect("kv list --values", "d\tnew\ndb\tlater\n");
}

#[test]
fn a_rollback_has_its_own_command_and_undo_says_when_it_is_one() {
    let desk = Desk::new();
    desk.sh("kv put db good; kv put db bad; kv put db-replica new");
    desk.fails("kv undo db --revision 3 --dry-run", 0, "--revision 3-3 means only");

    desk.fails("kv rollback db", 2, "--to");
    desk.fails("kv rollback '' --to 2", 2, "the prefix is empty");
    desk.expect("kv rollback db --to 2 --skip db --dry-run", "delete\tdb-replica\n");
    desk.expect("kv rollback db --to 2", "back at revision 2: 1 restored, 1 deleted\n");
}

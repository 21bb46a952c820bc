//! A change of many keys can be seen beforehand, and reverted afterwards.

use crate::desk::Desk;
use crate::runs::parsed;

#[test]
fn a_bulk_change_has_a_dry_run_and_names_its_way_back() {
    let desk = Desk::new();
    desk.sh("kv put a/1 x; kv put a/2 y");
    let both = "delete\ta/1\ndelete\ta/2\n";

    for (verb, rest, listed) in [
        ("delete", "a/ --prefix", both),
        ("delete", "a/1 --to a/3", both),
        ("delete", "a/1 --from-key", both),
        ("delete", "--all", both),
        ("cp", "a/ b/ --prefix", "put\tb/1\nput\tb/2\n"),
        ("mv", "a/1 b/1 --prefix", "delete\ta/1\nput\tb/1\n"),
        ("txn", "if exists a/1 then delete a/2 then put c z", "delete\ta/2\nput\tc\n"),
    ] {
        let before = desk.sh("kv list -o json").out;
        desk.expect(&format!("kv {verb} --dry-run {rest}"), listed);
        desk.expect("kv list -o json", &before);

        let change = desk.sh(&format!("kv {verb} {rest}"));
        assert_eq!(desk.follow(&change, "to undo").code, 0, "{change:?}");
        desk.expect("kv list --values", "a/1\tx\na/2\ty\n");
    }

    desk.fails("kv cp a/1 a/2 --dry-run", 3, "--force");
    desk.fails("kv delete a/ --prefix --if-revision 2 --dry-run", 3, "does not hold");
    desk.fails("kv txn --dry-run if missing a/1 then delete a/2", 3, "0 would be deleted");
    desk.fails("kv compact 3 --dry-run; kv get a/1 --revision 2", 0, "2 revisions would be");
}

#[test]
fn a_dry_run_fails_where_its_command_would() {
    let desk = Desk::new();
    desk.sh("kv put k 2; kv put k 3; kv put k 4; kv lease grant 600 --id 7");
    desk.sh("for n in 128 129; do seq -f 'then put m/%g v' $n >$n.txn; done");
    desk.sh("printf 'then put %s %01000000d\\n' a 0 >fits.txn");
    desk.sh("printf 'then put %s %01200000d\\n' a 0 >value.txn");
    desk.sh("printf 'then put %s %0900000d\\n' a 0 b 0 >request.txn");

    for (verb, rest, code) in [
        ("compact", "1", 2),
        ("compact", "3", 0),
        ("compact", "3", 2),
        ("compact", "2", 2),
        ("compact", "99", 2),
        ("compact", "--keep 99", 0),
        ("txn", "if exists k then put l v --lease 7", 0),
        ("txn", "if exists k then put l v --lease 8", 1),
        ("txn", "if missing k then put l v --lease 8", 3),
        ("txn", "if missing k then put '' v", 2),
        ("txn", "then get k --revision 3 then put l v", 0),
        ("txn", "then get k --revision 2 then put l v", 2),
        ("txn", "128.txn", 0),
        ("txn", "129.txn", 2),
        ("txn", "fits.txn", 0),
        ("txn", "value.txn", 2),
        ("txn", "request.txn", 2),
        ("lease revoke", "8", 1),
        ("mv", "m/ n/ --prefix", 2),
        ("mv", "m/ n/ --prefix --non-atomic", 0),
    ] {
        assert_both_exit_with(code, &desk, verb, rest);
    }
}

#[test]
fn a_dry_run_needs_permission_for_the_reads_of_both_branches() {
    let desk = Desk::new();
    desk.sh("kv put app/k 2; kv put app/k 3; kv compact 3");
    desk.limit_to("app/");

    for (operations, code) in [
        ("if exists app/k then put app/l v else get secret", 6),
        ("if missing app/k then get secret else put app/l v", 6),
        ("if exists app/k then put app/l v else delete secret --prev", 6),
        ("then put secret v --prev", 6),
        ("if exists app/k then put app/l v --prev else get app/k --revision 2", 0),
    ] {
        assert_both_exit_with(code, &desk, "txn", operations);
    }
}

/// Asserts the exit code of a dry run, and then of the command itself.
#[track_caller]
fn assert_both_exit_with(code: i32, desk: &Desk, verb: &str, rest: &str) {
    let dry_run = desk.sh(&format!("kv {verb} --dry-run {rest}"));
    let command = desk.sh(&format!("kv {verb} {rest}"));
    assert_eq!((dry_run.code, command.code), (code, code), "{dry_run:?} {command:?}");
}

#[test]
fn a_dry_run_does_not_read_the_values_that_its_transaction_deletes() {
    let desk = Desk::new();
    desk.sh("for n in $(seq 20); do printf %01000000d 0 | kv put big/$n; done");
    desk.expect("kv list big/ | wc -l", "20\n");

    let operations = "then delete big/ --prefix then get big/ --prefix";
    desk.fails(&format!("kv txn --dry-run {operations}"), 0, "20 would be deleted");
}

#[test]
fn the_keys_of_a_revoked_lease_return_with_it() {
    let desk = Desk::new();
    desk.sh("kv put k v --lease $(kv lease grant 600 --id 7)");
    desk.expect("kv lease revoke 7 --dry-run; kv get k", "delete\tk\nv\n");

    let revoke = desk.sh("kv lease revoke 7; kv lease grant 600 --id 7");
    desk.follow(&revoke, "to undo");
    desk.expect("kv get k", "v\n");
}

#[test]
fn the_undo_of_a_deleted_folder_names_the_command_for_its_keys() {
    let desk = Desk::new();
    desk.sh("kv put app/a 1; kv delete app/ --prefix");

    let undo = desk.sh("kv undo app/");
    assert_eq!(undo.code, 1);
    desk.follow(&undo, "to undo that");
    desk.expect("kv get app/a", "1\n");
}

#[test]
fn an_undo_without_an_effect_fails_and_names_one_that_has_an_effect() {
    let desk = Desk::new();
    for undo in ["kv undo app/HOST", "kv undo app/ --prefix"] {
        desk.sh("for v in good bad bad; do echo HOST=$v | kv import - --prefix app/; done");
        desk.fails(&format!("{undo} --dry-run"), 3, "the same value");

        let run = desk.sh(undo);
        assert_eq!((run.code, &*run.out), (3, ""));
        desk.follow(&run, "to revert");
        desk.expect("kv get app/HOST", "good\n");
    }

    desk.fails("kv rollback app/ --to 2", 0, "warning: no value was changed");
}

#[test]
fn the_way_past_a_repeated_import_covers_all_its_transactions() {
    let desk = Desk::new();
    desk.sh("for v in good bad bad; do seq -f K%g=$v 150 | kv import - --prefix app/; done");

    let choice = desk.sh("kv undo app/ --prefix");
    let without_effect = desk.follow(&choice, "to revert all");
    desk.follow(&without_effect, "to revert");
    desk.expect("kv list app/ --values | cut -f2 | uniq", "good\n");
}

#[test]
fn an_undo_without_an_effect_does_not_advise_deleting_everything() {
    let desk = Desk::new();
    desk.sh("kv put app/a 1; kv put app/a 1");

    for undo in ["kv undo app/a", "kv undo app/ --prefix"] {
        let run = desk.sh(undo);
        assert!(run.err.contains("would only delete") && !run.err.contains("run:"), "{run:?}");
    }
}

#[test]
fn the_dry_run_of_a_transaction_can_follow_its_file() {
    let desk = Desk::new();
    desk.sh("kv put k v; echo then delete k > file");

    for source in ["file", "- < file", "'then delete k'"] {
        desk.expect(&format!("kv txn {source} --dry-run; kv get k"), "delete\tk\nv\n");
    }
}

#[test]
fn the_lease_of_another_user_blocks_only_the_return_of_its_own_keys() {
    let desk = Desk::new();
    desk.limit_to("app/");
    desk.sh("export ETCDCTL_USER=root:pw; kv put app/up blue --lease $(kv lease grant 600)");
    desk.expect("EDITOR='echo green >' kv edit app/up; kv undo app/up | cut -f4", "ok\nblue\n");

    desk.sh("kv put app/config 1; kv delete app/ --prefix");
    for flag in ["--dry-run", ""] {
        desk.fails(&format!("kv undo app/ --prefix {flag}"), 3, "app/up is skipped");
        desk.fails(&format!("kv undo app/up {flag}"), 3, "belongs to another user");
    }
    desk.expect("kv list app/", "app/config\n");
    desk.expect("kv undo app/up --force | cut -f4", "blue\n");
}

#[test]
fn the_history_of_a_prefix_has_users_and_times() {
    let desk = Desk::new();
    desk.limit_to("app/");
    desk.sh("kv put app/a 1; ETCDCTL_USER=root:pw kv put app/b 2");

    let history = parsed(&desk.sh("kv history app/ --prefix -o json"));
    assert_eq!(history[0]["user"], "ann");
    assert_eq!(history[1]["user"], "root");
    assert!(history[1]["time"].is_string());
    desk.expect("kv history app/ --prefix", "2\tput\tapp/a\t1\n3\tput\tapp/b\t2\n");
}

#[test]
fn the_history_has_times_in_a_cluster_without_users() {
    let desk = Desk::new();
    desk.sh("kv put k v");

    // A node records its revision only about once a second.
    let is_dated = |_| parsed(&desk.sh("sleep 0.1; kv history k -o json"))[0]["time"].is_string();
    assert!((0..300).any(is_dated));
    desk.expect("kv history k", "2\tput\tk\tv\n");
}

#[test]
fn a_time_with_two_meanings_is_rejected() {
    let desk = Desk::new();
    desk.sh("kv put app/a 1");

    for command in ["rollback app/", "undo app/a", "diff app/", "audit"] {
        for spelling in ["'today 14:05:30'", "14h5m30s"] {
            desk.fails(&format!("kv {command} --since 14:05:30"), 2, spelling);
        }
        desk.fails(&format!("kv {command} --since 10"), 2, "unit");
    }

    desk.expect("kv get app/a", "1\n");
    desk.expect("kv rollback app/ --since 14h5m30s >&2; kv list", "");
}

#[test]
fn a_setting_whose_unit_is_missing_discards_no_history() {
    let desk = Desk::new();

    for (name, bare, meant) in [("keep-time", "72", "72h"), ("quota", "8", "8GiB")] {
        let (set, get) = (format!("kv config set {name}"), format!("kv config get {name}"));
        let before = desk.sh(&get).out;
        desk.fails(&format!("{set} {bare}"), 2, &format!("write {meant}"));
        desk.expect(&get, &before);

        desk.expect(&format!("{set} {meant} >&2; {get}"), &format!("{meant}\n"));
    }

    desk.expect("kv config set keep-time 0", "keep-time is 0ms\n");
    desk.expect("kv config set quota 2147483648", "quota is 2GiB\n");
}

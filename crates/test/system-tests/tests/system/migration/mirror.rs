//! `kv-cli migrate check`, `mirror` and `status`, with another cluster in the place of etcd.

use std::fs;
use std::process::Command;

use kv_client::Client;
use kv_proto::auth::{AuthCommand, ROOT};
use kv_proto::standby::{Problem, Standby, StandbyCommand, Step};
use kv_proto::{
    Compact, Delete, ImportedChange, ImportedPut, KeyValue, LeaseCommand, LeaseId, LeaseQuery,
    LeaseReply, Range, Revision,
};
use kv_testkit::semantics::leased;
use kv_testkit::users::{self, PASSWORD};
use kv_testkit::{Cluster, Process, Signal, free_address, programs, run, wait_for_ok, wait_until};
use serde_json::Value;

use super::scripted_mirror::ScriptedMirror;

pub(super) const EQUAL: &str = "both stores are equal";

pub(super) struct Stores {
    pub(super) source: Cluster,
    pub(super) standby: Cluster,
}

impl Stores {
    pub(super) fn start() -> Self {
        let stores = Self { source: Cluster::start(1), standby: Cluster::start(1) };
        stores.source.wait_for_features();
        stores.standby.wait_for_features();
        stores
    }

    pub(super) fn command(&self) -> Command {
        let mut command = programs::cli(&self.standby.endpoints());
        command.args(["migrate", "mirror"]);
        command.env("KV_MIGRATE_FROM_ETCD", self.source.client_address(1));
        command
    }

    /// Starts a mirror, and waits for its first comparison.
    pub(super) fn mirror(&self) -> Process {
        let mirror = Process::spawn(&mut self.command());
        mirror.wait_for_log(EQUAL);
        mirror
    }

    pub(super) fn put(&self, key: &str, value: &str) -> Revision {
        self.source.client().put(key.as_bytes(), value.as_bytes()).unwrap().header.revision
    }

    fn compact(&self, revision: Revision) {
        self.source.client().compact(Compact::Revision(revision)).unwrap();
    }

    pub(super) fn state(&self) -> Standby {
        self.standby.client().standby().unwrap().reply.standby.unwrap()
    }

    fn status(&self) -> Value {
        let mut command = programs::cli(&self.standby.endpoints());
        serde_json::from_str(&run(command.args(["migrate", "status", "-o", "json"])).1).unwrap()
    }

    #[track_caller]
    pub(super) fn assert_equal_at(&self, revision: Revision) {
        let mirrored = wait_for_ok("the revision", || pairs(&self.standby, revision));
        assert!(mirrored == pairs(&self.source, revision).unwrap(), "at revision {revision}");
    }

    /// Writes the first version of a key to the standby, as a mirror would.
    pub(super) fn inject(&self, step: &Step, revision: Revision, key: &str, value: &str) {
        let put = ImportedPut::new(revision, 1, None, value.as_bytes());
        let mut changes = Vec::new();
        ImportedChange::new(revision, 0, key.as_bytes(), Some(put)).encode(&mut changes);

        // The last command of a killed mirror may still be in flight.
        wait_for_ok("the step", || {
            let command = StandbyCommand::new(self.state().position, 0, step.clone());
            self.standby.client().change_standby(command.with_changes(changes.clone()))
        });
    }
}

fn pairs(cluster: &Cluster, revision: Revision) -> Result<Vec<KeyValue>, kv_client::Error> {
    let mut range = Range::prefix(b"");
    range.options.revision = Some(revision);
    Ok(cluster.client().range(&range)?.reply.kvs)
}

fn grant(cluster: &Cluster, id: u64, ttl_millis: u64) -> LeaseId {
    let id = LeaseId::new(id);
    cluster.client().change_leases(&LeaseCommand::Grant { id: Some(id), ttl_millis }).unwrap();
    id
}

fn ttl_millis(cluster: &Cluster, id: LeaseId) -> Option<u64> {
    match cluster.client().query_leases(LeaseQuery::TimeToLive { id, keys: false }).unwrap().reply {
        LeaseReply::Remaining { granted_millis, .. } => Some(granted_millis),
        _ => None,
    }
}

#[test]
fn a_standby_gets_the_history_and_the_leases_of_its_source() {
    let stores = Stores::start();
    let mut source = stores.source.client();
    stores.put("a", "compacted");
    let oldest = stores.put("a", "old");
    stores.compact(oldest);
    let held = grant(&stores.source, 1, 600_000);
    source.put_with(leased(b"lock", held)).unwrap();
    source.delete(b"a").unwrap();

    let _mirror = stores.mirror();
    assert_eq!(ttl_millis(&stores.standby, held), Some(600_000));

    let without_keys = grant(&stores.source, 2, 700_000);
    stores.put("b", "new");
    stores.put("staged", &"x".repeat(900_000));
    source.change_leases(&LeaseCommand::Revoke { id: held }).unwrap();
    let all = Delete { range_end: b"z", ..Delete::key(b"a") };
    let last = source.delete_with(all).unwrap().header.revision;

    for revision in oldest.get()..=last.get() {
        stores.assert_equal_at(Revision::new(revision));
    }
    wait_until("the leases", || {
        [held, without_keys].map(|id| ttl_millis(&stores.standby, id)) == [None, Some(700_000)]
    });

    let status = stores.status();
    assert_eq!(status["phase"], "mirroring");
    assert_eq!(status["revision"], last.get());
    assert_eq!(status["comparison"]["differences"], 0);
    assert_eq!(source.get(b"a").unwrap().header.revision, last, "the mirror only reads");
}

#[test]
fn a_large_source_need_not_replay_its_history() {
    let stores = Stores::start();
    let value = "x".repeat(1 << 20);
    let revisions: Vec<_> = (0..18).map(|_| stores.put("large", &value)).collect();

    let _mirror = stores.mirror();
    stores.assert_equal_at(revisions[17]);
    assert_eq!(stores.state().history_from, revisions[17].next());
}

#[test]
fn the_first_comparison_includes_the_writes_during_the_copy() {
    let stores = Stores::start();
    let value = "x".repeat(1 << 20);
    for number in 0..18 {
        stores.put(&number.to_string(), &value);
    }

    let mirror = Process::spawn(&mut stores.command());
    mirror.wait_for_log("copying");
    let mut during_copy = Revision::FRESH;
    wait_until("the copy", || {
        let revision = stores.put("a", "1");
        let is_copying = stores.state().is_copying;
        if is_copying {
            during_copy = revision;
        }
        !is_copying
    });

    mirror.wait_for_log(EQUAL);
    assert!(stores.state().comparison.unwrap().revision >= during_copy);
}

#[test]
fn a_mirror_survives_restarts_and_a_dead_member() {
    let mut stores = Stores::start();
    let urls = format!("{},{}", free_address(), stores.source.client_address(1));
    let mut mirror = Process::spawn(stores.command().args(["--from-etcd", &urls]));
    mirror.wait_for_log(EQUAL);
    let first = stores.put("a", "1");

    stores.source.kill(1);
    wait_until("the problem", || stores.state().problem == Some(Problem::Unreachable));
    stores.source.restart(1);
    stores.assert_equal_at(stores.put("a", "2"));
    wait_until("no problem", || stores.state().problem.is_none());

    stores.standby.kill(1);
    let missed = stores.put("a", "3");
    stores.standby.restart(1);
    stores.assert_equal_at(missed);

    mirror.kill();
    wait_until("the lag to grow", || stores.status()["lag_seconds"].as_f64() > Some(0.6));
    let _mirror = Process::spawn(stores.command().env_remove("KV_MIGRATE_FROM_ETCD"));
    stores.assert_equal_at(stores.put("a", "4"));
    stores.assert_equal_at(first);
}

#[test]
fn a_copy_catches_up_after_a_compaction_and_resumes_after_an_interruption() {
    let stores = Stores::start();
    let early = stores.put("deleted", "1");
    stores.mirror().kill();

    stores.source.client().delete(b"deleted").unwrap();
    stores.put("z", &"x".repeat(600_000));
    let compacted = stores.put("a", "1");
    stores.compact(compacted);
    stores.mirror().kill();
    stores.assert_equal_at(compacted);
    assert!(pairs(&stores.standby, early).is_err());

    let revision = stores.put("copied", "1");
    stores.inject(&Step::Copy { part: 0, revision, is_last: false }, revision, "copied", "1");
    stores.put("y", &"x".repeat(600_000));
    let last = stores.put("a", "2");
    let _mirror = stores.mirror();
    stores.assert_equal_at(last);
    assert!(!stores.state().is_copying);
}

#[test]
fn one_of_two_mirrors_waits_until_the_other_has_died() {
    let stores = Stores::start();
    let mut mirrors = [stores.mirror(), Process::spawn(&mut stores.command())];
    let is_waiting = |mirror: &Process| mirror.log().ends_with("waiting until it stops\n");
    wait_until("a mirror to wait", || mirrors.iter().any(is_waiting));

    mirrors.sort_by_cached_key(is_waiting);
    mirrors[0].kill();
    stores.assert_equal_at(stores.put("a", "1"));
}

#[test]
fn a_mirror_stops_at_a_source_with_another_past() {
    // The source is behind, has caught up with other changes, or has also compacted those.
    for (puts, compacts) in [(0, false), (2, false), (2, true)] {
        let stores = Stores::start();
        stores.mirror().kill();
        stores.inject(&Step::Follow { part: 0 }, Revision::new(2), "lost", "1");
        for _ in 0..puts {
            stores.put("other", "1");
        }
        if compacts {
            stores.compact(Revision::new(3));
        }

        for _ in 0..2 {
            let mut mirror = Process::spawn(&mut stores.command());
            assert_eq!(mirror.wait_for_exit().code(), Some(3), "{}", mirror.log());
            assert_eq!(stores.state().problem, Some(Problem::WentBack));
            assert_eq!(stores.status()["revision"], 2);
        }
    }
}

#[test]
fn a_source_that_was_restored_with_a_bumped_revision_deletes_nothing() {
    // Only a scripted source can jump and keep its cluster ID, as etcd does.
    let stores = Stores::start();
    let mut source = ScriptedMirror::attach(stores.source.client());
    source.finish_copy(1, &[]);
    source.follow(&[(2, "saved", Some("1")), (3, "lost", Some("1"))]);
    stores.mirror().kill();
    source.finish_copy(1_000_000_002, &[(4, "lost", None)]);

    for _ in 0..2 {
        let mut mirror = Process::spawn(&mut stores.command());
        assert_eq!(mirror.wait_for_exit().code(), Some(3), "{}", mirror.log());
        assert_eq!(stores.state().problem, Some(Problem::WentBack));
        assert!(stores.standby.client().get(b"lost").unwrap().reply.is_some());
    }
}

/// Returns a standby with the keys `a` and `b`, whose source has since dropped one in a jump.
fn after_a_small_bump(dropped: &str) -> Stores {
    let stores = Stores::start();
    let mut source = ScriptedMirror::attach(stores.source.client());
    source.finish_copy(1, &[]);
    source.follow(&[(2, "a", Some("1")), (3, "b", Some("1"))]);
    stores.mirror().kill();
    source.finish_copy(10_002, &[(4, dropped, None)]);
    stores
}

#[test]
fn a_mirror_that_starts_after_a_small_bump_drops_the_newest_key_only_on_the_operators_word() {
    let stores = after_a_small_bump("b");
    // The statement of an earlier occasion does not count.
    for flags in [&[][..], &[], &["--not-restored-since=2"]] {
        let mut mirror = Process::spawn(stores.command().args(flags));
        mirror.wait_for_log("once with --not-restored-since 3");
        assert_eq!(mirror.wait_for_exit().code(), Some(3));
        assert!(stores.standby.client().get(b"b").unwrap().reply.is_some());
    }

    let _mirror = Process::spawn(stores.command().arg("--not-restored-since=3"));
    stores.assert_equal_at(Revision::new(10_002));
    wait_until("no problem", || stores.state().problem.is_none());
}

#[test]
fn a_source_that_has_the_newest_key_has_really_deleted_an_older_one() {
    let stores = after_a_small_bump("a");
    let _mirror = stores.mirror();
    stores.assert_equal_at(Revision::new(10_002));
}

#[test]
fn a_running_mirror_notices_a_restore_with_a_small_bump() {
    let mut stores = Stores::start();
    ScriptedMirror::attach(stores.source.client()).finish_copy(1, &[]);
    let dir = stores.source.data_dir(1);
    let backup = stores.source.directory().join("backup");
    stores.source.stop(1);
    assert_eq!(run(Command::new("cp").arg("-a").arg(&dir).arg(&backup)).0, Some(0));
    stores.source.restart(1);

    // The log must not grow as long again after the restore, which adds a few entries a second.
    let mut source = ScriptedMirror(stores.source.client());
    for _ in 0..1000 {
        source.report_lag(0);
    }
    source.follow(&[(2, "lost", Some("1"))]);
    let mut mirror = stores.mirror();

    mirror.signal(Signal::STOP);
    stores.source.kill(1);
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&backup, &dir).unwrap();
    stores.source.restart(1);
    ScriptedMirror(stores.source.client()).finish_copy(10, &[]);
    mirror.signal(Signal::CONT);

    mirror.wait_for_log("its Raft index has fallen");
    assert_eq!(mirror.wait_for_exit().code(), Some(3), "{}", mirror.log());
    assert!(stores.standby.client().get(b"lost").unwrap().reply.is_some());
}

#[test]
fn a_lease_that_is_granted_again_between_two_polls_gets_its_new_ttl() {
    let stores = Stores::start();
    let mut source = stores.source.client();
    let id = grant(&stores.source, 1, 600_000);
    source.put_with(leased(b"lock", id)).unwrap();
    let mut mirror = stores.mirror();

    mirror.signal(Signal::STOP);
    source.change_leases(&LeaseCommand::Revoke { id }).unwrap();
    grant(&stores.source, 1, 900_000);
    source.put_with(leased(b"lock", id)).unwrap();
    mirror.signal(Signal::CONT);

    wait_until("the new TTL", || ttl_millis(&stores.standby, id) == Some(900_000));
}

#[test]
fn a_comparison_names_a_key_that_differs() {
    let stores = Stores::start();
    stores.mirror().kill();
    stores.inject(&Step::Follow { part: 0 }, stores.put("a", "right"), "a", "wrong");
    stores.inject(&Step::Follow { part: 0 }, stores.put("b", "1"), "b", "1");

    let mirror = Process::spawn(stores.command().arg("--compare-every=100ms"));
    mirror.wait_for_log("a: its value or its metadata differs");
    assert_eq!(stores.status()["comparison"]["differences"], 1);

    stores.put("a", "again");
    mirror.wait_for_log(EQUAL);
}

#[test]
fn the_wrong_cluster_on_either_side_is_left_unchanged() {
    let stores = Stores::start();
    let itself = ["--from-etcd", &stores.standby.client_address(1)];
    let (code, _, said) = run(stores.command().args(itself));
    assert!(code == Some(2) && said.contains("the standby itself"), "{said}");

    stores.put("a", "1");
    let mut reversed = programs::cli(&stores.source.endpoints());
    let (code, _, said) = run(reversed.args(["migrate", "mirror"]).args(itself));
    assert!(code == Some(2) && said.contains("start a new cluster"), "{said}");

    stores.mirror().kill();
    let (code, _, said) = run(stores.command().args(itself));
    assert!(code == Some(3) && said.contains("belongs to cluster"), "{said}");
    assert_eq!(stores.state().problem, Some(Problem::OtherCluster));
}

#[test]
fn users_are_mirrored_and_the_mirror_keeps_its_login() {
    let stores = Stores::start();
    let mut root = users::enable_auth(&stores.source);
    let (_, _, said) = run(&mut stores.command());
    assert!(said.contains("add --etcd-user root"), "{said}");

    let mut command = stores.command();
    let mirror = Process::spawn(command.arg("--etcd-user=root").env("ETCDCTL_PASSWORD", PASSWORD));
    mirror.wait_for_log(EQUAL);
    assert!(stores.standby.client().get(b"a").unwrap_err().rpc_error().unwrap().needs_login());

    // A new hash invalidates the mirror's logins on both sides.
    root.change_auth(AuthCommand::DeleteUser { name: "ann".into() }).unwrap();
    root.set_password(ROOT, PASSWORD.into()).unwrap();
    let mut reader = Client::with_config(stores.standby.endpoints(), users::config(ROOT)).unwrap();
    wait_until("the deletion", || reader.users().is_ok_and(|users| users == [ROOT]));

    root.put(b"a", b"1").unwrap();
    wait_until("the key", || reader.get(b"a").is_ok_and(|answer| answer.reply.is_some()));
}

#[test]
fn a_mirror_that_the_source_locks_out_leaves_no_open_standby() {
    let stores = Stores::start();
    stores.put("a", "1");
    let mut root = users::add_users(&stores.source);
    let mut mirror = stores.mirror();

    root.change_auth(AuthCommand::Enable).unwrap();
    assert!(!mirror.wait_for_exit().success());
    assert!(stores.standby.client().get(b"a").unwrap_err().rpc_error().unwrap().needs_login());

    let mut command = stores.command();
    Process::spawn(command.arg("--etcd-user=root").env("ETCDCTL_PASSWORD", PASSWORD))
        .wait_for_log(EQUAL);
}

#[test]
fn the_advice_after_a_change_of_the_mirrors_own_password_works() {
    let stores = Stores::start();
    let mut root = users::enable_auth(&stores.source);
    let command = |password| {
        let mut command = stores.command();
        command.arg("--etcd-user=root").env("ETCDCTL_PASSWORD", password);
        command
    };
    Process::spawn(&mut command(PASSWORD)).wait_for_log(EQUAL);
    root.set_password(ROOT, "new".into()).unwrap();

    let (code, _, said) = run(&mut command("new"));
    assert!(code == Some(6) && said.contains("--user and the old password"), "{said}");

    Process::spawn(command("new").arg("--user=root").env("KV_PASSWORD", PASSWORD))
        .wait_for_log("copied etcd's users");
    Process::spawn(&mut command("new")).wait_for_log(EQUAL);
}

#[test]
fn the_check_needs_only_the_source() {
    let source = Cluster::start(1);
    source.wait_for_features();
    source.client().put(b"key", b"value").unwrap();
    grant(&source, 1, 900_000);
    grant(&source, 2, 600_000);

    let mut command = programs::cli(&[free_address()]);
    command.args(["migrate", "check", "--from-etcd", &source.client_address(1)]);
    let (code, out, said) = run(&mut command);
    assert_eq!(code, Some(0), "{said}");
    for fact in ["1, with 8 bytes", "TTL of 600s", "of memory and 5", "users fit"] {
        assert!(out.contains(fact), "{out}");
    }
}

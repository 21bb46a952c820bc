//! A standby follows its source, and accepts no other write until it opens.

use kv_proto::admin::Alarm;
use kv_proto::auth::{AuthCommand, AuthError, Privilege, ROOT};
use kv_proto::standby::{SourceAuth, SourceCluster, StandbyCommand, Step};
use kv_proto::{
    AlarmCommand, ClusterCommand, Command, FEATURE_LEVEL, Import, ImportedChange, ImportedPut,
    LeaseCommand, LeaseId, Principal, Put, Range, Revision, RpcError, Setting, Write, WriteId,
};
use kv_store::snapshot::Restore;
use kv_store::{Need, Options, Store};

use crate::support::workload::{assert_same, lease_command, tick};
use crate::support::{Fed, enclose};

const LEASE: LeaseId = LeaseId::new(7);

/// The revision of the first copy.
const COPIED: Revision = Revision::new(10);

const FOLLOW: Step = Step::Follow { part: 0 };

fn change(revision: u64, sub: u32, key: &str, put: Option<ImportedPut<'_>>) -> Vec<u8> {
    let mut bytes = Vec::new();
    ImportedChange::new(Revision::new(revision), sub, key.as_bytes(), put).encode(&mut bytes);
    bytes
}

fn creation(revision: u64, key: &str, lease: Option<LeaseId>) -> Vec<u8> {
    change(revision, 0, key, Some(ImportedPut::new(Revision::new(revision), 1, lease, b"value")))
}

fn deletion(revision: u64, key: &str) -> Vec<u8> {
    change(revision, 0, key, None)
}

fn administer(fed: &mut Fed, command: &ClusterCommand) -> Result<(), RpcError> {
    let mut bytes = Vec::new();
    Principal::Node.enclose(&mut bytes);
    command.encode(&mut bytes).unwrap();
    fed.apply_bytes(&bytes).result.map(drop)
}

fn position(fed: &Fed) -> u64 {
    fed.store.standby().map_or(0, |standby| standby.position)
}

fn send_at(fed: &mut Fed, position: u64, step: Step, changes: &[u8]) -> Result<(), RpcError> {
    let command = StandbyCommand::new(position, 1, step).with_changes(changes);
    administer(fed, &ClusterCommand::Standby(Box::new(command)))
}

fn send(fed: &mut Fed, step: Step, changes: &[u8]) -> Result<(), RpcError> {
    send_at(fed, position(fed), step, changes)
}

#[track_caller]
fn step(fed: &mut Fed, step: Step) {
    send(fed, step, &[]).unwrap();
}

/// Makes a new store a standby with the key `a`.
fn attach(mut fed: Fed) -> Fed {
    fed.raise_feature_level(FEATURE_LEVEL);
    step(&mut fed, Step::Attach(SourceCluster::default()));

    let copy = Step::Copy { part: 0, revision: COPIED, is_last: true };
    send(&mut fed, copy, &creation(5, "a", None)).unwrap();
    fed
}

fn drain(fed: &mut Fed) {
    let revision = fed.store.revision();
    step(fed, Step::Switch);
    step(fed, Step::Drain { revision });
}

#[test]
fn the_history_since_the_copy_survives_the_opening() {
    let mut fed = attach(Fed::new());
    send(&mut fed, FOLLOW, &[creation(11, "b", None), deletion(12, "a")].concat()).unwrap();
    drain(&mut fed);
    step(&mut fed, Step::Open);

    assert_eq!(fed.put("c", "own"), 13);
    assert_eq!(fed.value_at("b", 10), Ok(None));
    assert_eq!(fed.value_at("a", 11), Ok(Some("value".into())));
    assert_eq!(fed.value_at("a", 12), Ok(None));
    assert!(matches!(fed.value_at("a", 9), Err(RpcError::Compacted { .. })));
}

#[test]
fn a_step_that_does_not_continue_the_source_changes_nothing() {
    let mut fed = attach(Fed::new());
    let before = fed.store.standby().cloned();
    let mut other = SourceCluster::default();
    other.cluster_id = 2;
    let next = creation(11, "b", None);

    for (step, changes, says) in [
        (FOLLOW, creation(10, "b", None), "expects revision 11"),
        (FOLLOW, [next.clone(), deletion(13, "a")].concat(), "expects revision 12"),
        (FOLLOW, [next.clone(), deletion(12, "c")].concat(), "does not exist"),
        (FOLLOW, creation(11, "b", Some(LEASE)), "lease 7"),
        (FOLLOW, next[..next.len() - 1].to_vec(), "truncated"),
        (Step::Follow { part: 1 }, next.clone(), "follows 0 staged parts"),
        (Step::Copy { part: 0, revision: COPIED, is_last: true }, deletion(10, "a"), "completed"),
        (Step::Attach(other), Vec::new(), "another source"),
        (Step::Promote { revision: COPIED }, Vec::new(), "already used"),
    ] {
        let error = send(&mut fed, step, &changes).unwrap_err().to_string();
        assert!(error.contains(says), "{says}: {error}");
        assert_eq!(fed.store.standby(), before.as_ref());
        assert_eq!(fed.keys(&Range::prefix(b"")), ["a"]);
        assert_eq!(fed.store.revision(), COPIED);
    }
}

#[test]
fn a_cluster_in_use_cannot_become_a_standby() {
    let mut fed = Fed::new();
    fed.put("a", "1");

    assert!(send(&mut fed, Step::Attach(SourceCluster::default()), &[]).is_err());
    assert_eq!(send(&mut fed, Step::Switch, &[]), Err(RpcError::StandbyMoved));
    assert_eq!(fed.put("a", "2"), 3);
}

#[test]
fn a_cancelled_switch_cannot_open_the_standby() {
    let mut fed = attach(Fed::new());
    drain(&mut fed);
    let drained = position(&fed);
    send_at(&mut fed, 0, Step::Cancel, &[]).unwrap();
    assert_eq!(send(&mut fed, Step::Open, &[]), Err(RpcError::StandbyMoved));

    // Not even while the next switch waits for its source to stop.
    drain(&mut fed);
    assert_eq!(send_at(&mut fed, drained, Step::Open, &[]), Err(RpcError::StandbyMoved));
}

#[test]
fn an_open_cluster_rejects_every_step() {
    let mut fed = attach(Fed::new());
    drain(&mut fed);
    step(&mut fed, Step::Open);

    for late in [
        FOLLOW,
        Step::Attach(SourceCluster::default()),
        Step::Leases { granted: Vec::new(), ended: vec![LEASE] },
        Step::Users { commands: Vec::new(), source: SourceAuth::default() },
        Step::Switch,
        Step::Cancel,
        Step::Promote { revision: Revision::new(99) },
    ] {
        assert_eq!(send(&mut fed, late, &deletion(11, "a")), Err(RpcError::StandbyMoved));
    }
}

#[test]
fn an_early_write_is_rejected_and_its_retry_succeeds_after_the_opening() {
    let mut fed = attach(Fed::new());
    let put = Write::Command(Command::Put(Put::new(b"early", b"1")));
    let put = enclose(&put, Some(WriteId::new(1, 1, 1, 10_000)));
    let renewal = lease_command(LeaseCommand::Renew { ids: vec![LEASE] });
    let abort = enclose(&Write::Import(Import::new([], COPIED).last()), None);

    for command in [&put, &renewal, &abort] {
        assert_eq!(fed.apply_bytes(command).result, Err(RpcError::Standby));
    }
    drain(&mut fed);
    assert_eq!(fed.apply_bytes(&put).result, Err(RpcError::NoLeader));

    step(&mut fed, Step::Open);
    fed.apply_bytes(&put).result.unwrap();
    assert!(fed.get("early").is_some());
}

#[test]
fn a_lease_outlives_its_keys_and_gets_its_full_ttl_at_the_opening() {
    let mut fed = attach(Fed::new());
    let unused = LeaseId::new(8);
    let granted = vec![(LEASE, 1000), (unused, 1000)];
    step(&mut fed, Step::Leases { granted, ended: Vec::new() });
    send(&mut fed, FOLLOW, &creation(11, "lock", Some(LEASE))).unwrap();

    fed.apply_bytes(&tick(5000)).result.unwrap();
    step(&mut fed, Step::Leases { granted: Vec::new(), ended: vec![LEASE, unused] });
    assert_eq!((fed.store.lease_counts().live, fed.revision()), (1, 11));

    drain(&mut fed);
    step(&mut fed, Step::Open);
    fed.apply_bytes(&tick(900)).result.unwrap();
    assert!(fed.get("lock").is_some());
    fed.apply_bytes(&tick(200)).result.unwrap();
    assert!(fed.get("lock").is_none());
}

#[test]
fn a_staged_revision_is_invisible_and_survives_restarts_and_snapshots() {
    let dir = tempfile::tempdir().unwrap();
    let open =
        |name| Fed { store: Store::open(&dir.path().join(name), &Options::default()).unwrap() };
    let value = vec![7; 300_000];
    let put = ImportedPut::new(Revision::new(11), 1, None, &value);
    let bytes = [deletion(11, "a"), change(11, 1, "b", Some(put))].concat();
    let parts: Vec<_> = bytes.chunks(120_000).collect();

    // Abandoned attempts make the journal so long that it is rewritten.
    let mut leader = attach(open("leader"));
    for _ in 0..12 {
        send(&mut leader, Step::Stage { part: 0 }, parts[0]).unwrap();
        send(&mut leader, Step::Stage { part: 1 }, parts[1]).unwrap();
        let digest = leader.store.digest();
        drop(leader);
        leader = open("leader");
        assert_eq!(leader.store.digest(), digest);
    }

    for name in ["follower", "restored"] {
        let mut restore = Restore::begin(&dir.path().join(name)).unwrap();
        if name == "restored" {
            restore.begin_cluster();
        }
        let mut snapshot = leader.store.snapshot().unwrap();
        while let Some(piece) = snapshot.next_piece().unwrap() {
            restore.take(&piece).unwrap();
        }
        restore.finish().unwrap().put_in_place().unwrap();
    }

    let mut follower = open("follower");
    for fed in [&mut leader, &mut follower] {
        assert_eq!(fed.keys(&Range::prefix(b"")), ["a"]);
        send(fed, Step::Follow { part: 2 }, parts[2]).unwrap();
        assert_eq!(fed.keys(&Range::prefix(b"")), ["b"]);
    }
    assert_same(&leader.store, &follower.store);

    let mut restored = open("restored");
    restored.put("own", "1");
    assert_eq!(restored.keys(&Range::prefix(b"")), ["a", "own"]);
}

#[test]
fn a_standby_bounds_a_history_that_its_applications_would_compact() {
    const QUOTA_BYTES: u64 = 2000;
    let mut fed = attach(Fed::new());
    fed.store.keep_bytes(u64::MAX);
    for revision in (11..200).step_by(2) {
        let changes = [creation(revision, "b", None), deletion(revision + 1, "b")];
        send(&mut fed, FOLLOW, &changes.concat()).unwrap();
    }
    assert!(fed.store.excess(QUOTA_BYTES).is_some());

    drain(&mut fed);
    step(&mut fed, Step::Open);
    assert_eq!(fed.store.excess(QUOTA_BYTES), None);
}

#[test]
fn an_alarm_stops_the_mirror() {
    let mut fed = attach(Fed::new());
    let raise = AlarmCommand::Raise { kind: Alarm::NoSpace, member: 1, clears_itself: true };
    administer(&mut fed, &ClusterCommand::Alarm(raise)).unwrap();

    let result = send(&mut fed, FOLLOW, &creation(11, "b", None));
    assert_eq!(result, Err(RpcError::Alarm(Alarm::NoSpace)));
}

#[test]
fn mirrored_users_replace_only_those_of_the_source() {
    let user = |name: &str, salt: &str| {
        let hash = format!("$2a$04${}", salt.repeat(53));
        AuthCommand::AddUser { name: name.into(), hash: Some(hash.into()) }
    };
    let users = |others: &[AuthCommand], is_enabled| {
        let grant = AuthCommand::GrantRole { user: ROOT.into(), role: ROOT.into() };
        let commands = [&[user(ROOT, "r"), grant], others].concat();
        Step::Users { commands, source: SourceAuth::new(5, is_enabled) }
    };

    let mut fed = attach(Fed::new());
    administer(&mut fed, &ClusterCommand::Auth(user("backup", "o"))).unwrap();
    step(&mut fed, users(&[user("ann", "a"), user("bob", "b"), user("cyd", "c")], true));
    let logins = ["ann", "bob", "cyd"].map(|name| fed.store.auth().user(name).unwrap().0);

    let disable = ClusterCommand::Auth(AuthCommand::Disable);
    assert_eq!(administer(&mut fed, &disable), Err(RpcError::Standby));

    step(&mut fed, users(&[user("ann", "a"), user("bob", "n")], false));
    let auth = fed.store.auth();
    assert_eq!(auth.users(), ["ann", "backup", "bob", "root"]);
    assert_eq!(logins.map(|login| auth.name_of(login)), [Some("ann"), None, None]);
    assert!(auth.is_enabled());

    // Only root may act as the mirror.
    let cancel = ClusterCommand::Standby(Box::new(StandbyCommand::new(0, 1, Step::Cancel)));
    let anonymous = (Principal::Anonymous, AuthError::NoCredentials.into());
    for (principal, denial) in [(logins[0], RpcError::NotPermitted), anonymous] {
        let mut bytes = Vec::new();
        principal.enclose(&mut bytes);
        cancel.encode(&mut bytes).unwrap();
        assert_eq!(fed.apply_bytes(&bytes).result, Err(denial));
    }
}

#[test]
fn a_source_without_authentication_has_no_say_over_root_of_a_protected_standby() {
    let administrators = |names: [&str; 2], salt: &str, is_enabled| {
        let hash = format!("$2a$04${}", salt.repeat(53));
        let create = |name: &str| {
            [
                AuthCommand::AddUser { name: name.into(), hash: Some(hash.clone().into()) },
                AuthCommand::GrantRole { user: name.into(), role: ROOT.into() },
            ]
        };
        Step::Users { commands: names.map(create).concat(), source: SourceAuth::new(5, is_enabled) }
    };
    let login = |fed: &Fed, name| fed.store.auth().user(name).unwrap().0;
    let is_root = |fed: &Fed, login| fed.store.authorize(login, Need::Root).is_ok();

    let mut fed = attach(Fed::new());
    step(&mut fed, administrators([ROOT, "ann"], "a", true));
    let logins = [ROOT, "ann"].map(|name| login(&fed, name));

    step(&mut fed, administrators([ROOT, "bob"], "b", false));
    assert_eq!(logins.map(|login| is_root(&fed, login)), [true, true]);
    assert!(!is_root(&fed, login(&fed, "bob")));

    step(&mut fed, administrators([ROOT, "bob"], "b", true));
    assert_eq!(logins.map(|login| is_root(&fed, login)), [false, false]);
    assert!(is_root(&fed, login(&fed, "bob")));
}

#[test]
fn a_source_without_authentication_gives_nobody_a_privilege() {
    let users = |name: &str, is_enabled| {
        let mut commands = vec![AuthCommand::AddRole { name: "backup".into() }];
        for (name, role) in [(ROOT, ROOT), (name, "backup")] {
            commands.push(AuthCommand::AddUser { name: name.into(), hash: None });
            commands.push(AuthCommand::GrantRole { user: name.into(), role: role.into() });
        }
        Step::Users { commands, source: SourceAuth::new(5, is_enabled) }
    };
    let may_back_up = |fed: &Fed, name| {
        let (login, _) = fed.store.auth().user(name).unwrap();
        fed.store.authorize(login, Need::Privilege(Privilege::Backup)).is_ok()
    };

    let mut fed = attach(Fed::new());
    step(&mut fed, users("ann", true));
    let grant = AuthCommand::GrantPrivilege { role: "backup".into(), privilege: Privilege::Backup };
    administer(&mut fed, &ClusterCommand::Auth(grant)).unwrap();

    step(&mut fed, users("bob", false));
    assert_eq!(["ann", "bob"].map(|name| may_back_up(&fed, name)), [true, false]);
}

#[test]
fn an_ended_lease_makes_space_for_one_of_the_same_step() {
    let mut fed = attach(Fed::new());
    let limit = [(Setting::MaxLeases, Some(1))].into_iter().collect();
    administer(&mut fed, &ClusterCommand::Settings(limit)).unwrap();
    step(&mut fed, Step::Leases { granted: vec![(LEASE, 1000)], ended: Vec::new() });

    let grant = |ended| Step::Leases { granted: vec![(LeaseId::new(8), 1000)], ended };
    assert!(send(&mut fed, grant(vec![LeaseId::new(9)]), &[]).is_err());
    step(&mut fed, grant(vec![LEASE]));
}

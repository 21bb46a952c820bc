//! Permissions against a naive model, and the rules for users, roles and leases.
//!
//! `RIGHTS_CASES` sets the number of generated cases.

use std::collections::{BTreeMap, BTreeSet};

use kv_proto::auth::{AuthCommand, AuthError, Permission, ROOT, Right};
use kv_proto::keyring::{Authority, KeyringCommand};
use kv_proto::{
    ClusterCommand, Command, Compact, Compare, Delete, FEATURE_LEVEL, LeaseChange, LeaseCommand,
    LeaseId, LeaseQuery, Operation, Principal, Put, Range, RpcError, RpcReply, SettingsChange,
    Transaction, Write,
};
use kv_store::snapshot::Restore;
use kv_store::{Need, Options, Store};

use crate::support::sim_disk::Dice;
use crate::support::{enclose, entry};

/// Neighbours in the order of keys, and prefixes of each other.
const KEYS: [&[u8]; 10] = [b"\0", b"a", b"a\0", b"a/", b"a/1", b"a0", b"b", b"b/1", b"c", b"\xff"];

pub(crate) const HASH: &str = "$2a$04$KE7/iXwB0m5TMcLf1EQtU.wA6UsmX.Eu7zdZTl3SM7vyCnwxqOAUq";

type Keys = (&'static [u8], &'static [u8]);

/// Returns a log command that runs as `principal`.
pub(crate) fn by(principal: Principal, command: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    principal.enclose(&mut bytes);
    [&bytes, command].concat()
}

pub(crate) fn encoded(command: &ClusterCommand) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode(&mut bytes).unwrap();
    bytes
}

fn apply(store: &mut Store, principal: Principal, command: &[u8]) -> Result<RpcReply, RpcError> {
    store.apply(entry(store.applied_index() + 1), &by(principal, command)).unwrap().result
}

fn write(store: &mut Store, principal: Principal, write: &Write<'_>) -> Result<RpcReply, RpcError> {
    apply(store, principal, &enclose(write, None))
}

fn change(store: &mut Store, change: AuthCommand) -> Result<(), RpcError> {
    apply(store, Principal::Node, &encoded(&ClusterCommand::Auth(change))).map(drop)
}

/// Returns the commands that add a user with a role of the same name.
pub(crate) fn add(name: &str) -> [AuthCommand; 3] {
    [
        AuthCommand::AddUser { name: name.into(), hash: Some(HASH.into()) },
        AuthCommand::AddRole { name: name.into() },
        AuthCommand::GrantRole { user: name.into(), role: name.into() },
    ]
}

/// Enables authentication with root, ann and bob.
fn secured(mut store: Store) -> (Store, [Principal; 3]) {
    let raise = encoded(&ClusterCommand::RaiseFeatureLevel(FEATURE_LEVEL));
    apply(&mut store, Principal::Anonymous, &raise).unwrap();
    let names = [ROOT, "ann", "bob"];
    for command in names.into_iter().flat_map(add).chain([AuthCommand::Enable]) {
        change(&mut store, command).unwrap();
    }
    let users = names.map(|name| store.auth().user(name).unwrap().0);
    (store, users)
}

fn in_memory() -> (Store, [Principal; 3]) {
    secured(Store::new(kv_proto::Limits::default()))
}

fn grant(store: &mut Store, role: &str, right: Right, (key, range_end): Keys) {
    let permission = Permission::new(right, key, range_end);
    change(store, AuthCommand::GrantPermission { role: role.into(), permission }).unwrap();
}

fn pick<T: Copy>(dice: &mut Dice, all: &[T]) -> T {
    all[usize::try_from(dice.roll(all.len() as u64)).unwrap()]
}

/// Any form of a range, also an empty one.
fn any_keys(dice: &mut Dice) -> Keys {
    let end = pick(dice, &KEYS);
    (pick(dice, &KEYS), pick(dice, &[b"", b"", b"\0", end, end, end]))
}

/// Decides key by key, on all keys at which an answer could change.
#[derive(Default)]
struct Model {
    granted: BTreeMap<(&'static str, Keys), Right>,
    granters: BTreeMap<LeaseId, Principal>,
    attached: BTreeMap<&'static [u8], LeaseId>,
}

fn selects((first, end): Keys, key: &[u8]) -> bool {
    match end {
        b"\0" => key >= first,
        _ if end <= first => key == first,
        _ => first <= key && key < end,
    }
}

impl Model {
    fn may(&self, wanted: Right, keys: Keys) -> bool {
        let probes = KEYS.iter().flat_map(|key| [key.to_vec(), [key, &b"\0"[..]].concat()]);
        probes.filter(|key| selects(keys, key)).all(|key| {
            let mut granted = self.granted.iter();
            granted.any(|((_, keys), right)| {
                [wanted, Right::ReadWrite].contains(right) && selects(*keys, &key)
            })
        })
    }

    fn may_all_of(&self, right: Right, lease: LeaseId) -> bool {
        self.attached.iter().all(|(key, of)| *of != lease || self.may(right, (key, b"")))
    }

    /// Returns an operation, and whether the user may execute it.
    fn operation(
        &self,
        dice: &mut Dice,
        user: Principal,
        depth: u64,
    ) -> (Operation<'static>, bool) {
        let keys @ (key, range_end) = any_keys(dice);
        let prev = dice.roll(3) == 0;
        let may_change =
            |keys| self.may(Right::Write, keys) && (!prev || self.may(Right::Read, keys));

        match dice.roll(if depth < 4 { 5 } else { 3 }) {
            0 => (Range::new(key.to_vec(), range_end.to_vec()).into(), self.may(Right::Read, keys)),
            1 => (Delete { key, range_end, prev }.into(), may_change(keys)),
            2 => {
                let id = LeaseId::new(1 + dice.roll(8));
                let may_attach = self.granters.get(&id).is_none_or(|granter| *granter == user)
                    && self.may_all_of(Right::Write, id);
                let put = Put { prev, lease: LeaseChange::Attach(id), ..Put::new(key, b"") };
                (put.into(), may_attach && may_change((key, b"")))
            }
            _ => {
                let compare = (dice.roll(2) == 0).then(|| Compare::missing(key).up_to(range_end));
                let mut may = compare.is_none() || self.may(Right::Read, keys);
                let mut branch = || {
                    let operations =
                        (0..dice.roll(2)).map(|_| self.operation(dice, user, depth + 1));
                    operations.inspect(|(_, it)| may &= it).map(|(it, _)| it).collect::<Vec<_>>()
                };
                let transaction =
                    Transaction::new(Vec::from_iter(compare), branch()).or_else(branch());
                (transaction.into(), may)
            }
        }
    }
}

/// Returns a store in which ann has two roles with random permissions, and four leases exist.
fn random_world(dice: &mut Dice) -> (Store, Principal, Model) {
    let (mut store, [root, ann, _]) = in_memory();
    let mut model = Model::default();
    change(&mut store, AuthCommand::GrantRole { user: "ann".into(), role: "bob".into() }).unwrap();

    for _ in 0..dice.roll(9) {
        let role = pick(dice, &["ann", "bob"]);
        let keys = any_keys(dice);
        let right = pick(dice, &[Right::Read, Right::Write, Right::ReadWrite, Right::ReadWrite]);
        if matches!(keys.1, b"" | b"\0") || keys.0 < keys.1 {
            grant(&mut store, role, right, keys);
            model.granted.insert((role, keys), right);
        }
    }

    for id in (1..=4).map(LeaseId::new) {
        let granter = pick(dice, &[root, ann]);
        let lease = Write::Lease(LeaseCommand::Grant { id: Some(id), ttl_millis: 1000 });
        write(&mut store, granter, &lease).unwrap();
        model.granters.insert(id, granter);
        for _ in 0..dice.roll(3) {
            let put = Put { lease: LeaseChange::Attach(id), ..Put::new(pick(dice, &KEYS), b"") };
            write(&mut store, root, &Write::Command(Command::Put(put))).unwrap();
            model.attached.insert(put.key, id);
        }
    }
    (store, ann, model)
}

#[test]
fn every_decision_agrees_with_a_naive_model() {
    let cases: u64 = std::env::var("RIGHTS_CASES").map_or(100_000, |it| it.parse().unwrap());
    let mut dice = Dice(38);
    let mut seen = BTreeSet::new();

    for world in 0..cases.div_ceil(200) {
        let (store, ann, model) = random_world(&mut dice);
        let mut check = |kind: &'static str, need: Need<'_>, may: bool| {
            let expected = if may { Ok(()) } else { Err(RpcError::NotPermitted) };
            assert_eq!(store.authorize(ann, need), expected, "world {world}: {need:?}");
            // Admission must never deny what the store would permit.
            assert!(!may || store.auth().authorize(ann, need).is_ok(), "world {world}: {need:?}");
            seen.insert((kind, may));
        };

        for _ in 0..200 {
            match model.operation(&mut dice, ann, 0) {
                (Operation::Range(it), may) => {
                    check("get", Need::Read(&it.range.key, &it.range.range_end), may);
                }
                (Operation::Put(it), may) => {
                    check("put", Need::Write(&Write::Command(Command::Put(it))), may);
                }
                (Operation::Delete(it), may) => {
                    check("delete", Need::Write(&Write::Command(Command::Delete(it))), may);
                }
                (Operation::Transaction(it), may) => {
                    check("txn", Need::Write(&Write::Transaction(it)), may);
                }
                other => unreachable!("{other:?}"),
            }
        }

        for (&id, granter) in &model.granters {
            let has_keys = model.attached.values().any(|of| *of == id);
            let may = if has_keys { model.may_all_of(Right::Write, id) } else { *granter == ann };
            for command in [LeaseCommand::Revoke { id }, LeaseCommand::Renew { ids: vec![id] }] {
                check("lease", Need::Write(&Write::Lease(command)), may);
            }
            let with_keys = LeaseQuery::TimeToLive { id, keys: true };
            check("keys", Need::Lease(&with_keys), model.may_all_of(Right::Read, id));
        }
        let may_list = model.granters.keys().all(|id| model.may_all_of(Right::Read, *id));
        check("list", Need::Lease(&LeaseQuery::List { after: None }), may_list);
    }

    assert_eq!(seen.len(), 14, "each kind was permitted and denied: {seen:?}");
}

#[test]
fn applying_denies_an_entry_that_has_lost_a_race_and_changes_nothing() {
    let (mut store, [root, ann, _]) = in_memory();
    grant(&mut store, "ann", Right::ReadWrite, (b"\0", b"\0"));
    let put = enclose(&Write::Command(Command::Put(Put::new(b"k", b"v"))), None);
    assert_eq!(apply(&mut store, Principal::Anonymous, &put), Err(AuthError::NoCredentials.into()));
    for command in [
        enclose(&Write::Command(Command::Compact(Compact::Keep(0))), None),
        encoded(&ClusterCommand::Settings(SettingsChange::default())),
        encoded(&ClusterCommand::Members(kv_proto::MemberCommand::Remove { id: 1 })),
        encoded(&ClusterCommand::Auth(AuthCommand::Disable)),
    ] {
        assert_eq!(apply(&mut store, ann, &command), Err(RpcError::NotPermitted));
    }

    let own_key = encoded(&ClusterCommand::Auth(AuthCommand::ProvideTokenKey("mine".into())));
    assert_eq!(apply(&mut store, root, &own_key), Err(RpcError::NotPermitted));

    change(&mut store, AuthCommand::SetPassword { name: "ann".into(), hash: HASH.into() }).unwrap();
    assert_eq!(apply(&mut store, ann, &put), Err(AuthError::InvalidToken.into()));

    // A new user of the same name inherits no login.
    change(&mut store, AuthCommand::DeleteUser { name: "ann".into() }).unwrap();
    let [again, _, role] = add("ann");
    change(&mut store, again).and_then(|()| change(&mut store, role)).unwrap();
    assert_eq!(apply(&mut store, ann, &put), Err(AuthError::InvalidToken.into()));
    assert_eq!(store.stats().live_keys, 0);
}

#[test]
fn the_table_has_a_limit_that_never_blocks_a_way_out() {
    let (mut store, _) = in_memory();
    let long = |number: usize| Permission::new(Right::Read, format!("{number:04000}"), "");
    let add =
        |number| AuthCommand::GrantPermission { role: "ann".into(), permission: long(number) };
    let full = (0..200).find_map(|number| change(&mut store, add(number)).err());
    assert_eq!(full, Some(AuthError::TooMany.into()));
    change(&mut store, AuthCommand::DeleteRole { name: "ann".into() }).unwrap();
}

#[test]
fn users_and_granters_survive_a_snapshot_and_a_backup_has_no_token_key() {
    const KEY: &str = "the key that signs tokens";
    let dir = tempfile::tempdir().unwrap();
    let open = |name: &str| Store::open(&dir.path().join(name), &Options::default()).unwrap();
    let (mut store, [_, ann, bob]) = secured(open("original"));
    grant(&mut store, "ann", Right::Read, (b"a", b"b"));
    change(&mut store, AuthCommand::ProvideTokenKey(KEY.into())).unwrap();
    let id = LeaseId::new(7);
    write(&mut store, ann, &Write::Lease(LeaseCommand::Grant { id: Some(id), ttl_millis: 1000 }))
        .unwrap();
    store.flush().unwrap();

    for (name, key) in [("node", Some(KEY.into())), ("backup", None)] {
        let mut snapshot = store.snapshot().unwrap();
        if key.is_none() {
            snapshot.remove_secrets();
        }
        let mut restore = Restore::begin(&dir.path().join(name)).unwrap();
        while let Some(piece) = snapshot.next_piece().unwrap() {
            restore.take(&piece).unwrap();
        }
        restore.finish().unwrap().put_in_place().unwrap();

        let copy = open(name);
        assert_eq!((copy.auth().token_key(), copy.digest()), (key.as_ref(), store.digest()));
        assert_eq!(copy.authorize(ann, Need::Read(b"a/1", b"")), Ok(()));
        let revoke = Write::Lease(LeaseCommand::Revoke { id });
        let may_revoke = |user| copy.authorize(user, Need::Write(&revoke)).is_ok();
        assert_eq!([ann, bob].map(may_revoke), [true, false]);
    }
}

#[test]
fn a_locked_snapshot_has_authentication_before_any_entry() {
    let dir = tempfile::tempdir().unwrap();
    let open = |name: &str| Store::open(&dir.path().join(name), &Options::default()).unwrap();
    let mut store = open("original");
    store.begin_cluster().unwrap();

    let mut snapshot = store.snapshot().unwrap();
    snapshot.lock_users().unwrap();
    let mut restore = Restore::begin(&dir.path().join("copy")).unwrap();
    while let Some(piece) = snapshot.next_piece().unwrap() {
        restore.take(&piece).unwrap();
    }
    restore.finish().unwrap().put_in_place().unwrap();

    assert!(open("copy").auth().is_enabled());
    assert!(!store.auth().is_enabled());
}

#[test]
fn a_browser_shows_exactly_the_keys_that_may_be_read_one_by_one() {
    let mut dice = Dice(7);
    for _ in 0..200 {
        let (mut store, [root, ann, _]) = in_memory();
        for key in KEYS {
            write(&mut store, root, &Write::Command(Command::Put(Put::new(key, b"v")))).unwrap();
        }
        for _ in 0..dice.roll(4) {
            let right = pick(&mut dice, &[Right::Read, Right::Write, Right::ReadWrite]);
            let (key, range_end) = any_keys(&mut dice);
            let permission = Permission::new(right, key, range_end);
            // An empty range is rejected.
            let _ =
                change(&mut store, AuthCommand::GrantPermission { role: "ann".into(), permission });
        }

        assert!(store.browse(Principal::Anonymous).is_err());
        let browser = store.browse(ann).unwrap();
        let may_read = |key: &[u8]| store.authorize(ann, Need::Read(key, b"")).is_ok();
        assert!(KEYS.iter().all(|key| browser.changes(key).is_ok() == may_read(key)));

        for _ in 0..10 {
            let (key, range_end) = any_keys(&mut dice);
            let span = kv_proto::Span::parse(key, range_end).unwrap();
            let expected: Vec<_> =
                KEYS.into_iter().filter(|it| span.contains(it) && may_read(it)).collect();
            assert_eq!(browser.keys(span).map(|it| it.key).collect::<Vec<_>>(), expected);
            assert_eq!(browser.count(span), expected.len() as u64);
        }
    }
}

/// Returns the store of a secure cluster without authentication.
fn secure_at(level: u32) -> Store {
    let mut store = Store::new(kv_proto::Limits::default());
    raise(&mut store, level);
    let (nodes, clients, revoked) = Default::default();
    let authority = Box::new(Authority { id: "1".into(), nodes, clients, revoked });
    let found = KeyringCommand::Found { authority, root_hash: HASH.into(), enables_auth: false };
    change(&mut store, AuthCommand::Keyring(found)).unwrap();
    store
}

fn raise(store: &mut Store, level: u32) {
    let raise = encoded(&ClusterCommand::RaiseFeatureLevel(level));
    apply(store, Principal::Anonymous, &raise).unwrap();
}

#[test]
fn a_secure_cluster_that_has_lost_root_stays_closed_until_a_node_restores_it() {
    let mut store = secure_at(5);
    change(&mut store, AuthCommand::DeleteUser { name: ROOT.into() }).unwrap();
    raise(&mut store, 6);
    for _ in 0..2 {
        let step = store.auth().restoration_of_root().unwrap();
        let command = encoded(&ClusterCommand::Auth(step.clone()));
        assert_eq!(apply(&mut store, Principal::Anonymous, &command), Err(RpcError::NotPermitted));
        change(&mut store, step).unwrap();
    }
    assert_eq!(store.auth().restoration_of_root(), None);
    change(&mut store, AuthCommand::Enable).unwrap();
}

#[test]
fn a_password_that_anyone_could_set_never_becomes_that_of_root() {
    let mut store = secure_at(5);
    change(&mut store, AuthCommand::RevokeRole { user: ROOT.into(), role: ROOT.into() }).unwrap();
    raise(&mut store, 6);
    let chosen = AuthCommand::SetPassword { name: ROOT.into(), hash: HASH.into() };
    let chosen = apply(&mut store, Principal::Anonymous, &encoded(&ClusterCommand::Auth(chosen)));
    assert_eq!(chosen, Err(RpcError::NotPermitted));
    for _ in 0..3 {
        let step = store.auth().restoration_of_root().unwrap();
        change(&mut store, step).unwrap();
    }
    assert_eq!(store.auth().user(ROOT).unwrap().1, None);
    change(&mut store, AuthCommand::Enable).unwrap();
}

#[test]
fn replicas_apply_the_rules_of_level_6_only_from_that_level_on() {
    for (level, is_accepted) in [(5, true), (6, false)] {
        let mut store = secure_at(level);
        change(&mut store, AuthCommand::AddUser { name: "eve".into(), hash: None }).unwrap();

        let without_effect = AuthCommand::SetPassword { name: "eve".into(), hash: HASH.into() };
        assert_eq!(change(&mut store, without_effect).is_ok(), is_accepted);
        let become_root = AuthCommand::GrantRole { user: "eve".into(), role: ROOT.into() };
        let command = encoded(&ClusterCommand::Auth(become_root));
        assert_eq!(apply(&mut store, Principal::Anonymous, &command).is_ok(), is_accepted);
    }
}

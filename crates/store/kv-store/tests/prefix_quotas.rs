//! Quotas by prefix: what is counted, when a prefix closes and opens, and what it rejects then.

use kv_proto::auth::{AuthCommand, Permission, Right};
use kv_proto::quota::{Fullness, MAX_CHILDREN, PrefixState, QuotaCommand, QuotaRule, QuotaUnit};
use kv_proto::{
    ClusterCommand, Command, Compact, Compare, Delete, FEATURE_LEVEL, Import, ImportedChange,
    ImportedPut, LeaseChange, LeaseCommand, LeaseId, Principal, Put, Range, Revision, RpcError,
    Transaction, Write, WriteId,
};
use kv_store::{AlarmClearing, Options, Store};
use proptest::prelude::*;

use crate::support::{Fed, enclose, text};

/// What a pair counts for besides its key and its value.
const OVERHEAD_BYTES: usize = 48;

fn limited(rules: impl IntoIterator<Item = QuotaRule>) -> Fed {
    let mut fed = Fed::new();
    fed.raise_feature_level(FEATURE_LEVEL);
    for rule in rules {
        change(&mut fed, QuotaCommand::Set(rule));
    }
    settle(&mut fed);
    fed
}

fn issue(fed: &mut Fed, command: &ClusterCommand) {
    let mut bytes = Vec::new();
    command.encode(&mut bytes).unwrap();
    fed.apply_bytes(&bytes).result.unwrap();
}

fn change(fed: &mut Fed, command: QuotaCommand) {
    issue(fed, &ClusterCommand::Quota(command.into()));
}

/// Does the work of a leader, and returns the number of commands that it took.
fn settle(fed: &mut Fed) -> usize {
    fed.store.count_usage(0);
    while fed.store.is_deleting() || fed.store.is_counting_usage() {
        fed.store.sweep(usize::MAX).unwrap();
        fed.store.count_usage(usize::MAX);
    }

    let mut commands = 0;
    while let Some(command) = fed.store.due_prefix_states() {
        issue(fed, &command);
        commands += 1;
        assert!(commands < 100, "the states do not settle: {command:?}");
    }
    commands
}

/// Puts a pair that counts for `size_bytes`.
fn put(fed: &mut Fed, key: &str, size_bytes: usize) -> Result<(), RpcError> {
    let value = vec![0; size_bytes - key.len() - OVERHEAD_BYTES];
    fed.try_put(Put::new(key.as_bytes(), &value)).map(drop)
}

/// As [`put`], through a leader.
fn propose(fed: &mut Fed, key: &str, size_bytes: usize) -> Result<(), RpcError> {
    let value = vec![0; size_bytes - key.len() - OVERHEAD_BYTES];
    let command = enclose(&Write::Command(Command::Put(Put::new(key.as_bytes(), &value))), None);
    if fed.store.quotas().may_reject(&command) {
        fed.store.screen(&command)?;
    }

    fed.apply_bytes(&command).result.expect("no other write is in flight");
    settle(fed);
    Ok(())
}

fn write(fed: &mut Fed, write: &Write<'_>, id: Option<WriteId>) -> Result<(), RpcError> {
    fed.apply_bytes(&enclose(write, id)).result.map(drop)
}

fn state(fed: &Fed, prefix: &str) -> PrefixState {
    fed.store.quota_of(Principal::Node, prefix.as_bytes()).unwrap().state
}

#[test]
fn a_prefix_closes_in_steps_and_affects_no_other() {
    let mut fed = limited([QuotaRule::new("/", Some(10_000), None).per_child()]);
    let full = Err(QuotaUnit::Bytes.reached(b"/a/", 10_000));
    put(&mut fed, "/a/small", 300).unwrap();
    put(&mut fed, "/a/medium", 3000).unwrap();
    put(&mut fed, "/a/large", 6699).unwrap();
    assert_eq!(settle(&mut fed), 0);

    put(&mut fed, "/a/large", 6700).unwrap();
    assert_eq!(settle(&mut fed), 1);
    assert_eq!(put(&mut fed, "/a/new", 100), full);
    assert_eq!(fed.store.stats().live_keys, 3, "the rejected key is not in the index");
    propose(&mut fed, "/a/large", 9200).unwrap();

    // A pair may double, or grow in small steps.
    assert_eq!(state(&fed, "/a/").fullness, Fullness::Overfull);
    assert_eq!(propose(&mut fed, "/a/medium", 6001), full);
    assert_eq!(propose(&mut fed, "/a/small", 813), full);
    for step in 1..=5 {
        propose(&mut fed, "/a/small", 300 + 512 * step).unwrap();
    }

    // One pair has used up its allowance, and that costs the others nothing.
    assert_eq!(state(&fed, "/a/").fullness, Fullness::Sealed);
    assert_eq!(propose(&mut fed, "/a/small", 2861), full);
    propose(&mut fed, "/a/small", 2860).unwrap();
    for size_bytes in [3001, 3000, 3002, 5000, 6000] {
        propose(&mut fed, "/a/medium", size_bytes).unwrap();
    }
    assert_eq!(propose(&mut fed, "/a/medium", 6001), full);

    for key in ["/b/new", "/new", "new"] {
        propose(&mut fed, key, 100).unwrap();
    }
    assert!(fed.store.alarms().is_empty());
}

#[test]
fn growth_is_measured_from_the_usage_that_a_limit_has_found() {
    let mut fed = limited([]);
    put(&mut fed, "a", 8000).unwrap();
    put(&mut fed, "b", 8000).unwrap();

    for (limit, size_bytes) in [(1000, 12_000), (900, 17_000)] {
        change(&mut fed, QuotaCommand::Set(QuotaRule::new("", Some(limit), None)));
        settle(&mut fed);
        propose(&mut fed, "a", size_bytes - 1).unwrap();
        assert_eq!(state(&fed, "").fullness, Fullness::Full);
        propose(&mut fed, "a", size_bytes).unwrap();
        assert_eq!(state(&fed, "").fullness, Fullness::Overfull);
    }

    // What was deleted does not come back as growth.
    fed.delete("a", "");
    assert_eq!(state(&fed, "").fullness, Fullness::Full);
    propose(&mut fed, "b", 10_000).unwrap();
    assert_eq!(state(&fed, "").fullness, Fullness::Overfull);
}

#[test]
fn the_log_stops_writes_that_evade_the_leader() {
    let mut fed = limited([QuotaRule::new("", Some(1000), None)]);
    let full = Err(QuotaUnit::Bytes.reached(b"", 1000));
    propose(&mut fed, "a", 1000).unwrap();

    // One burst, however large, takes only one step.
    for size_bytes in [2000, 6000, 20_000] {
        put(&mut fed, "a", size_bytes).unwrap();
    }
    assert_eq!(settle(&mut fed), 1);
    assert_eq!(put(&mut fed, "a", 20_513), full);

    let last = (20_500..100_000).step_by(500).find(|size_bytes| {
        settle(&mut fed);
        put(&mut fed, "a", *size_bytes).is_err()
    });
    assert_eq!(last, Some(61_000));
}

/// Every release has logged this step, so its rule must never change.
#[test]
fn a_prefix_that_the_log_has_sealed_allows_one_step_until_a_leader_lifts_that() {
    let mut fed = limited([]);
    let full = Err(QuotaUnit::Bytes.reached(b"", 100));
    put(&mut fed, "small", 300).unwrap();
    put(&mut fed, "medium", 3000).unwrap();
    change(&mut fed, QuotaCommand::Set(QuotaRule::new("", Some(100), None)));
    let sealed = PrefixState::new(Fullness::Sealed, false, false);
    issue(&mut fed, &ClusterCommand::PrefixStates(vec![(Vec::new(), sealed)]));

    assert_eq!(put(&mut fed, "medium", 3513), full);
    assert_eq!(put(&mut fed, "small", 401), full);
    put(&mut fed, "small", 400).unwrap();
    assert_eq!(put(&mut fed, "small", 401), full);
    put(&mut fed, "small", 400).unwrap();
    put(&mut fed, "small", 399).unwrap();

    assert_eq!(settle(&mut fed), 1);
    put(&mut fed, "small", 1000).unwrap();
}

#[test]
fn the_leader_rejects_only_what_the_log_would() {
    let mut fed = limited([QuotaRule::new("a/", None, Some(1))]);
    let creates = |key, guard| {
        let nested = Transaction::new([Compare::missing(guard)], [Put::new(key, b"").into()]);
        Write::Transaction(Transaction::new([], [nested.into()]))
    };
    let id = Some(WriteId::new(1, 1, 1, 1000));
    let duplicate = enclose(&Write::Command(Command::Put(Put::new(b"a/1", b""))), id);
    fed.apply_bytes(&duplicate).result.unwrap();
    fed.put("a/2", "");
    settle(&mut fed);
    fed.delete("a/1", "");

    let rejected = enclose(&creates(b"a/3", b"a/3"), None);
    assert!(fed.store.quotas().may_reject(&rejected));
    assert_eq!(fed.store.screen(&rejected), Err(QuotaUnit::Keys.reached(b"a/", 1)));

    assert_eq!(fed.store.screen(&enclose(&creates(b"a/3", b"a/2"), None)), Ok(()));
    assert_eq!(fed.store.screen(&duplicate), Ok(()), "it was applied");
    assert!(!fed.store.quotas().may_reject(&enclose(&creates(b"b", b"b"), None)));
}

#[test]
fn prefixes_with_small_keys_close_before_the_memory_runs_out() {
    const MEMORY_BYTES: u64 = 200_000;
    let by_size = QuotaRule::new("/", Some(1 << 20), None).per_child();
    let mut fed = limited([by_size, QuotaRule::new("/b/", None, Some(1 << 20))]);
    fed.store.limit_memory(1, MEMORY_BYTES);

    let created = ["/a/", "/b/"].map(|prefix| {
        let create =
            |number| Some((number, propose(&mut fed, &format!("{prefix}{number}"), 60).err()?));
        let (created, error) = (0..2000).find_map(create).expect("a rejection");
        assert!(error.to_string().contains("its quota of the memory"), "{error}");
        created
    });
    // A key takes 120 bytes, and each prefix gets four fifths of what is left.
    assert!((1320..1350).contains(&created[0]) && (250..290).contains(&created[1]), "{created:?}");

    propose(&mut fed, "/a/0", 100).unwrap();
    propose(&mut fed, "/small/key", 100).unwrap();
    assert_eq!(fed.store.due_alarm(u64::MAX, 1, AlarmClearing::Manual), None);

    fed.delete("/a/", "/a0");
    settle(&mut fed);
    propose(&mut fed, "/b/new", 100).unwrap();
}

#[test]
fn a_prefix_opens_only_below_a_margin() {
    let mut fed = limited([QuotaRule::new("a", None, Some(40))]);
    for number in 0..40 {
        put(&mut fed, &format!("a{number}"), 100).unwrap();
    }
    settle(&mut fed);
    assert_eq!(put(&mut fed, "a", 100), Err(QuotaUnit::Keys.reached(b"a", 40)));
    put(&mut fed, "a0", 100_000).unwrap();

    let commands = ["a0", "a1", "a2"].map(|key| {
        fed.delete(key, "");
        settle(&mut fed)
    });
    assert_eq!(commands, [0, 0, 1]);
    put(&mut fed, "a", 100).unwrap();
}

#[test]
fn a_transaction_is_judged_by_its_branch_and_a_retry_keeps_the_rejection() {
    let mut fed = limited([QuotaRule::new("a/", None, Some(1))]);
    fed.put("a/1", "");
    settle(&mut fed);
    let revision = fed.revision();

    let creates = |guard| {
        let then = [Put::new(b"b", b"").into(), Put::new(b"a/2", b"").into()];
        let transaction = Transaction::new([Compare::missing(guard)], then);
        Write::Transaction(transaction.or_else([Delete::key(b"a/1").into()]))
    };
    let id = Some(WriteId::new(1, 1, 1, 1000));
    let full = Err(QuotaUnit::Keys.reached(b"a/", 1));
    assert_eq!(write(&mut fed, &creates(b"a/2"), id), full);
    assert_eq!((fed.revision(), fed.get("b")), (revision, None));

    write(&mut fed, &creates(b"a/1"), None).unwrap();
    settle(&mut fed);
    assert_eq!(write(&mut fed, &creates(b"a/2"), id), full);
    write(&mut fed, &creates(b"a/2"), None).unwrap();
}

#[test]
fn a_full_prefix_accepts_a_transaction_that_does_not_enlarge_it() {
    let mut fed = limited([QuotaRule::new("/", Some(1000), Some(2)).per_child()]);
    for key in ["/a/1", "/a/2", "/b/1"] {
        fed.put(key, "value");
    }
    settle(&mut fed);

    let mut replace = |deleted: Delete<'_>, created: &[&str], value: &str| {
        let puts = created.iter().map(|key| Put::new(key.as_bytes(), value.as_bytes()).into());
        let operations: Vec<_> = puts.chain([deleted.into()]).collect();
        write(&mut fed, &Write::Transaction(Transaction::new([], operations)), None)
    };
    let full = Err(QuotaUnit::Keys.reached(b"/a/", 2));
    assert_eq!(replace(Delete::key(b"/b/1"), &["/a/3"], "value"), full, "another prefix");
    assert_eq!(replace(Delete::key(b"/a/0"), &["/a/3"], "value"), full, "a missing key");
    assert_eq!(replace(Delete::key(b"/a/1"), &["/a/3", "/a/4"], ""), full, "more keys");
    assert_eq!(replace(Delete::key(b"/a/1"), &["/a/3"], "a longer value"), Ok(()));
}

#[test]
fn a_prefix_at_its_size_limit_accepts_more_keys_with_fewer_bytes() {
    let mut fed = limited([QuotaRule::new("a", Some(1000), Some(10))]);
    put(&mut fed, "a1", 1000).unwrap();
    settle(&mut fed);

    let mut replace = |value: &[u8]| {
        let puts = [b"a2", b"a3"].map(|key| Put::new(key, value).into());
        let operations: Vec<_> = puts.into_iter().chain([Delete::key(b"a1").into()]).collect();
        write(&mut fed, &Write::Transaction(Transaction::new([], operations)), None)
    };
    assert_eq!(replace(&[0; 451]), Err(QuotaUnit::Bytes.reached(b"a", 1000)));
    assert_eq!(replace(&[0; 450]), Ok(()));
}

#[test]
fn a_large_deletion_makes_room_in_a_full_prefix() {
    let mut fed = limited([QuotaRule::new("a", None, Some(1))]);
    for number in 0..3 {
        fed.put(&format!("a{number}"), "");
    }
    settle(&mut fed);

    fed.store.defer_deletions(0);
    let deletion = Delete { range_end: b"a9", ..Delete::key(b"a0") };
    let operations = [deletion.into(), Put::new(b"ab", b"").into()];
    write(&mut fed, &Write::Transaction(Transaction::new([], operations)), None).unwrap();
    assert!(fed.store.is_deleting());
}

#[test]
fn a_state_outlives_a_new_limit_but_not_its_rule() {
    let mut fed = limited([QuotaRule::new("/", None, Some(1)).per_child()]);
    fed.put("/a/1", "");
    let closing = fed.store.due_prefix_states().unwrap();
    settle(&mut fed);

    change(&mut fed, QuotaCommand::Set(QuotaRule::new("/", None, Some(9)).per_child()));
    assert!(!state(&fed, "/a/").is_open());
    assert_eq!(settle(&mut fed), 1);
    assert!(state(&fed, "/a/").is_open());

    // The leader may have proposed a state before it has applied the change of the rule.
    issue(&mut fed, &closing);
    change(&mut fed, QuotaCommand::Remove(b"/".into()));
    issue(&mut fed, &closing);
    change(&mut fed, QuotaCommand::Set(QuotaRule::new("/", None, Some(9)).per_child()));
    fed.put("/a/2", "");
}

#[test]
fn a_full_prefix_stays_closed_while_it_is_counted_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let open = || Fed { store: Store::open(dir.path(), &Options::default()).unwrap() };
    let mut fed = open();
    fed.raise_feature_level(FEATURE_LEVEL);
    change(&mut fed, QuotaCommand::Set(QuotaRule::new("", None, Some(3))));
    for key in ["a", "b", "c"] {
        fed.put(key, "");
    }
    settle(&mut fed);
    let report = fed.store.quota_report(Principal::Node);
    fed.store.flush().unwrap();
    drop(fed);

    let mut fed = open();
    for _ in 0..3 {
        assert!(fed.store.is_counting_usage());
        assert_eq!(put(&mut fed, "d", 100), Err(QuotaUnit::Keys.reached(b"", 3)));
        fed.store.count_usage(1);
        assert_eq!(fed.store.due_prefix_states(), None);
    }
    assert_eq!(fed.store.quota_report(Principal::Node), report);
}

#[test]
fn an_import_bypasses_a_full_prefix() {
    let mut fed = limited([QuotaRule::new("", None, Some(1))]);
    for (revision, key) in [(5, b"a"), (6, b"b")] {
        let revision = Revision::new(revision);
        let put = Some(ImportedPut::new(revision, 1, None, b""));
        let import = Import::new(vec![ImportedChange::new(revision, 0, key, put)], revision);

        write(&mut fed, &Write::Import(import), None).unwrap();
        settle(&mut fed);
        assert!(state(&fed, "").has_max_keys);
    }
}

#[test]
fn children_are_bounded_and_all_that_exist_are_limited() {
    let mut fed = limited([QuotaRule::new("/", Some(1000), None).per_child()]);
    let child = |number: u64| format!("/{number:05}/");
    let last = 2 * MAX_CHILDREN;
    for number in 0..=last {
        fed.put(&child(number), "");
    }
    put(&mut fed, &child(last), 1000).unwrap();
    settle(&mut fed);

    assert_eq!(put(&mut fed, "/20000/new", 100), Err(QuotaUnit::Bytes.reached(b"/20000/", 1000)));
    assert_eq!(fed.store.quota_summary().most_children, Some(last + 1));
    assert_eq!(put(&mut fed, "/new/", 100), Err(QuotaUnit::Children.reached(b"/", MAX_CHILDREN)));
    put(&mut fed, "/00007/new", 100).unwrap();
    let report = fed.store.quota_report(Principal::Node);
    assert_eq!(report.prefixes.len() as u64 + report.omitted, last + 2);
    assert!(report.omitted > 0 && report.prefixes.iter().any(|it| it.prefix == b"/20000/"));

    put(&mut fed, &child(last), 100).unwrap();
    settle(&mut fed);
    put(&mut fed, "/20000/new", 100).unwrap();

    fed.delete(&child(0), &child(last));
    settle(&mut fed);
    put(&mut fed, "/new/", 100).unwrap();
}

#[test]
fn every_child_can_be_full_at_once() {
    let mut fed = limited([QuotaRule::new("/", None, Some(1)).per_child()]);
    for number in 0..MAX_CHILDREN {
        fed.put(&format!("/{number:04}/"), "");
    }
    settle(&mut fed);

    assert_eq!(put(&mut fed, "/9999/new", 100), Err(QuotaUnit::Keys.reached(b"/9999/", 1)));
    assert_eq!(put(&mut fed, "/new/", 100), Err(QuotaUnit::Children.reached(b"/", MAX_CHILDREN)));
}

#[test]
fn too_many_children_do_not_lock_out_one_that_a_permission_names() {
    let mut fed = limited([QuotaRule::new("/", None, Some(9)).per_child()]);
    issue(&mut fed, &ClusterCommand::Auth(AuthCommand::AddRole { name: "role".into() }));
    for prefix in ["/", "/g", "/tenant/", "/nested/app/"] {
        let permission = Permission::prefix(Right::ReadWrite, prefix.as_bytes());
        let grant = AuthCommand::GrantPermission { role: "role".into(), permission };
        issue(&mut fed, &ClusterCommand::Auth(grant));
    }
    let crowded = PrefixState::new(Fullness::Open, false, true);
    issue(&mut fed, &ClusterCommand::PrefixStates(vec![(b"/".into(), crowded)]));

    put(&mut fed, "/tenant/key", 100).unwrap();
    put(&mut fed, "/nested/app/key", 100).unwrap();
    assert_eq!(put(&mut fed, "/g/key", 100), Err(QuotaUnit::Children.reached(b"/", MAX_CHILDREN)));
}

#[test]
fn a_child_that_cannot_close_cannot_grow() {
    let own = QuotaRule::new("own/", None, Some(1));
    let mut fed = limited([QuotaRule::new("/", None, Some(9)).per_child(), own]);
    put(&mut fed, "/late/key", 100).unwrap();

    let full = PrefixState::new(Fullness::Open, true, false);
    let states = (0..40_000).map(|number| (format!("/{number}/").into_bytes(), full));
    issue(&mut fed, &ClusterCommand::PrefixStates(states.collect()));
    put(&mut fed, "/late/new", 100).unwrap_err();
    put(&mut fed, "/late/key", 101).unwrap_err();
    put(&mut fed, "/late/key", 100).unwrap();

    put(&mut fed, "own/1", 100).unwrap();
    issue(&mut fed, &ClusterCommand::PrefixStates(vec![(b"own/".into(), full)]));
    assert_eq!(put(&mut fed, "own/2", 100), Err(QuotaUnit::Keys.reached(b"own/", 1)));

    let opened = [b"/0/", b"/1/"].map(|prefix| (prefix.into(), PrefixState::default()));
    issue(&mut fed, &ClusterCommand::PrefixStates(opened.into()));
    put(&mut fed, "/late/new", 100).unwrap();
}

#[test]
fn a_new_limit_is_judged_without_the_margin() {
    let mut fed = limited([QuotaRule::new("a", None, Some(40))]);
    for number in 0..40 {
        put(&mut fed, &format!("a{number}"), 100).unwrap();
    }
    settle(&mut fed);

    change(&mut fed, QuotaCommand::Set(QuotaRule::new("a", None, Some(41))));
    settle(&mut fed);
    put(&mut fed, "a", 100).unwrap();

    settle(&mut fed);
    fed.delete("a", "");
    assert_eq!(settle(&mut fed), 0, "the margin applies again");
}

#[test]
fn with_a_rule_the_history_gives_way_before_the_alarm() {
    const QUOTA_BYTES: u64 = 100_000;
    let due_alarm = |fed: &Fed| fed.store.due_alarm(QUOTA_BYTES, 1, AlarmClearing::Manual);
    let mut fed = limited([]);
    fed.store.keep_bytes(u64::MAX);
    for _ in 0..200 {
        put(&mut fed, "churn", 1000).unwrap();
    }
    assert!(due_alarm(&fed).is_some());
    assert_eq!(fed.store.excess_under_quotas(QUOTA_BYTES), None);

    change(&mut fed, QuotaCommand::Set(QuotaRule::new("other", None, Some(1))));
    assert_eq!(due_alarm(&fed), None);
    let oldest = fed.store.excess_under_quotas(QUOTA_BYTES).unwrap();
    fed.apply(Command::Compact(Compact::Revision(oldest)));
    assert!((QUOTA_BYTES * 4 / 10..QUOTA_BYTES * 6 / 10).contains(&fed.store.size_in_use()));

    // The same holds for the memory that finds the old versions.
    fed.store.limit_memory(1, fed.store.memory_bytes() - 1);
    assert_eq!(due_alarm(&fed), None);
    assert!(fed.store.excess_under_quotas(u64::MAX).is_some());

    put(&mut fed, "current", 100_000).unwrap();
    fed.store.limit_memory(1, u64::MAX);
    assert!(due_alarm(&fed).is_some(), "no compaction frees current keys");
}

#[derive(Clone, Debug)]
enum Step {
    Put { key: String, value_bytes: usize, is_leased: bool },
    DeletePrefix(String),
    Revoke,
    Set(QuotaRule),
    Remove(String),
    Sweep,
    Count,
    Propose,
}

fn step() -> impl Strategy<Value = Step> {
    let rule = ("[a/]{0,2}", any::<bool>(), 100..600_u64).prop_map(|(prefix, each, limit)| {
        let rule = QuotaRule::new(prefix, Some(limit), None);
        if each { rule.per_child() } else { rule }
    });

    prop_oneof![
        12 => ("[ab/]{1,4}", 0..50_usize, any::<bool>())
            .prop_map(|(key, value_bytes, is_leased)| Step::Put { key, value_bytes, is_leased }),
        1 => "[ab/]{1,2}".prop_map(Step::DeletePrefix),
        1 => Just(Step::Revoke),
        2 => rule.prop_map(Step::Set),
        1 => "[a/]{0,2}".prop_map(Step::Remove),
        3 => Just(Step::Sweep),
        6 => Just(Step::Count),
        2 => Just(Step::Propose),
    ]
}

/// Takes a step on a leader that sweeps and counts slowly, and on a follower that never counts.
fn take(step: &Step, leader: &mut Fed, follower: &mut Fed) {
    let id = LeaseId::new(1);
    let proposed = leader.store.due_prefix_states();

    for fed in [&mut *leader, follower] {
        let grant = Write::Lease(LeaseCommand::Grant { id: Some(id), ttl_millis: 9000 });
        write(fed, &grant, None).unwrap();

        match step {
            Step::Put { key, value_bytes, is_leased } => {
                let lease = if *is_leased { LeaseChange::Attach(id) } else { LeaseChange::Detach };
                let value = vec![0; *value_bytes];
                _ = fed.try_put(Put { lease, ..Put::new(key.as_bytes(), &value) });
            }
            Step::DeletePrefix(prefix) => _ = fed.delete(prefix, &format!("{prefix}z")),
            Step::Revoke => write(fed, &Write::Lease(LeaseCommand::Revoke { id }), None).unwrap(),
            Step::Set(rule) => change(fed, QuotaCommand::Set(rule.clone())),
            Step::Remove(prefix) => change(fed, QuotaCommand::Remove(prefix.clone().into())),
            Step::Propose => proposed.iter().for_each(|command| issue(fed, command)),
            Step::Sweep | Step::Count => {}
        }
    }

    match step {
        Step::Sweep => leader.store.sweep(2).unwrap(),
        Step::Count => leader.store.count_usage(2),
        _ => {}
    }
}

/// Returns the limited prefix of a key, by trying every rule.
fn limited_prefix(key: &str, rules: &[QuotaRule]) -> Option<String> {
    let matching = rules.iter().filter(|rule| key.as_bytes().starts_with(&rule.prefix));
    let rule = matching.max_by_key(|rule| rule.prefix.len())?;

    let (prefix, rest) = key.split_at(rule.prefix.len());
    let child =
        rest.split_inclusive('/').next().filter(|it| rule.is_per_child && it.ends_with('/'));
    Some(format!("{prefix}{}", child.unwrap_or_default()))
}

proptest! {
    #[test]
    fn the_counts_match_the_keys_and_no_result_depends_on_them(
        steps in prop::collection::vec(step(), 0..120),
    ) {
        let mut leader = limited([]);
        let mut follower = limited([]);
        leader.store.defer_deletions(1);
        for step in &steps {
            take(step, &mut leader, &mut follower);
        }
        prop_assert_eq!(leader.store.digest(), follower.store.digest());

        settle(&mut leader);
        let prefixes = leader.store.quota_report(Principal::Node).prefixes;
        let rules: Vec<_> = prefixes.iter().map(|usage| usage.rule.clone()).collect();
        let pairs = leader.range(&Range::prefix(b"")).kvs;
        let limited: Vec<_> = pairs
            .iter()
            .filter_map(|kv| Some((limited_prefix(&text(&kv.key), &rules)?, kv)))
            .collect();

        prop_assert_eq!(prefixes.iter().map(|usage| usage.keys).sum::<u64>(), limited.len() as u64);
        for usage in &prefixes {
            let own = limited.iter().filter(|(prefix, _)| prefix.as_bytes() == usage.prefix);
            let sizes = own.map(|(_, kv)| kv.key.len() + kv.value.len() + OVERHEAD_BYTES);
            prop_assert_eq!(usage.bytes, sizes.sum::<usize>() as u64);

            let limit = usage.rule.max_bytes.unwrap();
            let allowed = if usage.state.is_open() { 0..limit } else { limit * 19 / 20..u64::MAX };
            prop_assert!(allowed.contains(&usage.bytes));
        }
    }
}

//! Transactions and guards.

use kv_proto::Operator::{Equal, Greater, Less, NotEqual};
use kv_proto::transaction::MAX_DEPTH;
use kv_proto::{
    Compare, Delete, LeaseId, Operation, OperationReply, Put, Range, Revision, RpcError, Target,
    Transaction,
};
use kv_testkit::Cluster;
use kv_testkit::semantics::{HOUR_MILLIS, Servers, assert_rejected, check, leased};

#[test]
fn rules_of_transactions() {
    check(
        Cluster::in_process(3),
        &[
            comparisons_see_the_state_before_and_operations_see_each_other,
            every_property_is_compared_with_every_operator,
            a_comparison_over_a_range_must_hold_for_each_key,
            a_branch_changes_a_key_once,
            branches_and_nesting_are_limited,
            a_transaction_without_a_change_makes_no_revision,
            a_guard_over_a_range_notices_deletions,
        ],
    );
}

fn put(key: &str) -> Operation<'_> {
    Put::new(key.as_bytes(), b"value").into()
}

fn delete(key: &str) -> Operation<'_> {
    Delete::key(key.as_bytes()).into()
}

/// Compares in a read and in a write, which take different ways through a server.
fn holds(servers: &Servers, compare: Compare<'_>) -> bool {
    let [read, write] = [vec![], vec![delete("missing")]]
        .map(|then| servers.transaction(Transaction::new([compare], then)).unwrap().1.succeeded);
    assert_eq!(read, write, "{compare:?}");
    write
}

fn comparisons_see_the_state_before_and_operations_see_each_other(servers: &mut Servers) {
    let before = servers.revision();
    let nested = Transaction::new([Compare::missing(b"n1")], [put("n2")]);
    let steps = [put("n1"), nested.into(), Range::prefix(b"n").into()];
    let (revision, reply) = servers.transaction(Transaction::new([], steps)).unwrap();
    let OperationReply::Range(read) = &reply.replies[2] else { panic!("{reply:?}") };
    let changed: Vec<_> = read.kvs.iter().map(|pair| pair.mod_revision).collect();
    assert_eq!((revision, changed), (before.next(), vec![revision; 2]));
}

fn every_property_is_compared_with_every_operator(servers: &mut Servers) {
    let created = servers.put("key", "");
    let lease = servers.grant(HOUR_MILLIS);
    let (changed, _) = servers.put_with(leased(b"key", lease)).unwrap();
    let holding = |key: &[u8], target| {
        let operators = [Equal, NotEqual, Less, Greater].into_iter();
        operators.filter(|it| holds(servers, Compare::new(key, *it, target))).collect::<Vec<_>>()
    };
    for (own, zero) in [
        (Target::Version(2), Target::Version(0)),
        (Target::CreateRevision(created), Target::CreateRevision(Revision::ZERO)),
        (Target::ModRevision(changed), Target::ModRevision(Revision::ZERO)),
        (Target::Lease(lease), Target::Lease(LeaseId::new(0))),
    ] {
        assert_eq!(holding(b"key", own), [Equal]);
        assert_eq!(holding(b"key", zero), [NotEqual, Greater]);
        assert_eq!(holding(b"missing", zero), [Equal]);
    }
    assert_eq!(holding(b"key", Target::Value(b"leased")), [Equal]);
    assert_eq!(holding(b"key", Target::Value(b"z")), [NotEqual, Less]);
    assert_eq!(holding(b"missing", Target::Value(b"")), []);
}

fn a_comparison_over_a_range_must_hold_for_each_key(servers: &mut Servers) {
    let all_have = |target| holds(servers, Compare::new(b"r", Equal, target).up_to(b"s"));
    assert!(all_have(Target::Version(0)) && !all_have(Target::Value(b"")));
    servers.put("r1", "one");
    servers.put("r2", "two");
    assert!(all_have(Target::Version(1)) && !all_have(Target::Value(b"one")));
}

fn a_branch_changes_a_key_once(servers: &mut Servers) {
    for second in [put("key"), delete("key"), Transaction::new([], [put("key")]).into()] {
        assert_rejected(
            servers.transaction(Transaction::new([], [put("key"), second])),
            "duplicate key",
        );
    }
    let allowed = Transaction::new([], [delete("key"), delete("key")]).or_else([put("key")]);
    servers.transaction(allowed).unwrap();
}

fn branches_and_nesting_are_limited(servers: &mut Servers) {
    let wide = |comparisons, then, otherwise| {
        let deletes = |count| vec![delete("key"); count];
        let compare = vec![Compare::missing(b"key"); comparisons];
        servers.transaction(Transaction::new(compare, deletes(then)).or_else(deletes(otherwise)))
    };
    wide(128, 128, 128).unwrap();
    for answer in [wide(129, 1, 1), wide(1, 129, 1), wide(1, 1, 129)] {
        assert_rejected(answer, "128");
    }
    let deep = |depth| {
        (1..depth).fold(Transaction::new([], [put("key")]), |inner, _| {
            Transaction::new([], [inner.into()])
        })
    };
    servers.transaction(deep(MAX_DEPTH)).unwrap();
    assert_rejected(servers.transaction(deep(MAX_DEPTH + 1)), "nesting depth");
}

fn a_transaction_without_a_change_makes_no_revision(servers: &mut Servers) {
    let before = servers.put("key", "");
    let create = Transaction::new([Compare::missing(b"key")], [put("key")]);
    let (revision, reply) = servers.transaction(create.or_else([delete("missing")])).unwrap();
    assert_eq!((reply.succeeded, revision, servers.revision()), (false, before, before));
}

fn a_guard_over_a_range_notices_deletions(servers: &mut Servers) {
    let guard = |revision| Compare::untouched_since(b"g", revision).up_to(b"h");
    let [first, asked, _] = ["g1", "g2", "h"].map(|key| servers.put(key, ""));
    assert!(holds(servers, guard(asked)) && !holds(servers, guard(first)));
    let compacted = servers.delete("g1");
    assert!(!holds(servers, guard(asked)));
    servers.compact(compacted);
    assert!(holds(servers, guard(compacted)));
    let answer = servers.transaction(Transaction::new([guard(asked)], [delete("g2")]));
    assert_eq!(answer, Err(RpcError::Compacted { asked, compacted }));
}

//! Transactions: their rules one by one, and what a naive model says of any of them.

use kv_proto::span::Span;
use kv_proto::{
    Command, Compact, Compare, Delete, Filters, LeaseChange, LeaseId, Limits, Operation,
    OperationReply, Operator, Put, Query, Range, Revision, RpcError, RpcReply, SortBy, Target,
    Transaction, TransactionReply, Write as ProtoWrite,
};
use kv_store::Applied;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use crate::model::{self, Model, Write};
use crate::support::{Fed, at, enclose};

/// A transaction that owns its keys and values.
#[derive(Clone, Debug)]
pub(crate) struct Txn {
    compare: Vec<Comparison>,
    then: Vec<Op>,
    otherwise: Vec<Op>,
}

#[derive(Clone, Debug)]
struct Comparison {
    key: Vec<u8>,
    range_end: Vec<u8>,
    operator: Operator,
    property: Property,
    number: u64,
    value: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
enum Property {
    Version,
    Create,
    Mod,
    Lease,
    Value,
    LastChange,
}

#[derive(Clone, Debug)]
enum Op {
    /// A nested transaction is a write, too.
    Write(Write),
    Range(Range, Filters),
}

impl Txn {
    pub(crate) fn borrowed(&self) -> Transaction<'_> {
        let compare: Vec<_> = self.compare.iter().map(Comparison::borrowed).collect();
        let [then, otherwise] = [&self.then, &self.otherwise]
            .map(|branch| branch.iter().map(Op::borrowed).collect::<Vec<_>>());
        Transaction::new(compare, then).or_else(otherwise)
    }
}

fn encode(transaction: Transaction<'_>) -> Vec<u8> {
    enclose(&ProtoWrite::Transaction(transaction), None)
}

impl Comparison {
    fn borrowed(&self) -> Compare<'_> {
        let revision = Revision::new(self.number);
        let target = match self.property {
            Property::Version => Target::Version(self.number),
            Property::Create => Target::CreateRevision(revision),
            Property::Mod => Target::ModRevision(revision),
            Property::Lease => Target::Lease(LeaseId::new(self.number)),
            Property::Value => Target::Value(&self.value),
            Property::LastChange => Target::LastChange(revision),
        };
        Compare::new(&self.key, self.operator, target).up_to(&self.range_end)
    }

    /// Whether it holds for the model at `revision`.
    fn holds(&self, model: &Model, revision: u64, compacted: Revision) -> Result<bool, RpcError> {
        let holds = |number: u64| self.operator.admits(number.cmp(&self.number));
        if matches!(self.property, Property::LastChange) {
            model.check_revision(Revision::new(self.number), compacted)?;
            let last = model.last_change(&self.key, &self.range_end, revision);
            return Ok(holds(last.max(self.number)));
        }
        let pairs = model.pairs(&self.key, &self.range_end, revision);
        if pairs.is_empty() {
            return Ok(!matches!(self.property, Property::Value) && holds(0));
        }
        Ok(pairs.iter().all(|kv| match self.property {
            Property::Version => holds(kv.version),
            Property::Create => holds(kv.create_revision.get()),
            Property::Mod => holds(kv.mod_revision.get()),
            Property::Lease => holds(kv.lease.map_or(0, LeaseId::get)),
            Property::Value => self.operator.admits((*kv.value).cmp(&self.value)),
            Property::LastChange => unreachable!("it is not about single pairs"),
        }))
    }
}

impl Op {
    fn borrowed(&self) -> Operation<'_> {
        match self {
            Self::Write(Write::Put { key, value, lease, prev }) => {
                Put { key, value: value.as_deref(), lease: *lease, prev: *prev }.into()
            }
            Self::Write(Write::Delete { key, range_end, prev }) => {
                Delete { key, range_end, prev: *prev }.into()
            }
            Self::Write(Write::Txn(txn)) => txn.borrowed().into(),
            Self::Range(range, filters) => Query::from(range.clone()).filtered(*filters).into(),
        }
    }

    /// The keys that it may put, and the ranges that it may delete.
    fn writes(&self) -> (Vec<&[u8]>, Vec<Span<'_>>) {
        match self {
            Self::Write(Write::Put { key, .. }) => (vec![key], vec![]),
            Self::Write(Write::Delete { key, range_end, .. }) => {
                (vec![], Span::parse(key, range_end).into_iter().collect())
            }
            Self::Range(..) => Default::default(),
            Self::Write(Write::Txn(txn)) => {
                let branches = txn.then.iter().chain(&txn.otherwise).map(Op::writes);
                let (puts, deletes): (Vec<_>, Vec<_>) = branches.unzip();
                (puts.concat(), deletes.concat())
            }
        }
    }

    fn changes_a_key_of(&self, other: &Self) -> bool {
        let (puts, deletes) = self.writes();
        let (other_puts, other_deletes) = other.writes();
        let are_in = |puts: &[&[u8]], deletes: &[Span<'_>]| {
            puts.iter().any(|put| deletes.iter().any(|span| span.contains(put)))
        };
        puts.iter().any(|put| other_puts.contains(put))
            || are_in(&puts, &other_deletes)
            || are_in(&other_puts, &deletes)
    }
}

impl Txn {
    /// Whether no store may carry it out, whatever it holds.
    fn is_invalid(&self) -> bool {
        self.has_empty_key() || self.changes_a_key_twice()
    }

    fn has_empty_key(&self) -> bool {
        let branches = self.then.iter().chain(&self.otherwise);
        self.compare.iter().any(|compare| compare.key.is_empty())
            || branches.into_iter().any(|op| match op {
                Op::Write(Write::Put { key, .. } | Write::Delete { key, .. }) => key.is_empty(),
                Op::Range(range, _) => range.key.is_empty(),
                Op::Write(Write::Txn(txn)) => txn.has_empty_key(),
            })
    }

    fn changes_a_key_twice(&self) -> bool {
        let has_pair = |branch: &[Op]| {
            branch.iter().enumerate().any(|(at, op)| {
                let nested = matches!(op, Op::Write(Write::Txn(txn)) if txn.changes_a_key_twice());
                nested || branch[..at].iter().any(|other| op.changes_a_key_of(other))
            })
        };
        has_pair(&self.then) || has_pair(&self.otherwise)
    }
}

impl Model {
    /// Carries out a transaction. An invalid one has an error without a reason.
    pub(crate) fn transaction(
        &mut self,
        txn: &Txn,
        compacted: Revision,
    ) -> Result<TransactionReply, RpcError> {
        if txn.is_invalid() {
            return Err(RpcError::InvalidArgument { reason: String::new() });
        }
        self.run(txn, compacted)
    }

    fn run(&mut self, txn: &Txn, compacted: Revision) -> Result<TransactionReply, RpcError> {
        // The revision rises only after the transaction.
        let before = self.revision();
        let mut succeeded = true;
        for comparison in &txn.compare {
            succeeded = succeeded && comparison.holds(self, before, compacted)?;
        }

        let branch = if succeeded { &txn.then } else { &txn.otherwise };
        let replies = branch.iter().map(|op| {
            Ok(match op {
                Op::Write(Write::Put { key, value, lease, prev }) => {
                    OperationReply::Put(self.put(key, value.as_deref(), *lease, *prev)?)
                }
                Op::Write(Write::Delete { key, range_end, prev }) => {
                    OperationReply::Delete(self.delete(key, range_end, *prev)?)
                }
                Op::Range(range, filters) => {
                    OperationReply::Range(self.query(range, *filters, compacted)?)
                }
                Op::Write(Write::Txn(txn)) => {
                    OperationReply::Transaction(self.run(txn, compacted)?)
                }
            })
        });
        let replies = replies.collect::<Result<_, RpcError>>()?;
        Ok(TransactionReply::new(succeeded, replies))
    }
}

fn comparison() -> impl Strategy<Value = Comparison> {
    let operator = prop_oneof![
        Just(Operator::Equal),
        Just(Operator::NotEqual),
        Just(Operator::Less),
        Just(Operator::Greater),
    ];
    let property = prop_oneof![
        Just(Property::Version),
        Just(Property::Create),
        Just(Property::Mod),
        Just(Property::Lease),
        Just(Property::Value),
        Just(Property::LastChange),
    ];
    let range_end = model::range_end();
    let number = prop_oneof![3 => 0..6u64, 1 => 0..60u64];

    (model::key(), range_end, operator, property, number, vec(any::<u8>(), 0..3)).prop_map(
        |(key, range_end, operator, property, number, value)| Comparison {
            key,
            range_end,
            operator,
            property,
            number,
            value,
        },
    )
}

pub(crate) fn filters() -> impl Strategy<Value = Filters> {
    let revision = || option::weighted(0.2, (0..40u64).prop_map(Revision::new));
    (revision(), revision(), revision(), revision()).prop_map(|(a, b, c, d)| {
        let mut filters = Filters::default();
        filters.min_mod_revision = a;
        filters.max_mod_revision = b;
        filters.min_create_revision = c;
        filters.max_create_revision = d;
        filters
    })
}

fn range() -> impl Strategy<Value = Range> {
    (model::range(), proptest::bool::weighted(0.5)).prop_map(|(mut range, reads_earlier)| {
        range.options.revision = range.options.revision.filter(|_| reads_earlier);
        range
    })
}

pub(crate) fn txn() -> impl Strategy<Value = Txn> {
    let txn = |op: BoxedStrategy<Op>| {
        (vec(comparison(), 0..3), vec(op.clone(), 0..4), vec(op, 0..4))
            .prop_map(|(compare, then, otherwise)| Txn { compare, then, otherwise })
    };
    let op = prop_oneof![
        3 => model::plain_write().prop_map(Op::Write),
        1 => (range(), filters()).prop_map(|(range, filters)| Op::Range(range, filters)),
    ];
    let op = op.boxed();
    let nested =
        prop_oneof![6 => op.clone(), 1 => txn(op).prop_map(|txn| Op::Write(Write::Txn(txn)))];
    txn(nested.boxed())
}

fn apply(fed: &mut Fed, transaction: Transaction<'_>) -> Applied {
    fed.apply_bytes(&encode(transaction))
}

/// The answer to a transaction that is carried out.
fn run(fed: &mut Fed, transaction: Transaction<'_>) -> TransactionReply {
    match apply(fed, transaction).result {
        Ok(RpcReply::Transaction(reply)) => reply,
        other => panic!("a transaction was answered with {other:?}"),
    }
}

fn refusal(fed: &mut Fed, transaction: Transaction<'_>) -> String {
    let before = (fed.revision(), fed.range(&Range::prefix(b"")));
    let error = apply(fed, transaction).result.expect_err("it is refused").to_string();
    assert_eq!((fed.revision(), fed.range(&Range::prefix(b""))), before, "nothing has changed");
    error
}

fn put(key: &'static str, value: &'static str) -> Operation<'static> {
    Put::new(key.as_bytes(), value.as_bytes()).into()
}

fn delete(key: &'static str, range_end: &'static str) -> Operation<'static> {
    Delete { key: key.as_bytes(), range_end: range_end.as_bytes(), prev: false }.into()
}

#[test]
fn a_guarded_put_changes_only_what_the_guard_has_seen() {
    let mut fed = Fed::new();
    let create = || Transaction::new([Compare::missing(b"lock")], [put("lock", "a")]);
    assert!(run(&mut fed, create()).succeeded);
    assert!(!run(&mut fed, create()).succeeded);
    assert_eq!(fed.revision(), 2, "the second one changed nothing");
    for (seen, succeeds) in [(1, false), (2, true), (2, false)] {
        let guard = Compare::unchanged_since(b"lock", Revision::new(seen));
        let reply = run(&mut fed, Transaction::new([guard], [put("lock", "b")]));
        assert_eq!(reply.succeeded, succeeds);
    }
}

#[test]
fn rule_01_all_changes_share_a_revision_and_stay_in_their_order() {
    let mut fed = Fed::new();
    fed.put("old", "1");
    let operations = [put("z", "1"), delete("old", ""), put("a", "1")];
    let reply = run(&mut fed, Transaction::new([], operations));
    assert_eq!((fed.revision(), reply.replies.len()), (3, 3));
    let revisions = fed.range(&Range::prefix(b"")).kvs.into_iter().map(|kv| kv.mod_revision.get());
    assert_eq!(revisions.collect::<Vec<_>>(), [3, 3]);
}

#[test]
fn rule_15_comparisons_see_the_store_before_and_operations_those_before_them() {
    let mut fed = Fed::new();
    let nested = Transaction::new([Compare::missing(b"k")], [put("nested", "1")]);
    let read = Range::key(*b"k");
    let reply = run(&mut fed, Transaction::new([], [put("k", "1"), nested.into(), read.into()]));
    let [_, OperationReply::Transaction(nested), OperationReply::Range(read)] = &*reply.replies
    else {
        panic!("other answers: {reply:?}");
    };
    assert!(nested.succeeded);
    assert_eq!((read.count, &*read.kvs[0].value), (1, b"1".as_slice()));
}

#[test]
fn a_failing_operation_leaves_no_trace_of_those_before_it() {
    let mut fed = Fed::new();
    fed.put("k", "1");
    let keep = Put { key: b"missing", value: None, lease: LeaseChange::Detach, prev: false };
    let error = refusal(&mut fed, Transaction::new([], [put("k", "2"), keep.into()]));
    assert!(error.contains("does not exist"), "{error}");
}

#[test]
fn rule_17_a_key_changes_once_in_a_branch() {
    let mut fed = Fed::new();
    let nested = |operation| Transaction::new([], [operation]).into();
    let either = Transaction::new([], [put("a", "1")]).or_else([put("a", "2")]);

    for twice in [
        [put("a", "1"), put("a", "2")],
        [put("b", "1"), delete("a", "c")],
        [delete("a", "\0"), nested(put("z", "1"))],
        [nested(put("a", "1")), nested(delete("a", ""))],
        [put("a", "1"), either.clone().into()],
    ] {
        let error = refusal(&mut fed, Transaction::new([], twice.clone()));
        assert!(error.contains("duplicate key"), "{twice:?}: {error}");
    }

    for once in [
        [delete("a", "c"), delete("b", "d")],
        [put("b", "1"), delete("a", "b")],
        [either.into(), put("b", "1")],
    ] {
        run(&mut fed, Transaction::new([], once));
    }
    run(&mut fed, Transaction::new([], [put("a", "1")]).or_else([put("a", "2")]));
}

#[test]
fn a_transaction_that_only_reads_needs_no_entry() {
    let mut fed = Fed::new();
    fed.put("k", "1");
    let nested = Transaction::new([], [Range::key(*b"k").into()]);
    let read = Transaction::new([Compare::missing(b"k")], []).or_else([nested.into()]);
    assert!(read.is_read_only());
    assert_eq!(fed.store.read_transaction(&read), Ok(run(&mut fed, read)));
    let write = Transaction::new([], [Transaction::new([], [put("k", "2")]).into()]);
    assert!(!write.is_read_only());
}

#[test]
fn a_lock_finds_the_holder_before_it() {
    let mut fed = Fed::new();
    for key in ["lock/b", "lock/c", "lock/a"] {
        fed.put(key, "");
    }
    let mut range = Range::prefix(b"lock/");
    range.options.limit = Some(1);
    range.options.sort_by = SortBy::CreateRevision;
    range.options.direction = kv_proto::Direction::Descending;
    let mut filters = Filters::default();
    filters.max_create_revision = Some(Revision::new(3));
    let query = Query::from(range).filtered(filters);
    let reply = run(&mut fed, Transaction::new([], [query.into()]));
    let [OperationReply::Range(range)] = &*reply.replies else { panic!("{reply:?}") };
    assert_eq!(&*range.kvs[0].key, b"lock/c", "filtered and sorted before it was cut");
    assert_eq!((range.count, range.more), (3, true));
}

#[test]
fn rule_17_the_limits_of_a_transaction_are_named() {
    let limits =
        Limits { max_reply_bytes: 64, max_value_bytes: 32, max_key_bytes: 8, ..Limits::default() };
    let mut fed = Fed::with_limits(limits);
    let many = vec![kv_proto::Delete::key(b"a").into(); 129];
    assert!(refusal(&mut fed, Transaction::new([], many)).contains("limit of 128"));
    let mut deep = Transaction::new([], [put("a", "1")]);
    for _ in 0..129 {
        deep = Transaction::new([], [deep.into()]);
    }
    assert!(refusal(&mut fed, deep).contains("limit of 129"));
    for key in ["a", "b", "c"] {
        fed.put(key, "thirty bytes of a value, or so");
    }
    let read = || Operation::from(Range::prefix(b""));
    let error = refusal(&mut fed, Transaction::new([], [put("d", "1"), read()]));
    assert!(error.contains("size of the response"), "{error}");
    let mut range = Range::prefix(b"");
    range.options.limit = Some(2);
    run(&mut fed, Transaction::new([], [put("d", "1"), range.into()]));
}

#[test]
fn an_earlier_revision_is_read_beside_a_write() {
    let mut fed = Fed::new();
    fed.put("k", "1");
    fed.put("k", "2");
    let earlier = Operation::from(at(Range::key(*b"k"), 2));
    let undo = Transaction::new([], [put("k", "3"), earlier]);
    assert_eq!(ProtoWrite::Transaction(undo.clone()).feature_level(), 3);
    let reply = run(&mut fed, undo);
    let [_, OperationReply::Range(range)] = &*reply.replies else { panic!("{reply:?}") };
    assert_eq!((&*range.kvs[0].value, range.count), (b"1".as_slice(), 1));
    assert_eq!(fed.get("k").map(|kv| kv.version), Some(3));
}

/// Below feature level 3, each replica forgets by itself. So they may only agree on what happened
/// since.
#[test]
fn rule_07_replicas_that_forgot_differently_agree_on_every_transaction() {
    let mut replicas = [5, 1_000].map(|revisions| Fed::with_retention(revisions, u64::MAX));
    for fed in &mut replicas {
        for number in 0..20 {
            fed.put("k", &number.to_string());
        }
        fed.raise_feature_level(3);
        fed.put("k", "after");
        fed.put("k", "the level rose");
    }

    for revision in 1..=24 {
        let earlier = Operation::from(at(Range::key(*b"k"), revision));
        let guard = Compare::untouched_since(b"k", Revision::new(revision));
        for transaction in [
            Transaction::new([], [put("k", "beside it"), earlier]),
            Transaction::new([guard], [put("k", "guarded")]),
        ] {
            let [left, right] = replicas
                .each_mut()
                .map(|fed| (apply(fed, transaction.clone()), fed.store.digest()));
            assert_eq!(left, right, "at revision {revision}");
        }
    }

    let compacted = replicas.map(|fed| fed.store.compacted_revision().get());
    assert_eq!(compacted, [16, 1], "what each of them kept can still be read");
}

/// The deleted keys that one replica still has would take these guards beyond the limit of work.
#[test]
fn rule_07_deletions_that_some_replicas_forgot_do_not_count_against_a_guard() {
    let replies = [5, 100_000].map(|revisions| {
        let mut fed = Fed::with_retention(revisions, u64::MAX);
        (0..8_000).for_each(|number| _ = fed.put(&format!("gone/{number}"), ""));
        fed.delete("gone/", "gone0");
        (0..1_000).for_each(|_| _ = fed.put("other", ""));
        fed.raise_feature_level(3);
        let guard = Compare::untouched_since(b"gone/", fed.store.revision()).up_to(b"gone0");
        apply(&mut fed, Transaction::new(vec![guard; 128], [put("k", "guarded")]))
    });
    assert!(replies[0].result.is_ok(), "{replies:?}");
    assert_eq!(replies[0], replies[1]);
}

#[test]
fn rule_39_a_guard_over_a_range_sees_deletions() {
    let mut fed = Fed::new();
    fed.put("job/1", "a");
    fed.put("job/2", "b");
    let seen = fed.revision();
    fed.put("other", "");
    let untouched =
        |revision| Compare::untouched_since(b"job/", Revision::new(revision)).up_to(b"job0");
    let clear = |revision| Transaction::new([untouched(revision)], [delete("job/", "job0")]);
    let nothing = |revision| Transaction::new([untouched(revision)], []);

    assert_eq!(ProtoWrite::Transaction(nothing(seen)).feature_level(), 3);
    assert!(run(&mut fed, nothing(seen)).succeeded);
    assert!(!run(&mut fed, nothing(seen - 1)).succeeded, "the second one was put then");

    fed.delete("job/1", "");
    assert!(!run(&mut fed, clear(seen)).succeeded, "what was deleted is a change");
    let now = fed.revision();
    assert!(run(&mut fed, clear(now)).succeeded);
    assert!(refusal(&mut fed, clear(now + 2)).contains("does not exist yet"));

    fed.apply(Command::Compact(Compact::Revision(Revision::new(now)))).result.expect("it exists");
    assert!(!run(&mut fed, nothing(now)).succeeded, "legal at the compacted revision");
    assert!(refusal(&mut fed, nothing(now - 1)).contains("was compacted"));
}

#[test]
fn rule_16_a_comparison_holds_for_every_key_and_a_missing_one_has_zeros_and_no_value() {
    use Operator::{Equal, Greater, Less, NotEqual};
    let mut fed = Fed::new();
    for (key, value) in [("a", "x"), ("b", "x"), ("b", "y")] {
        fed.put(key, value);
    }
    let mut holding = |key: &str, range_end: &str, target| {
        let holds = |operator: &Operator| {
            let compare = Compare::new(key.as_bytes(), *operator, target);
            run(&mut fed, Transaction::new([compare.up_to(range_end.as_bytes())], [])).succeeded
        };
        [Equal, NotEqual, Less, Greater].into_iter().filter(holds).collect::<Vec<_>>()
    };

    assert_eq!(holding("b", "", Target::Version(2)), [Equal]);
    assert_eq!(holding("b", "", Target::CreateRevision(Revision::new(4))), [NotEqual, Less]);
    assert_eq!(holding("b", "", Target::ModRevision(Revision::new(3))), [NotEqual, Greater]);
    assert_eq!(holding("b", "", Target::Value(b"xx")), [NotEqual, Greater]);
    assert_eq!(holding("a", "c", Target::Version(3)), [NotEqual, Less]);
    assert_eq!(holding("a", "c", Target::Version(2)), [], "each fails for one of the keys");

    for range_end in ["", "z"] {
        assert_eq!(holding("c", range_end, Target::Version(0)), [Equal]);
        assert_eq!(holding("c", range_end, Target::CreateRevision(Revision::ZERO)), [Equal]);
        assert_eq!(holding("c", range_end, Target::ModRevision(Revision::ZERO)), [Equal]);
        assert_eq!(holding("c", range_end, Target::Lease(LeaseId::new(0))), [Equal]);
        assert_eq!(holding("c", range_end, Target::Value(b"")), []);
    }
}

#[test]
fn rule_18_a_transaction_that_writes_nothing_does_not_advance_the_revision() {
    let mut fed = Fed::new();
    let before = fed.put("a", "1");
    let transaction = Transaction::new([Compare::missing(b"a")], [put("a", "2")])
        .or_else([delete("b", "z"), Range::key("a").into()]);
    assert_eq!(run(&mut fed, transaction).replies.len(), 2);
    assert_eq!(fed.revision(), before);
}

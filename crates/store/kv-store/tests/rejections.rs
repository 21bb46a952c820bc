//! The outcome of a rejected write with an identity enters the digest, with its sentence.
//!
//! The sentences and digests here are those of the release that introduced feature level 3. Never
//! update them: a node that computes others is taken for corrupt by the released ones.

use kv_proto::write_id::MAX_VALID_MILLIS;
use kv_proto::{
    ClusterCommand, Command, Compact, Compare, Delete, Import, LeaseChange, LeaseCommand, LeaseId,
    Operation, Operator, Put, Range, Revision, RpcError, Setting, SortBy, Target, Transaction,
    Write, WriteId,
};

use crate::support::{Fed, at, enclose};

const PUT: Put<'static> = Put::new(b"key", b"value");

fn at_level_3() -> Fed {
    let mut fed = Fed::new();
    fed.raise_feature_level(3);
    fed
}

/// Applies a write with an identity, and returns the error that the store keeps for it.
fn reject(fed: &mut Fed, write: &Write<'_>) -> RpcError {
    let identity = WriteId::new(fed.store.applied_index(), 1, 1, MAX_VALID_MILLIS);
    let error = fed.apply_bytes(&enclose(write, Some(identity))).result.expect_err("rejected");
    let mut question = Vec::new();
    identity.encode_question(&mut question).expect("it is short");
    assert_eq!(fed.apply_bytes(&question).result, Err(error.clone()), "the outcome is kept");
    error
}

#[track_caller]
fn assert_sentence(fed: &mut Fed, write: &Write<'_>, expected: &str) {
    match kv_proto::old_data::untyped(reject(fed, write)) {
        RpcError::InvalidArgument { reason } | RpcError::Malformed { reason } => {
            assert_eq!(reason, expected);
        }
        other => panic!("expected \"{expected}\", found {other:?}"),
    }
}

/// A transaction that writes, so that it can have an identity.
fn writing<'a>(compare: Vec<Compare<'a>>, mut then: Vec<Operation<'a>>) -> Write<'a> {
    then.push(PUT.into());
    Write::Transaction(Transaction::new(compare, then))
}

fn grant(id: Option<u64>, ttl_millis: u64) -> Write<'static> {
    Write::Lease(LeaseCommand::Grant { id: id.map(LeaseId::new), ttl_millis })
}

#[test]
fn invalid_transactions_have_the_released_digest() {
    let fed = &mut at_level_3();
    let mut nothing = Range::key("key");
    nothing.options.limit = Some(0);
    assert_sentence(
        fed,
        &writing(vec![], vec![nothing.into()]),
        "a limit of 0 returns nothing: leave it out, or ask for the count only",
    );
    assert_sentence(
        fed,
        &writing(vec![Compare::missing(b"key"); 4096], vec![]),
        "the transaction has 4097 comparisons and operations in all, above the limit of 4096: \
         split it",
    );
    assert_sentence(
        fed,
        &writing(vec![Compare::missing(b"key"); 129], vec![]),
        "the transaction has 129 comparisons, above the limit of 128: split it, or raise the limit \
         with 'kv-cli config set max-txn-ops'",
    );
    assert_sentence(
        fed,
        &writing(vec![], vec![Range::key("key").into(); 128]),
        "the transaction has 129 operations, above the limit of 128: split it, or raise the limit \
         with 'kv-cli config set max-txn-ops'",
    );

    let long = [b'k'; 65];
    let shortened = format!("{}...", "k".repeat(64));
    for (key, shown) in [(&b"\"\xff\n"[..], r#"\"\xff\n"#), (&long, &shortened)] {
        assert_sentence(
            fed,
            &writing(vec![], vec![Put::new(key, b"").into(); 2]),
            &format!(
                "one branch of the transaction changes the key \"{shown}\" twice: keep one of the \
                 changes"
            ),
        );
    }

    assert_eq!(fed.store.digest().1, 0xf9e5_9932_5ef3_7ac9);
}

#[test]
fn rejected_leases_have_the_released_digest() {
    let fed = &mut at_level_3();
    assert_sentence(fed, &grant(None, 1000), "a lease whose proposer has chosen no id");
    assert_sentence(
        fed,
        &grant(Some(0), 1000),
        "a lease cannot have the id 0, which stands for none: leave it out, or use another",
    );
    assert_sentence(
        fed,
        &grant(Some(1), u64::MAX),
        "a time to live of 18446744073709551 s is above the limit of 9000000000 s: use a shorter \
         one",
    );

    let mut limit = Vec::new();
    let change = [(Setting::MaxLeases, Some(1))].into_iter().collect();
    ClusterCommand::Settings(change).encode(&mut limit).expect("it is short");
    fed.apply_bytes(&limit).result.expect("the setting exists");
    fed.apply_bytes(&enclose(&grant(Some(1), 1000), None)).result.expect("the first lease");
    assert_sentence(
        fed,
        &grant(Some(2), 1000),
        "the cluster would have 2 leases, above the limit of 1: let keys share a lease, or raise \
         the limit with 'kv-cli config set max-leases'",
    );

    assert_eq!(fed.store.digest().1, 0x73dc_af48_aee8_35b6);
}

#[test]
fn writes_over_too_many_keys_have_the_released_digest() {
    let fed = &mut at_level_3();
    for number in 0..10_001 {
        fed.put(&format!("many/{number}"), "");
    }

    let delete = Delete { key: b"many/", range_end: b"many0", prev: true };
    assert_sentence(
        fed,
        &Write::Command(Command::Delete(delete)),
        "the delete would return 10001 pairs, above the limit of 10000 in one answer: delete a \
         smaller range, or do not ask for what was there",
    );
    assert_sentence(
        fed,
        &writing(vec![], vec![delete.into()]),
        "the transaction would return more than fits into one answer: give its ranges limits, or \
         split it",
    );

    let mut count = at(Range::prefix(b"many/"), fed.revision());
    count.options.count_only = true;
    assert_sentence(
        fed,
        &writing(vec![], vec![count.into(); 100]),
        "the transaction would look at more than 1000000 keys: name smaller ranges",
    );

    assert_eq!(fed.store.digest().1, 0xe6fe_41cb_1ee6_32af);
}

#[test]
fn writes_over_too_many_bytes_have_the_released_digest() {
    let fed = &mut at_level_3();
    let value = "v".repeat(1 << 20);
    for number in 0..64 {
        fed.put(&format!("large/{number}"), &value);
    }
    fed.put("large/one more", "v");

    let all = Compare::new(b"large/", Operator::Less, Target::Value(b"w")).up_to(b"large0");
    assert_sentence(
        fed,
        &writing(vec![all], vec![]),
        "the transaction would load more than 67108864 bytes of values: split it",
    );

    let mut sorted = at(Range::prefix(b"large/"), fed.revision());
    sorted.options.sort_by = SortBy::Value;
    assert_sentence(
        fed,
        &writing(vec![], vec![sorted.into()]),
        "more than 67108864 bytes of values would have to be sorted: sort a smaller range, or by \
         something else",
    );

    assert_eq!(fed.store.digest().1, 0x0981_d479_854e_63cc);
}

#[test]
fn a_write_during_an_import_has_the_released_digest() {
    let fed = &mut at_level_3();
    let import = Import::new([], Revision::new(5));
    fed.apply_bytes(&enclose(&Write::Import(import), None)).result.expect("the store is new");
    assert_sentence(
        fed,
        &Write::Command(Command::Put(PUT)),
        "the store takes over the content of another one, and refuses other writes until that ends",
    );
    assert_eq!(fed.store.digest().1, 0x0bb3_bc68_23ac_c681);
}

#[test]
fn errors_without_a_sentence_have_the_released_digest() {
    let fed = &mut at_level_3();
    fed.put("other", "value");
    fed.apply(Command::Compact(Compact::Keep(0))).result.expect("a compaction");
    let put = |put| Write::Command(Command::Put(put));
    let read_at = |revision| writing(vec![], vec![at(Range::key("key"), revision).into()]);
    let writes = [
        put(Put::new(&[b'k'; 5000], b"")),
        put(Put::new(b"", b"")),
        read_at(9),
        read_at(1),
        put(Put { value: None, ..PUT }),
        put(Put { lease: LeaseChange::Attach(LeaseId::new(7)), ..PUT }),
    ];
    assert_eq!(writes.map(|write| reject(fed, &write).code()), [4, 5, 6, 7, 8, 9]);
    assert_eq!(fed.store.digest().1, 0x5065_a65c_5b43_3086);
}

#[test]
fn from_level_5_an_outcome_holds_the_typed_error() {
    let mut fed = Fed::new();
    fed.raise_feature_level(5);
    let too_many = writing(vec![Compare::missing(b"key"); 129], vec![]);
    assert_eq!(reject(&mut fed, &too_many), kv_proto::LimitKind::TxnComparisons.exceeded(129, 128));
    assert_eq!(reject(&mut fed, &grant(Some(0), 1000)), RpcError::ZeroLeaseId);
    assert_eq!(fed.store.digest().1, 0x80dd_839c_93da_f29b);
}

//! Pins keep compacted revisions for long reads, and change nothing that replicas must agree on.

use kv_proto::{Command, Compact, Filters, Range, RangeReply, RpcError, RpcReply};
use kv_store::AlarmClearing;

use crate::support::{Fed, at};

fn filled() -> Fed {
    let mut fed = Fed::new();
    fed.raise_feature_level(kv_proto::FEATURE_LEVEL);
    for key in ["a", "b", "c"] {
        fed.put(key, "old");
    }
    fed
}

/// Changes every key, and compacts. Returns the number of versions that wait to be removed.
fn supersede(fed: &mut Fed) -> u64 {
    fed.put("a", "new");
    fed.delete("b", "d");
    fed.put("c", "again");
    fed.put("d", "new");
    match fed.apply(Command::Compact(Compact::Keep(0))).result {
        Ok(RpcReply::Compact(reply)) => reply.overdue,
        other => panic!("{other:?}"),
    }
}

fn read_pinned(fed: &Fed, range: &Range) -> Result<RangeReply, RpcError> {
    Ok(fed.store.find_pinned(range, &Filters::default())?.complete().unwrap())
}

#[test]
fn a_compacted_revision_stays_for_pinned_reads_until_its_last_pin_is_dropped() {
    let mut fed = filled();
    let [first, second] = [(); 2].map(|()| fed.store.pins().pin());
    let old = at(Range::prefix(b""), fed.revision());
    let expected = fed.range(&old);
    assert_eq!(supersede(&mut fed), 0, "a physical compaction does not wait for a pin");
    drop(first);
    supersede(&mut fed);
    assert!(matches!(fed.store.range(&old), Err(RpcError::Compacted { .. })));
    assert_eq!(read_pinned(&fed, &old), Ok(expected));

    // A later pin does not keep the earlier revision.
    let _later = fed.store.pins().pin();
    drop(second);
    fed.put("e", "any entry removes versions");
    assert!(matches!(read_pinned(&fed, &old), Err(RpcError::Compacted { .. })));
    assert_eq!(fed.store.stats().superseded_versions, 0);
}

#[test]
fn a_replica_with_a_pin_stays_equal_to_one_without() {
    let [mut pinned, mut other] = [filled(), filled()];
    let _pin = pinned.store.pins().pin();
    for _ in 0..3 {
        supersede(&mut pinned);
        supersede(&mut other);
        assert_eq!(pinned.store.digest(), other.store.digest());
        assert_eq!(pinned.range(&Range::prefix(b"")), other.range(&Range::prefix(b"")));
    }
}

#[test]
fn a_pin_outlasts_a_deletion_that_exceeds_its_allowance() {
    let mut fed = filled();
    fed.store.keep_memory(1 << 20);
    let padding = "x".repeat(4000);
    for number in 0..52_000 {
        fed.put(&format!("long/{number:05}{padding}"), "");
    }
    let _pin = fed.store.pins().pin();
    let old = at(Range::key("a"), fed.revision());
    fed.delete("a", "z");
    fed.put("later", "");
    fed.apply(Command::Compact(Compact::Keep(0)));
    while fed.store.is_deleting() {
        fed.store.sweep(10_000).unwrap();
    }
    fed.put("e", "any entry removes versions");
    assert_eq!(read_pinned(&fed, &old).map(|reply| reply.kvs.len()), Ok(1));
}

#[test]
fn a_pin_is_lost_before_it_raises_the_memory_alarm() {
    let mut fed = filled();
    fed.store.limit_memory(1, fed.store.memory_bytes() + (1 << 20));
    let _pin = fed.store.pins().pin();
    let old = at(Range::key("a"), fed.revision());
    for number in 0..2000 {
        let key = format!("{number:01000}");
        fed.put(&key, "");
        fed.delete(&key, "");
        fed.apply(Command::Compact(Compact::Keep(0)));
        assert_eq!(
            fed.store.due_alarm(u64::MAX, 1, AlarmClearing::Automatic),
            None,
            "after {number} keys"
        );
    }
    assert!(matches!(read_pinned(&fed, &old), Err(RpcError::Compacted { .. })));
}

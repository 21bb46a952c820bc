//! Tests that an answer which is completed later equals an immediate one.

use kv_proto::{KeyValue, Put, Range, SortBy};
use kv_store::{Options, Store};

use crate::support::sim_disk::Dice;
use crate::support::workload::{apply_until, forgetful, reference};
use crate::support::{at, encode, entry};

/// Answers are completed in any order and on other threads. Meanwhile, their values are
/// overwritten, compacted and removed from the file, and the store is closed.
#[test]
fn a_pending_answer_is_not_changed_by_later_entries() {
    let dir = tempfile::tempdir().expect("a directory for tests");
    let mut store = Store::open(&dir.path().join("state"), &forgetful()).expect("it opens");
    let mut in_memory = reference(&forgetful(), 0);
    let mut dice = Dice(7);
    let mut open = Vec::new();
    let mut missing = 0;

    for _ in 0..400 {
        let last = store.applied_index() + dice.roll(30);
        apply_until(&mut store, last).expect("the disk works");
        apply_until(&mut in_memory, last).expect("it has no disk");
        if dice.roll(3) == 0 {
            store.flush().expect("the disk works");
        }

        let oldest = store.compacted_revision().get();
        let newest = store.revision().get();
        let mut range = at(Range::prefix(b""), oldest + dice.roll(newest - oldest + 1));
        if dice.roll(4) == 0 {
            range.options.sort_by = SortBy::Value;
            range.options.limit = Some(1 + u32::try_from(dice.roll(60)).expect("it is small"));
            range.options.keys_only = dice.roll(2) == 0;
        }

        let pending = store.find(&range).expect("it can be read");
        missing += pending.missing();
        assert_eq!(pending.is_complete(), pending.missing() == 0);
        let expected = in_memory.range(&range).expect("it can be read");
        let size_bytes = |kv: &KeyValue| kv.key.len() + kv.value.len();
        assert_eq!(pending.size_bytes(), expected.kvs.iter().map(size_bytes).sum::<usize>());
        open.push((pending, expected));

        while open.len() > 20 || !open.is_empty() && dice.roll(3) == 0 {
            let one = usize::try_from(dice.roll(open.len() as u64)).expect("a place");
            let (pending, expected) = open.swap_remove(one);
            let completed = std::thread::spawn(|| pending.complete()).join().expect("no panic");
            assert_eq!(completed.expect("the disk works"), expected);
        }
    }

    assert!(missing > 2_000, "{missing} values were on disk");
    drop(store);
    assert!(!open.is_empty());
    for (pending, expected) in open {
        assert_eq!(pending.complete().expect("the disk works"), expected);
    }
}

/// Successive reads share a view of the file. A read after the next entry needs a new one, because
/// the old view lacks the values written since.
#[test]
fn a_read_finds_values_written_after_the_previous_read() {
    let dir = tempfile::tempdir().expect("a directory for tests");
    let options = Options { cache_bytes: 0, read_cache_bytes: 0, ..Options::default() };
    let mut store = Store::open(&dir.path().join("state"), &options).expect("it opens");

    let mut open = Vec::new();
    for index in (1..40).step_by(2) {
        let key = index.to_string();
        let value = vec![7; 5_000];
        let put = kv_proto::Command::Put(Put::new(key.as_bytes(), &value));
        store.apply(entry(index), &encode(&put)).expect("the disk works");
        store.flush().expect("the disk works");
        // Written values leave the memory with the next entry.
        store.skip(entry(index + 1)).expect("the disk works");
        for _ in 0..2 {
            let pending = store.find(&Range::key(key.as_bytes())).expect("it can be read");
            assert_eq!((pending.missing(), pending.pairs()), (1, 1));
            open.push((pending, value.clone()));
        }
    }

    for (pending, value) in open {
        let reply = pending.complete().expect("the disk works");
        assert_eq!(*reply.kvs[0].value, *value);
    }
}

/// A read of few values is likely to be repeated. A read of many usually scans all keys.
#[test]
fn small_reads_are_cached_and_large_ones_are_not() {
    let dir = tempfile::tempdir().expect("a directory for tests");
    let options = Options { cache_bytes: 0, ..Options::default() };
    let mut store = Store::open(&dir.path().join("state"), &options).expect("it opens");
    for index in 1..=100 {
        let key = [1, index];
        let value = [index; 5_000];
        let command = encode(&kv_proto::Command::Put(Put::new(&key, &value)));
        store.apply(entry(u64::from(index)), &command).expect("the disk works");
    }
    store.flush().expect("the disk works");
    store.skip(entry(101)).expect("the disk works");

    let missing = |range: &Range| {
        let pending = store.find(range).expect("it can be read");
        let missing = pending.missing();
        let reply = pending.complete().expect("the disk works");
        assert!(!reply.kvs.is_empty(), "the page is empty");
        assert!(reply.kvs.iter().all(|kv| *kv.value == [kv.key[1]; 5_000]));
        missing
    };

    let all = Range::prefix(&[1]);
    let one = Range::key(vec![1, 7]);
    assert_eq!((missing(&all), missing(&all)), (100, 100));
    assert_eq!((missing(&one), missing(&one), missing(&all)), (1, 0, 99));
}

#[test]
fn an_answer_from_memory_is_complete_at_once() {
    let mut store = Store::new(kv_proto::Limits::default());
    apply_until(&mut store, 100).expect("it has no disk");
    let pending = store.find(&Range::prefix(b"")).expect("it can be read");
    assert_eq!(pending.missing(), 0);
    assert!(pending.pairs() > 10);
    let reply = store.range(&Range::prefix(b"")).expect("it can be read");
    assert_eq!(pending.complete().expect("it has no disk"), reply);
}

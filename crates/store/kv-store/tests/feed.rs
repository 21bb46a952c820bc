//! The changes of a store, as watches read them: all of them, in order, from memory and from disk.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use kv_proto::{
    Bytes, Command, Compact, Delete, Event, EventKind, KeyValue, Operation, Put, Range, Revision,
    Transaction, Write,
};
use kv_store::{ChangeSearch, Feed, FeedError, FeedPosition, Lookup, Options, Previous, Store};

use crate::support::sim_disk::{Dice, new_disk};
use crate::support::workload::{command, forgetful};
use crate::support::{Fed, at, encode, entry};

/// All events of a store, found by comparing its pairs before and after each entry.
#[derive(Default)]
struct Naive {
    pairs: BTreeMap<Bytes, KeyValue>,
    events: Vec<Event>,
}

impl Naive {
    fn compare(&mut self, store: &Store) {
        let pairs = store.range(&Range::prefix(b"")).expect("the range is valid").kvs;
        let now: BTreeMap<_, _> = pairs.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        let keys = self.pairs.keys().chain(now.keys()).cloned();
        let keys: std::collections::BTreeSet<_> = keys.collect();

        for key in keys {
            let old = self.pairs.get(&key);
            let new = now.get(&key);
            if old == new {
                continue;
            }
            let (kind, kv) = match new {
                Some(kv) => (EventKind::Put, kv.clone()),
                None => (EventKind::Delete, deleted(key, store.revision())),
            };
            self.events.push(Event::new(kind, kv, old.cloned()));
        }
        self.pairs = now;
    }

    fn after(&self, revision: Revision) -> &[Event] {
        let first = self.events.partition_point(|event| event.kv.mod_revision <= revision);
        &self.events[first..]
    }
}

pub(crate) fn deleted(key: Bytes, mod_revision: Revision) -> KeyValue {
    KeyValue {
        key,
        value: Bytes::default(),
        create_revision: Revision::ZERO,
        mod_revision,
        version: 0,
        lease: None,
    }
}

/// Reads all changes from a position on, in steps of this size.
pub(crate) fn read(
    feed: &Feed,
    mut at: FeedPosition,
    step_bytes: usize,
) -> Result<Vec<Event>, FeedError> {
    let mut events = Vec::new();
    let mut previous = feed.previous_pairs(Lookup::MemoryAndFile);
    loop {
        let changes = feed.read(at, step_bytes)?;
        if changes.is_empty() {
            assert_eq!(at, feed.end());
            return Ok(events);
        }

        for change in changes.iter() {
            assert_eq!(change.number, at.next, "no number is left out");
            assert!(change.revision() > at.revision, "the position was right about the revision");
            at.next += 1;
            let Previous::Known(pair) = previous.get(change.number)? else { panic!("it may read") };
            events.push(change.event(pair));
        }

        let last = events.last().map(|event: &Event| event.kv.mod_revision);
        at = changes.end();
        assert!(last.is_some_and(|last| at.revision.next() >= last));
    }
}

/// Prepares a search for the changes that [`is_sought`] selects.
fn search(from: FeedPosition, until: FeedPosition) -> ChangeSearch {
    let key = |text: &str| Bytes::from(text.as_bytes());
    let ranges = vec![(key("key/010"), Some(key("key/030"))), (key("key/055"), None)];
    ChangeSearch::new(ranges, from.next..until.next)
}

fn is_sought(event: &Event) -> bool {
    let key = &*event.kv.key;
    (b"key/010".as_slice()..b"key/030").contains(&key) || key >= b"key/055".as_slice()
}

/// Reads the changes that a search has found, in steps of this size.
fn read_only(
    feed: &Feed,
    search: ChangeSearch,
    mut at: FeedPosition,
    until: FeedPosition,
    step_bytes: usize,
) -> Vec<Event> {
    let numbers = search.into_numbers();
    let mut events = Vec::new();
    let mut previous = feed.previous_pairs(Lookup::MemoryAndFile);

    while at.next < until.next {
        let changes = feed.read_only(&numbers, at, until, step_bytes).expect("it is not compacted");
        for change in changes.iter() {
            assert!(change.revision() > at.revision, "the position was right about the revision");
            let Ok(Previous::Known(pair)) = previous.get(change.number) else {
                panic!("it may read")
            };
            events.push(change.event(pair));
        }
        at = changes.end();
    }
    events
}

fn check(store: &Store, naive: &Naive, revision: u64, step_bytes: usize) {
    let revision = Revision::new(revision);
    let compacted = store.compacted_revision();
    let feed = store.feed().expect("it has a file");

    let found = feed.after(revision).and_then(|at| read(&feed, at, step_bytes));
    match found {
        Ok(events) => {
            assert_eq!(events, naive.after(revision), "after {revision}");

            let from = feed.after(revision).expect("it was read");
            let until = feed.end();
            let mut search = search(from, until);
            while !search.is_complete() {
                search.advance(store, step_bytes as u64);
            }
            let found = read_only(&feed, search, from, until, step_bytes);
            assert!(found.iter().eq(events.iter().filter(|it| is_sought(it))), "after {revision}");
        }
        Err(FeedError::Compacted(oldest)) => {
            assert_eq!(oldest, compacted);
            assert!(revision.next() < compacted, "{revision} is not compacted");
        }
        Err(FeedError::Failed(error)) => panic!("{error}"),
    }
}

/// A command of the usual workload, or a compaction.
fn any_command(index: u64, store: &Store) -> Vec<u8> {
    if !index.is_multiple_of(97) {
        return command(index);
    }
    // It often falls on a deletion.
    let oldest = store.revision().get().saturating_sub(index % 7);
    encode(&Command::Compact(Compact::Revision(Revision::new(oldest))))
}

fn run(mut store: Store, mut reopen: impl FnMut(Store) -> Store) {
    let mut naive = Naive::default();
    let mut dice = Dice(7);
    for index in 1..2_500 {
        store.apply(entry(index), &any_command(index, &store)).expect("the disk works");
        naive.compare(&store);

        if dice.roll(25) == 0 {
            let revision = (store.revision().get() + 2).saturating_sub(dice.roll(30));
            let step_bytes = [1, 300, 5_000, 1 << 20][usize::try_from(index % 4).unwrap_or(0)];
            check(&store, &naive, revision, step_bytes);
        }

        if dice.roll(250) == 0 {
            store = reopen(store);
            let compacted = store.compacted_revision().get();
            for revision in compacted - 2..=store.revision().get() {
                check(&store, &naive, revision, 300);
            }
        }
    }
}

#[test]
fn rule_20_every_change_is_reported_after_restarts_too() {
    let dir = tempfile::tempdir().expect("a directory for tests");
    let path = dir.path().join("state");
    let open = |path: &Path| Store::open(path, &forgetful()).expect("it opens");
    run(open(&path), |store| {
        drop(store);
        open(&path)
    });
}

#[test]
fn a_search_misses_nothing_while_its_keys_are_put_and_deleted() {
    let mut store = Store::open_on(new_disk(), &Options::default()).expect("it is empty");
    let mut naive = Naive::default();
    let mut apply = |store: &mut Store| {
        let index = store.applied_index() + 1;
        store.apply(entry(index), &command(index)).expect("the disk works");
        naive.compare(store);
    };
    (0..400).for_each(|_| apply(&mut store));

    let feed = store.feed().expect("it has a file");
    let from = feed.after(Revision::new(50)).expect("it is kept");
    let until = feed.end();
    let mut search = search(from, until);
    while !search.is_complete() {
        search.advance(&store, 1);
        apply(&mut store);
    }

    let is_due = |event: &&Event| is_sought(event) && event.kv.mod_revision <= until.revision;
    let due: Vec<_> = naive.after(from.revision).iter().filter(is_due).cloned().collect();
    assert!(due.len() > 50);
    assert_eq!(read_only(&feed, search, from, until, 5_000), due);
}

#[test]
fn a_change_that_is_read_alone_and_its_previous_pair_cost_their_size() {
    let disk = new_disk();
    let value = "v".repeat(1_000);
    let options = Options { cache_bytes: 0, scrub_bytes_per_second: 0, ..Options::default() };
    let store = Store::open_on(disk.clone(), &options);
    let mut replica = Fed { store: store.expect("it is empty") };
    for number in 0..4_000 {
        let key = if number % 1_000 == 500 { "key/010".to_owned() } else { format!("a/{number}") };
        replica.put(&key, &value);
    }
    replica.store.flush().expect("the disk works");
    replica.skip();

    let feed = replica.store.feed().expect("it has a file");
    let from = feed.after(Revision::FRESH).expect("it is kept");
    let until = feed.end();
    let mut search = search(from, until);
    let before_bytes = disk.read_bytes();
    search.advance(&replica.store, 100);
    assert!(search.is_complete());
    assert_eq!(read_only(&feed, search, from, until, 1 << 20).len(), 4);

    // Four changes and three previous pairs.
    let read_bytes = disk.read_bytes() - before_bytes;
    assert!(read_bytes <= 7 * 1_040, "{read_bytes} bytes of 4 MB");
}

/// The changes of one revision may be more than a reader takes at a time. It learns that the
/// revision is incomplete.
#[test]
fn rule_20_a_large_revision_is_read_in_parts_and_in_the_order_of_its_operations() {
    let dir = tempfile::tempdir().expect("a directory for tests");
    let options = Options { cache_bytes: 0, ..forgetful() };
    let mut store = Store::open(&dir.path().join("state"), &options).expect("it opens");

    let keys: Vec<_> = (0..100).rev().map(|key| format!("key/{key:02}").into_bytes()).collect();
    let put = |key| Operation::Put(Put::new(key, &[7; 5_000]));
    let transaction = Transaction::new([], keys.iter().map(|key| put(key)).collect::<Vec<_>>());
    let mut bytes = Vec::new();
    let write = Write::Transaction(transaction);
    let mut plain = Vec::new();
    write.encode(&mut plain).expect("it is short");
    write.enclose(&plain, &mut bytes).expect("it is short");
    store.apply(entry(1), &bytes).expect("the disk works").result.expect("it is valid");
    store.flush().expect("the disk works");

    // The next entry evicts the written values from memory.
    let delete = encode(&Command::Delete(Delete::key(b"key/07")));
    store.apply(entry(2), &delete).expect("the disk works").result.expect("it is valid");

    let feed = store.feed().expect("it has a file");
    let start = feed.after(Revision::FRESH).expect("nothing is compacted");
    assert!(feed.read_memory(start, 1).is_none(), "it is in the file only");

    let first = feed.read(start, 10_000).expect("it is there");
    assert_eq!(first.end().revision, Revision::FRESH, "revision 2 is not complete");

    let events = read(&feed, start, 10_000).expect("it is there");
    assert!(events[..100].iter().map(|event| event.kv.key.to_vec()).eq(keys.iter().cloned()));
    assert_eq!((events.len(), events[100].kind), (101, EventKind::Delete));
}

/// Revisions 2 and 3 put `a` and `b`, and revision 4 deletes both. Values are only in the file.
fn two_puts_and_a_delete() -> (Fed, Feed) {
    let options = Options { cache_bytes: 0, ..Options::default() };
    let store = Store::open_on(new_disk(), &options);
    let mut replica = Fed { store: store.expect("it is empty") };
    replica.put("a", "1");
    replica.put("b", "2");
    replica.delete("a", "c");
    replica.store.flush().expect("the disk works");
    let feed = replica.store.feed().expect("it has a file");
    (replica, feed)
}

/// The revisions of the events after this one.
fn revisions_after(feed: &Feed, revision: u64) -> Result<Vec<u64>, FeedError> {
    let events = read(feed, feed.after(Revision::new(revision))?, 1)?;
    Ok(events.iter().map(|event| event.kv.mod_revision.get()).collect())
}

#[test]
fn rule_19_changes_begin_at_any_revision_from_the_compacted_one_on() -> Result<(), FeedError> {
    let (mut replica, feed) = two_puts_and_a_delete();
    assert_eq!(revisions_after(&feed, 2)?, [3, 4, 4]);

    replica.apply(Command::Compact(Compact::Keep(0)));
    assert_eq!(revisions_after(&feed, 3)?, [4, 4]);
    assert!(matches!(revisions_after(&feed, 2), Err(FeedError::Compacted(it)) if it.get() == 4));
    Ok(())
}

#[test]
fn rule_21_a_deletion_has_its_key_its_revision_and_the_pair_before() -> Result<(), FeedError> {
    let (replica, feed) = two_puts_and_a_delete();
    let before = replica.range(&at(Range::key("b"), 3)).kvs.remove(0);
    let deletion = deleted(before.key.clone(), Revision::new(4));
    let last = read(&feed, feed.after(Revision::FRESH)?, 1)?.pop();
    assert_eq!(last, Some(Event::new(EventKind::Delete, deletion, Some(before))));
    Ok(())
}

#[test]
fn rule_22_no_change_comes_at_or_below_the_revision_of_the_end() -> Result<(), FeedError> {
    let (mut replica, feed) = two_puts_and_a_delete();
    let end = feed.end();
    assert_eq!((end.revision.get(), feed.after(Revision::new(9))?), (4, end));

    replica.put("c", "3");
    let pairs = read(&feed, end, 1)?.into_iter().map(|event| event.kv);
    assert!(pairs.eq(replica.get("c")));
    Ok(())
}

#[test]
fn rule_23_a_reader_that_is_behind_reads_from_the_file() -> Result<(), FeedError> {
    let (mut replica, feed) = two_puts_and_a_delete();
    let behind = feed.end();
    for _ in 0..5 {
        replica.put("c", &"long".repeat(50_000));
        replica.store.flush()?;
    }

    assert!(feed.read_memory(behind, 1).is_none(), "nothing stays in memory for it");
    assert_eq!(read(&feed, behind, 1)?.len(), 5);
    Ok(())
}

#[test]
fn compacted_changes_leave_memory_and_current_values_stay_readable() -> Result<(), FeedError> {
    let store = Store::open_on(new_disk(), &Options::default());
    let mut replica = Fed { store: store.expect("it is empty") };
    let feed = replica.store.feed().expect("it has a file");
    replica.put("constant", "1");

    let mut positions = Vec::new();
    for _ in 0..30 {
        positions.push(feed.end());
        replica.put("updated", &"long".repeat(50_000));
    }
    replica.store.flush()?;
    let count_cached = || positions.iter().filter_map(|at| feed.read_memory(*at, 1)).count();
    assert_eq!(count_cached(), 30);

    replica.apply(Command::Compact(Compact::Keep(19)));
    assert_eq!(count_cached(), 20);
    assert_eq!(replica.get("constant").map(|pair| pair.value.to_vec()), Some(b"1".to_vec()));
    Ok(())
}

#[test]
fn a_compacted_value_leaves_the_read_cache() {
    let (mut replica, _) = two_puts_and_a_delete();
    replica.put("constant", "1");
    replica.put("updated", "1");
    replica.store.flush().expect("the disk works");
    replica.skip();

    let values = ["constant", "updated"].map(|key| replica.get(key).expect("it exists").value);
    let cached = || values.each_ref().map(|value| Arc::strong_count(value) > 1);
    assert_eq!(cached(), [true, true]);

    replica.put("updated", "2");
    replica.put("later", "3");
    replica.apply(Command::Compact(Compact::Keep(0)));
    replica.store.flush().expect("the disk works");
    assert_eq!(cached(), [true, false]);
}

#[test]
fn rule_24_another_replica_continues_after_the_last_revision_seen() -> Result<(), FeedError> {
    let (_first, feed) = two_puts_and_a_delete();
    let (mut other, other_feed) = two_puts_and_a_delete();
    other.put("c", "3");

    assert_eq!(other_feed.after(feed.end().revision)?, feed.end());
    assert_eq!(revisions_after(&other_feed, 4)?, [5]);
    Ok(())
}

#[test]
fn events_and_reads_share_a_large_value_with_the_cache() {
    let mut store = Store::open_on(new_disk(), &Options::default()).unwrap();
    let feed = store.feed().unwrap();
    let start = feed.end();
    for (index, value_bytes) in (1..).zip([10, 5_000, 6_000]) {
        let put = encode(&Command::Put(Put::new(b"key", &vec![7; value_bytes])));
        store.apply(entry(index), &put).unwrap();
    }

    let events = read(&feed, start, usize::MAX).unwrap();
    let previous = events[2].prev.as_ref().unwrap();
    let current = &store.range(&Range::key(b"key")).unwrap().kvs[0];

    assert!(Arc::ptr_eq(&events[1].kv.value, &previous.value));
    assert!(Arc::ptr_eq(&events[2].kv.value, &current.value));
    assert_eq!(Arc::weak_count(&current.value), 0, "an eviction can free the memory");
    assert_eq!(Arc::strong_count(&events[0].kv.value), 1, "a small value holds no chunk");
}

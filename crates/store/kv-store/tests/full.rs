//! Tests a full disk: the store waits for space, and continues to answer.

use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use kv_proto::{Command, Compact, Delete, FEATURE_LEVEL, Put, Range};
use kv_store::{FeedError, Options, Store, StoreError};

use crate::support::sim_disk::{Dice, SimDisk, disk_with, left_by, new_disk};
use crate::support::workload::{
    Stepped, apply_until, assert_same, forgetful, numbered, raise, reference, unscrubbed,
};
use crate::support::{encode, entry};

fn open(disk: &SimDisk, options: &Options) -> Store {
    Store::open_on(disk.clone(), options).expect("it opens")
}

fn put(index: u64) -> Vec<u8> {
    encode(&Command::Put(Put::new(format!("key/{index:05}").as_bytes(), &[7; 4000])))
}

/// Returns the disk state that the store reports.
fn listen(store: &Store) -> Receiver<bool> {
    let (said, heard) = channel();
    store.on_full_disk(move |is_full| _ = said.send(is_full));
    assert_eq!(heard.try_recv(), Ok(false), "how it is now");
    heard
}

fn hear(heard: &Receiver<bool>) -> bool {
    heard.recv_timeout(Duration::from_mins(1)).expect("it says something")
}

/// Writes until the disk is full. Returns the index of the last put.
fn fill(store: &mut Store, heard: &Receiver<bool>) -> u64 {
    loop {
        let index = store.applied_index() + 1;
        store.apply(entry(index), &put(index)).expect("applied");
        match heard.try_recv() {
            Ok(is_full) => {
                assert!(is_full);
                return index;
            }
            Err(_) => std::thread::yield_now(),
        }
    }
}

#[test]
fn reads_and_writes_continue_on_a_full_disk_and_everything_is_saved_later() {
    let disk = new_disk();
    // Keeps almost nothing in memory.
    let options = Options { cache_bytes: 0, max_unwritten_bytes: 64 << 20, ..Options::default() };
    let mut store = open(&disk, &options);
    for index in 1..=100 {
        store.apply(entry(index), &put(index)).expect("applied");
    }
    store.flush().expect("written");

    let heard = listen(&store);
    disk.set_quota(Some(0));
    let last = fill(&mut store, &heard);

    // Values in the file, and values that are not written yet.
    for index in 1..=last {
        let range = Range::key(format!("key/{index:05}").as_bytes());
        let reply = store.range(&range).expect("answered");
        assert_eq!(reply.kvs[0].value.len(), 4000, "key {index}");
    }

    store.apply(entry(last + 1), &put(last + 1)).expect("applied");
    assert!(store.durable().index < last);
    store.check().expect("nothing has failed");

    disk.set_quota(None);
    assert!(!hear(&heard), "it goes on");
    assert_eq!(store.flush().expect("written").index, last + 1);
    drop(store);
    assert_eq!(open(&disk, &options).applied_index(), last + 1);
}

/// The disks of a busy cluster with large values filled up. The entries in progress exceeded the
/// limit on unwritten data, so applying them waited for space. All reads and status requests
/// waited, too.
#[test]
fn entries_in_progress_when_the_disk_fills_up_are_applied_and_readable() {
    let disk = new_disk();
    let options = Options { cache_bytes: 0, max_unwritten_bytes: 256 << 10, ..Options::default() };
    let mut store = open(&disk, &options);
    let heard = listen(&store);
    disk.set_quota(Some(0));

    let last = 400;
    let (done, is_done) = channel();
    std::thread::spawn(move || {
        for index in 1..=last {
            store.apply(entry(index), &put(index)).expect("applied");
        }
        done.send(store).expect("somebody waits");
    });

    let waited = is_done.recv_timeout(Duration::from_mins(1));
    let store = waited.expect("it is applied, although it is six times what may be unwritten");
    assert!(hear(&heard), "there is no room");
    let reply = store.range(&Range::key(format!("key/{last:05}").as_bytes())).expect("answered");
    assert_eq!(reply.kvs[0].value.len(), 4000);

    disk.set_quota(None);
    assert!(!hear(&heard), "it goes on");
    assert_eq!(store.flush().expect("written").index, last);
}

#[test]
fn a_store_closed_on_a_full_disk_keeps_its_durable_state_and_replays_the_log() {
    // No garbage is collected, which would make room.
    let options = Options { segment_bytes: 1 << 30, ..forgetful() };
    let disk = new_disk();
    let mut store = open(&disk, &options);
    apply_until(&mut store, 300).expect("applied");
    let durable = store.flush().expect("written").index;
    let heard = listen(&store);
    disk.set_quota(Some(0));
    let last = durable + 60;
    apply_until(&mut store, last).expect("applied");
    assert!(hear(&heard), "there is no room");
    drop(store);
    disk.set_quota(None);
    let mut store = open(&disk, &options);
    assert!((durable..last).contains(&store.applied_index()));
    apply_until(&mut store, last).expect("applied");
    assert_same(&store, &reference(&options, last));
}

/// Leaves little room now and then. Returns the index that was reported as durable.
fn live(disk: &SimDisk) -> (u64, Result<(), StoreError>) {
    let mut durable = 0;
    let mut run = || {
        let mut node = Stepped::open(disk, &forgetful())?;
        let rooms = [None, None, Some(0), Some(300), Some(30_000), None, Some(9_000), Some(45_000)];
        for room in rooms.into_iter().chain([None]) {
            disk.set_quota(room);
            node.run_until(node.store.applied_index() + 60)?;
            durable = node.store.durable().index;
        }
        Ok(())
    };
    let outcome = run();
    (durable, outcome)
}

#[test]
fn the_power_may_fail_while_the_disk_is_full_and_afterwards() {
    let references: Vec<_> = (0..=9).map(|batch| reference(&forgetful(), 60 * batch)).collect();
    let whole = new_disk();
    let (durable, outcome) = live(&whole);
    assert_eq!((durable, outcome.is_ok()), (540, true));
    let mut dice = Dice(3);
    for step in 0..whole.changes() {
        let disk = new_disk();
        disk.fail_power_at(step);
        let (durable, _) = live(&disk);
        for image in left_by(&disk, &mut dice) {
            let store = open(&disk_with(image), &forgetful());
            assert!(store.applied_index() >= durable, "at step {step}");
            assert_same(&store, &references[usize::try_from(store.applied_index() / 60).unwrap()]);
        }
    }
}

/// With small values, the deletions do not fit into the reserve. They need no space once they are
/// compacted too.
#[test]
fn a_deletion_and_a_compaction_free_a_disk_that_the_store_has_filled() {
    for (value_bytes, puts_per_batch) in [(4_000, 5), (0, 200)] {
        let disk = new_disk();
        let options = Options { segment_bytes: 20_000, ..unscrubbed() };
        disk.set_capacity(Some(500_000), true);
        let mut node = Stepped::open(&disk, &options).unwrap();
        node.apply(&raise(FEATURE_LEVEL));

        let heard = listen(&node.store);
        let mut keys = 0..;
        while heard.try_recv().is_err() {
            keys.by_ref().take(puts_per_batch).for_each(|key| node.put(key, value_bytes));
            node.step().unwrap();
        }
        assert_eq!(node.store.durable(), node.store.position(), "the warning comes in time");
        assert!(disk.used_bytes() > 380_000, "and not too early");

        node.apply(&encode(&Command::Delete(Delete { key: b"k", range_end: b"l", prev: false })));
        node.step().unwrap();
        assert_eq!(node.store.durable() == node.store.position(), value_bytes > 0);

        node.apply(&encode(&Command::Compact(Compact::Keep(0))));
        node.store.sweep_compacted();
        node.store.sweep(usize::MAX).unwrap();
        (0..20).for_each(|_| node.step().unwrap());
        assert_eq!((heard.try_recv(), node.store.durable()), (Ok(false), node.store.position()));
        assert!(disk.used_bytes() < 60_000, "{} bytes", disk.used_bytes());

        let again = open(&disk_with(disk.content()), &options);
        assert_same(&again, &node.store);
        // A watch must learn that the deletions are gone.
        for store in [&again, &node.store] {
            let feed = store.feed().unwrap();
            let revision = store.revision();
            let refused = feed.after(kv_proto::Revision::new(revision.get() - 1));
            assert!(matches!(refused, Err(FeedError::Compacted(it)) if it == revision.next()));
            assert!(feed.after(revision).is_ok());
        }
    }
}

/// Returns a store of which a third is garbage, and which has not collected any of it.
fn with_garbage(disk: &SimDisk) -> Stepped {
    let mut node = Stepped::open(disk, &Options { segment_bytes: 40_000, ..forgetful() }).unwrap();
    (0..100).for_each(|key| node.put(key, 4_000));
    node.step().unwrap();
    (0..100).step_by(3).chain([0; 20]).for_each(|key| node.put(key, 4_000));
    node.step().unwrap();
    node
}

#[test]
fn no_garbage_is_collected_into_the_reserve_while_a_backup_holds_it() {
    let disk = new_disk();
    let mut node = with_garbage(&disk);
    let backup = node.store.snapshot();
    node.put(0, 0);
    node.step().unwrap();
    let before = disk.used_bytes();
    disk.set_capacity(Some(before + 60_000), true);
    (0..10).for_each(|_| node.step().unwrap());
    assert_eq!(disk.used_bytes(), before);
    drop(backup);
    (0..10).for_each(|_| node.step().unwrap());
    assert!(disk.used_bytes() < before - 40_000);
}

/// Only a rejected write reveals a quota.
#[test]
fn collections_that_fail_do_not_make_each_batch_a_file() {
    let disk = new_disk();
    let mut node = with_garbage(&disk);
    (1..100).step_by(3).chain([0; 20]).for_each(|key| node.put(key, 0));
    disk.set_quota(Some(9_000));
    let before = disk.content().len();
    for _ in 0..20 {
        node.put(0, 0);
        node.step().unwrap();
    }
    assert!(disk.content().len() <= before + 1);
}

/// A backup of a store on a full disk once waited until there was space. Meanwhile, its thread
/// answered no other request, and the node could not stop.
#[test]
fn waiting_for_a_snapshot_has_a_time_limit() {
    let disk = new_disk();
    let options = Options { max_unwritten_bytes: 64 << 20, ..Options::default() };
    let mut store = open(&disk, &options);
    let heard = listen(&store);
    disk.set_quota(Some(0));
    let last = fill(&mut store, &heard);
    let snapshots = store.snapshots().expect("it has a file");
    let taken = snapshots.take_within(Duration::from_millis(20)).expect("nothing has failed");
    assert!(taken.is_none(), "there is no room for what it has to show");
    disk.set_quota(None);
    let taken = snapshots.take_within(Duration::MAX).expect("nothing has failed");
    assert!(taken.expect("there is room now").position().index >= last);
}

#[test]
fn creating_a_store_on_a_full_disk_fails_at_once() {
    let disk = new_disk();
    disk.set_quota(Some(0));
    let refused = Store::open_on(disk, &Options::default());
    let said = refused.expect_err("there is no room for it").to_string();
    assert!(said.contains("disk"), "{said}");
}

#[test]
fn a_deletion_and_a_compaction_free_a_disk_without_any_free_byte() {
    // With the second range, no segment is all garbage, so they have to be copied.
    for (step, freed_bytes) in [(1, 3_900_000), (2, 1_800_000)] {
        let options = Options { segment_bytes: 200_000, reserve_bytes: 1 << 20, ..unscrubbed() };
        let disk = SimDisk::reporting(1);
        let mut node = Stepped::open(&disk, &options).unwrap();
        node.apply(&raise(FEATURE_LEVEL));
        (0..1000).for_each(|number| node.put(number % step * 1000 + number, 4000));
        node.step().unwrap();
        let before = disk.used_bytes();

        disk.set_room(Some(0));
        (0..10).for_each(|number| node.put(5000 + number, 4000));
        node.step().unwrap();
        assert_eq!(node.store.durable(), node.store.position(), "a backup need not wait");
        // These are too large for the half of the reserve that any write may use.
        disk.set_room(Some(0));
        (0..150).for_each(|number| node.put(6000 + number, 4000));
        node.step().unwrap();
        assert!(node.store.durable() < node.store.position());

        let key = &*numbered(0);
        let range_end = &*numbered(1000);
        node.apply(&encode(&Command::Delete(Delete { key, range_end, prev: false })));
        node.apply(&encode(&Command::Compact(Compact::Revision(node.store.revision()))));
        (0..100).for_each(|_| node.step().unwrap());
        assert_eq!(node.store.durable(), node.store.position());
        let used = disk.used_bytes();
        let added_bytes = 160 * 4100;
        assert!(used < before + added_bytes - freed_bytes, "{used} of {before}");
    }
}

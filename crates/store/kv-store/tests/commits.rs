//! Tests which entries are committed without the usual delay of a minute.

use std::time::{Duration, Instant};

use kv_proto::auth::AuthCommand;
use kv_proto::{ClusterCommand, Command, Compact, Delete, FEATURE_LEVEL, Put};
use kv_store::{Position, Store};

use crate::support::sim_disk::{SimDisk, new_disk};
use crate::support::workload::{Stepped, numbered, raise, tick, unscrubbed};
use crate::support::{Fed, entry};

/// Well below the delay after which every change is committed.
const PATIENCE: Duration = Duration::from_secs(40);

/// Returns a store with ten keys, all of which are committed.
fn settled(disk: &SimDisk, value_bytes: usize) -> Fed {
    let mut node = Stepped::open(disk, &unscrubbed()).unwrap();
    node.apply(&raise(FEATURE_LEVEL - 1));
    (0..20).for_each(|number| node.put(number % 10, value_bytes));
    drop(node);

    open(disk)
}

fn open(disk: &SimDisk) -> Fed {
    Fed { store: Store::open_on(disk.clone(), &unscrubbed()).unwrap() }
}

/// Returns a store whose last put waits for the long delay.
fn deferring() -> Fed {
    let mut fed = settled(&new_disk(), 10);
    fed.put("key", "value");
    assert!(fed.store.is_commit_deferred());
    fed
}

#[track_caller]
fn await_commit(store: &Store) {
    let deadline = Instant::now() + PATIENCE;
    while store.durable() != store.position() {
        assert!(Instant::now() < deadline, "the state stays at {:?}", store.durable());
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn small_changes_leave_the_disk_alone_until_the_store_closes() {
    let disk = new_disk();
    let mut fed = settled(&disk, 10);
    let before = disk.content();

    for _ in 0..100 {
        fed.put("key", "value");
        fed.apply_bytes(&tick(10)).result.unwrap();
        fed.apply(Command::Compact(Compact::Keep(1))).result.unwrap();
    }
    // Time for the writer to make its mistake.
    std::thread::sleep(Duration::from_secs(1));
    assert!(disk.content() == before);

    let position = fed.store.position();
    drop(fed);
    assert_eq!(open(&disk).store.position(), position);
}

#[test]
fn changes_of_access_members_and_feature_level_are_committed() {
    let mut add_role = Vec::new();
    let command = AuthCommand::AddRole { name: "readers".into() };
    ClusterCommand::Auth(command).encode(&mut add_role).unwrap();

    for command in [add_role, raise(FEATURE_LEVEL)] {
        let mut fed = deferring();
        fed.apply_bytes(&command).result.unwrap();
        await_commit(&fed.store);
    }

    let mut store = deferring().store;
    store.set_members(entry(store.applied_index() + 1), b"members").unwrap();
    await_commit(&store);
}

#[test]
fn a_new_term_and_the_first_write_are_committed() {
    let disk = new_disk();
    let mut store = open(&disk).store;
    store.skip(Position { term: 1, index: 1 }).unwrap();
    await_commit(&store);

    let mut fed = Fed { store };
    fed.put("first", "value");
    await_commit(&fed.store);
}

#[test]
fn a_full_batch_is_committed() {
    let mut fed = settled(&new_disk(), 10);
    for key in 0..5 {
        fed.try_put(Put::new(&numbered(key), &vec![7; 1_000_000])).unwrap();
    }
    await_commit(&fed.store);
}

#[test]
fn a_compaction_that_frees_much_space_is_committed() {
    let mut fed = settled(&new_disk(), 200_000);
    fed.apply(Command::Compact(Compact::Keep(0))).result.unwrap();
    await_commit(&fed.store);
}

#[test]
fn a_large_deletion_is_committed() {
    let mut fed = deferring();
    fed.store.defer_deletions(2);
    fed.try_delete(Delete { key: b"a", range_end: b"z", prev: false }).unwrap();

    while fed.store.is_deleting() {
        fed.store.sweep(2).unwrap();
    }
    await_commit(&fed.store);
}

#[test]
fn every_change_is_committed_on_a_nearly_full_disk() {
    let disk = SimDisk::reporting(1);
    disk.set_room(Some(100 << 20));
    let mut fed = settled(&disk, 10);

    for _ in 0..2 {
        fed.put("key", "value");
        await_commit(&fed.store);
    }
}

#[test]
fn a_backup_and_a_defragmentation_cause_a_commit() {
    let store = deferring().store;
    let snapshot = store.snapshots().unwrap().take_within(PATIENCE).unwrap().unwrap();
    assert_eq!(snapshot.position(), store.position());

    let store = deferring().store;
    let _defragmentation = store.defragment().unwrap();
    await_commit(&store);
}

#[test]
fn a_requested_commit_is_made() {
    let store = deferring().store;
    store.commit_soon();
    await_commit(&store);
}

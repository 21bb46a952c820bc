//! Tests that a store on disk is unchanged after a restart.

use std::path::{Path, PathBuf};

use kv_proto::{Command, Put, Range};
use kv_store::{Options, Position, Store, StoreError};
use proptest::prelude::*;
use tempfile::TempDir;

use crate::support::sim_disk::{disk_with, new_disk};
use crate::support::workload::{Stepped, apply_until, assert_same, forgetful, reference};
use crate::support::{encode, entry};

fn place() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().expect("a directory for tests");
    let path = dir.path().join("store");
    (dir, path)
}

fn open(path: &Path) -> Store {
    Store::open(path, &forgetful()).expect("it opens")
}

#[test]
fn a_new_store_is_empty_and_has_no_durable_entry() {
    let (_dir, path) = place();
    let store = open(&path);
    assert_same(&store, &reference(&forgetful(), 0));
    assert_eq!(store.durable(), Position::default());
    drop(store);
    assert_same(&open(&path), &reference(&forgetful(), 0));
}

#[test]
fn a_restarted_store_continues_where_it_stopped() {
    let (_dir, path) = place();
    let mut last = 0;
    for run in 0..12 {
        let mut store = open(&path);
        assert_same(&store, &reference(&forgetful(), last));
        last += [1, 3, 400, 0, 77, 1500][run % 6];
        apply_until(&mut store, last).expect("the disk works");
        assert_same(&store, &reference(&forgetful(), last));
    }
}

#[test]
fn garbage_stays_garbage_after_a_restart_at_any_batch() {
    let disk = new_disk();
    let mut node = Stepped::open(&disk, &forgetful()).expect("it opens");
    for last in (1..40).chain((40..2_000).step_by(40)) {
        node.run_until(last).expect("the disk works");
        let copy = disk_with(disk.content());
        let mut reopened = Stepped::open(&copy, &forgetful()).expect("it opens");
        assert_same(&reopened.store, &node.store);
        reopened.run_until(last + 70).expect("the disk works");
        let again = Store::open_on(disk_with(copy.content()), &forgetful());
        assert_same(&again.expect("it opens"), &reference(&forgetful(), last + 70));
    }
}

#[test]
fn the_log_is_replayed_from_the_durable_position() {
    let (_dir, path) = place();
    let mut store = open(&path);
    apply_until(&mut store, 300).expect("the disk works");
    assert_eq!(store.flush().expect("the disk works"), entry(300));
    assert_eq!(store.durable(), entry(300));
    apply_until(&mut store, 301).expect("the disk works");
    assert!([300, 301].contains(&store.durable().index));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn restarts_at_random_moments_change_nothing(runs in prop::collection::vec(0..300_u64, 1..6)) {
        let (_dir, path) = place();
        let mut last = 0;
        for run in runs {
            let mut store = open(&path);
            last += run;
            apply_until(&mut store, last).expect("the disk works");
        }
        assert_same(&open(&path), &reference(&forgetful(), last));
    }
}

#[test]
fn a_value_that_is_not_in_memory_is_read_from_disk() {
    let (_dir, path) = place();
    let options = Options { cache_bytes: 0, ..Options::default() };
    let mut store = Store::open(&path, &options).expect("it opens");
    let value = |index: u64| format!("the value of {index}").into_bytes();
    for index in 1..=5_000_u64 {
        let put = encode(&Command::Put(Put::new(&index.to_be_bytes(), &value(index))));
        store.apply(entry(index), &put).expect("the disk works");
    }
    store.flush().expect("the disk works");
    store.skip(entry(5_001)).expect("the disk works");

    for index in 1..=5_000_u64 {
        let reply = store.range(&Range::key(index.to_be_bytes().as_slice())).expect("it is there");
        assert_eq!(*reply.kvs[0].value, *value(index));
    }

    // Puts that return or keep the old value need it while they are applied.
    let key = 7_u64.to_be_bytes();
    let keep = Put { value: None, prev: true, ..Put::new(&key, b"") };
    store.apply(entry(5_002), &encode(&Command::Put(keep))).expect("the disk works");
    let reply = store.range(&Range::key(key.as_slice())).expect("it is there");
    assert_eq!((reply.kvs[0].version, &*reply.kvs[0].value), (2, &*value(7)));
}

#[test]
fn two_stores_cannot_have_one_directory() {
    let (_dir, path) = place();
    let _store = open(&path);
    let error = Store::open(&path, &forgetful()).expect_err("the file is taken");
    assert!(matches!(error, StoreError::InUse { .. }), "{error}");
}

#[cfg(unix)]
#[test]
fn only_the_owner_can_read_the_file() {
    use std::os::unix::fs::PermissionsExt;
    let (_dir, path) = place();
    drop(open(&path));
    let mode = std::fs::metadata(path.join(kv_store::MANIFEST_FILE))
        .expect("it exists")
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn reading_ahead_takes_large_pieces_and_stops_at_its_limit() {
    let disk = new_disk();
    let options = Options { scrub_bytes_per_second: 0, ..Options::default() };
    let mut store = Store::open_on(disk.clone(), &options).expect("it opens");
    for index in 1..=1000_u64 {
        let put = encode(&Command::Put(Put::new(&index.to_be_bytes(), &[7; 4000])));
        store.apply(entry(index), &put).expect("the disk works");
    }
    store.flush().expect("the disk works");

    let before = (disk.reads(), disk.read_bytes());
    store.read_ahead(u64::MAX).run();
    assert_eq!(disk.reads() - before.0, 4);
    assert!(disk.read_bytes() - before.1 > 4_000_000);

    let before = disk.read_bytes();
    store.read_ahead(1_500_000).run();
    assert_eq!(disk.read_bytes() - before, 1_500_000);

    let pending = store.read_ahead(u64::MAX);
    drop(store);
    assert_eq!(pending.run(), 0, "it keeps no file open");
}
